"""The directory of `auto`: outdated runs are deleted, and runs that hold files of the user are set aside."""

import json
import logging
import re
from collections.abc import Callable
from hashlib import sha256
from typing import TypeVar

from gblend.automl.settings import AutoSettings, read_settings, update_settings
from gblend.config import TrainConfig
from gblend.data.run_data import RunData
from gblend.errors import shorten
from gblend.methods import RunSpec
from gblend.methods.planning import default_methods
from gblend.results.export import CSV_FILE, is_exported
from gblend.runs.identity.leaks import FORMER_FILE
from gblend.runs.identity.run_files import OtherRunsError
from gblend.schemas.run import FIGURE_FILE, RUN_FILES, TABLE_FILE
from gblend.storage.files import CLAIM, TEMPORARY, Store, delete, list_directory
from gblend.storage.job_log import LOG_FILE
from gblend.storage.own_files import delete_own
from gblend.workers.cross_validation import FOLD_FILE

logger = logging.getLogger(__name__)

MODEL, FINAL, FOLDS, RUNS = "model", "final", "folds", "runs"
"""Subdirectories of `auto`'s directory, besides the dataset.
``final`` is the run that ``model`` is a copy of."""

HELD_OUT_FILE = "held-out.csv"

Trained = TypeVar("Trained")


def former_versions(root: str, name: str) -> dict[int, str]:
    """Return the paths of the former versions of ``name`` that `set_aside` has kept, by their numbers."""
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


def files_of_user(directory: str) -> list[str]:
    """Return the names in a run directory that training has not written."""
    return [
        name
        for name in list_directory(directory)
        if name not in {*RUN_FILES, FORMER_FILE, LOG_FILE} and not name.startswith((TEMPORARY, CLAIM))
    ]


def _discard_run(root: str, name: str) -> None:
    if own := files_of_user(f"{root}/{name}"):
        logger.warning(
            f"{name} is outdated, and has files of yours ({shorten(own)}); it is now {set_aside(root, name)}"
        )
    else:
        delete(f"{root}/{name}")


def discard_outdated(root: str, clips: RunData, config: TrainConfig, *, is_rewritten: bool) -> AutoSettings:
    """Delete the runs that `auto` trained on other clips, labels or features, and return the settings to train with.

    Runs do not notice other bytes under the same ids. If their clips are unknown, ``is_rewritten`` decides.
    """
    identity = json.dumps([clips.fingerprint, clips.annotations, clips.checksums], sort_keys=True)
    now, settings = sha256(identity.encode()).hexdigest(), read_settings(root)
    if settings.clips in ("", now) or (settings.clips is None and not is_rewritten):
        return update_settings(root, clips=now)
    logger.info("the clips have changed, so the models are trained again")
    for method in default_methods(clips.modalities, config):  # Runs of other methods are the user's.
        for seed in settings.seeds:
            _discard_run(root, f"{RUNS}/{RunSpec(method=method, seed=seed).name}")
    _discard_run(root, FINAL)
    delete_own(f"{root}/{FOLDS}", FOLD_FILE)
    if is_exported(f"{root}/{CSV_FILE}"):
        delete(f"{root}/{CSV_FILE}")
    for name in (TABLE_FILE, FIGURE_FILE):
        delete(f"{root}/{name}")
    return update_settings(root, clips=now, short_epochs=True, optional_audio=True, seeds=(0,))


def again_if_changed(root: str, train: Callable[[], Trained]) -> Trained:
    """Call ``train``.

    If stored runs have other settings, discard these runs and call it again.
    """
    try:
        return train()
    except OtherRunsError as error:
        logger.info(f"runs are trained again: {'; '.join(error.runs[0].changes)}")
        for run in error.runs:
            _discard_run(root, run.directory.removeprefix(f"{root}/"))
        return train()
