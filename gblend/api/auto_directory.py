"""The directory of `auto`: what it began with, and which of its earlier work still holds."""

import json
import logging
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from hashlib import sha256
from typing import Any, TypeVar

from gblend.api.auto_dataset import DATA
from gblend.api.auto_folds import UnseenClips, main_head
from gblend.api.comparison import FIGURE_FILE, TABLE_FILE
from gblend.api.run import Run, load_run
from gblend.config import TrainConfig
from gblend.data.run_data import RunData
from gblend.embedding.extractor import MOTION
from gblend.embedding.presets import Preset, PresetEncoder
from gblend.errors import InputError
from gblend.methods import RunSpec
from gblend.methods.planning import default_methods
from gblend.pipelines.annotations.text_files import shorten
from gblend.results.model_score import ModelScore
from gblend.runs.finished_runs import read_run, run_names
from gblend.runs.run_files import OtherRunsError
from gblend.runs.training_files import TRAINING_FILES
from gblend.schemas.run import (
    AUTO_FILE,
    CHECKPOINT_FILE,
    INPUTS_FILE,
    REPORT_FILE,
    RESULT_FILE,
    RUN_FILES,
)
from gblend.scoring.predictors import score_heads
from gblend.storage.documents import read_object, to_json, write_json
from gblend.storage.files import CLAIM, TEMPORARY, Store, delete, exists, is_directory, list_directory
from gblend.storage.own_files import delete_own
from gblend.storage.paths import absolute
from gblend.workers.cross_validation import FOLD_FILE

logger = logging.getLogger(__name__)

MODEL, FINAL, FOLDS, RUNS = "model", "final", "folds", "runs"
"""What `auto` has in its directory, besides the dataset. ``final`` is the run that ``model`` is a copy of."""

HELD_OUT_FILE = "held-out.csv"

RECIPE = 2
"""Version of the settings with which `auto` trains. Runs of releases up to 0.4.0 keep theirs until the clips change."""

Trained = TypeVar("Trained")


def started_encoders(out: str, chosen: Preset, *, is_chosen: bool) -> Preset:
    """Return the encoders that the directory began with, or else the chosen ones.

    Only the pre-trained models are compared, so a directory of an earlier release keeps the options of that release.
    """
    if not exists(f"{out}/{AUTO_FILE}"):
        # A call that was stopped in its first step has left only the manifest.
        others = [name for name in list_directory(out) if not name.startswith((".", "clips."))]
        if others or (exists(out) and not is_directory(out)):
            raise InputError(f"{out} exists, and `gblend auto` did not make it; choose a new directory for --out")
        return chosen
    stored = read_object(f"{out}/{AUTO_FILE}").get("encoders", {})
    started = {name: PresetEncoder.from_json(values) for name, values in stored.items()}
    if not started or (is_chosen and not exists(f"{out}/{DATA}")):  # The first choice may have been unavailable.
        return chosen
    if is_chosen and _models(started) != _models(chosen):
        names = ", ".join(encoder for encoder, _ in _models(started).values())
        raise InputError(f"{out} began with other encoders ({names}); leave the choice out, or choose another --out")
    return started


def is_sparse_directory(out: str) -> bool:
    """Tell whether the directory stores bursts and excerpts. Those of releases up to 0.4.0 do not."""
    return not exists(f"{out}/{AUTO_FILE}") or read_object(f"{out}/{AUTO_FILE}").get("sparse", False)


def _models(preset: Preset) -> dict[str, tuple[str, tuple[int, ...]]]:
    return {name: (by.encoder, by.options.layers) for name, by in preset.items() if by.encoder != MOTION}


def read_settings(out: str) -> dict[str, Any]:
    """Return the values of ``auto.json``."""
    path = f"{absolute(out)}/{AUTO_FILE}"
    return read_object(path) if exists(path) else {}


def update_settings(out: str, **values: Any) -> None:
    """Change values of ``auto.json``."""
    write_json(f"{absolute(out)}/{AUTO_FILE}", {**read_settings(out), **values})


def former_versions(root: str, name: str) -> dict[int, str]:
    """Return the paths at which `set_aside` has kept something, by their numbers."""
    stem, dot, extension = name.rpartition("/")[2].partition(".")
    pattern = rf"former-{re.escape(stem)}-(\d+){re.escape(dot + extension)}"
    matches = (re.fullmatch(pattern, each) for each in list_directory(root))
    return {int(match[1]): f"{root}/{match[0]}" for match in matches if match}


def set_aside(root: str, name: str) -> str:
    """Rename a file or a directory to ``former-NAME-N``, and return its new path."""
    stem, dot, extension = name.rpartition("/")[2].partition(".")
    target = f"former-{stem}-{max(former_versions(root, name), default=0) + 1}{dot}{extension}"
    Store(root).move(name, target)
    return f"{root}/{target}"


def _files_of_user(directory: str) -> list[str]:
    return [
        name
        for name in list_directory(directory)
        if name not in {*RUN_FILES, TRAINING_FILES} and not name.startswith((TEMPORARY, CLAIM))
    ]


def _discard_run(root: str, name: str) -> None:
    if own := _files_of_user(f"{root}/{name}"):
        logger.warning(
            f"{name} is outdated, and has files of yours ({shorten(own)}); it is now {set_aside(root, name)}"
        )
    else:
        delete(f"{root}/{name}")


