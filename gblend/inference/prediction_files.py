"""Predictions of whole files as CSV and as text."""

from collections.abc import Sequence
from typing import Any

from gblend.inference.file_prediction import Prediction
from gblend.results.text_format import aligned, decimal
from gblend.schemas.heads import branch_of, head_name, task_key_of


def prediction_rows(predictions: Sequence[Prediction]) -> list[list[Any]]:
    """Return a row of titles, and a row for each file: the most probable class, and the probability of every class."""
    tasks = next((prediction.tasks for prediction in predictions if prediction.tasks), {})
    titles = [head_name(key, name) for key, task in tasks.items() for name in ("class", *task.classes)]
    rows: list[list[Any]] = [["file", *titles, "error"]]
    for prediction in predictions:
        row: list[Any] = [prediction.file]
        for key, task in tasks.items():
            probabilities = dict(prediction.top(None, task=key))
            row += [next(iter(probabilities), ""), *(probabilities.get(name, "") for name in task.classes)]
        rows.append([*row, prediction.error or ""])
    return rows


def line_text(line: dict[str, Any], *, heads: bool) -> str:
    """Format the JSON line of one file as text: the main prediction and, if wanted, those of all heads."""
    if "error" in line:
        return f"{line['file']}\n  error: {line['error']} ({line['reason']})"
    predictions = line["predictions"]
    predicted = [
        f"{f'{task} ' if (task := task_key_of(name)) else ''}{', '.join(map(_class_text, best))}"
        for name, best in predictions.items()
        if branch_of(name) == line["predict_by"]
    ]
    prediction = f"{line['file']}: {'; '.join(predicted) or 'no prediction by ' + line['predict_by']}"
    if not heads:
        return prediction
    columns = max(map(len, predictions.values()))
    titles = ["by", *(f"top {place}" for place in range(1, columns + 1))]
    rows = [[name, *map(_class_text, best), *[""] * (columns - len(best))] for name, best in predictions.items()]
    silent = [f"{name}: no prediction, {why}" for name, why in line["missing"].items()]
    return "\n".join([prediction, "", *(f"  {text}" for text in [*aligned(titles, rows).splitlines(), *silent])])


def _class_text(one: dict[str, Any]) -> str:
    return f"{one['class']} {decimal(one['probability'], 2)}"
