"""The model of `auto`: a copy of the final run with its held-out score. Replaced models are kept."""

import logging
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from gblend.automl.directory import FINAL, MODEL, files_of_user, former_versions, set_aside
from gblend.automl.folds import UnseenClips
from gblend.errors import shorten
from gblend.results.model_score import ModelScore
from gblend.runs.finished_runs import read_run
from gblend.runs.identity.leaks import seen_by
from gblend.runs.identity.seen_clips import write_seen
from gblend.schemas.run import CHECKPOINT_FILE, INPUTS_FILE, REPORT_FILE, RESULT_FILE, RUN_FILES, SEEN_FILE
from gblend.storage.documents import read_object, to_json, write_json
from gblend.storage.files import Store, exists, list_directory

logger = logging.getLogger(__name__)


def write_model(
    root: str, unseen: UnseenClips, scores: Sequence[ModelScore], *, masks_silence: bool
) -> tuple[ModelScore, ...]:
    """Copy the final run, and return its scores together with the former model's scores."""
    final, model = Store(f"{root}/{FINAL}"), Store(f"{root}/{MODEL}")
    inputs = read_object(f"{final.url}/{INPUTS_FILE}") | ({"masks_silence": True} if masks_silence else {})
    has_model = model.size(RESULT_FILE) is not None or files_of_user(model.url)  # Its copying may have been stopped.
    if has_model and (
        _read(model, INPUTS_FILE) != inputs or model.read(CHECKPOINT_FILE) != final.read(CHECKPOINT_FILE)
    ):
        _retire_model(root)
    scores, result = _with_former_scores(root, scores), read_object(f"{final.url}/{RESULT_FILE}")
    result["scores"] = {"test": {head: to_json(score) for head, score in unseen.head_scores().items()}}
    result["notes"] = [*map(str, scores)]  # The run's own are about its first fit, on a drawn split.
    if kept := _read(model, RESULT_FILE):  # It has the same weights, and open runs know it by this number.
        result["seconds"] = kept["seconds"]
    documents = {INPUTS_FILE: inputs, RESULT_FILE: result}  # The last marks the end.
    for name, kind in list_directory(final.url).items():
        if kind == "file" and name in RUN_FILES - {*documents, REPORT_FILE}:
            model.write(name, final.read(name) or b"")
    if final.size(SEEN_FILE) is None:  # An earlier release has trained it, and the model outlives its dataset.
        write_seen(f"{model.url}/{SEEN_FILE}", seen_by(final.url))
    for name, values in documents.items():
        if _read(model, name) != values:  # Files that are the same stay untouched.
            write_json(f"{model.url}/{name}", values)
    return scores


def _read(run: Store, name: str) -> dict[str, Any] | None:
    return read_object(f"{run.url}/{name}") if run.size(name) else None


def _retire_model(root: str) -> None:
    own, path = files_of_user(f"{root}/{MODEL}"), set_aside(root, MODEL)
    with_own = f", with your files: {shorten(own)}" if own else ""
    logger.log(
        logging.WARNING if own else logging.INFO,
        f"The former model is now {path}{with_own}. Its exports, predictions, evaluations and thresholds no longer "
        "apply to the new model.",
    )


def _with_former_scores(root: str, scores: Sequence[ModelScore]) -> tuple[ModelScore, ...]:
    """Add the scores of the latest former model, where it has the same task and metric."""
    versions = former_versions(root, MODEL)
    if not versions or not exists(f"{versions[max(versions)]}/{RESULT_FILE}"):
        return tuple(scores)
    result = read_run(versions[max(versions)]).result
    pairs = ((score, result.primary_score("test", score.task)) for score in scores)
    return tuple(replace(score, former=former and former.metrics.get(score.metric)) for score, former in pairs)
