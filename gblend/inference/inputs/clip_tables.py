"""The clips that a manifest or a user's table lists, as sources to predict. They need neither labels nor splits.

Columns, times, paths and audio files are read by the functions that make a manifest. Unlike in a manifest, every row
stays: a row with a missing file or an empty span fails when it is predicted.
"""

import logging
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import numpy as np
import pyarrow as pa

from gblend.errors import InputError
from gblend.inference.inputs.sources import Source
from gblend.pipelines.annotations.audio_files import folders_near, pair_audio, pairs_by_stem
from gblend.pipelines.annotations.column_names import COMMON_NAMES
from gblend.pipelines.annotations.columns import empty_to_null, pc, to_array
from gblend.pipelines.annotations.frame_folders import explain_frames
from gblend.pipelines.annotations.frame_rates import folders_of_table, frame_rates
from gblend.pipelines.annotations.match_files import match_files, to_plain_paths, without_root
from gblend.pipelines.annotations.table import OWN_PREFIX, AnnotationRows, Annotations
from gblend.pipelines.annotations.text_files import plain_name
from gblend.pipelines.annotations.times import has_decimal_comma
from gblend.pipelines.annotations.user_table import Cells, read_spans
from gblend.pipelines.decoding.clip_types import AudioFile
from gblend.pipelines.media.listing import list_root
from gblend.pipelines.media.root import MediaRoot
from gblend.schemas.tables import AUDIO_REPLACES, AUDIO_URI
from gblend.storage.files import Store
from gblend.storage.store_errors import is_missing, is_refused

logger = logging.getLogger(__name__)

MAX_LISTED_FOLDERS = 1000
"""For a table with more folders, the whole root is listed, which takes a store fewer requests."""


def find_column(schema: pa.Schema, meaning: str) -> str | None:
    """Return the column with the ``path`` or the ``id`` of every clip, by the names that `gblend manifest` knows."""
    plain = {plain_name(field.name): field.name for field in schema if not pa.types.is_nested(field.type)}
    return next((plain[name] for name in COMMON_NAMES[meaning].split() if name in plain), None)


def sources_of_table(
    cells: Cells, media: MediaRoot, *, what: str, text_column: str = "", is_matched: bool = False
) -> list[Source]:
    """Return a source for every row.

    Paths are below ``media``, and ``what`` names the table in errors. A manifest ``is_matched``: its files and their
    audio have been found already.
    """
    clips = _read_clips(cells, videos=media.url, what=what)

    def column(name: str) -> list[Any]:
        return clips.table[name].to_pylist() if name in clips.table.column_names else [None] * clips.table.num_rows

    if is_matched or media.is_table or OWN_PREFIX + AUDIO_REPLACES in clips.table.column_names:
        pairs = zip(column(OWN_PREFIX + AUDIO_URI), column(OWN_PREFIX + AUDIO_REPLACES), strict=True)
        audio = [uri and AudioFile(uri=uri, replaces_track=str(flag).lower() in ("true", "1")) for uri, flag in pairs]
        uris = column("name")
    else:
        uris, audio = _match_files(clips, media)
    rates_hz, bad = frame_rates(clips, pa.array(uris, pa.string()), np.ones(len(uris), bool), media)
    if bad:
        raise InputError(f"{bad[min(bad)]}; bad rows: {len(bad)}")
    rates = pa.array(rates_hz, from_pandas=True).to_pylist()  # NaN becomes None.
    rows = zip(uris, audio, rates, *map(column, ("clip_id", "start_s", "end_s", OWN_PREFIX + text_column)), strict=True)
    return [
        Source(
            name=f"{media.url.rstrip('/')}/{uri}",
            entry=media.entry(uri, frame_rate_hz=rate_hz),
            audio=paired,
            clip_id=clip_id or str(at),
            start_s=start_s,
            end_s=end_s,
            text=text,
        )
        for at, (uri, paired, rate_hz, clip_id, start_s, end_s, text) in enumerate(rows)
    ]


