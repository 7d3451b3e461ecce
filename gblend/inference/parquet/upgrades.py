"""Directories of predictions that former releases wrote, in today's form."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from hashlib import sha256
from typing import Any

import numpy as np
import pyarrow as pa

from gblend.inference.formats import NUMBER, TEXT
from gblend.inference.inputs.clip_keys import Clip, clip_key
from gblend.inference.prediction import Prediction
from gblend.pipelines.media.digests import FileVersion
from gblend.schemas import Task
from gblend.schemas.heads import head_name
from gblend.storage.documents import read_optional, write_json

FORMER_KEYS_FILE = "_inputs.json"
"""Keys of the parts that release 0.3.0 wrote without any, by part. So these parts need not be written again."""


def upgrade_directory(stored: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of a directory with what its format implies.

    Format 1, of release 0.3.0, wrote no number. Releases up to 0.7.0 had only one precision.
    """
    has_number = "format" in stored
    return {"format": 1, "limits_failures": has_number, "has_current_labels": has_number, "precision": "fp32", **stored}


def with_current_labels(table: pa.Table, tasks: Mapping[str, Task]) -> pa.Table:
    """Return a `prediction_table` with the label and the probability that its probabilities give today.

    Release 0.3.0 named the most probable class of a multi-label task, however improbable it was.
    """
    stored = "probabilities"
    names = [head_name(key, stored) for key in tasks]
    rows = table.select(["label", "probability", *names]).to_pylist()
    for row in (row for row in rows if row["label"] is not None):
        now = Prediction(file="", predict_by=stored, outputs={name: np.array(row[name]) for name in names}, tasks=tasks)
        if now.label != row["label"]:
            row.update(label=now.label, probability=now.probability)
    for name, kind in (("label", TEXT), ("probability", NUMBER)):
        table = table.set_column(table.schema.get_field_index(name), name, pa.array([row[name] for row in rows], kind))
    return table


def empty_rows(table: pa.Table) -> set[int]:
    """Return the ``row`` of each clip of a part that has neither a prediction nor an error.

    Releases up to 0.8.0 wrote such rows for clips that lack a modality of the main predictor.
    """
    passed = table.filter(table["error"].is_null())
    probabilities = [column for column in passed.columns if pa.types.is_list(column.type)]
    return {row for column in probabilities for row in passed["row"].filter(column.is_null()).to_numpy().tolist()}


def former_noted_rows(table: pa.Table) -> dict[str, list[int]]:
    """Return the rows of each counted kind of note, by the wording of 0.14.0. Earlier releases had no such notes."""
    wordings = {"unread-audio": " s of audio are read", "clipped-audio": "float audio far beyond full scale is clipped"}
    notes = table["note"].to_pylist() if "note" in table.column_names else []
    is_predicted = table["reason"].is_null().to_pylist()
    return {
        kind: [at for at, note in enumerate(notes) if is_predicted[at] and wording in (note or "")]
        for kind, wording in wordings.items()
    }


def upgrade_keys(
    stored: Mapping[str, list[str]], directory: str, tables: Mapping[str, pa.Table], clips: Sequence[Clip]
) -> dict[str, list[str]]:
    """Return today's key of every row, by part. It is empty if the row's clip cannot be told."""
    former = _former_keys(directory, {name: table for name, table in tables.items() if not stored[name]}, clips)
    upgraded = {clip_key(clip.source, _sampled_versions(clip)): clip.key for clip in clips} if tables else {}
    keys = {name: stored[name] or former.get(name) or [""] * len(table) for name, table in tables.items()}
    return {name: [upgraded.get(key, key) for key in of_part] for name, of_part in keys.items()}


def _sampled_versions(clip: Clip) -> list[FileVersion | None]:
    """Return the versions as releases up to 0.5.0 knew them, which hashed no file whole."""
    return [version and replace(version, digest=version.digest.of_samples()) for version in clip.versions]


def _former_keys(directory: str, tables: Mapping[str, pa.Table], clips: Sequence[Clip]) -> dict[str, list[str]]:
    """Return the keys of the parts of release 0.3.0 whose clips are unchanged, as the checksum in their name shows."""
    path = f"{directory}/{FORMER_KEYS_FILE}"
    known = read_optional(path)
    unknown = {name: each for name, each in tables.items() if name not in known}
    by_name = {(each.source.name, each.source.start_s, each.source.end_s): each for each in clips} if unknown else {}
    added = {}
    for name, table in unknown.items():
        named = ((row, by_name.get((row["file"], row["start_s"], row["end_s"]))) for row in table.to_pylist())
        pairs = [(row, clip) for row, clip in named if clip is not None]
        text = ", ".join(_former_text(row, clip) for row, clip in pairs)
        if sha256(f"[{text}]".encode()).hexdigest()[:16] in name:
            # It knew no versions of remote files, and so tried the failed ones again.
            added[name] = [
                "" if row["reason"] and not clip.source.entry.root.is_local else clip.key for row, clip in pairs
            ]
    if added:
        write_json(path, known | added)
    return known | added


def _former_text(row: Mapping[str, Any], clip: Clip) -> str:
    """Return what release 0.3.0 hashed of a clip: the ``repr`` of its classes at that time."""
    each, paired, root = clip.source, clip.source.audio, clip.source.entry.root
    audio = paired and f"AudioFile(uri={paired.uri!r}, replaces_track={paired.replaces_track}, root={paired.root!r})"
    versions = [str(version) if version and root.is_local else None for version in _sampled_versions(clip)]
    return (
        f"({row['row']}, Source(name={each.name!r}, root={root.url!r}, uri={each.entry.uri!r}, audio={audio}, "
        f"follow_links={root.follow_links}, contents=None, clip_id={row['clip_id']!r}, start_s={each.start_s}, "
        f"end_s={each.end_s}, text={each.text!r}), {versions})"
    )
