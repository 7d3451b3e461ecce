"""The exposure of a score: how many of its clips the run or a source has trained on, and what val has chosen.

`gblend.runs.identity.leaks` finds the trained clips. Heads and tasks have clips of their own, so each score gets its
own count. A score without a count is of unknown exposure, which is not the same as none.
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace

from gblend.config.settings import with_defaults
from gblend.data.run_data import HOLDOUT_SPLIT
from gblend.methods import Method, method_of_row
from gblend.methods.average import Average
from gblend.methods.linear import Linear
from gblend.runs.finished_runs import FinishedRun
from gblend.runs.identity.seen_clips import Mask
from gblend.schemas.heads import FUSED, branch_of, head_name, task_key_of
from gblend.schemas.run import BEST_HEAD, REFIT, STACK, RunResult
from gblend.scoring.predictors import Choice, SplitOutputs, score_heads, score_predictors


def count_trained(
    names: Iterable[str], outputs: SplitOutputs, is_trained: Mask | None, choices: Mapping[str, Choice]
) -> dict[str, int]:
    """Return the trained clips behind the scores of these heads and predictors; nothing if the clips are unknown."""
    if is_trained is None:
        return {}
    if not is_trained.any():
        return dict.fromkeys(names, 0)
    # The functions that score decide which clips count, so they also count these.
    trained = {key: replace(task, counted=task.counted & is_trained[task.positions]) for key, task in outputs.items()}
    scores = score_heads(trained) | (score_predictors(trained, choices) if choices else {})
    return {
        name: scores[head_name(task_key_of(name), FUSED) if branch_of(name) == REFIT else name].count for name in names
    }


def is_mostly_trained(trained: int | None, *, clips: int) -> bool:
    """Whether a score has so many trained clips that it says nothing about new ones. Public datasets have a few.

    >>> [is_mostly_trained(trained, clips=40) for trained in (None, 20, 21)]
    [False, False, True]
    """
    return trained is not None and 2 * trained > clips


def method_of_run(run: FinishedRun) -> Method:
    """Return the method of a run. The rows of a search are not named by their methods."""
    return method_of_row(run.config.get("method", run.result.method))


def refitted_splits(run: FinishedRun) -> tuple[str, ...]:
    """Return the splits besides train that a run has trained on (``blend.refit_on``)."""
    refit_on = run.config.get("blend", {}).get("refit_on", "none")
    return tuple(refit_on.split("+")) if refit_on != "none" and method_of_run(run).reads("refit_on") else ()


def chosen_on_val(run: FinishedRun) -> list[str]:
    """Name the parts of a run's model that the clips of val have chosen. Its settings and records tell."""
    result = run.result
    method = method_of_run(run)
    # A trial of a search that ranks on the holdout set gets no other split.
    has_read_val = "val" in result.scores and HOLDOUT_SPLIT not in result.scores
    is_holdout = _holdout_is_val(run)
    is_epoch_forced = result.kept_epoch == 0 and run.config.get("keep_epoch_0") == "always"
    has_compared_epochs = has_read_val and any(record.val is not None for record in run.history)
    chosen = {
        "the epoch": (has_compared_epochs or (is_holdout and method.keeps_best_epoch)) and not is_epoch_forced,
        "the head": is_holdout and result.primary == BEST_HEAD,
        "the stack": is_holdout and result.primary == STACK,
        "the loss weights": is_holdout and bool(run.estimates),
        "the regularization": (has_read_val or is_holdout) and isinstance(method, Linear | Average),
    }
    return [name for name, is_chosen in chosen.items() if is_chosen]


def _holdout_is_val(run: FinishedRun) -> bool:
    return "val" in run.result.scores and with_defaults(run.config)["blend"]["holdout_share"] == 0.0


def fitted_predictor_notes(run: FinishedRun, scored: RunResult) -> list[str]:
    """Return a note if the predictor of ``scored``, a result of this run, was fitted on trained clips."""
    if scored.primary not in (STACK, BEST_HEAD):
        return []
    splits = [HOLDOUT_SPLIT, "val"] if _holdout_is_val(run) else [HOLDOUT_SPLIT]
    heads = run.result.heads
    trained = max((run.result.exposure.get(split, {}).get(head, 0) for split in splits for head in heads), default=0)
    if not run.result.heldout_clips:
        clips = "clips that the run has trained on, because it held none out"
    elif trained:
        clips = f"the holdout set, of which the run or its source has trained on {trained} clips"
    else:
        return []
    return [
        f"{scored.primary} was fitted on {clips}, so it favors the heads that overfit most; --predict-by fused or mean "
        "needs no fit."
    ]
