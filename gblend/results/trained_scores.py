"""Leaves out the scores whose clips are mostly trained ones, so that no verdict, choice or cell can use them.

The score of a row is a mean over its runs. So their clips decide together, and no mean loses only some of its folds.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Literal

from gblend.runs.exposure import is_mostly_trained
from gblend.schemas.heads import head_name, task_key_of
from gblend.schemas.run import HeadScore, RunResult, ScoresBySplit
from gblend.scoring.compared_by import change_scores


@dataclass(frozen=True, kw_only=True, slots=True)
class Exposure:
    """The clips behind a mean over runs. The fields are keys of ``table.json``."""

    clips: int
    """Added up over the folds. Runs on one fold have the same clips; the fewest count."""
    trained: int | None
    """How many of them a run or its source has trained on; None if that is unknown."""
    folds: int


def exposure_of(scores: Iterable[tuple[str, HeadScore, int | None]]) -> Exposure:
    """Add up scores, each given between its fold and its trained clips."""
    clips: dict[str, list[int]] = {}
    trained: dict[str, list[int | None]] = {}
    for fold, score, count in scores:
        clips.setdefault(fold, []).append(score.count)
        trained.setdefault(fold, []).append(count)
    known = sum(max(count or 0 for count in counts) for counts in trained.values())
    is_unknown = not known and any(None in counts for counts in trained.values())
    return Exposure(
        clips=sum(map(min, clips.values())), trained=None if is_unknown else known, folds=len(clips.keys() - {""})
    )


def without_trained_scores(results: Sequence[RunResult]) -> list[RunResult]:
    """Remove such scores of heads and predictors. If the primary one of a task goes, the others of that task do."""
    by_name: dict[tuple[str, str, str], list[tuple[str, HeadScore, int | None]]] = {}
    for run in results:
        for split, heads in run.scores.items():
            predictors = run.predictions.scores.get(split, {}) if run.predictions else {}
            for name, score in (predictors | heads).items():
                trained = run.exposure.get(split, {}).get(name)
                by_name.setdefault((run.method, split, name), []).append((run.fold, score, trained))
    exposures = {key: exposure_of(scores) for key, scores in by_name.items()}
    left_out = {key for key, each in exposures.items() if is_mostly_trained(each.trained, clips=each.clips)}

    def keep(run: RunResult, scores: ScoresBySplit) -> ScoresBySplit:
        def is_kept(split: str, name: str) -> bool:
            primary = head_name(task_key_of(name), run.primary)
            return left_out.isdisjoint([(run.method, split, name), (run.method, split, primary)])

        kept = {split: {name: of[name] for name in of if is_kept(split, name)} for split, of in scores.items()}
        return {split: of for split, of in kept.items() if of or not scores[split]}

    return [change_scores(run, partial(keep, run)) if left_out else run for run in results]


def has_doubtful_val(exposure: Mapping[str, Exposure]) -> bool:
    """Whether the test score of a method is left out, and its trained val clips are unknown, given both by split.

    A source that has trained on test has often trained on val, too. So no verdict may rest on that val score.
    """
    val, test = exposure.get("val"), exposure.get("test")
    return bool(val and test and val.trained is None and is_mostly_trained(test.trained, clips=test.clips))


def compared_split(results: Sequence[RunResult]) -> Literal["test", "val"]:
    """Return test if a run has a score there, unless all of these are left out, and val has some of known exposure."""
    usable = without_trained_scores(results)
    has_test = any("test" in run.scores for run in results)
    if any(run.primary_score("test") for run in usable):
        return "test"
    is_left_out = any(run.primary_score("test") for run in results)
    on_val = [run.exposure.get("val", {}).get(run.primary) for run in usable if run.primary_score("val")]
    return "test" if has_test and not (is_left_out and on_val and None not in on_val) else "val"
