"""Rules that protect loss weights from noise. They change the weights of `gblend.ogr` before a run uses them.

With few clips, noise in O and G alone gives weights near 0 and 1. A head of weight 0 is not trained, although it may be
the one that predicts. The paper has none of these rules, and each is off unless a recipe or a flag turns it on. They
apply in this order, so that the cap and the floor hold in the end:

    shrink   (1 - s) w + s / (k + 1)                         ``shrinkage``
    smooth   (1 - m) w + m (previous final weights)          ``smoothing``
    cap      nearest weights with none above the cap         ``weight_cap``
    floor    fused head not below the floor                  ``fused_floor``

Two rules act inside the formula, in `gblend.ogr.weights_of`: ``generalization_discount`` and ``overfitting_floor``.

A head whose loss is not finite keeps weight 0, and the rules act on the other heads only. Even a small weight would let
its gradient spoil the shared encoders in one step.

The last axis of an array runs over the heads, with the fused head last. Leading axes are independent estimates. Weights
sum to 1 before and after each rule. ``alive`` marks the heads whose losses are finite.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from jaxtyping import Bool, Float

from gblend.config import BlendConfig

Weights = Float[np.ndarray, "*batch heads"]
Alive = Bool[np.ndarray, "*batch heads"]

CHANGED = 1e-9
"""A rule had an effect if it changed a weight by more than this."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Ruled:
    """Weights after all rules."""

    weights: Weights
    """Final weights. They are not negative and sum to 1."""
    reasons: tuple[str, ...]
    """The rules that changed the weights, in order."""


def apply_rules(
    weights: Weights, config: BlendConfig, *, alive: Alive, previous: Sequence[float] | np.ndarray = ()
) -> Ruled:
    """Apply all rules that ``config`` turns on.

    Args:
        weights: Weights by the formula.
        config: The rules and their strengths. ``shrinkage`` must be a number here.
        alive: Heads whose losses are finite. If there are none, all heads count as alive.
        previous: Final weights of the run's previous estimate, for smoothing. Empty for the first estimate.
    """
    assert not isinstance(config.shrinkage, str), "the share is known only where weights are estimated"
    share = config.shrinkage
    alive = alive | ~alive.any(axis=-1, keepdims=True)
    reasons = []
    for enabled, reason, rule in (
        (
            share > 0,
            f"shrunk to equal weights by {share:.2g}",
            lambda w: shrink(w, share, alive),
        ),
        (
            config.smoothing > 0 and len(previous) > 0,
            f"{config.smoothing:g} of the previous weights kept",
            lambda w: smooth(w, previous, config.smoothing, alive),
        ),
        (config.weight_cap < 1, f"no weight above {config.weight_cap:g}", lambda w: cap(w, config.weight_cap, alive)),
        (
            config.floor > 0,
            f"fused head not below {config.floor:g}",
            lambda w: floor_fused(w, config.floor, alive),
        ),
    ):
        if enabled:
            before, weights = weights, rule(weights)
            if np.abs(weights - before).max() > CHANGED:
                reasons.append(reason)
    return Ruled(weights=weights, reasons=tuple(reasons))


def noise_share(weights: Float[np.ndarray, " heads"], resampled: Weights, alive: Bool[np.ndarray, " heads"]) -> float:
    """Estimate which share of the weights' distance to equal weights is noise, from 0 to 1.

    It is the mean squared distance between resampled and measured weights, divided by the squared distance between
    measured and equal weights, as in positive-part James-Stein shrinkage. Shrunk by this share, weights from few clips
    become equal, and weights from many clips stay as they are. In simulations this halves a large error of the weights
    and adds up to 5 % to a small one. With three heads it is not proven to help in every case.

    >>> measured = np.array([0.8, 0.2])
    >>> noise_share(measured, np.array([[0.9, 0.1], [0.7, 0.3]]), np.array([True, True]))  # 0.02 over 0.18
    0.111...
    >>> noise_share(measured, np.array([[1.0, 0.0], [0.2, 0.8]]), np.array([True, True]))
    1.0
    """
    distance = float(np.square(weights - alive / max(1, alive.sum())).sum())
    noise = float(np.square(resampled - weights).sum(axis=-1).mean())
    return 1.0 if noise >= distance else noise / distance


def shrink(weights: Weights, share: float, alive: Alive) -> Weights:
    """Mix the weights with equal weights, which get ``share``.

    >>> shrink(np.array([1.0, 0.0, 0.0]), 0.3, np.array([True, True, True])).round(3).tolist()
    [0.8, 0.1, 0.1]
    """
    return (1 - share) * weights + share * alive / alive.sum(axis=-1, keepdims=True)


def smooth(weights: Weights, previous: Sequence[float] | np.ndarray, share: float, alive: Alive) -> Weights:
    """Mix the weights with those of the previous estimate, which get ``share``.

    If all previous weight was on heads that are no longer alive, the weights stay as they are.

    >>> smooth(np.array([1.0, 0.0]), [0.4, 0.6], 0.5, np.array([True, True])).tolist()
    [0.7, 0.3]
    """
    kept = np.where(alive, np.asarray(previous, dtype=np.float64), 0.0)
    total = kept.sum(axis=-1, keepdims=True)
    mixed = (1 - share) * weights + share * np.divide(kept, total, out=np.zeros_like(kept), where=total > 0)
    return np.where(total > 0, mixed, weights)


def cap(weights: Weights, limit: float, alive: Alive) -> Weights:
    """Limit every weight to ``limit``. What is cut off goes to the other heads in equal parts.

    The result has the least squared distance to the given weights. Sharing the excess in proportion to the other
    weights would fail for (1, 0, 0), the case that the cap exists for. If fewer than 1 / limit heads are alive, the
    weights cannot keep the limit and become equal.

    >>> cap(np.array([0.9, 0.1, 0.0]), 0.5, np.array([True, True, True])).round(3).tolist()
    [0.5, 0.3, 0.2]
    """
    limit_here = np.maximum(limit, 1.0 / alive.sum(axis=-1, keepdims=True))
    full = np.zeros(weights.shape, dtype=bool)
    rise = np.zeros(limit_here.shape)
    for _ in range(weights.shape[-1]):  # Every round fills at least one head, or nothing changes any more.
        full |= alive & (weights + rise > limit_here)
        open_ = alive & ~full
        missing = 1.0 - (full * limit_here).sum(axis=-1, keepdims=True) - (open_ * weights).sum(axis=-1, keepdims=True)
        count = open_.sum(axis=-1, keepdims=True)
        # If no head is full, nothing was cut off and what is missing is rounding.
        rise = np.divide(
            missing, count, out=np.zeros_like(missing), where=full.any(axis=-1, keepdims=True) & (count > 0)
        )
    return np.where(full, limit_here, np.where(alive, weights + rise, 0.0))


def floor_fused(weights: Weights, least: float, alive: Alive) -> Weights:
    """Raise the weight of the fused head to at least ``least``, if its loss is finite.

    This rule comes last. It only lowers the other weights, which keep their proportions, so the cap still holds.

    >>> floor_fused(np.array([0.75, 0.25, 0.0]), 0.2, np.array([True, True, True])).round(3).tolist()
    [0.6, 0.2, 0.2]
    """
    fused = weights[..., -1:]
    raised = np.where(alive[..., -1:], np.maximum(fused, least), fused)
    room = np.divide(1.0 - raised, 1.0 - fused, out=np.ones_like(fused), where=raised > fused)
    return np.concatenate([weights[..., :-1] * room, raised], axis=-1)
