"""Fits the weights of the stack on V, by minimising the cross-entropy. They are non-negative, with a sum of at most 1.

With a sum of exactly 1, only a head that guesses could damp overconfident heads, and it would get most of the weight. A
sum above 1 would make the stack overconfident if almost all clips of V are right. The result is a point of the simplex
(non-negative weights, sum 1) and a common factor. On CMU-MOSI, whose heads are overconfident, the sum is 0.19 to 0.36,
which halves the test loss, from 1.007 to 0.482.

The problem is convex, for single-label and multi-label tasks. This is Newton's method: each step minimises the
quadratic model at the current point over the simplex, and then moves towards that minimum as far as the function
decreases. Evaluating the function is expensive, because it reads all clips; evaluating the model is not. The method
stops with a proof: on the simplex, a convex function is nowhere lower than f(w) - (g.w - min g). The difference g.w -
min g is called the gap. SciPy's SLSQP gives no such bound.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

import numpy as np
import torch
from jaxtyping import Bool, Float, Int

from gblend.scoring.combine_heads import log_sigmoid, log_softmax, logits_of
from gblend.scoring.metrics import chunks

Point = Float[np.ndarray, " weights"]
HeadValues = Float[np.ndarray, "heads clips classes"]

MAX_STEPS = 100
QUADRATIC_STEPS = 2000
TOLERANCE = 1e-8

MIN_FACTOR = 0.01
"""With a smaller factor, the probabilities of different classes would round to the same float32."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Stack:
    """Fitted weights of a stack."""

    weights: Float[np.ndarray, " heads"]
    """Non-negative, with sum 1."""
    factor: float = 1.0
    """Common factor of the weights, from `MIN_FACTOR` to 1."""
    loss_nats: float
    """Mean cross-entropy on the clips that the weights were fitted on; NaN without clips."""
    gap_nats: float
    """Upper bound for how much lower the loss could be with other weights."""
    clips: int
    """Number of clips that the weights were fitted on: those with an output of every head. Without any, the weights are
    equal."""


@dataclass(frozen=True, kw_only=True, slots=True)
class QuadraticModel:
    """Value, first and second derivatives of a function at one point. The latter are positive semi-definite."""

    value: float
    gradient: Point
    hessian: Float[np.ndarray, "weights weights"]


Function = Callable[[Point], QuadraticModel]


@dataclass(frozen=True, kw_only=True, slots=True)
class Minimum:
    """Result of a minimisation."""

    point: Point
    value: float
    gap: float
    """The true minimum is lower by at most this value."""


def fit_stack(
    log_probs: HeadValues,
    usable: Bool[np.ndarray, "heads clips"],
    labels: Int[np.ndarray, " clips"] | Bool[np.ndarray, "clips classes"],
    *,
    stack_sum: str,
) -> Stack:
    """Fit the weights of a stack and their factor. With ``stack_sum="one"``, the factor is 1.

    Heads without any output have weight 0. Only clips with an output of all other heads are used, because the problem
    would not be convex if weights were scaled for missing heads. If there are no such clips, the weights are equal.

    >>> heads = np.log([[[0.9, 0.1], [0.1, 0.9]], [[0.5, 0.5], [0.5, 0.5]]])  # One is certain, and one guesses.
    >>> fit_stack(heads, np.ones((2, 2), dtype=bool), np.array([0, 1]), stack_sum="one").weights.round(4).tolist()
    [1.0, 0.0]

    A head that gives odds of 9 to 1, and is right with odds of 3 to 1, gets the factor ln 3 / ln 9:

    >>> head = np.log([[[0.9, 0.1]] * 4])
    >>> round(fit_stack(head, np.ones((1, 4), dtype=bool), np.array([0, 0, 0, 1]), stack_sum="at-most-one").factor, 4)
    0.5
    """
    heads = np.flatnonzero(usable.any(axis=1))
    weights = np.zeros(len(log_probs))
    if heads.size == 0:
        return Stack(weights=weights + 1 / max(1, weights.size), loss_nats=np.nan, gap_nats=np.nan, clips=0)
    clips = np.flatnonzero(usable[heads].all(axis=0))
    if clips.size == 0:
        weights[heads] = 1 / heads.size
        return Stack(weights=weights, loss_nats=np.nan, gap_nats=np.nan, clips=0)
    if labels.ndim == 2:
        logits, truth = log_probs[np.ix_(heads, clips)], labels[clips]
        for part in chunks(clips.size, heads.size * truth.shape[1]):
            logits[:, part] = logits_of(logits[:, part])
        loss = partial(_binary_cross_entropy, logits=logits, truth=truth)
    else:
        loss = partial(_cross_entropy, log_probs=log_probs, heads=heads, clips=clips, labels=labels[clips])
    minimum = minimise_on_simplex(loss, heads.size)
    factor = 1.0
    # The loss is convex, so a smaller sum can only help if less of every head would.
    if stack_sum == "at-most-one" and loss(minimum.point).gradient.min() > TOLERANCE * (1 + abs(minimum.value)):
        minimum = _minimise_with_smaller_sum(loss, heads.size)
        total = float(minimum.point.sum())
        factor = min(max(total, MIN_FACTOR), 1.0)  # Only rounding leaves this range.
        minimum = replace(minimum, point=minimum.point / total)
    weights[heads] = minimum.point
    return Stack(weights=weights, factor=factor, loss_nats=minimum.value, gap_nats=minimum.gap, clips=int(clips.size))


