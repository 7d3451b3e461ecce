"""The clips that a manifest or a user's table lists, as sources to predict. They need neither labels nor splits."""

import os
from collections.abc import Iterator
from typing import Any

import pyarrow as pa

from gblend.errors import InputError
from gblend.inference.sources import Source
from gblend.pipelines.annotations.column_names import COMMON_NAMES
from gblend.pipelines.annotations.table_files import to_text
from gblend.pipelines.annotations.text_files import plain_name
from gblend.pipelines.annotations.times import find_times, to_seconds
from gblend.pipelines.shards.finished_shards import audio_file
from gblend.schemas.tables import AUDIO_REPLACES, AUDIO_URI


def find_column(schema: pa.Schema, meaning: str) -> str | None:
    """Return the column with the ``path`` or the ``id`` of every clip, by the names that `gblend manifest` knows."""
    plain = {plain_name(field.name): field.name for field in schema if not pa.types.is_nested(field.type)}
    return next((plain[name] for name in COMMON_NAMES[meaning].split() if name in plain), None)


def sources_of_table(
    table: pa.Table, *, videos: str, what: str, text_column: str = "", follow_links: bool = False
) -> Iterator[Source]:
    """Yield a source for every row. Its path is below ``videos``, and ``what`` names the table in errors."""
    path, identifier = find_column(table.schema, "path"), find_column(table.schema, "id")
    if path is None:
        raise InputError(f"{what} has no column 'path'; add one with the path of each file below the video root")
    empty, prefix = [None] * table.num_rows, f"{videos.rstrip('/')}/"
    ids, texts = (
        to_text(table[name]).to_pylist() if name in table.column_names else empty for name in (identifier, text_column)
    )
    times = _read_times(table, what)
    audio = table.select([name for name in (AUDIO_URI, AUDIO_REPLACES) if name in table.column_names])
    audio_files = map(audio_file, audio.to_pylist()) if audio.num_columns == 2 else empty
    rows = zip(to_text(table[path]).to_pylist(), ids, texts, audio_files, strict=True)
    for at, (uri, clip_id, text, paired) in enumerate(rows):
        if not uri:
            raise InputError(f"{what}: row {at} has no {path}; fill it in, or remove the row")
        start_s, end_s, duration_s = (
            times[role][at] if role in times else None for role in ("start", "end", "duration")
        )
        if end_s is None and duration_s is not None:
            end_s = (start_s or 0.0) + duration_s
        uri = uri.removeprefix(prefix)
        if os.path.isabs(uri) or "://" in uri:
            raise InputError(f"{what}: row {at} has {uri!r}, which is not below {videos}; name its root with --videos")
        yield Source(
            name=prefix + uri,
            root=videos,
            uri=uri,
            audio=paired,
            follow_links=follow_links,
            clip_id=clip_id or str(at),
            start_s=start_s,
            end_s=end_s,
            text=text or None,
        )


def _read_times(table: pa.Table, what: str) -> dict[str, list[Any]]:
    """Return the seconds in the columns for start, end and duration, as far as there are such."""
    times = {}
    for role, (at, unit_s) in find_times(table.column_names, what=what).items():
        cells = to_text(table.column(at)).to_pylist()
        times[role] = [to_seconds(cell, unit_s=unit_s) if cell else None for cell in cells]
        for row, (cell, seconds) in enumerate(zip(cells, times[role], strict=True)):
            if cell and seconds is None:
                raise InputError(
                    f"{what}: row {row} has {cell!r} in {table.column_names[at]!r}; allowed: seconds from 0 on, a time "
                    "such as 0:01:02.5, or nothing"
                )
    return times
