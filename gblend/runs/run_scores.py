"""Scores of a trained run on every split, by each head and each predictor, and of ensembles of finished runs.

An ensemble combines the predictions of its members and trains nothing (Du et al., ICML 2023). A comparison trains the
unimodal and naive models anyway, as full-length probes, so this baseline costs nothing more. It predicts by
the mean of their probabilities. The best model on V, and a stack fitted on V, are scored too.
"""

import json
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import asdict, dataclass, replace
from functools import partial
from typing import Literal

import numpy as np
from torch import nn

from gblend.data.run_data import RunData
from gblend.data.stored_clip_dataset import WindowDataset
from gblend.networks import distributed
from gblend.networks.model import BlendModel
from gblend.process.progress import counted_lines
from gblend.schemas.heads import FUSED, branch_of, head_name, heads_by_task, select_task
from gblend.schemas.run import (
    BEST_HEAD,
    MEAN,
    OUTPUTS_FILE,
    HeadScore,
    PredictionScores,
    RunResult,
    ScoresBySplit,
    read_scores,
)
from gblend.scoring.head_metrics import ACCURACY
from gblend.scoring.head_outputs import HELDOUT, HeadOutputs, join_outputs, load_outputs, split_refit
from gblend.scoring.predictors import SplitOutputs, choice_of, fit_and_score, rank_heads, score_heads, score_predictors
from gblend.training.outputs import keep_on_first_worker, measure_outputs, pieces_of


@dataclass(frozen=True, kw_only=True, slots=True)
class RunScores:
    """What the heads of a run predict on every split, and how good the predictions are."""

    outputs: dict[str, dict[str, HeadOutputs]]
    """Outputs of all heads, per split, V included, and task key (`gblend.schemas.heads`)."""
    scores: ScoresBySplit
    """Scores of the heads."""
    predictions: PredictionScores | None
    """Scores of the predictors that combine the heads; None for a model with a single branch."""
    without: dict[str, ScoresBySplit]
    """Per modality, scores if all clips lack it, by each predictor that still has a prediction."""


def score_run(
    model: BlendModel,
    data: RunData,
    *,
    refitted: BlendModel | None,
    untrained: Collection[str] = (),
    missing: Literal["drop", "zero"] = "drop",
    metric: str = ACCURACY,
    stack_sum: str,
) -> RunScores | None:
    """Score a trained model, and the branch with the refitted fused head if there is one, on V and on all splits.

    No predictor joins the heads in ``untrained``. With ``missing="drop"``, the fused head predicts for complete clips
    only (`gblend.config.TrainConfig.missing_in_training`). ``metric`` chooses the best head on V, and ``stack_sum`` is
    the setting of that name.

    All workers compute outputs. Worker 0 alone keeps and scores them; the others return None.
    """
    several = model.modalities if len(model.modalities) > 1 else ()
    refitted_head = None if refitted is None else refitted.heads[FUSED].eval()

    def measure_passes() -> Iterator[tuple[dict[str, dict[str, HeadOutputs]], dict[str, dict[str, HeadOutputs]]]]:
        """Yield the outputs of the model and of the refitted head: with all modalities, then without each."""
        for hidden in ((), *((name,) for name in several if missing == "zero")):
            parts = data.splits if hidden else {HELDOUT: data.heldout, **data.splits}
            measured = measure_splits(
                model, data, parts, without=hidden, untrained=() if hidden else untrained, refitted_head=refitted_head
            )
            own, refit = {}, {}
            for split, tasks in measured.items():
                own[split], refit[split] = split_refit(tasks)
            yield own, refit

    passes = measure_passes()
    if distributed.rank() != 0:
        deque(passes, maxlen=0)
        return None
    outputs, refitted_outputs = next(passes)
    splits = {split: outputs[split] for split in data.splits}
    count = counted_lines("metrics", "heads and predictors", total=None)
    scores = {split: score_heads(tasks, count=count) for split, tasks in splits.items()}
    without: dict[str, ScoresBySplit] = {}
    if len(model.branches) == 1:
        for name in several if missing == "zero" else ():
            without[name] = {split: score_heads(tasks) for split, tasks in next(passes)[0].items()}
        return RunScores(outputs=outputs, scores=scores, predictions=None, without=without)
    predictions = fit_and_score(
        outputs[HELDOUT], splits, refitted_outputs, metric=metric, stack_sum=stack_sum, count=count
    )
    choices = {key: choice_of(predictions, model.branches, key) for key in data.tasks}

    def score_lacking(lacking: Mapping[str, SplitOutputs], refit: Mapping[str, SplitOutputs]) -> ScoresBySplit:
        by_split = {
            split: score_predictors(tasks, choices, refit.get(split), count=count) for split, tasks in lacking.items()
        }
        return {split: {name: score for name, score in by.items() if score.count} for split, by in by_split.items()}

    for name in several:
        if missing == "drop":  # The other heads predict as before.
            lacking_refitted = _without_heads(refitted_outputs, (FUSED,))
            without[name] = score_lacking(_without_heads(splits, (name, FUSED)), lacking_refitted)
        else:
            without[name] = score_lacking(*next(passes))
    return RunScores(outputs=outputs, scores=scores, predictions=predictions, without=without)


def score_split(
    model: BlendModel,
    data: RunData,
    *,
    split: str,
    predictor: str,
    untrained: Collection[str],
    metric: str,
    stack_sum: str,
) -> HeadScore:
    """Score one branch or predictor of a model on one split; with several tasks, on all of them together.

    The model can still be in training. The predictor is fitted on V if it needs fitting.
    """
    if predictor in model.branches:
        outputs = measure_splits(model, data, {split: data.splits[split]})
        return scores_of_first_worker(lambda: score_heads(outputs[split]), model)[predictor]
    outputs = measure_splits(model, data, {HELDOUT: data.heldout, split: data.splits[split]}, untrained=untrained)
    fitted = partial(fit_and_score, outputs[HELDOUT], {split: outputs[split]}, metric=metric, stack_sum=stack_sum)
    return scores_of_first_worker(lambda: fitted().scores[split], model)[predictor]


