"""The note on runs that are tested on clips on which a search has chosen their settings."""

import posixpath
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from gblend.config import TrainConfig
from gblend.config.data_basis import DataBasis
from gblend.data.annotations import with_annotations
from gblend.data.clip_index import read_index
from gblend.data.run_data import HOLDOUT_SPLIT, load_run_data
from gblend.errors import InputError
from gblend.results.stored_predictions import StoredPredictions
from gblend.runs.finished_runs import FinishedRun
from gblend.runs.identity.dataset_location import DatasetLocation, describe_other_dataset, is_copy_of_dataset
from gblend.runs.identity.run_files import ANNOTATIONS_FILE
from gblend.schemas.run import SEARCH_FILE
from gblend.search.trial_config import BEST_FILE, TrialConfig, is_search
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.documents import read_optional
from gblend.storage.paths import PathLike, absolute


def search_notes(
    schedule: PathLike | TrialConfig | None,
    runs: Sequence[FinishedRun],
    config: TrainConfig,
    *,
    data: str,
    basis: DataBasis | None,
) -> list[str]:
    """Return the note, if the schedule is a file of a search on this dataset. A `TrialConfig` does not tell."""
    if not schedule or isinstance(schedule, TrialConfig):
        return []
    file = absolute(schedule)
    if not file.endswith(".json") and is_search(file):
        file = posixpath.join(file, BEST_FILE)
    about = read_optional(file).get("about", {})
    search = read_optional(posixpath.join(posixpath.dirname(file), SEARCH_FILE))
    if search.get("data_fingerprint") != about.get("data_fingerprint"):  # The file was copied from another search.
        search = {}
    # Without its search, a schedule has no directory whose files describe the dataset.
    directory = posixpath.dirname(file) if search else file
    if not about.get("data") or not _is_same_dataset(
        directory, about, replace(config, fold=search.get("fold", "")), data, basis
    ):
        return []
    split = "test" if any("test" in run.result.scores for run in runs) else "val"
    stored = StoredPredictions(runs, data=data)
    chosen_on = _ranking_clips(about, search, data)
    if all(chosen_on.isdisjoint(clips.clip_ids) for run in runs if (clips := stored.clips_of(run, split))):
        return []
    return [
        f"The search of {file} chose these settings on clips that are now {split} clips, so the scores may be "
        "optimistic, most of all for the method that was tuned. To avoid that, search on clips that no fold has."
    ]


def _is_same_dataset(
    directory: str, about: Mapping[str, Any], config: TrainConfig, data: str, basis: DataBasis | None
) -> bool:
    if is_copy_of_dataset(directory, about, data):
        return True
    try:
        loaded = load_run_data(data, config, basis=basis)
    except InputError:  # No search can have run on these splits.
        return False
    now = DatasetLocation(path=data, checksums=loaded.checksums)
    return not describe_other_dataset(directory, about, now, fingerprint=loaded.fingerprint)[0]


def _ranking_clips(about: Mapping[str, Any], search: Mapping[str, Any], data: str) -> set[str]:
    """Return the ids of the split that ranked the trials, or of train if that was its holdout set."""
    split, info = about.get("split", "val"), read_dataset_info(data)
    split = "train" if split == HOLDOUT_SPLIT else split
    try:
        former = with_annotations(data, info, search.get(ANNOTATIONS_FILE) or info.annotations)
        return set(read_index(data, former, split, (), fold=search.get("fold", "")).clip_ids)
    except InputError:  # The splits of that time are gone, so it may have been any clip.
        return {clip for each in info.splits for clip in read_index(data, info, each, ()).clip_ids}
