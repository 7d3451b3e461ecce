"""Finds the scored clips that a run or one of its sources has trained on. Losses and scores on them are too good.

A source is the run of ``init``, or a run whose encoder has made embeddings. There is a function for each way to score:
`training_leaks` for the splits of a run, `evaluation_leaks` for a split of any dataset, and `file_leaks` for files.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from gblend.config import TrainConfig
from gblend.config.data_basis import DataBasis
from gblend.config.roles import Role, names_with
from gblend.config.settings import flatten_settings, with_defaults
from gblend.data.run_data import HOLDOUT_SPLIT, RunData, load_run_data
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.embedding.extractor import run_of
from gblend.errors import InputError, shorten
from gblend.pipelines.media.digests import Digest
from gblend.runs.finished_runs import FinishedRun, read_run
from gblend.runs.identity.dataset_location import find_dataset, is_copy_of_dataset
from gblend.runs.identity.repeated_values import Repeats
from gblend.runs.identity.seen_clips import (
    Mask,
    Matches,
    ScoredClips,
    SeenClips,
    identify_stored_clips,
    label_texts,
    read_seen,
    seen_files,
    seen_in_training,
)
from gblend.runs.identity.trained_clips import TrainedClips, by_any_run, trained_clips, trained_copies, unknown_clips
from gblend.schemas.run import SEEN_FILE
from gblend.storage.documents import read_object
from gblend.storage.files import exists

FORMER_FILE = "training_files.json"
"""The digest of each training file by its path, in the model of `auto` up to 0.6.0."""

CLIP_SETTINGS = (*names_with(TrainConfig, Role.HOLDOUT | Role.CHOICE_OF_CLIPS), "blend.train_on", "blend.refit_on")

MAX_RECOUNTED_KEYS = 50_000
"""The repeats of a run that has not stored them are counted in its dataset, unless that takes long."""


@dataclass(frozen=True, kw_only=True, slots=True, eq=False)
class FileLeaks:
    """Which of the clips of some labelled files a run or its sources have trained on."""

    is_seen: Mask
    is_trained: Mask | None
    """As in `SplitLeaks`. Clips of a holdout set were seen, and not trained on."""
    note: str
    """Names the files of these clips; empty if there are none."""
    doubts: tuple[str, ...]
    """Notes on the files for which that cannot be decided."""


@dataclass(frozen=True, kw_only=True, slots=True, eq=False)
class SplitLeaks:
    """Which clips of some splits a run or its sources have trained on."""

    is_trained: dict[str, Mask | None]
    """By split. None if no clip is known to be trained, but some may be."""
    notes: list[str]


def seen_by(run: str, *, data: str = "") -> list[SeenClips]:
    """Return the seen clips of a finished run, followed by those of its sources, the nearest first.

    A run of an earlier release needs its dataset for that. The dataset may have moved to ``data``.
    """
    if exists(path := f"{run}/{SEEN_FILE}"):
        return [replace(seen, run=seen.run or run) for seen in read_seen(path)]
    if exists(path := f"{run}/{FORMER_FILE}"):
        digests = {uri: Digest.parse(text) for uri, text in read_object(path).items()}
        return [seen_files(digests, run=run)]
    own, source = _seen_in_dataset(run, data)
    runs = [own]
    if source and source != run:
        runs += seen_by(source, data=data)
    return runs


def _seen_in_dataset(run: str, data: str) -> tuple[SeenClips, str]:
    """Find the seen clips of a run in its dataset, which may have moved to ``data``. Also return its ``init``."""
    source = ""
    try:
        stored = read_run(run).config
        source = stored.get("init", "")
        config = _choice_of_clips(stored)
        dataset = data if data and is_copy_of_dataset(run, stored, data) else find_dataset(run, stored)
        own = seen_in_training(load_run_data(dataset, config), config.blend.refit_splits)
    except (InputError, OSError):  # The notes say that its clips are unknown.
        own = SeenClips(is_known=False)
    return replace(own, run=run), source


def _choice_of_clips(stored: Mapping[str, Any]) -> TrainConfig:
    """Return a configuration that has the clips of a run with these stored settings."""
    settings = flatten_settings(with_defaults(stored))
    # No window is read, and the smallest one fits the frames of any dataset.
    return TrainConfig(name="").with_settings({"input.crop_px": 1, **{name: settings[name] for name in CLIP_SETTINGS}})


def _with_repeats(seen: SeenClips, scored: Iterable[ScoredClips], *, data: str = "") -> SeenClips:
    """Add the repeats that releases up to 0.17.0 did not store, if values of the scored clips depend on them."""
    if seen.repeats or len(seen.keys) > MAX_RECOUNTED_KEYS:
        return seen
    if not any(seen.shared_tensors(clips) and seen.has_values(clips).any() for clips in scored):
        return seen
    today = _seen_in_dataset(seen.run, data)[0]
    is_same_data = 2 * np.isin(today.keys, seen.keys).sum() > len(seen.keys)
    return replace(seen, repeats=today.repeats) if is_same_data else seen


def seen_by_sources(loaded: RunData, *, init: str, data: str) -> list[SeenClips]:
    """Return the seen clips of the sources of a new run. ``loaded.inputs`` must have its encoders."""
    runs = [init]
    if loaded.inputs is not None:
        runs += [run_of(source.encoder).get("run", "") for source in loaded.inputs.encoders.values()]
    by_run = {seen.run: seen for run in runs if run for seen in seen_by(run, data=data)}
    return list(by_run.values())


def training_leaks(sources: Sequence[SeenClips], loaded: RunData, *, own: SeenClips | None = None) -> SplitLeaks:
    """Find the seen clips among those that measure O and G or a score of a run.

    Without ``own``, copies of the run's own training clips are not looked for.
    """
    sets = dict(loaded.splits)
    if not loaded.trains_on_heldout:
        sets = {HOLDOUT_SPLIT: loaded.heldout, **sets}
    stored = {name: clips for name, clips in sets.items() if isinstance(clips, StoredClipDataset)}
    scored = {}
    for name, clips in stored.items():
        if sources or (own is not None and name != HOLDOUT_SPLIT):
            scored[name] = identify_stored_clips(clips, [*sources, own or SeenClips()])
    notes = []
    trained: dict[str, list[TrainedClips]] = {name: [] for name in stored}
    for name, clips in scored.items():
        if own is not None and name != HOLDOUT_SPLIT:
            matches = own.match(clips)
            notes += _copy_notes(matches, clips, split=name)
            trained[name].append(trained_copies(own, clips, matches))
    for source in sources:
        of_source, by_split = _source_leaks(source, scored, similar=own.repeats if own else {})
        notes += of_source
        for name, of_split in by_split.items():
            trained[name].append(of_split)
    is_trained = {name: by_any_run(runs, clips=len(stored[name].index)) for name, runs in trained.items()}
    return SplitLeaks(is_trained=is_trained, notes=notes)


def search_leaks(data: str, config: TrainConfig, basis: DataBasis | None, *, init: str) -> SplitLeaks:
    """Find the seen clips of a search. Its plan checks only ``init``, and its trials do not get test."""
    loaded = load_run_data(data, config, basis=basis)
    assert loaded.inputs is not None, "the clips come from a dataset directory"
    loaded = replace(loaded, inputs=loaded.inputs.with_encoders(data))
    return training_leaks(seen_by_sources(loaded, init=init, data=data), loaded, own=seen_in_training(loaded, ()))


def leaks_without_fold(run: FinishedRun, data: str) -> SplitLeaks:
    """Find the clips of the dataset's own splits that the sources of a fold's run have trained on."""
    loaded = load_run_data(data, _choice_of_clips({**run.config, "fold": ""}))
    return training_leaks(seen_by(run.directory, data=data)[1:], loaded)


def evaluation_leaks(
    run: str,
    clips: StoredClipDataset,
    *,
    data: str,
    split: str,
    has_same_splits: bool,
    is_other_dataset: bool,
    is_refitted: bool,
) -> SplitLeaks:
    """Find the seen clips of a split of the dataset ``data``.

    ``has_same_splits``: that is the dataset of the run, with the splits of its training. ``is_refitted``: the run was
    also trained on its own split of this name.
    """
    own, *sources = seen_by(run, data=data)
    scored = identify_stored_clips(clips, [own, *sources])
    own = _with_repeats(own, [scored], data=data)
    matches = own.match(scored)
    notes = []
    if has_same_splits and (split == "train" or is_refitted):
        trained = [TrainedClips(mask=~own.was_held_out(scored), may_be_more=False)]
    elif not own.is_known:
        trained = [unknown_clips(scored)]
    else:
        trained = [trained_copies(own, scored, matches) if has_same_splits else trained_clips(own, scored, matches)]
    if has_same_splits and split == "train":
        notes.append("The run was trained on these clips, so its scores are too high.")
    elif is_refitted and (has_same_splits or matches.same.any()):
        notes.append(f"The run was also trained on {split} (--blend.refit-on), so these scores are too high.")
    elif has_same_splits:
        notes += _copy_notes(matches, scored, split=split)
    elif not own.is_known:
        notes.append(
            "The dataset or the annotations that the run was trained on are gone, so some of these clips may have been "
            "in train then; train again, with another --out, to be sure."
        )
    else:
        if matches.same.any():
            notes.append(
                f"{matches.same.sum()} of these {len(scored.uris)} clips were in train when the run was trained, so "
                "its scores are too high; train again, with another --out."
            )
        notes += _doubts("the run", matches, scored, kind=f"{split} clips")
    for source in sources:
        of_source, by_split = _source_leaks(source, {split: scored}, similar=own.repeats)
        notes += of_source
        trained.append(by_split[split])
    if is_other_dataset:  # Within one dataset, files of one name are different recordings.
        labelled = replace(scored, labels=label_texts(clips.index.labels, clips.tasks))
        notes += _namesake_notes([own, *sources], labelled, kind=f"{split} clips")
    return SplitLeaks(is_trained={split: by_any_run(trained, clips=len(scored.uris))}, notes=notes)


def file_leaks(run: str, clips: ScoredClips) -> FileLeaks:
    """Compare labelled files, or the rows of a table of features, with the seen clips of a run and its sources."""
    runs = [_with_repeats(seen, [clips]) for seen in seen_by(run)]
    matches = [seen.match(clips) for seen in runs]
    is_seen = np.any([of_run.same for of_run in matches], axis=0)
    note, doubts = "", []
    if is_seen.any():
        files = _files(clips, is_seen)
        note = f"The model was trained on {len(files)} of these files, which may raise the score: {shorten(files)}."
    for seen, of_run in zip(runs, matches, strict=True):
        is_source = seen is not runs[0]
        name = f"the source run {seen.run}" if is_source else "the model"
        if is_source and of_run.same.any():
            note += f" That includes the training of its source run {seen.run}."
        if not seen.is_known:
            doubts.append(f"Whether {name} was trained on some of these files is unknown: its dataset is gone.")
        doubts += _doubts(name, of_run, clips, kind="clips", without=is_seen)
    doubts += _namesake_notes(runs, clips, kind="clips")
    trained = [
        trained_clips(seen, clips, of_run, similar=runs[0].repeats) if seen.is_known else unknown_clips(clips)
        for seen, of_run in zip(runs, matches, strict=True)
    ]
    is_trained = by_any_run(trained, clips=len(clips.uris))
    return FileLeaks(is_seen=is_seen, is_trained=is_trained, note=note, doubts=tuple(doubts))


def _namesake_notes(runs: Sequence[SeenClips], clips: ScoredClips, *, kind: str) -> list[str]:
    """Return notes on media files with the name and label of a training file, but other contents.

    ``runs`` are a run and its sources. Clips that another note is about do not count. A run of an earlier release has
    the labels only in its dataset; if that is gone, the name must suffice.
    """
    if not clips.labels:
        return []
    notes = []
    matches = [seen.match(clips) for seen in runs]
    is_open = ~np.any([m.same | m.same_samples | m.same_origin | m.same_name for m in matches], axis=0)
    for seen in runs:
        mask, shared = is_open & seen.has_name(clips), "name"
        if mask.any() and (labelled := seen if seen.has_labels else _seen_in_dataset(seen.run, "")[0]).is_known:
            mask, shared = mask & labelled.has_name_and_label(clips), "name and label"
        if mask.any():
            run = "the model" if seen is runs[0] else f"the source run {seen.run}"
            notes.append(
                f"{mask.sum()} of the {len(mask)} {kind} have the {shared} of a file that {run} was trained on, but "
                f"other contents: {shorten(_files(clips, mask))}. They may be copies, for example with noise; if so, "
                "the score is too high."
            )
        is_open &= ~mask
    return notes


def _copy_notes(matches: Matches, clips: ScoredClips, *, split: str) -> list[str]:
    """Return notes on copies of training clips in another split of the same dataset, where most names repeat."""
    notes = []
    for verb, mask in (("are", matches.same), ("may be", matches.same_samples)):
        if mask.any():
            notes.append(
                f"{mask.sum()} of the {len(mask)} {split} clips {verb} copies of training clips or parts of their "
                f"files, which may raise the score: {shorten(_files(clips, mask))}. Keep them in one split."
            )
    return notes + _origin_notes("the run", matches.same_origin, clips, kind=f"{split} clips")


def _origin_notes(run: str, mask: Mask, clips: ScoredClips, *, kind: str) -> list[str]:
    """Return a note on the clips that may be another download of a training clip."""
    if not mask.any():
        return []
    return [
        f"{mask.sum()} of the {len(mask)} {kind} may come from training files of {run}. They have the YouTube id "
        f"and the start of one: {shorten(_files(clips, mask))}. If they are the same clips, the score is too high."
    ]


def _source_leaks(
    source: SeenClips, sets: Mapping[str, ScoredClips], *, similar: Mapping[str, Repeats]
) -> tuple[list[str], dict[str, TrainedClips]]:
    """Find the clips of these sets, given by their names, that a source has trained on. Notes on them come first."""
    run = f"source run {source.run}"
    if not source.is_known:
        note = f"The {run} may have trained on holdout, val or test clips; checking that needs its dataset."
        return [note], {name: unknown_clips(clips) for name, clips in sets.items()}
    source = _with_repeats(source, sets.values())
    leaks, doubts, trained = {}, [], {}
    for name, clips in sets.items():
        matches, was_held_out = source.match(clips), source.was_held_out(clips)
        trained[name] = trained_clips(source, clips, matches, similar=similar)
        if count := (matches.same & ~was_held_out).sum():
            leaks[name] = f"{count} of the {len(clips.uris)} {name} clips"
        doubts += _doubts(f"the {run}", matches, clips, kind=f"{name} clips", without=was_held_out)
    if not leaks:
        return doubts, trained
    effects = []
    if HOLDOUT_SPLIT in leaks:
        effects.append("O and G are wrong")
    if leaks.keys() - {HOLDOUT_SPLIT}:
        effects.append("scores are too high")
    return [f"The {run} has trained on {', '.join(leaks.values())}, so {' and '.join(effects)}.", *doubts], trained


def _doubts(run: str, matches: Matches, clips: ScoredClips, *, kind: str, without: Mask | None = None) -> list[str]:
    """Return notes on the clips that a run may have trained on, except for those in ``without``."""
    is_open = True if without is None else ~without
    suspected = (matches.same_samples | matches.same_name) & is_open
    incomparable = matches.incomparable & is_open
    notes = _origin_notes(run, matches.same_origin & is_open, clips, kind=kind)
    if suspected.any():
        notes.append(
            f"{suspected.sum()} of the {len(suspected)} {kind} may come from training files of {run}. They have the "
            "name or samples of one, but their contents cannot be compared in full: "
            f"{shorten(_files(clips, suspected))}. If they are the same, the score is too high."
        )
    if incomparable.any():
        notes.append(
            f"{incomparable.sum()} of the {len(incomparable)} {kind} cannot be compared with the training clips of "
            f"{run}, which came from another kind of store. If they are copies, the score is too high."
        )
    return notes


def _files(clips: ScoredClips, mask: Mask) -> list[str]:
    """Return the files of some clips, each once."""
    return list(dict.fromkeys(clips.uris[row] for row in np.flatnonzero(mask).tolist()))
