"""The directory of `auto`: what it began with, and which of its earlier work still holds."""

import json
import logging
from collections.abc import Callable, Sequence
from hashlib import sha256
from typing import Any, TypeVar

from gblend.api.auto_dataset import DATA
from gblend.api.auto_score import UnseenClips
from gblend.api.run import Run, load_run
from gblend.config import TrainConfig
from gblend.data.run_data import RunData
from gblend.embedding.extractor import MOTION
from gblend.embedding.presets import Preset, PresetEncoder
from gblend.errors import InputError
from gblend.methods import RunSpec
from gblend.methods.planning import default_methods
from gblend.results.model_score import ModelScore
from gblend.runs.finished_runs import run_names
from gblend.runs.run_files import OtherRunsError
from gblend.schemas.run import AUTO_FILE, CHECKPOINT_FILE, CONFIG_FILE, REPORT_FILE, RESULT_FILE
from gblend.scoring.predictors import score_heads
from gblend.storage.documents import read_object, to_json, write_json
from gblend.storage.files import Store, delete, exists, is_directory, list_directory
from gblend.storage.paths import absolute

logger = logging.getLogger(__name__)

MODEL, FINAL, FOLDS, RUNS = "model", "final", "folds", "runs"
"""What `auto` has in its directory, besides the dataset. ``final`` is the run that ``model`` is a copy of."""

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


def update_settings(out: str, **values: Any) -> None:
    """Change values of ``auto.json``."""
    path = f"{absolute(out)}/{AUTO_FILE}"
    former = read_object(path) if exists(path) else {}
    write_json(path, {**former, **values})


def discard_outdated(out: str, clips: RunData, config: TrainConfig, *, is_rewritten: bool) -> None:
    """Delete what `auto` has trained on other clips, labels or features. Runs of other methods are the user's.

    Runs do not notice other bytes under the same ids. Release 0.2.0 stored no checksum; ``is_rewritten`` tells then.
    """
    path, root = f"{absolute(out)}/{AUTO_FILE}", absolute(out)
    identity = json.dumps([clips.fingerprint, clips.annotations, clips.checksums], sort_keys=True)
    now, former = sha256(identity.encode()).hexdigest(), read_object(path).get("clips") if exists(path) else None
    is_outdated = former != now if former else is_rewritten and bool(run_names(root))
    if is_outdated:
        logger.info("the clips have changed, so the models are trained again")
        specs = [
            RunSpec(method=name, seed=seed)
            for name in default_methods(clips.modalities, config)
            for seed in compared_seeds(root)
        ]
        for name in (*(f"{RUNS}/{spec.name}" for spec in specs), FINAL, FOLDS):
            delete(f"{root}/{name}")
    update_settings(out, clips=now)


def compared_seeds(root: str) -> list[int]:
    """Return the seeds of the comparison: two if release 0.2.0 has started it. The model does not depend on it."""
    return [0, 1] if any(name.endswith("-s1") for name in run_names(root)) else [0]


def again_if_changed(train: Callable[[], Trained]) -> Trained:
    """Train, and first delete those of the needed runs that have other settings."""
    try:
        return train()
    except OtherRunsError as error:
        logger.info(f"runs are trained again: {'; '.join(error.runs[0].changes)}")
        for run in error.runs:
            delete(run.directory)
        return train()


def copy_run(run: str, directory: str, unseen: UnseenClips, scores: Sequence[ModelScore]) -> Run:
    """Copy a run with its score, unless the directory has it. That may have more by now, such as chosen thresholds."""
    source, target = Store(run), Store(directory)
    result = read_object(f"{run}/{RESULT_FILE}")
    result["scores"] = {"test": {head: to_json(score) for head, score in score_heads(unseen.outputs).items()}}
    result["notes"] = [*result["notes"], *map(str, scores)]
    is_same = all(target.read(name) == source.read(name) for name in (CHECKPOINT_FILE, CONFIG_FILE))
    if not is_same or not exists(f"{directory}/{RESULT_FILE}"):
        target.remove()
        for name, kind in source.entries().items():
            if kind == "file" and name not in (RESULT_FILE, REPORT_FILE):
                target.write(name, source.read(name) or b"")
    if not exists(f"{directory}/{RESULT_FILE}") or read_object(f"{directory}/{RESULT_FILE}") != result:
        write_json(f"{directory}/{RESULT_FILE}", result)  # This file marks a finished run.
    return load_run(directory)
