"""Notes on clips that a run or one of its sources (``init``) has trained on. Losses and scores on them are too good."""

from collections.abc import Mapping, Sequence
from dataclasses import replace

import numpy as np

from gblend.config import TrainConfig
from gblend.config.roles import Role, names_with
from gblend.config.settings import flatten_settings, with_defaults
from gblend.data.run_data import RunData, load_run_data
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.errors import InputError
from gblend.runs.dataset_location import find_dataset, is_copy_of_dataset
from gblend.runs.finished_runs import read_run
from gblend.runs.seen_clips import SeenClips, read_seen, seen_files, seen_in_training
from gblend.schemas.run import SEEN_FILE
from gblend.storage.documents import read_object
from gblend.storage.files import exists

FORMER_FILE = "training_files.json"
"""The digest of each training file by its path, in the model of `auto` up to 0.6.0."""

CLIP_SETTINGS = (*names_with(TrainConfig, Role.HOLDOUT | Role.CHOICE_OF_CLIPS), "blend.train_on", "blend.refit_on")


def seen_by(run: str, *, data: str = "") -> list[SeenClips]:
    """Return the seen clips of a finished run, followed by those of its source runs, the nearest first.

    A run of an earlier release needs its dataset for that. The dataset may have moved to ``data``.
    """
    if exists(path := f"{run}/{SEEN_FILE}"):
        return [replace(each, run=each.run or run) for each in read_seen(path)]
    if exists(path := f"{run}/{FORMER_FILE}"):
        return [seen_files(read_object(path), run=run)]
    own, source = SeenClips(is_known=False), ""
    try:
        stored = read_run(run).config
        settings, source = flatten_settings(with_defaults(stored)), stored.get("init", "")
        # No window is read, and the smallest one fits the frames of any dataset.
        chosen = {"input.crop_px": 1, **{name: settings[name] for name in CLIP_SETTINGS}}
        config = TrainConfig(name="").with_settings(chosen)
        dataset = data if data and is_copy_of_dataset(run, stored, data) else find_dataset(run, stored)
        own = seen_in_training(load_run_data(dataset, config), config.blend.refit_splits)
    except (InputError, OSError):  # The notes say that its clips are unknown.
        pass
    return [replace(own, run=run), *(seen_by(source, data=data) if source and source != run else ())]


def training_leaks(sources: Sequence[SeenClips], loaded: RunData) -> list[str]:
    """Return a sentence for each source that has trained on clips that now measure O and G or a score."""
    sets = {**({} if loaded.trains_on_heldout else {"holdout": loaded.heldout}), **loaded.splits}
    return source_leaks(sources, {name: each for name, each in sets.items() if isinstance(each, StoredClipDataset)})


def source_leaks(sources: Sequence[SeenClips], sets: Mapping[str, StoredClipDataset]) -> list[str]:
    """Return a sentence for each source that has trained on clips of these sets, given by their names."""
    notes = []
    for seen in sources:
        run = f"The source run {seen.run}"
        if not seen.is_known:
            notes.append(f"{run} may have trained on holdout, val or test clips; checking that needs its dataset.")
        leaks = {
            name: f"{known} of the {len(clips.index)} {name} clips"
            for name, clips in sets.items()
            if (known := np.sum(seen.match_clips(clips) & ~seen.was_held_out(clips)))
        }
        effects = ["O and G are wrong"] * ("holdout" in leaks) + ["scores are too high"] * bool({*leaks} - {"holdout"})
        notes += [f"{run} has trained on {', '.join(leaks.values())}, so {' and '.join(effects)}."] * bool(leaks)
    return notes


def own_leaks(seen: SeenClips, clips: StoredClipDataset, *, refitted_on: str = "") -> list[str]:
    """Return a note if a run itself has seen any of ``clips``.

    ``refitted_on`` names their split if a refit used it.
    """
    if not seen.is_known:
        return [
            "The dataset or the annotations that the run was trained on are gone, so some of these clips may have been "
            "in train then; train again, with another --out, to be sure."
        ]
    if not (known := seen.match_clips(clips).sum()):
        return []
    if refitted_on:
        return [f"The run was also trained on {refitted_on} (--blend.refit-on), so these scores are too high."]
    return [
        f"{known} of these {len(clips.index)} clips were in train when the run was trained, so its scores are too "
        "high; train again, with another --out."
    ]
