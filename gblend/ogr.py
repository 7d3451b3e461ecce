"""Overfitting-to-generalisation ratio (OGR) and the loss weights that minimise it (paper, Eq. 3-6 and Proposition 1).

A probe trains one branch alone for some epochs. Its losses before (start) and after (end) give the weight of its head:

    G = L^V(start) - L^V(end)                      generalization: how far the holdout loss fell
    O = (L^V - L^T)(end) - (L^V - L^T)(start)      overfitting: how far the gap to the training loss grew
    OGR = |O / G|                                  lower is better
    w = (G / O^2) / sum(G / O^2)                   weight of the head

The module is pure NumPy. It takes losses or error rates and returns weights.

The paper leaves some cases open. These rules decide them, and ``BlendWeights.reason`` names each rule that applied:

- A head with G < 0 has become worse and gets no weight.
- If no head has G > 0, all weights are equal.
- If O = 0, the formula is taken at its limit: the heads with O = 0 share all weight in proportion to G.
- A head with a loss that is not finite gets no weight, unless no head has finite losses.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import compress

import numpy as np
from jaxtyping import Bool, Float

from gblend.errors import InputError

Vector = Float[np.ndarray, " heads"]
Batch = Float[np.ndarray, "*batch heads"]

RELATIVE_TOLERANCE = 1e-6
"""Changes below this share of a head's largest loss count as 0, because they are rounding of single-precision losses.

