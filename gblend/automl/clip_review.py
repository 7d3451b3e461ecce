"""What `auto` and `evaluate` give users to check their clips with: a CSV file, and the clips on the page."""

import math
from collections.abc import Collection, Mapping, Sequence
from typing import Any

import numpy as np
import pyarrow as pa

from gblend.automl.folds import UnseenClips
from gblend.pipelines.annotations.labels import LABEL_SEPARATOR, NO_CLASS
from gblend.pipelines.sources.user_sources import DRAWN_SPLIT
from gblend.report.links import link_to_clip
from gblend.report.model_report import ShowClip, ShownClip
from gblend.report.previews import Preview, Previews
from gblend.results.mistakes import JudgedClips
from gblend.schemas import Task
from gblend.schemas.heads import head_name
from gblend.schemas.tables import AUDIO_REPLACES, AUDIO_URI, own_columns
from gblend.schemas.task import class_names


def judge(tasks: Mapping[str, Task], parts: Sequence[UnseenClips]) -> dict[str, JudgedClips]:
    """Return the predictions by task key. The first part has the scored clips."""
    ids = [list(part.index.clip_ids) for part in parts]
    return {
        key: JudgedClips.of(task, [(names, part.outputs[key]) for names, part in zip(ids, parts, strict=True)])
        for key, task in tasks.items()
    }


def clip_shower(clips: pa.Table, previews: Previews | None, *, videos: str, page: str) -> ShowClip:
    """Return how a page shows the clips of a manifest."""
    rows = {clip_id: at for at, clip_id in enumerate(clips["clip_id"].to_pylist())}

    def show(clip_id: str, is_example: bool) -> ShownClip:
        uri, start_s, end_s = (clips[name][rows[clip_id]].as_py() for name in ("uri", "start_s", "end_s"))
        return ShownClip(
            name=clip_id if clip_id.startswith(uri) else f"{uri} ({clip_id})",
            link=link_to_clip(videos, uri, page, start_s=start_s, end_s=end_s),
            preview=Preview() if previews is None else previews.of(clip_id, is_example=is_example),
        )

    return show


def review_table(
    clips: pa.Table, tasks: tuple[Task, ...], judged: Mapping[str, JudgedClips], *, drawn: Collection[str]
) -> pa.Table:
    """Return the clips of a manifest with their predictions, as a table that gives the same manifest again.

    ``drawn`` splits get a column of their own, because a column ``split`` would set the test clips aside for good.
    """
    ids, splits = clips["clip_id"].to_pylist(), clips["split"].to_pylist()
    columns: dict[str, Any] = {"path": clips["uri"]}
    if min(clips["start_s"].null_count, clips["end_s"].null_count) < len(ids):
        columns |= {"start": clips["start_s"], "end": clips["end_s"]}
    for task in tasks:
        names = class_names(clips[task.column].combine_chunks(), task).to_pylist()
        columns["label" if task.name == "label" else task.column] = names if task.kind == "single" else _cells(names)
    for key, of_task in judged.items():
        rows = pa.array(map({name: at for at, name in enumerate(of_task.clip_ids)}.get, ids), pa.int64())
        columns |= {head_name(key, name): pa.array(cells).take(rows) for name, cells in _predictions(of_task).items()}
    columns["group"] = clips["group"]
    if "test" not in drawn:
        columns["split"] = ["train" if split in drawn else split for split in splits]
    if drawn:
        columns[DRAWN_SPLIT] = splits
    if ids != clips["uri"].to_pylist():
        columns["id"] = ids
    own = own_columns(clips, tasks)
    paired = (AUDIO_URI, AUDIO_REPLACES)  # They are found again. As a column, they would replace the tracks.
    return pa.table(columns | {name: own[name] for name in own.column_names if name not in (*columns, *paired)})


def _predictions(judged: JudgedClips) -> dict[str, list[Any]]:
    def names(head: int) -> list[str | None]:
        rows = zip(judged.predicted(head), judged.confidence(head).tolist(), strict=True)
        classes = np.array(judged.task.classes, dtype=object)
        return _cells([None if math.isnan(confidence) else [*classes[mask]] for mask, confidence in rows])

    ranks = {at: rank for rank, at in enumerate(judged.mistakes().tolist(), 1)}
    return {
        "prediction": names(0),
        "probability": [round(value, 4) for value in judged.confidence().tolist()],
        "mistake": [ranks.get(at) for at in range(len(judged.clip_ids))],
        **{f"{name}_alone": names(head) for head, name in enumerate(judged.heads) if head},
    }


def _cells(labels: Sequence[Sequence[str] | None]) -> list[str | None]:
    return [None if names is None else LABEL_SEPARATOR.join(names) or NO_CLASS for names in labels]
