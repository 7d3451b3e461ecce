"""Predictions as Arrow tables, as CSV and as text."""

import json
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
import pyarrow as pa

from gblend.inference.prediction import Prediction, predicted_class
from gblend.results.text_format import aligned, decimal
from gblend.schemas import Task
from gblend.schemas.heads import branch_of, head_name, task_key_of

CLASSES_KEY = b"gblend.classes"
"""Key of the schema metadata: JSON with the names of the classes, by the column of their probabilities."""

TEXT, NUMBER = pa.string(), pa.float64()

CLIP_COLUMNS = {"clip_id": TEXT, "start_s": NUMBER, "end_s": NUMBER}
"""Attributes of a `Prediction` that only the clips of a table have."""


def prediction_table(predictions: Sequence[Prediction], tasks: Mapping[str, Task], *, rows: Sequence[int]) -> pa.Table:
    """Return a row for each clip, with the probabilities of the main predictor. ``rows`` are their positions."""
    types = {"file": TEXT, **CLIP_COLUMNS, "label": TEXT, "probability": NUMBER, "duration_s": NUMBER, "error": TEXT}
    columns = {name: pa.array([getattr(each, name) for each in predictions], kind) for name, kind in types.items()}
    columns["reason"] = pa.array([each.reason for each in predictions], TEXT)
    columns["note"] = pa.array([each.note or None for each in predictions], TEXT)
    classes = {head_name(key, "probabilities"): task.classes for key, task in tasks.items()}
    for key, name in zip(tasks, classes, strict=True):
        values = [each.outputs.get(head_name(key, each.predict_by)) for each in predictions]
        columns[name] = pa.array([x if x is None else x.astype(np.float32) for x in values], pa.list_(pa.float32()))
    return pa.table({"row": pa.array(rows, pa.int64()), **columns}, metadata={CLASSES_KEY: json.dumps(classes)})


def prediction_rows(predictions: Sequence[Prediction]) -> list[list[Any]]:
    """Return a row of titles, and a row for each file: the most probable class, and the probability of every class."""
    tasks = next((prediction.tasks for prediction in predictions if prediction.outputs), {})
    titles = [head_name(key, name) for key, task in tasks.items() for name in ("class", *task.classes)]
    names = ["file", *clip_columns(predictions)]
    rows: list[list[Any]] = [[*names, *titles, "error"]]
    for prediction in predictions:
        row: list[Any] = ["" if (cell := getattr(prediction, name)) is None else cell for name in names]
        for key, task in tasks.items():
            probabilities = dict(prediction.top(None, task=key))
            best = next(iter(dict(predicted_class(prediction, key))), "")
            row += [best, *(probabilities.get(name, "") for name in task.classes)]
        rows.append([*row, prediction.error or ""])
    if needs_note_column(predictions):
        title = "note"
        while title in titles:  # A class keeps its column.
            title += "_"
        for row, note in zip(rows, [title, *(each.note for each in predictions)], strict=True):
            row.append(note)
    return rows


def needs_note_column(predictions: Sequence[Prediction]) -> bool:
    """Whether some file is damaged.

    The CSV of intact files has no such column, because programs may take all but the last one for the classes.
    """
    return any("damaged" in each.note_kinds for each in predictions)


def clip_columns(predictions: Sequence[Prediction]) -> dict[str, pa.DataType]:
    """Return `CLIP_COLUMNS` if the clips come from a table."""
    return CLIP_COLUMNS if any(each.clip_id is not None for each in predictions) else {}


def line_text(line: dict[str, Any], *, heads: bool, with_note: bool = False) -> str:
    """Format the JSON line of one file as text: the main prediction and, if wanted, those of all heads."""
    file = f"{line['file']} (clip {line['clip_id']})" if "clip_id" in line else line["file"]
    predictions = line.get("predictions", {})
    if "error" in line:
        prediction = f"{file}\n  error: {line['error']} ({line['reason']})"
    else:
        predicted = [
            f"{f'{task} ' if (task := task_key_of(name)) else ''}{', '.join(map(_class_text, best))}"
            for name, best in predictions.items()
            if branch_of(name) == line["predict_by"]
        ]
        prediction = f"{file}: {'; '.join(predicted)}"
    if with_note:
        prediction += f" ({line['note']})"
    if not (heads and predictions):
        return prediction
    columns = max(map(len, predictions.values()))
    titles = ["by", *(f"top {place}" for place in range(1, columns + 1))]
    rows = [[name, *map(_class_text, best), *[""] * (columns - len(best))] for name, best in predictions.items()]
    silent = [f"{name}: no prediction, {why}" for name, why in line["missing"].items()]
    return "\n".join([prediction, "", *(f"  {text}" for text in [*aligned(titles, rows).splitlines(), *silent])])


def _class_text(one: dict[str, Any]) -> str:
    return f"{one['class']} {decimal(one['probability'], 2)}"
