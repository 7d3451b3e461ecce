"""Reads the predictions of finished runs, and finds the ids and groups of their clips in the dataset."""

import hashlib
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager

import numpy as np

from gblend.data.clip_index import ClipIndex
from gblend.data.fold_notes import fold_notes, rare_class_notes
from gblend.errors import InputError, StoreError
from gblend.process.progress import progress
from gblend.results.differences import ClipPredictions, Scoring
from gblend.results.table import ComparisonTable
from gblend.runs.evaluation_files import SplitScores, clip_scores_path, evaluation_path
from gblend.runs.finished_runs import FinishedRun, RunPredictions, load_predictions, read_outputs
from gblend.runs.fold_clips import as_trained, open_as_run
from gblend.runs.identity.dataset_location import find_dataset
from gblend.runs.identity.run_files import ANNOTATIONS_FILE
from gblend.schemas.heads import heads_by_task, tasks_by_key
from gblend.schemas.run import OUTPUTS_FILE, RunResult
from gblend.scoring.block_metrics import TaskScores
from gblend.scoring.clip_scores import read_clip_scores
from gblend.scoring.combine_heads import MaskedLogProbs
from gblend.scoring.head_metrics import ACCURACY
from gblend.scoring.head_outputs import HeadOutputs, load_outputs, same_labels
from gblend.scoring.predictors import choice_of, combine_outputs, prediction_of_head
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.files import exists

CLIPS_FOR_PROGRESS = 100_000
"""Fewer predictions, over all runs, are read within seconds."""


class StoredPredictions:
    """The predictions of some runs."""

    def __init__(
        self,
        runs: Sequence[FinishedRun],
        *,
        data: str = "",
        evaluations: Mapping[tuple[str, str], str] | None = None,
        clips: Mapping[str, ClipIndex] | None = None,
        groups: Mapping[str, str] | None = None,
    ) -> None:
        """Read nothing yet.

        Args:
            runs: The runs. No two have the same method, fold and seed.
            data: The dataset of the runs, if it has moved.
            evaluations: By run directory and split, the JSON file of an evaluation in place of the run's own score.
            clips: By split, the clips of all runs, if the caller has them. A dataset does not list a holdout set.
            groups: By clip id, the groups of the clips of ``evaluations``, if these are not from the runs' dataset.
        """
        self._evaluations = evaluations or {}
        self._clips = clips or {}
        self._groups = groups
        self._runs = {(run.result.method, run.result.fold, run.result.seed): run for run in runs}
        self._data = data
        self._indexes: dict[tuple[object, ...], ClipIndex | None] = {}
        self._why_no_predictions = ""
        self.why_no_groups = ""
        """Why the groups of some clips that were read are unknown; otherwise empty."""

    @contextmanager
    def reading(self) -> Iterator[Callable[[Scoring], ClipPredictions | None]]:
        """Yield `read`, and show its progress."""
        results = [run.result for run in self._runs.values()]
        scores = [score for run in results for split in run.scores if (score := run.primary_score(split))]
        tasks = len({"", *heads_by_task(head for run in results for head in run.heads)})
        is_long = len(results) > 1 and sum(score.count for score in scores) > CLIPS_FOR_PROGRESS
        total = len(scores) * tasks
        done = set()
        with progress("intervals", "scores", total=total, is_shown=is_long) as progress_bar:

            def read(scoring: Scoring) -> ClipPredictions | None:
                predictions = self.read(scoring)
                done.add((scoring.method, scoring.fold, scoring.seed, scoring.split, scoring.task))
                progress_bar.step(len(done), total, "")
                return predictions

            yield read

    def read(self, scoring: Scoring) -> ClipPredictions | None:
        """Return the predictions behind a score. None if they cannot be read, which `notes` then reports."""
        run = self._runs[scoring.method, scoring.fold, scoring.seed]
        keys = [scoring.task] if scoring.task else list(heads_by_task(run.result.heads))
        evaluation = self._evaluations.get((run.directory, scoring.split), "")
        try:
            outputs, clip_ids = read_outputs(run, keys, split=scoring.split, evaluation=evaluation)
        except InputError as error:
            self._why_no_predictions = self._why_no_predictions or str(error)
            return None
        group_of = self._groups if evaluation else None
        if group_of is None and (index := self.clips_of(run, scoring.split)) is not None:
            if _has_clips(index, outputs, clip_ids):
                clip_ids = clip_ids or list(index.clip_ids)
                group_of = dict(zip(index.clip_ids, index.groups, strict=True))
            else:
                self.why_no_groups = f"the dataset of {run.name} now has other clips or labels"
        groups = None
        if group_of is not None:
            groups = _codes(group_of.get(clip, clip) for clip in clip_ids)
        elif not clip_ids:  # Runs with the same labels in the same order have the same clips.
            labels = next(iter(outputs.values())).labels
            checksum = zlib.crc32(labels.tobytes())
            clip_ids = [f"{scoring.fold} {checksum} {position}" for position in range(len(labels))]
        predicted = {key: _predict(run.result, scoring.predictor, key, task) for key, task in outputs.items()}
        return ClipPredictions(
            clip_ids=_codes(clip_ids),
            groups=groups,
            counted=np.stack([task.has_prediction for task in predicted.values()]),
            tasks=[TaskScores(scores=task.log_probs, labels=outputs[key].labels) for key, task in predicted.items()],
        )

    def notes(self, split: str) -> list[str]:
        """Report groups of a split that are also in train, and what was missing for the predictions read so far."""
        notes = []
        # Runs on folds have a note of their own on divided groups.
        runs = [
            run
            for run in self._runs.values()
            if not run.result.fold and (split in run.result.scores or (run.directory, split) in self._evaluations)
        ]
        for run in {_clip_settings(run): run for run in runs}.values():
            train = self.clips_of(run, "train")
            scored = self.clips_of(run, split)
            if train and scored and (shared := train.groups.shared_with(scored.groups)):
                notes.append(
                    f"{len(shared)} of the {len(set(scored.groups))} {split} groups are also in train, such as "
                    f"{min(shared)}. Expect lower scores on new groups; `gblend compare --folds 5` keeps groups whole."
                )
        if self._why_no_predictions:
            notes.append(f"Without the predictions of a run, only folds give an interval: {self._why_no_predictions}.")
        elif self.why_no_groups:
            notes.append(
                f"The groups of the clips cannot be found, so intervals may be too narrow: {self.why_no_groups}."
            )
        return list(dict.fromkeys(notes))

    def fold_notes(self, split: str, metrics: Mapping[str, str]) -> list[str]:
        """Report what limits the scores on folds. ``metrics`` has the metric of each task, by key."""
        runs = [run for run in self._runs.values() if run.result.fold and split in run.result.scores]
        # The classes of other annotations may differ.
        by_fold = {run.result.fold: run for run in runs if _clip_settings(run)[1:] == _clip_settings(runs[0])[1:]}
        folds = [self.clips_of(run, split) for run in by_fold.values()]
        if not folds or not all(folds):  # `notes` reports a dataset that cannot be found.
            return []
        run = next(iter(by_fold.values()))
        data = self._data or find_dataset(run.directory, run.config)
        info = read_dataset_info(data)
        info = as_trained(run, data, info)
        by_class = {key: task for key, task in tasks_by_key(info.tasks).items() if metrics.get(key) != ACCURACY}
        # Runs of earlier releases have not stored all `fold_notes`.
        notes = fold_notes(data, info, run.result.fold, recipe=run.config.get("base_recipe", ""))
        return [*notes, *rare_class_notes([*filter(None, folds)], by_class)]

    def clips_of(self, run: FinishedRun, split: str) -> ClipIndex | None:
        """Return the clips of a run's split. None if they cannot be read, which `notes` then reports."""
        if split in self._clips:
            return self._clips[split]
        key = (split, *_clip_settings(run))
        if key not in self._indexes:
            try:
                self._indexes[key] = _open_clips(run, split, self._data or find_dataset(run.directory, run.config))
            except (InputError, StoreError, OSError) as error:
                self._indexes[key] = None
                self.why_no_groups = self.why_no_groups or str(error)
        return self._indexes[key]


