"""Find out how the media files of a dataset of YouTube videos are named, because copies of it differ.

A template such as ``{id}_{start_ms}_{end_ms}`` makes the name of each clip's file, without folder and extension.
"""

import os
import re
import string
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Literal

import numpy as np
import pyarrow as pa

from gblend.errors import InputError
from gblend.pipelines.annotations.columns import pc, release_memory, to_array, to_mask
from gblend.pipelines.annotations.frame_folders import explain_frames
from gblend.pipelines.annotations.match_files import stems
from gblend.pipelines.annotations.media_extensions import MEDIA_EXTENSIONS, are_audio, explain_files, media_paths
from gblend.pipelines.annotations.table import Annotations

FileContents = Literal["clips", "sources"]
"""Whether the media files are the annotated clips or whole source videos."""

TEMPLATES = (
    "{id}",
    "Y{id}",
    "{id}_{start_ms}_{end_ms}",
    "Y{id}_{start_ms}_{end_ms}",
    "{id}_{start_s}_{end_s}",
    "{id}_{start_ms}",
    "{id}_{start_s}",
    "{id}_{start_s:06}",
    "{id}_{start_s:06}_{end_s:06}",
)
"""Names of media files in known copies of AudioSet, Kinetics and VGGSound, without extension."""

OFFICIAL_TIMES = r"_(?P<start>\d{6})(?:_(?P<end>\d{6}))?$"
"""Matches the seconds in the official names of clips."""

SAMPLE_ROWS = 20_000
"""Number of rows that are used to choose a template."""


def name_files(
    annotations: Annotations, *, paths: Any, template: str | None = None, holds: FileContents, official: str = ""
) -> Annotations:
    """Add the names of the media files to annotations. ``paths`` are the files below the video root.

    Without a template, the template that finds most files is used, among ``official`` and `TEMPLATES`. Each split
    may have its own. Start and end are kept only if the files hold whole source videos.
    """
    templates = [official, *TEMPLATES] if official else TEMPLATES
    if not template and holds == "clips" and (named := _name_both_kinds(annotations, paths, templates)):
        return named
    by_split = {}
    if not template:
        template, by_split = _best_templates(annotations.table, paths, templates)
    if template == official and holds == "clips" and not by_split:
        return annotations
    stem, extension = os.path.splitext(template)
    if extension.lower() not in MEDIA_EXTENSIONS:
        stem, extension = template, ""
    release_memory()
    table = annotations.table
    times_s = dict.fromkeys(("start_s", "end_s"), pa.nulls(table.num_rows, pa.float64()))
    if holds == "sources":
        times_s = dict(zip(times_s, _times_s(table), strict=True))
    for name, column in {"name": _fill_templates(stem, by_split, table), **times_s}.items():
        table = table.set_column(table.column_names.index(name), name, column)
    notes = (*annotations.notes, f"files are named {_describe(template, by_split)} and are taken as {holds}")
    return replace(annotations, table=table, extension=extension or None, notes=notes)


def _name_both_kinds(annotations: Annotations, paths: Any, templates: Sequence[str]) -> Annotations | None:
    """Name the files of clips if videos and audio files have different templates; None otherwise."""
    table, is_audio = annotations.table, are_audio(paths)
    if not is_audio.any():
        return None
    videos, audio = (stems(media_paths(paths.filter(pa.array(mask)))) for mask in (~is_audio, is_audio))
    of_video = _fitting_template(table, videos, templates) if len(videos) else ""
    of_audio = of_video and _fitting_template(table, audio, templates)
    if not of_audio:
        return None
    video_forms = (of_video, _templates_of_splits(table, videos, templates, usual=of_video))
    audio_forms = (of_audio, _templates_of_splits(table, audio, templates, usual=of_audio))
    if video_forms == audio_forms:
        return None
    video_name = _fill_templates(*video_forms, table)
    audio_name = _fill_templates(*audio_forms, table)
    is_audio_alone = pc.and_not(pc.is_in(audio_name, audio), pc.is_in(video_name, videos))
    no_times = dict.fromkeys(("start_s", "end_s"), pa.nulls(table.num_rows, pa.float64()))
    for name, column in {"name": pc.if_else(is_audio_alone, audio_name, video_name), **no_times}.items():
        table = table.set_column(table.column_names.index(name), name, column)
    forms = f"{_describe(*video_forms)} and audio files {_describe(*audio_forms)}"
    note = f"videos are named {forms}; both are taken as clips"
    return replace(annotations, table=table.append_column("audio_name", audio_name), notes=(*annotations.notes, note))