def _minimise_with_smaller_sum(function: Function, size: int) -> Minimum:
    """Minimise a convex function over the non-negative points with a sum from `MIN_FACTOR` to 1."""
    # The last corner is the origin. It acts as one more head, which gives all classes the same probability.
    minimum = _minimise_between(function, np.eye(size, size + 1))
    if minimum.point.sum() >= MIN_FACTOR:
        return minimum
    # Scaling that point up would not do: at the origin, it says nothing about which head is the least wrong.
    return _minimise_between(function, MIN_FACTOR * np.eye(size))


def _minimise_between(function: Function, corners: Float[np.ndarray, "weights corners"]) -> Minimum:
    """Minimise a function over the convex combinations of some points."""

    def of_fractions(fractions: Float[np.ndarray, " corners"]) -> QuadraticModel:
        model = function(corners @ fractions)
        return replace(model, gradient=model.gradient @ corners, hessian=corners.T @ model.hessian @ corners)

    minimum = minimise_on_simplex(of_fractions, corners.shape[1])
    return replace(minimum, point=corners @ minimum.point)


def _cross_entropy(
    weights: np.ndarray, log_probs: HeadValues, heads: np.ndarray, clips: np.ndarray, labels: np.ndarray
) -> QuadraticModel:
    """Return the mean of -log softmax(sum_h w_h l_h)[label] and its derivatives.

    These are the means of E[l] - l[label] and of Cov(l).
    """
    size, classes = heads.size, log_probs.shape[2]
    value, gradient, hessian = 0.0, np.zeros(size), np.zeros((size, size))
    for part in chunks(clips.size, size * classes):
        values = log_probs[np.ix_(heads, clips[part])].astype(np.float64)  # (heads, clips, classes)
        combined = log_softmax(np.tensordot(weights, values, axes=1))
        probabilities = np.exp(combined)
        at_label = np.arange(combined.shape[0]), labels[part]
        expected = (values * probabilities).sum(axis=2)  # (heads, clips)
        value -= combined[at_label].sum()
        gradient += (expected - values[:, *at_label]).sum(axis=1)
        deviations = (values - expected[:, :, None]) * np.sqrt(probabilities)
        deviations = deviations.reshape(size, -1)
        hessian += deviations @ deviations.T
    return QuadraticModel(value=float(value) / clips.size, gradient=gradient / clips.size, hessian=hessian / clips.size)