def _read_clips(cells: Cells, *, videos: str, what: str) -> Annotations:
    table, columns, bad = cells
    rows = AnnotationRows([table], sources=[what], bad=bad, bad_rows="report")
    path = _relative(rows["path"], videos)
    rows.reject(pc.equal(path, ""), lambda _: "path is empty; fill it in, or remove the row")
    rows.reject(
        pc.match_substring_regex(path, "^/|://"),
        lambda row: f"{row['path']!r} is not below {videos}; name its root with --videos",
    )
    start_s, end_s = read_spans(rows, columns)
    if rows.bad:
        raise InputError(f"{rows.check_bad_rows()[0]}; bad rows: {len(rows.bad)}")
    own = {name: empty_to_null(rows[name]) for name in table.column_names if name.startswith(OWN_PREFIX)}
    audio_column = columns.details.get("audio", "")
    own |= {name: _relative(own[name], videos) for name in own.keys() & {OWN_PREFIX + audio_column}}
    read = {"name": path, "start_s": start_s, "end_s": end_s, "clip_id": empty_to_null(rows["id"]), **own}
    decimal_comma = has_decimal_comma([rows[name] for name in columns.units_s])
    clips = rows.to_annotations(read, [], matched_by="path", root=videos)
    return replace(clips, audio_column=audio_column, has_decimal_comma=decimal_comma)


def _relative(paths: Any, root: str) -> Any:
    return without_root(paths, root) if root.strip("/") else pc.utf8_ltrim(paths, "/")


def _match_files(clips: Annotations, media: MediaRoot) -> tuple[list[Any], list[Any]]:
    """Return the path of every clip as it is stored, and its audio file or None."""
    names, files = to_array(clips.table["name"]), _files_below(clips, media)
    position = match_files(clips, files).position
    uris = pc.coalesce(files.take(pa.array(position, mask=position < 0)), names)
    paired = pair_audio(clips, np.arange(len(uris)), uris, files)
    frames = explain_frames(files, names.filter(pa.array(position < 0)))
    for note in (*paired.notes, *([f"the table names {frames}"] if frames else [])):
        logger.warning(f"note: {note}")
    audio = files.take(pa.array(paired.position, mask=paired.position < 0)).to_pylist()
    return uris.to_pylist(), [uri and AudioFile(uri=uri, replaces_track=paired.replace_track) for uri in audio]


def _files_below(clips: Annotations, media: MediaRoot) -> Any:
    """List the folders of the root near the clips.

    If listing fails, as on most web servers, return the table's files.
    """
    columns = [name for name in ("name", OWN_PREFIX + clips.audio_column) if name in clips.table.column_names]
    named = pc.unique(pa.concat_arrays([to_array(clips.table[name]) for name in columns]).drop_null())
    problem = "it is the whole file system"
    if clips.root.strip("/"):
        try:
            files = _list_near(named, media, folders_of_table(clips, media))
            if len(files):
                return files
            problem = "it shows no files in the folders of the clips"
        except OSError as error:
            if not (Store(clips.root).is_web or is_refused(error) or is_missing(error)):
                raise  # An outage must not take the audio files from the clips.
            problem = str(error)
    logger.warning(f"note: the root is not listed ({problem}), so only audio files that the table names are used")
    return named


def _list_near(named: Any, media: MediaRoot, takes_folder: Callable[[str], bool] | None) -> Any:
    plain = to_plain_paths(named)
    paths = pc.unique(pa.concat_arrays([named, plain, without_root(plain, media.url)])).to_pylist()
    if len({path.rpartition("/")[0] for path in paths}) <= MAX_LISTED_FOLDERS:
        with_frames = takes_folder is not None or media.frame_rate_hz is not None
        files = list_root(media, takes_folder=takes_folder, enters=folders_near(paths, with_frames=with_frames)).files
        if not pairs_by_stem(files):
            return files
    return list_root(media, takes_folder=takes_folder).files
