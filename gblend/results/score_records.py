"""The scores of a run, one record for each set of clips: its own, and those that `gblend evaluate` has stored.

An evaluation is read by the predictor, the metric and the ranking of heads that its run is now compared by.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from gblend.data.choose_window import CENTRAL, Views
from gblend.data.split import open_split
from gblend.errors import InputError, StoreError
from gblend.results.run_notes import without_diverged_scores
from gblend.results.stored_predictions import has_clips_of_run
from gblend.runs.evaluation_files import SplitScores, clip_scores_path, read_evaluations
from gblend.runs.exposure import refitted_splits
from gblend.runs.finished_runs import FinishedRun, read_outputs
from gblend.runs.identity.dataset_location import find_dataset, modalities_of_run
from gblend.runs.identity.run_files import ANNOTATIONS_FILE
from gblend.schemas.features import STORED_MODALITIES
from gblend.schemas.heads import FUSED, branch_of, head_name, heads_by_task, task_key_of
from gblend.schemas.run import BEST_HEAD, HeadScore, RunResult
from gblend.scoring.clip_scores import read_clip_scores
from gblend.scoring.compared_by import with_metric, with_predictor
from gblend.scoring.predictors import choice_of, score_predictors
from gblend.storage.dataset_files import read_dataset_info


@dataclass(frozen=True, kw_only=True, slots=True)
class ScoreRecord:
    """One run on one split."""

    run: FinishedRun
    split: str
    windows: Views
    """The central window also stands for the features of whole clips."""
    path: str = ""
    """The JSON file of an evaluation; empty for the run's own scores."""
    evaluation: SplitScores | None = None
    has_own_clips: bool = True
    """Whether it has the clips and labels of the run's own score on this split."""

    @property
    def annotations_file(self) -> str:
        """The dataset's table of labels and splits at the time of the scores; empty if it is unknown."""
        return self.evaluation.annotations_file if self.evaluation else self.run.config.get(ANNOTATIONS_FILE, "")

    def added_to(self, result: RunResult) -> RunResult:
        """Return a result of the run with these scores for the split."""
        if (scores := self.evaluation) is None:
            return result
        if self.has_own_clips and not scores.exposure:
            scores = replace(scores, exposure=result.exposure.get(self.split, {}))
        return add_evaluation(self.run, result, scores, path=self.path)


def reads_windows(run: FinishedRun) -> bool:
    """Whether the model reads frames or audio. A run without stored settings does not tell."""
    modalities = run.config.get("modalities", ("",))
    return not modalities or any(name in STORED_MODALITIES for name in modalities)


def records_of(run: FinishedRun, *, has_windows: bool) -> list[ScoreRecord]:
    """Return the own records of a run, and then its evaluations on labelled clips of its dataset, by their windows."""
    records = [ScoreRecord(run=run, split=split, windows=CENTRAL) for split in run.result.scores]
    evaluations = read_evaluations(run.directory) if run.directory else {}
    for path, scores in sorted(evaluations.items(), key=lambda item: -item[1].views.count):
        if scores.clips or scores.split in run.result.scores:
            record = ScoreRecord(
                run=run,
                split=scores.split,
                windows=scores.views if has_windows else CENTRAL,
                path=path,
                evaluation=scores,
                has_own_clips=_has_own_clips(run, scores),
            )
            records.append(record)
    return records


def _has_own_clips(run: FinishedRun, scores: SplitScores) -> bool:
    own = run.result.primary_score(scores.split)
    evaluated = (scores.ways | scores.heads).get(run.result.primary)
    # The model of `auto` has the scores of its cross-validation under the name of a split that it has trained on.
    if own is None or evaluated is None or evaluated.count != own.count or scores.split in refitted_splits(run):
        return False
    labels = {scores.annotations_file, run.config.get(ANNOTATIONS_FILE, "")} - {""}
    return len(labels) <= 1 or has_clips_of_run(run, scores)


def own_result(run: FinishedRun, records: Sequence[ScoreRecord]) -> RunResult:
    """Return the run's own scores. Where it has not counted the trained clips, an evaluation of the same ones may."""
    alike = [each.evaluation for each in records if each.has_own_clips and each.evaluation]
    exposure = {each.split: each.exposure for each in alike if each.exposure} | run.result.exposure
    return replace(without_diverged_scores(run), exposure=exposure)