def _binary_cross_entropy(
    weights: Float[np.ndarray, " heads"], logits: HeadValues, truth: Bool[np.ndarray, "clips classes"]
) -> QuadraticModel:
    """Return the mean of log(1 + e^l) - y l over clips and classes, with l = sum_h w_h l_h, and its derivatives.

    These are the means of (p - y) l_h and of p (1 - p) l_h l_g.
    """
    size, clips, classes = logits.shape
    value, gradient, hessian = 0.0, np.zeros(size), np.zeros((size, size))
    for part in chunks(clips, size * classes):
        values = logits[:, part].astype(np.float64).reshape(size, -1)
        combined, targets = weights @ values, truth[part].reshape(-1)
        value -= log_sigmoid(-combined).sum() + combined[targets].sum()
        probabilities = torch.from_numpy(combined).sigmoid().numpy()
        gradient += values @ (probabilities - targets)
        hessian += (values * (probabilities * (1 - probabilities))) @ values.T
    count = clips * classes
    return QuadraticModel(value=float(value) / count, gradient=gradient / count, hessian=hessian / count)


def minimise_on_simplex(function: Function, size: int, *, tolerance: float = TOLERANCE) -> Minimum:
    """Minimise a function, starting at the centre of the simplex.

    The iteration ends when the gap is at most ``tolerance`` * (1 + abs(f)), or when rounding errors allow no further
    step.

    >>> def squares(w):  # distance to (0.9, 0.5): the nearest point of the simplex is (0.7, 0.3)
    ...     away = w - np.array([0.9, 0.5])
    ...     return QuadraticModel(value=float(away @ away), gradient=2 * away, hessian=2 * np.eye(2))
    >>> minimise_on_simplex(squares, 2).point.round(6).tolist()
    [0.7, 0.3]
    """
    point = np.full(size, 1.0 / size)
    current = function(point)
    for _ in range(MAX_STEPS):
        if _gap(point, current) <= tolerance * (1 + abs(current.value)):
            break
        direction = _quadratic_minimum(point, current) - point
        slope = float(current.gradient @ direction)
        step, candidate = 1.0, None
        while step > 1e-10:
            candidate = function(point + step * direction)
            if candidate.value <= current.value + 1e-4 * step * slope:
                break
            step, candidate = step / 2, None
        if candidate is None or slope >= 0:
            break  # Rounding errors allow no lower point.
        point, current = point + step * direction, candidate
    return Minimum(point=point, value=current.value, gap=_gap(point, current))


def project(values: Point) -> Point:
    """Return the nearest point of the simplex (least squares).

    >>> project(np.array([0.9, 0.5, -1.0])).round(6).tolist()
    [0.7, 0.3, 0.0]
    """
    values = values - values.max()  # Otherwise, large values would cancel the 1 below by rounding.
    ordered = np.sort(values)[::-1]
    shifts = (np.cumsum(ordered) - 1) / np.arange(1, values.size + 1)
    return np.maximum(values - shifts[np.flatnonzero(ordered > shifts)[-1]], 0.0)


def _gap(point: Point, model: QuadraticModel) -> float:
    return float(model.gradient @ point - model.gradient.min())


def _quadratic_minimum(point: Point, model: QuadraticModel) -> Point:
    """Minimise the quadratic model over the simplex, by accelerated projected gradient steps with restarts."""
    curvature = float(np.linalg.eigvalsh(model.hessian)[-1])
    # Without curvature, the minimum is a corner. Saturated heads have so little that a step would overflow.
    if curvature <= 1e-100:
        return np.eye(point.size)[np.argmin(model.gradient)]
    best = extrapolated = point
    momentum = 1.0
    for _ in range(QUADRATIC_STEPS):
        slope = model.gradient + model.hessian @ (extrapolated - point)
        projected = project(extrapolated - slope / curvature)
        if np.abs(projected - best).max() < 1e-14 and np.abs(extrapolated - best).max() < 1e-14:
            break
        if (extrapolated - projected) @ (projected - best) > 0:  # It overshot: restart the momentum.
            momentum, extrapolated = 1.0, best
            continue
        next_momentum = (1 + (1 + 4 * momentum**2) ** 0.5) / 2
        extrapolated, best = projected + (momentum - 1) / next_momentum * (projected - best), projected
        momentum = next_momentum
    return best
