"""The clips that a manifest or a user's table lists, as sources to predict. They need neither labels nor splits.

A table is read by the functions that make a manifest. Unlike in a manifest, every row stays: a bad row fails alone when
it is predicted, and ids and rows may repeat. A whole table is refused only if it would be misread.
"""

import logging
import re
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import numpy as np
import pyarrow as pa

from gblend.inference.inputs.audio_beside import AudioLookup, TableAudioFinder
from gblend.inference.inputs.sources import Source
from gblend.pipelines.annotations.audio_files import folders_near, pair_audio, pairs_by_stem
from gblend.pipelines.annotations.column_names import COMMON_NAMES
from gblend.pipelines.annotations.columns import empty_to_null, pc, to_array
from gblend.pipelines.annotations.frame_folders import explain_frames
from gblend.pipelines.annotations.frame_rates import folders_of_table, frame_rates
from gblend.pipelines.annotations.match_files import match_files, to_plain_paths, without_root
from gblend.pipelines.annotations.media_extensions import VIDEO_EXTENSIONS, are_media
from gblend.pipelines.annotations.notes import ColumnsNote
from gblend.pipelines.annotations.table import OWN_PREFIX, AnnotationRows, Annotations, clip_table
from gblend.pipelines.annotations.table_spans import check_units, check_unread_times, read_spans
from gblend.pipelines.annotations.text_files import BadRow, plain_name
from gblend.pipelines.annotations.times import has_decimal_comma
from gblend.pipelines.annotations.user_table import (
    ABSOLUTE_PATH,
    Cells,
    read_paths,
    reject_outside_root,
    unlabelled_cells,
)
from gblend.pipelines.decoding.clip_types import AudioFile, ClipFailure
from gblend.pipelines.decoding.errors import BadSpanError, MissingFileError, OutsideRootError, UnreadableError
from gblend.pipelines.media.listing import list_root
from gblend.pipelines.media.remote_files import MAX_LISTED_FOLDERS
from gblend.pipelines.media.root import MediaRoot
from gblend.schemas.tables import AUDIO_REPLACES, AUDIO_URI
from gblend.storage.files import Store
from gblend.storage.paths import absolute
from gblend.storage.store_errors import is_missing, is_refused

logger = logging.getLogger(__name__)

MAX_CHECKED_FILES = 32
"""Up to so many files are looked up one by one. Beside the predictions for more, a listing takes little time."""


def find_column(schema: pa.Schema, meaning: str) -> str | None:
    """Return the column with the ``path`` or the ``id`` of every clip, by the names that `gblend manifest` knows."""
    plain = {plain_name(field.name): field.name for field in schema if not pa.types.is_nested(field.type)}
    return next((plain[name] for name in COMMON_NAMES[meaning].split() if name in plain), None)


def read_clips(cells: Cells, media: MediaRoot, *, sources: Sequence[str]) -> Annotations:
    """Return a clip for every row of the tables ``sources``, and log the notes on them.

    Bad rows have an ``error`` and its ``reason``, in further columns.
    """
    table, columns, unread = cells
    root = media.url or absolute("")
    if not root.strip("/"):
        table = table.set_column(table.column_names.index("path"), "path", _relative(table["path"], root))
    notes = [*columns.notes, *check_unread_times(table, columns.units_s, sources=sources)]
    rows = AnnotationRows([_with_unread_rows(table, unread, sources)], sources=sources, bad=[], bad_rows="report")
    rows.reject(pc.is_valid(rows["error"]), lambda row: row["error"])
    reasons = dict.fromkeys(rows.rejected, UnreadableError.reason)
    path = read_paths(rows, videos=root)
    reasons = dict.fromkeys(rows.rejected, MissingFileError.reason) | reasons
    if not media.is_table:
        reject_outside_root(rows, path, videos=root)
        reasons = dict.fromkeys(rows.rejected, OutsideRootError.reason) | reasons
    start_s, end_s = read_spans(rows, columns)
    reasons = dict.fromkeys(rows.rejected, BadSpanError.reason) | reasons
    for note in (*notes, *check_units(rows, columns, start_s, end_s)):
        if not isinstance(note, ColumnsNote):  # It would list the labels as unread.
            logger.warning(f"note: {note}")

    errors = {at: str(row) for at, row in rows.rejected.items()}
    read = {name: empty_to_null(rows[name]) for name in table.column_names if name.startswith(OWN_PREFIX)}
    audio_column = columns.details.get("audio", "")
    if (name := OWN_PREFIX + audio_column) in read:
        read[name] = _relative(read[name], absolute(root))
    read |= {
        "name": pc.fill_null(path, ""),
        "clip_id": empty_to_null(rows["id"]),
        "start_s": start_s,
        "end_s": end_s,
        "source": rows["source"],
        "line": rows["line"],
        "error": pa.array(map(errors.get, range(len(path))), pa.string()),
        "reason": pa.array(map(reasons.get, range(len(path))), pa.string()),
    }
    return Annotations(
        table=clip_table(read),
        tasks=(),
        sources=tuple(sources),
        root=root,
        audio_column=audio_column,
        has_decimal_comma=has_decimal_comma([rows[name] for name in columns.units_s]),
    )


def _with_unread_rows(table: pa.Table, unread: Sequence[BadRow], sources: Sequence[str]) -> pa.Table:
    """Put the rows that could not be divided into cells back in their places, with nothing but an ``error``."""
    if not unread:
        return table
    rows = [{"source": sources.index(row.source), "line": row.line, "error": row.reason} for row in unread]
    added = pa.Table.from_pylist(rows, table.schema.append(pa.field("error", pa.string())))
    joined = pa.concat_tables([table, added], promote_options="default")
    return joined.sort_by([("source", "ascending"), ("line", "ascending")])