def scores_of_first_worker(score: Callable[[], Mapping[str, HeadScore]], model: BlendModel) -> dict[str, HeadScore]:
    """Compute scores on worker 0, which alone has the outputs of the model, and return them on every worker."""
    values = {name: asdict(each) for name, each in score().items()} if distributed.rank() == 0 else {}
    shared = distributed.broadcast_object(json.dumps(values), device=next(model.parameters()).device)
    return read_scores(json.loads(shared))


def measure_splits(
    model: BlendModel,
    data: RunData,
    splits: Mapping[str, WindowDataset],
    *,
    without: Collection[str] = (),
    untrained: Collection[str] = (),
    refitted_head: nn.Module | None = None,
) -> dict[str, dict[str, HeadOutputs]]:
    """Return the outputs of all heads on some splits, with the names of those that were never trained.

    Only worker 0 gets any.
    """
    add = counted_lines("scoring", "clips", total=sum(map(len, splits.values())))

    def of_pieces(clips: WindowDataset) -> Iterator[dict[str, HeadOutputs]]:
        for piece in pieces_of(len(clips), model):
            yield measure_outputs(model, clips, piece, spec=data.spec, without=without, refitted_head=refitted_head)
            if distributed.rank() == 0:
                add(len(piece))

    def measure(clips: WindowDataset) -> dict[str, HeadOutputs]:
        return {
            key: replace(task, untrained=tuple(select_task(dict.fromkeys(untrained), key)))
            for key, task in keep_on_first_worker(of_pieces(clips), len(clips)).items()
        }

    return {split: measure(clips) for split, clips in splits.items()}


def _without_heads(outputs: Mapping[str, SplitOutputs], hidden: Collection[str]) -> dict[str, dict[str, HeadOutputs]]:
    """Return the outputs as if some heads had no predictions."""
    return {
        split: {
            key: replace(task, counted=task.counted & ~np.isin(task.heads, list(hidden))[:, None])
            for key, task in tasks.items()
        }
        for split, tasks in outputs.items()
    }


def _load_outputs(directory: str, keys: Iterable[str]) -> dict[str, dict[str, HeadOutputs]]:
    """Read the outputs of a finished run for some task keys, per split and task key.

    Raises:
        InputError: The run has no stored outputs.
    """
    by_task = {key: load_outputs(f"{directory}/{OUTPUTS_FILE}", key) for key in keys}
    splits = next(iter(by_task.values()))
    return {split: {key: by_split[split] for key, by_split in by_task.items()} for split in splits}


def join_runs(members: Mapping[str, str], keys: Collection[str], metric: str, stack_sum: str) -> RunScores:
    """Combine the predictions of finished runs, given their directories by name, for some task keys.

    The heads are named ``<member>/<branch>``. Instead of scores of its heads, an ensemble has those of their mean: for
    each task, and for all tasks together.

    Raises:
        InputError: A run has no stored predictions, or the runs predict different clips.
    """
    outputs = {name: _load_outputs(directory, keys) for name, directory in members.items()}
    joined = {
        split: {key: join_outputs({name: splits[split][key] for name, splits in outputs.items()}) for key in keys}
        for split in next(iter(outputs.values()))
    }
    scored = {split: tasks for split, tasks in joined.items() if split != HELDOUT}
    predictions = fit_and_score(joined[HELDOUT], scored, metric=metric, stack_sum=stack_sum)
    scores = {
        split: {name: score for name, score in by_predictor.items() if branch_of(name) == MEAN}
        for split, by_predictor in predictions.scores.items()
    }
    return RunScores(outputs=joined, scores=scores, predictions=predictions, without={})


def with_best_head_by(metric: str, result: RunResult, directory: str, *, missing: Literal["drop", "zero"]) -> RunResult:
    """Return a finished run whose ``best-head`` is the best on V by this metric. It may have chosen it by another one.

    A run without stored predictions stays as it is. ``missing`` is as for `score_run`. With "zero", it is unknown what
    the new head predicts without a modality, so ``best-head`` has no score there.
    """
    if result.predictions is None:
        return result
    try:
        outputs = _load_outputs(directory, heads_by_task(result.heads))
    except ValueError:  # The run directory was copied without this file.
        return result
    heldout = outputs.pop(HELDOUT)
    ranked = [head_name(key, task.heads[i]) for key, task in heldout.items() for i in rank_heads(task, metric)]
    ranking = tuple(head for head in ranked if head in result.predictions.ranking)
    if ranking == result.predictions.ranking:
        return result
    predictions = replace(result.predictions, ranking=ranking)
    choices = {key: choice_of(predictions, task.heads, key) for key, task in heldout.items()}

    def rescore(scores: ScoresBySplit, predicted: Mapping[str, SplitOutputs]) -> ScoresBySplit:
        again = {split: score_predictors(tasks, choices) for split, tasks in predicted.items()}
        return {
            split: {
                name: new
                for name, score in by_predictor.items()
                if (new := score if branch_of(name) != BEST_HEAD else again.get(split, {}).get(name)) is not None
            }
            for split, by_predictor in scores.items()
        }

    without = {
        name: rescore(scores, _without_heads(outputs, (name, FUSED)) if missing == "drop" else {})
        for name, scores in result.without.items()
    }
    return replace(
        result, predictions=replace(predictions, scores=rescore(predictions.scores, outputs)), without=without
    )