def discard_outdated(out: str, clips: RunData, config: TrainConfig, *, is_rewritten: bool) -> None:
    """Delete what `auto` has trained on other clips, labels or features. Runs of other methods are the user's.

    Runs do not notice other bytes under the same ids. Release 0.2.0 stored no checksum; ``is_rewritten`` tells then.
    """
    root = absolute(out)
    identity = json.dumps([clips.fingerprint, clips.annotations, clips.checksums], sort_keys=True)
    now, former = sha256(identity.encode()).hexdigest(), read_settings(out).get("clips")
    is_outdated = former != now if former else is_rewritten and bool(run_names(root))
    if is_outdated:
        logger.info("the clips have changed, so the models are trained again")
        specs = [
            RunSpec(method=name, seed=seed)
            for name in default_methods(clips.modalities, config)
            for seed in compared_seeds(root)
        ]
        for name in (*(f"{RUNS}/{spec.name}" for spec in specs), FINAL):
            _discard_run(root, name)
        delete_own(f"{root}/{FOLDS}", FOLD_FILE)
        for name in (TABLE_FILE, FIGURE_FILE):
            delete(f"{root}/{name}")
    is_new = is_outdated or not (former or run_names(root))
    update_settings(out, clips=now, **({"recipe": RECIPE} if is_new else {}))


def compared_seeds(root: str) -> list[int]:
    """Return the seeds of the comparison: two if release 0.2.0 has started it. The model does not depend on it."""
    return [0, 1] if any(name.endswith("-s1") for name in run_names(root)) else [0]


def again_if_changed(root: str, train: Callable[[], Trained]) -> Trained:
    """Train, and first delete those of the needed runs that have other settings."""
    try:
        return train()
    except OtherRunsError as error:
        logger.info(f"runs are trained again: {'; '.join(error.runs[0].changes)}")
        for run in error.runs:
            _discard_run(root, run.directory.removeprefix(f"{root}/"))
        return train()


def _model_inputs(root: str, *, masks_silence: bool) -> dict[str, Any]:
    return read_object(f"{root}/{FINAL}/{INPUTS_FILE}") | ({"masks_silence": True} if masks_silence else {})


def retire_model(root: str, *, masks_silence: bool) -> None:
    """Keep the model under another name if the final run has other weights, inputs or classes by now."""
    final, model = Store(f"{root}/{FINAL}"), Store(f"{root}/{MODEL}")
    if model.size(RESULT_FILE) is None and not _files_of_user(model.url):
        return  # There is none, or its copying was stopped.
    inputs = model.size(INPUTS_FILE) and read_object(f"{model.url}/{INPUTS_FILE}")
    has_same_inputs = inputs == _model_inputs(root, masks_silence=masks_silence)
    if not has_same_inputs or model.read(CHECKPOINT_FILE) != final.read(CHECKPOINT_FILE):
        own, path = _files_of_user(model.url), set_aside(root, MODEL)
        with_own = f", with your files: {shorten(own)}" if own else ""
        logger.log(
            logging.WARNING if own else logging.INFO,
            f"The former model is now {path}{with_own}. Its exports, predictions, evaluations and thresholds no longer "
            "apply to the new model.",
        )


def with_former_scores(root: str, scores: Sequence[ModelScore]) -> tuple[ModelScore, ...]:
    """Add the scores of the latest former model, where it has the same task and metric."""
    versions = former_versions(root, MODEL)
    if not versions or not exists(f"{versions[max(versions)]}/{RESULT_FILE}"):
        return tuple(scores)
    result = read_run(versions[max(versions)]).result
    pairs = ((score, result.primary_score("test", score.task)) for score in scores)
    return tuple(replace(score, former=former and former.metrics.get(score.metric)) for score, former in pairs)


def write_model(
    root: str, unseen: UnseenClips, scores: Sequence[ModelScore], *, files: Mapping[str, str], masks_silence: bool
) -> Run:
    """Copy the final run, with its score and its training ``files``. Files that are the same stay untouched."""
    run, directory = f"{root}/{FINAL}", f"{root}/{MODEL}"
    result, heads = read_object(f"{run}/{RESULT_FILE}"), {key: main_head(each) for key, each in unseen.outputs.items()}
    result["scores"] = {"test": {head: to_json(score) for head, score in score_heads(heads).items()}}
    result["notes"] = [*map(str, scores)]  # The run's own are about its first fit, on a drawn split.
    if exists(f"{directory}/{RESULT_FILE}"):  # It has the same weights, and open runs know it by this number.
        result["seconds"] = read_object(f"{directory}/{RESULT_FILE}")["seconds"]
    documents = {
        TRAINING_FILES: dict(files),
        INPUTS_FILE: _model_inputs(root, masks_silence=masks_silence),
        RESULT_FILE: result,
    }  # The last marks a finished run.
    for name, kind in list_directory(run).items():
        if kind == "file" and name in RUN_FILES - {*documents, REPORT_FILE}:
            Store(directory).write(name, Store(run).read(name) or b"")
    for name, values in documents.items():
        if not exists(f"{directory}/{name}") or read_object(f"{directory}/{name}") != values:
            write_json(f"{directory}/{name}", values)
    return load_run(directory)


def is_table_edited(root: str) -> bool:
    """Tell whether the table of predictions is no longer as `auto` wrote it."""
    contents = Store(root).read(HELD_OUT_FILE)
    return contents is not None and sha256(contents).hexdigest() != read_settings(root).get("held_out")


def write_held_out(root: str, contents: bytes) -> None:
    """Write the table of predictions. One that the user has edited is kept under another name."""
    if is_table_edited(root) and Store(root).read(HELD_OUT_FILE) != contents:
        logger.info(f"your edited {HELD_OUT_FILE} is now {set_aside(root, HELD_OUT_FILE)}")
    Store(root).write(HELD_OUT_FILE, contents)
    update_settings(root, held_out=sha256(contents).hexdigest())