def _fitting_template(table: pa.Table, existing: Any, templates: Sequence[str]) -> str:
    """Return the template that finds most of the existing stems; empty if none finds any."""
    table = table.take(pa.array(range(0, table.num_rows, max(1, table.num_rows // SAMPLE_ROWS))))
    hits = {template: _count_files(template, table, existing) for template in templates}
    best = max(hits, key=lambda template: hits[template])
    return best if hits[best] else ""


def _templates_of_splits(table: pa.Table, existing: Any, templates: Sequence[str], *, usual: str) -> dict[str, str]:
    """Return the template of each split in which another one finds more files than the ``usual`` one."""
    by_split = {}
    for split in pc.unique(table["split"]).to_pylist():
        rows = np.flatnonzero(to_mask(pc.equal(table["split"], split)))
        sample = table.take(rows[:: max(1, len(rows) // SAMPLE_ROWS)])
        if 2 * _count_files(usual, sample, existing) <= len(sample):
            by_split[split] = _fitting_template(sample, existing, [usual, *templates])
    return {split: template for split, template in by_split.items() if template not in ("", usual)}


def _count_files(template: str, table: pa.Table, existing: Any) -> int:
    return pc.sum(pc.is_in(existing, _fill_template(template, table))).as_py() or 0


def _describe(usual: str, by_split: Mapping[str, str]) -> str:
    return repr(usual) + "".join(f" ({split}: {template!r})" for split, template in by_split.items())


def _best_templates(table: pa.Table, paths: Any, templates: Sequence[str]) -> tuple[str, dict[str, str]]:
    """Return the template that finds most files, and `_templates_of_splits`."""
    existing = stems(media_paths(paths))
    best = _fitting_template(table, existing, templates)
    if not len(existing) and (others := explain_frames(paths) or explain_files(paths)):
        raise InputError(f"the video root holds no media file but {others}")
    if not best:
        raise InputError(
            f"no media file below the video root is named like {', '.join(dict.fromkeys(templates))} "
            f"with an id of the annotations; "
            f"say how with --template (found, for example: {', '.join(existing.slice(0, 3).to_pylist()) or 'none'})"
        )
    return best, _templates_of_splits(table, existing, templates, usual=best)


def _times_s(table: pa.Table) -> tuple[Any, Any]:
    """Return start and end of each clip in its source video. If files hold clips, the official names tell them."""
    start_s, end_s = to_array(table["start_s"]), to_array(table["end_s"])
    if start_s.null_count < len(start_s) or not len(start_s):
        return start_s, end_s
    times = pc.extract_regex(to_array(table["name"]), OFFICIAL_TIMES)
    start_s, end_s = (
        pc.cast(pc.if_else(pc.equal(text, ""), None, text), pa.float64())
        for text in (pc.struct_field(times, "start"), pc.struct_field(times, "end"))
    )
    return start_s, pc.coalesce(end_s, pc.add(start_s, to_array(table["length_s"])))


def _fill_templates(usual: str, by_split: Mapping[str, str], table: pa.Table) -> Any:
    names = _fill_template(usual, table)
    for split, template in by_split.items():
        names = pc.if_else(pc.equal(to_array(table["split"]), split), _fill_template(template, table), names)
    return names


def _fill_template(template: str, table: pa.Table) -> Any:
    start_s, end_s = _times_s(table)
    fields = {
        "id": lambda: to_array(table["video"]),
        "start_ms": lambda: _integer_text(pc.multiply(start_s, 1000.0)),
        "end_ms": lambda: _integer_text(pc.multiply(end_s, 1000.0)),
        "start_s": lambda: _integer_text(pc.floor(start_s)),
        "end_s": lambda: _integer_text(pc.floor(end_s)),
    }
    parts = []
    for literal, field, width, _ in string.Formatter().parse(template):
        parts.append(pa.scalar(literal, pa.string()))
        if field is None:
            continue
        if field not in fields or not re.fullmatch(r"(0?\d+)?", width or "") or "/" in literal:
            raise InputError(
                f"template {template!r} is not understood; it is a file name made of {{id}}, {{start_ms}}, {{end_ms}}, "
                "{start_s} and {end_s}, these with a width such as {start_s:06}"
            )
        value = fields[field]()
        parts.append(pc.utf8_lpad(value, int(width), "0") if width else value)
    if not any(isinstance(part, pa.Array) for part in parts):
        raise InputError(f"template {template!r} names one file for all clips; it needs at least {{id}}")
    return pc.binary_join_element_wise(*parts, "")


def _integer_text(values: Any) -> Any:
    return pc.cast(pc.cast(pc.round(values), pa.int64()), pa.string())