def clips_of_manifest(manifest: pa.Table) -> Annotations:
    """Return the clips of a manifest, which was checked when it was made."""
    cells, _, _ = unlabelled_cells(manifest, what="the manifest")
    columns = {name: empty_to_null(cells[name]) for name in cells.column_names if name.startswith(OWN_PREFIX)}
    columns |= {name: manifest[name] for name in ("clip_id", "start_s", "end_s")}
    return Annotations(table=clip_table({"name": manifest["uri"], **columns}), tasks=())


def sources_of_table(
    clips: Annotations,
    media: MediaRoot,
    *,
    text_column: str = "",
    is_matched: bool = False,
    first_row: int = 0,
    pairs_later: bool = False,
) -> list[Source]:
    """Return a source for every row. Clips without an id are numbered from ``first_row``.

    Paths are below ``media``. A manifest ``is_matched``: its files and their audio have been found already. For
    ``pairs_later``, see `find_sources`.
    """

    def column(name: str) -> list[Any]:
        return clips.table[name].to_pylist() if name in clips.table.column_names else [None] * clips.table.num_rows

    finder = None
    if is_matched or media.is_table or OWN_PREFIX + AUDIO_REPLACES in clips.table.column_names:
        pairs = zip(column(OWN_PREFIX + AUDIO_URI), column(OWN_PREFIX + AUDIO_REPLACES), strict=True)
        audio = [uri and AudioFile(uri=uri, replaces_track=str(flag).lower() in ("true", "1")) for uri, flag in pairs]
        uris = column("name")
    elif pairs_later and _names_few_stored_files(clips, media):
        finder = TableAudioFinder(lambda: dict(zip(*_match_files(clips, media), strict=True)))
        uris = column("name")
        audio = [None] * len(uris)
    else:
        uris, audio = _match_files(clips, media)
    failures = {
        at: ClipFailure(stage="plan", reason=reason, message=error)
        for at, (reason, error) in enumerate(zip(column("reason"), column("error"), strict=True))
        if reason
    }
    is_good = np.isin(np.arange(len(uris)), [*failures], invert=True)
    rates_hz, bad_rates = frame_rates(clips, pa.array(uris, pa.string()), is_good, media)
    failures |= {at: ClipFailure.from_error(UnreadableError(str(row))) for at, row in bad_rates.items()}
    rates = pa.array(rates_hz, from_pandas=True).to_pylist()  # NaN becomes None.
    rows = zip(uris, audio, rates, *map(column, ("clip_id", "start_s", "end_s", OWN_PREFIX + text_column)), strict=True)
    sources = [
        Source(
            name=f"{media.url.rstrip('/')}/{uri}",
            entry=media.entry(uri, frame_rate_hz=rate_hz),
            audio=paired,
            lookup=AudioLookup(finder=finder, video=uri) if finder and uri.lower().endswith(VIDEO_EXTENSIONS) else None,
            clip_id=clip_id or str(at),
            start_s=start_s,
            end_s=end_s,
            text=text,
        )
        for at, (uri, paired, rate_hz, clip_id, start_s, end_s, text) in enumerate(rows, first_row)
    ]
    for at, failure in failures.items():
        name = uris[at] if not uris[at] or re.match(ABSOLUTE_PATH, uris[at]) else sources[at].name
        sources[at] = replace(sources[at], name=name, entry=media.entry(""), audio=None, lookup=None, failure=failure)
    return sources


def _relative(paths: Any, root: str) -> Any:
    return without_root(paths, root) if root.strip("/") else pc.utf8_ltrim(paths, "/")


def _names_few_stored_files(clips: Annotations, media: MediaRoot) -> bool:
    """Whether the rows name a few media files exactly as they are stored, so that no listing is needed to find them."""
    table = clips.table
    if OWN_PREFIX + clips.audio_column in table.column_names or table["error"].null_count < table.num_rows:
        return False
    names = pc.unique(table["name"])
    if len(names) > MAX_CHECKED_FILES or not are_media(names).all() or names != to_plain_paths(names):
        return False
    try:
        return all(media.entry(name).exists() for name in names.to_pylist())
    except (OSError, ValueError):  # The listing reports an outage, and a bad name fails only its row.
        return False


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
            files = _list_near(named, clips, media)
            if len(files):
                return files
            problem = "it shows no files in the folders of the clips"
        except OSError as error:
            if not (Store(clips.root).is_web or is_refused(error) or is_missing(error)):
                raise  # An outage must not take the audio files from the clips.
            problem = str(error)
    logger.warning(f"note: the root is not listed ({problem}), so only audio files that the table names are used")
    return named


def _list_near(named: Any, clips: Annotations, media: MediaRoot) -> Any:
    takes_folder = folders_of_table(clips, media)
    plain = to_plain_paths(named)
    paths = pc.unique(pa.concat_arrays([named, plain, without_root(plain, clips.root)])).to_pylist()
    if len({path.rpartition("/")[0] for path in paths}) <= MAX_LISTED_FOLDERS:
        with_frames = takes_folder is not None or media.frame_rate_hz is not None
        files = list_root(media, takes_folder=takes_folder, enters=folders_near(paths, with_frames=with_frames)).files
        if not pairs_by_stem(files):
            return files
    return list_root(media, takes_folder=takes_folder).files