def add_evaluation(run: FinishedRun, result: RunResult, scores: SplitScores, *, path: str) -> RunResult:
    """Return a result of a run with the scores of the evaluation at ``path``. A diverged run has none."""
    split, predictions = scores.split, result.predictions
    if predictions is not None:
        predictions = replace(predictions, scores={**predictions.scores, split: _reranked(run, scores, path)})
    exposure = {name: counts for name, counts in result.exposure.items() if name != split}
    if counts := scores.exposure or _refitted_exposure(run, scores):
        exposure[split] = counts
    result = replace(result, scores={**result.scores, split: scores.heads}, predictions=predictions, exposure=exposure)
    result = with_metric(with_predictor(result, result.predict_by), run.metric)
    return without_diverged_scores(replace(run, result=result))


def _refitted_exposure(run: FinishedRun, scores: SplitScores) -> dict[str, int]:
    """Return what the settings tell about an evaluation without counts, as releases up to 0.17.0 stored them."""
    if scores.split not in refitted_splits(run) or scores.annotations_file != run.config.get(ANNOTATIONS_FILE):
        return {}
    return {name: score.count for name, score in (scores.ways | scores.heads).items()}


def _reranked(run: FinishedRun, scores: SplitScores, path: str) -> dict[str, HeadScore]:
    """Return the scores of the predictors. The evaluation had the ranking of its day, perhaps by another metric."""
    predictions, keys = run.result.predictions, [*heads_by_task(run.result.heads)]
    assert predictions is not None, "the run has predictors"
    best = {task_key_of(head): head for head in reversed(predictions.ranking)}
    stored = {key: scores.ways.get(head_name(key, BEST_HEAD)) for key in keys}
    if all(score is None or score == scores.heads.get(best.get(key, "")) for key, score in stored.items()):
        return scores.ways
    try:
        outputs, _ = read_outputs(run, keys, split=scores.split, evaluation=path)
    except InputError:  # Without the predictions, it is unknown whose score this is.
        return {name: score for name, score in scores.ways.items() if branch_of(name) != BEST_HEAD}
    if scores.without and run.config.get("missing") != "zero" and not run.config.get("modality_dropout"):
        outputs = {  # As in `gblend.runs.hidden_modalities.for_predictors`.
            key: replace(task, counted=task.counted & (np.array(task.heads) != FUSED)[:, None])
            for key, task in outputs.items()
        }
    again = score_predictors(outputs, {key: choice_of(predictions, task.heads, key) for key, task in outputs.items()})
    return scores.ways | {name: score for name, score in again.items() if branch_of(name) == BEST_HEAD}


def has_todays_labels(record: ScoreRecord, *, data: str) -> bool | None:
    """Whether the dataset, at ``data`` if it has moved, still has the clips and labels of a record. None without it."""
    run = record.run
    try:
        data = data or find_dataset(run.directory, run.config)
        info = read_dataset_info(data)
    except (InputError, StoreError, OSError):
        return None
    if record.annotations_file == info.annotations or record.evaluation is None:
        return record.annotations_file == info.annotations
    try:  # The annotations also change with every other split.
        stored = read_clip_scores(clip_scores_path(record.path))
        modalities = modalities_of_run(run.directory, run.config, info)
        today = open_split(
            data, info, record.split, modalities, missing="keep", fold=run.result.fold, tasks=stored.tasks
        ).clips
    except (InputError, FileNotFoundError):  # The split is gone, or the predictions are.
        return False
    is_complete = np.all([*today.present.values()], axis=0)
    if not set(today.take(is_complete).clip_ids) <= set(stored.clip_ids):
        return False
    for key, labels in stored.labels.items():
        now = dict(zip(today.clip_ids, today.labels[key].to_pylist(), strict=True))
        is_predicted = np.asarray(stored.outputs[key].counted.any(axis=0)).tolist()
        rows = zip(stored.clip_ids, labels.to_pylist(), is_predicted, strict=True)
        if any(now.get(clip) != label for clip, label, counts in rows if counts):
            return False
    return True