Each head has its own tolerance. Otherwise one head with exploding losses would turn O and G of all others into 0.
"""


@dataclass(frozen=True, kw_only=True, slots=True)
class LossPair:
    """Mean losses of every head at one time, the fused head last. Nats or error rates, the same for all heads."""

    train: Sequence[float] | np.ndarray
    """L^T: losses on training clips, measured in eval mode."""
    valid: Sequence[float] | np.ndarray
    """L^V: losses on the holdout clips V, which is not the split val, measured in eval mode. Same order of heads."""


@dataclass(frozen=True, kw_only=True, slots=True)
class BlendWeights:
    """Loss weights and the values behind them. Every array has one value per head."""

    weights: Vector
    """Loss weights. They are not negative and sum to 1."""
    raw: Vector
    """Weights by the formula alone, without the rules for special cases. NaN or infinite where it is undefined."""
    generalization: Vector
    """G = L^V(start) - L^V(end). Positive if the head improved; negative values are kept."""
    overfitting: Vector
    """O = (L^V - L^T)(end) - (L^V - L^T)(start). Positive if the gap grew."""
    rounding: Vector
    """Changes up to this size counted as 0."""
    ogr: Vector
    """OGR = |O / G| (Eq. 3). Infinite if only G is 0, NaN if both are 0."""
    reason: str
    """Rules for special cases that applied. Empty if the formula alone gave the weights."""


def blend_weights(
    start: LossPair,
    end: LossPair,
    *,
    heads: Sequence[str] | None = None,
    generalization_se: Sequence[float] | np.ndarray | None = None,
    overfitting_se: Sequence[float] | np.ndarray | None = None,
) -> BlendWeights:
    """Compute the optimal weights w = (G / O^2) / sum(G / O^2) from the losses before and after the probes.

    Every fall of the holdout loss counts as G. An untrained deep network in eval mode can be far worse than guessing,
    because BatchNorm has no statistics yet. Give the loss of guessing as its ``start``, or G is mostly not learned.

    Args:
        start: Losses before the probes.
        end: Losses after the probes.
        heads: Names of the heads for ``reason``. By default, they are numbered.
        generalization_se: Standard error of each G, in the unit of the losses. If given, G - SE is used instead of G,
            so that improvements too small to measure count as none. The paper has no such discount.
        overfitting_se: Standard error of each O, in the unit of the losses. If given, max(O^2, SE^2) is used instead of
            O^2, so that overfitting too small to measure does not count as none. The paper has no such floor.

    Raises:
        InputError: The four lists of losses differ in length or are empty.

    >>> start = LossPair(train=[1.8, 1.8, 1.8], valid=[1.8, 1.8, 1.8])
    >>> end = LossPair(train=[0.9, 0.5, 0.4], valid=[1.1, 1.6, 1.0])  # the second modality overfits
    >>> blend_weights(start, end).weights.round(3).tolist()  # 0.7/0.2^2, 0.2/1.1^2, 0.8/0.6^2
    [0.88, 0.008, 0.112]
    """
    losses = [np.asarray(values, dtype=np.float64) for values in (start.train, start.valid, end.train, end.valid)]
    lengths = {values.shape for values in losses}
    if len(lengths) != 1 or losses[0].ndim != 1 or losses[0].size == 0:
        raise InputError(
            f"start and end need one train and one valid loss per head, got shapes {[v.shape for v in losses]}"
        )
    names = list(heads) if heads is not None else [str(i) for i in range(losses[0].size)]
    start_train, start_valid, end_train, end_valid = losses

    finite = np.all(np.isfinite(losses), axis=0)
    rounding = RELATIVE_TOLERANCE * np.where(finite, np.max(np.abs(losses), axis=0), 0.0)
    # Infinite losses give inf - inf = NaN. That is expected, so NumPy need not warn.
    with np.errstate(invalid="ignore"):
        generalization = without_rounding(start_valid - end_valid, rounding)
        overfitting = without_rounding((end_valid - end_train) - (start_valid - start_train), rounding)
        ogr = overfitting_to_generalization_ratio(overfitting, generalization)
    with np.errstate(divide="ignore", invalid="ignore"):
        score = generalization / overfitting**2
        raw = score / score.sum()
    return BlendWeights(
        weights=weights_of(
            generalization, overfitting, generalization_se=generalization_se, overfitting_se=overfitting_se
        ),
        raw=raw,
        generalization=generalization,
        overfitting=overfitting,
        rounding=rounding,
        ogr=ogr,
        reason="; ".join(_reasons(names, generalization, overfitting, generalization_se, overfitting_se)),
    )


def weights_of(
    generalization: Batch,
    overfitting: Batch,
    *,
    generalization_se: Batch | Sequence[float] | None = None,
    overfitting_se: Batch | Sequence[float] | None = None,
) -> Batch:
    """Compute the weights of `blend_weights` from G and O.

    The last axis runs over the heads. Leading axes are independent estimates, such as bootstrap resamples of the clips.

    >>> weights_of(np.array([[0.4, 0.9], [-0.1, 0.2]]), np.array([[0.2, 0.3], [0.1, 0.0]])).round(3).tolist()
    [[0.5, 0.5], [0.0, 1.0]]
    """
    finite = measured(generalization, overfitting)
    gain = _gain(generalization, finite, generalization_se)
    variance = _variance(overfitting, finite, overfitting_se)
    no_overfitting = (gain > 0) & (variance == 0)
    score = np.divide(gain, variance, out=np.zeros_like(gain), where=(gain > 0) & ~no_overfitting)
    score = np.where(no_overfitting.any(axis=-1, keepdims=True), np.where(no_overfitting, gain, 0.0), score)
    no_gain = ~(gain > 0).any(axis=-1, keepdims=True)
    score = np.where(no_gain, (finite | ~finite.any(axis=-1, keepdims=True)).astype(np.float64), score)
    return score / score.sum(axis=-1, keepdims=True)


def measured(generalization: Batch, overfitting: Batch) -> Bool[np.ndarray, "*batch heads"]:
    """Tell which heads had finite losses before and after their probe. No rule gives weight to the others."""
    return np.isfinite(generalization) & np.isfinite(overfitting)


def overfitting_to_generalization_ratio(overfitting: Vector, generalization: Vector) -> Vector:
    """Compute OGR = |O / G| of every head (Eq. 3).

    >>> overfitting_to_generalization_ratio(np.array([0.2, 0.3, 0.0]), np.array([0.8, 0.0, 0.0])).round(2).tolist()
    [0.25, inf, nan]
    """
    with np.errstate(divide="ignore", invalid="ignore"):
        return np.abs(overfitting / generalization)


def expected_squared_ogr(weights: Vector, generalization: Vector, overfitting: Vector) -> float:
    """Compute E[OGR^2] of a blend of heads with uncorrelated overfitting (Eq. 5): sum(w^2 O^2) / (sum(w G))^2.

    The value does not change if all weights are scaled. By Proposition 1, w = G / O^2 minimises it.

    >>> expected_squared_ogr(np.array([0.5, 0.5]), np.array([1.0, 1.0]), np.array([1.0, 1.0]))
    0.5
    """
    return float(np.sum((weights * overfitting) ** 2) / np.sum(weights * generalization) ** 2)


def without_rounding(values: Batch, rounding: Vector) -> Batch:
    """Replace values whose size is at most ``rounding`` by 0.

    >>> without_rounding(np.array([1e-9, -0.5]), np.array([1e-6, 1e-6])).tolist()
    [0.0, -0.5]
    """
    return np.where(np.abs(values) <= rounding, 0.0, values)


def _gain(generalization: np.ndarray, finite: np.ndarray, se: Sequence[float] | np.ndarray | None) -> np.ndarray:
    """Return G as the weights use it: less its standard error if that is given, and not below 0."""
    gain = np.where(finite, generalization, 0.0)
    if se is not None:
        gain = gain - np.nan_to_num(np.asarray(se, dtype=np.float64), posinf=0.0)
    return np.maximum(gain, 0.0)


def _variance(overfitting: np.ndarray, finite: np.ndarray, se: Sequence[float] | np.ndarray | None) -> np.ndarray:
    """Return O^2 as the weights use it: not below its squared standard error if that is given."""
    variance = np.where(finite, overfitting, 0.0) ** 2
    if se is not None:
        variance = np.maximum(variance, np.nan_to_num(np.asarray(se, dtype=np.float64), posinf=0.0) ** 2)
    return variance


def _reasons(
    names: Sequence[str],
    generalization: Vector,
    overfitting: Vector,
    generalization_se: Sequence[float] | np.ndarray | None,
    overfitting_se: Sequence[float] | np.ndarray | None,
) -> list[str]:
    """Describe the rules for special cases that applied in `weights_of`."""
    finite = measured(generalization, overfitting)
    improved = finite & (generalization > 0)
    gain, variance = _gain(generalization, finite, generalization_se), _variance(overfitting, finite, overfitting_se)
    no_overfitting = (gain > 0) & (variance == 0)
    rules = {
        "loss not finite, weight 0": ~finite,
        "G < 0, weight 0": finite & (generalization < 0),
        "G lowered by its standard error": improved & (gain > 0) & (gain < generalization),
        "G within its standard error, weight 0": improved & (gain == 0),
        "O below its standard error, raised to it": finite & (variance > np.where(finite, overfitting, 0.0) ** 2),
        "O = 0, all weight by G to": no_overfitting,
    }
    reasons = [f"{rule}: {', '.join(compress(names, mask))}" for rule, mask in rules.items() if mask.any()]
    if not (gain > 0).any():
        beyond = "" if generalization_se is None else " beyond its standard error"
        among = " among the others" if finite.any() and not finite.all() else ""
        reasons.append(f"no head has G > 0{beyond}, equal weights{among}")
    if not finite.any():
        reasons[0] = "no head has a finite loss"
    return reasons