def predictions_behind(
    table: ComparisonTable, run: FinishedRun, evaluations: Mapping[tuple[str, str], str] | None
) -> RunPredictions | None:
    """Read the predictions behind a run's score in a table, given the evaluations that were selected for it."""
    evaluation = (evaluations or {}).get((run.directory, table.split), "")
    return load_predictions(run, split=table.split, task=table.task, evaluation=evaluation)


def has_clips_of_run(run: FinishedRun, evaluation: SplitScores) -> bool:
    """Return whether an evaluation has the clips and labels of the run's own score. Other splits may have changed.

    A run stores labels, but no ids. So without its dataset, the same labels in the same order must suffice.
    """
    split = evaluation.split
    path = clip_scores_path(evaluation_path(run.directory, split, evaluation.views))
    if not exists(path) or not exists(f"{run.directory}/{OUTPUTS_FILE}"):
        return False
    stored = read_clip_scores(path)
    outputs = stored.labelled(stored.outputs)
    rows = np.flatnonzero(np.any([task.counted.any(axis=0) for task in outputs.values()], axis=0))
    own = {key: load_outputs(f"{run.directory}/{OUTPUTS_FILE}", key, split=split)[split] for key in outputs}
    own_rows = np.flatnonzero(np.any([task.counted.any(axis=0) for task in own.values()], axis=0))
    if not all(np.array_equal(own[key].labels[own_rows], task.labels[rows]) for key, task in outputs.items()):
        return False
    index = StoredPredictions([run]).clips_of(run, split)
    return index is None or {stored.clip_ids[row] for row in rows.tolist()} <= set(index.clip_ids)


def _clip_settings(run: FinishedRun) -> tuple[str, ...]:
    """Return the settings that decide the clips of a run's splits."""
    names = ("data", ANNOTATIONS_FILE, "modalities", "missing")
    return (run.result.fold, *(str(run.config.get(name)) for name in names))


def _open_clips(run: FinishedRun, split: str, data: str) -> ClipIndex:
    """Open a split with the annotations of the run, or with today's if the split was added after it."""
    info = read_dataset_info(data)
    is_added = split != "train" and split not in run.result.scores
    return open_as_run(run, data, info if is_added else as_trained(run, data, info), split)


def _has_clips(index: ClipIndex, outputs: Mapping[str, HeadOutputs], clip_ids: Sequence[str]) -> bool:
    if clip_ids:
        return set(index.clip_ids) <= set(clip_ids)
    return all(
        key in index.labels and same_labels(task, index.labels[key].to_pylist()) for key, task in outputs.items()
    )


def _codes(names: Iterable[str]) -> np.ndarray:
    """Return a hash of each name. An array of texts would give every one the length of the longest."""
    digests = b"".join(hashlib.blake2b(name.encode(), digest_size=8).digest() for name in names)
    return np.frombuffer(digests, dtype="<i8")


def _predict(result: RunResult, predictor: str, task: str, outputs: HeadOutputs) -> MaskedLogProbs:
    if predictor in outputs.heads or result.predictions is None:
        return prediction_of_head(outputs, predictor)
    return combine_outputs(predictor, outputs, choice_of(result.predictions, outputs.heads, task))
