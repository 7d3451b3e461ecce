"""What makes the score of `gblend.auto` misleading, in sentences."""

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass

import numpy as np
from jaxtyping import Bool, Float, Int

from gblend.errors import shorten
from gblend.results.model_score import ScoreWarning
from gblend.results.shortcuts import find_shortcuts
from gblend.scoring.guessing import Guess, Labels

MIN_CLASS_CLIPS = 3
"""Fewer clips are no evidence that the model cannot find their class."""


def class_masks(labels: Labels, classes: int) -> Bool[np.ndarray, "clips classes"]:
    """Return which clips have each class."""
    return labels if labels.ndim == 2 else labels[:, None] == np.arange(classes)


def prediction_warnings(
    log_probs: Float[np.ndarray, "clips classes"],
    labels: Labels,
    classes: Sequence[str],
    *,
    value: float,
    guess: Guess,
    unscored: Collection[int] = (),
) -> Iterator[ScoreWarning]:
    """Warn if a lucky guess reaches the score ``value``, and of classes of which no clip is predicted correctly."""
    truth = class_masks(labels, len(classes))
    predicted = log_probs > np.log(0.5) if labels.ndim == 2 else class_masks(log_probs.argmax(axis=1), len(classes))
    clips, found = truth.sum(axis=0), (truth & predicted).sum(axis=0)
    if labels.ndim == 1 and np.count_nonzero(clips) == 1 < len(classes):
        text = f"All scored clips have the class {classes[clips.argmax()]!r}, so the score tells nothing of the others."
        yield ScoreWarning(kind="guessing", text=text)
    elif value <= guess.limit and (found[clips > 0] / clips[clips > 0]).mean() <= guess.balanced_limit:
        few = f"These {len(labels)} clips are too few to show that the model is better than guessing."
        is_constant = labels.ndim == 1 and (predicted == predicted[0]).all() and np.count_nonzero(clips) > 1
        is_shown = is_constant or guess.rules_out_lead(value, clips=len(labels))
        yield ScoreWarning(kind="guessing", text="The model is no better than guessing." if is_shown else few)
    missed = [at for at in np.argsort(-clips, kind="stable") if clips[at] >= MIN_CLASS_CLIPS and not found[at]]
    if missed := [at for at in missed if at not in unscored]:
        names = shorten([f"{classes[at]!r} (0 of {clips[at]} clips)" for at in missed])
        threshold = " at a probability of 0.5" if labels.ndim == 2 else ""
        text = f"The model does not find {names}{threshold}. Add more or clearer examples."
        yield ScoreWarning(kind="classes-not-found", text=text)


def classes_of_one_group(truth: Bool[np.ndarray, "clips classes"], groups: Int[np.ndarray, " clips"]) -> list[int]:
    """Return the classes that no fold can both learn and score."""
    return [at for at, has in enumerate(truth.T) if len(np.unique(groups[has])) == 1]


def one_group_warning(names: Sequence[str], *, are_left_out: bool) -> ScoreWarning:
    """Name such classes."""
    effect = "The score leaves these clips out" if are_left_out else "That lowers the score"
    text = (
        f"Cross-validation cannot score a class whose clips are all of one group: {shorten([*map(repr, names)])}. "
        f"{effect}, but the model is trained on them. Add clips of another group."
    )
    return ScoreWarning(kind="one-group", text=text)


@dataclass(frozen=True, kw_only=True, slots=True)
class FileProperty:
    """Something about the files of some clips that should not tell their class."""

    name: str
    values: Float[np.ndarray, " clips"]
    """NaN where it is unknown."""
    format: Callable[[float], str]


def shortcut_warnings(
    of_files: FileProperty,
    truth: Bool[np.ndarray, "clips classes"],
    folds: Int[np.ndarray, " clips"],
    classes: Sequence[str],
) -> Iterator[ScoreWarning]:
    """Warn if a property tells some classes."""
    is_known = ~np.isnan(of_files.values)
    if not (found := find_shortcuts(of_files.values[is_known], truth[is_known], folds[is_known])):
        return
    first, others = found[0], [repr(classes[each.label]) for each in found[1:] if len(classes) > 2]
    values = " to ".join(dict.fromkeys(map(of_files.format, (first.low, first.high))))
    text = (
        f"The {of_files.name} alone predicts the class {classes[first.label]!r}: {100 * first.of_class:.0f} % of its "
        f"clips have {values}, and {100 * first.of_others:.0f} % of the others."
        f"{f' It also predicts {shorten(others)}.' if others else ''} The model may rely on that, and fail where new "
        "files differ. Make the classes alike in this respect."
    )
    yield ScoreWarning(kind="shortcut", text=text)


def duplicate_warnings(
    sets: Int[np.ndarray, " clips"], names: Sequence[str], *, sides: np.ndarray, split: str, are_joined: bool
) -> Iterator[ScoreWarning]:
    """Name the near-duplicates that lie on several ``sides``: in and outside of the user's ``split``, or in groups."""
    divided, examples = _divided_sets(sets, names, sides)
    if not divided:
        return
    if split:
        count = sum(int(sides[clips].sum()) for clips in divided)
        text = (
            f"The training clips have near-duplicates of {count} of the {int(sides.sum())} {split} clips, such as "
            f"{examples}. They may raise the score. Move them into one split."
        )
    else:
        text = f"{sum(map(len, divided))} clips are near-duplicates of others, such as {examples}. " + (
            "For this score, each set of them stays in one fold. The comparison of methods may divide them."
            if are_joined
            else "With their groups, some are most of a class and cannot stay in one fold, which may raise the score."
        )
    yield ScoreWarning(kind="near-duplicates", text=text)


def similar_warnings(
    sets: Int[np.ndarray, " clips"], names: Sequence[str], *, sides: np.ndarray, split: str
) -> Iterator[ScoreWarning]:
    """Name in the same way the videos that may be copies."""
    divided, examples = _divided_sets(sets, names, sides)
    if divided:
        part = "split" if split else "group"
        text = (
            f"{sum(map(len, divided))} clips are similar to clips of another {part}, such as {examples}. That is usual "
            f"for a fixed camera, so they count as different clips. If some are copies, move them into one {part}."
        )
        yield ScoreWarning(kind="similar", text=text)


def _divided_sets(sets: np.ndarray, names: Sequence[str], sides: np.ndarray) -> tuple[list[np.ndarray], str]:
    """Return the clips of each set that lies on several sides, and some pairs in words."""
    members = np.split(np.argsort(sets, kind="stable"), np.cumsum(np.bincount(sets))[:-1])
    divided = [clips for clips in members if len(clips) > 1 and (sides[clips] != sides[clips[0]]).any()]
    pairs = ((clips[sides[clips].argmax()], clips[sides[clips].argmin()]) for clips in divided[:3])
    return divided, "; ".join(f"{names[int(one)]} and {names[int(other)]}" for one, other in pairs)
