"""Estimation of loss weights from probes (Algorithm 1).

A probe trains one branch alone. `estimate` compares its losses before and after on T' and V, computes O, G and OGR
(Eq. 3), and from them the weight of every head (Proposition 1). It only needs the losses, neither a model nor a
cluster. So it serves short probes from a checkpoint (``online``), finished unimodal and naive runs (``offline``)
and your own losses (`gblend.sample_losses`).

The weights follow from mean losses. Their uncertainty follows from the losses of the single clips, paired between the
two ends of a probe. Standard errors of O and G have a closed form; a bootstrap would give the same values plus the
noise of its draws. Weights have no closed form, so their errors come from the bootstrap.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np

from gblend.config import BlendConfig
from gblend.errors import InputError
from gblend.estimation.bootstrap import LossChanges, resample_weights
from gblend.ogr import LossPair, blend_weights, measured
from gblend.rules import apply_rules, noise_share
from gblend.schemas.run import EstimateRecord
from gblend.training.measure import HeadLosses
from gblend.training.snapshots import LossSnapshot

ENDS = ("start_train", "start_heldout", "end_train", "end_heldout")
"""Fields of `ProbeLosses` with the four sets of losses of a probe."""

MIN_CLIPS = 20
"""With fewer clips in V, even the error of an estimate cannot be estimated."""

BY_FLAG = " (--blend.holdout-share)"
"""How to hold out more clips in gblend's own training."""

UNSTABLE_SHARE = 0.2
"""If resamples move more than this share of the weight to other heads, the weights say little about the heads.

For comparison: between the published weights of the paper and equal weights, the share is 0.09 to 0.49. In simulations
with known O and G, the share that resamples move is about the share that the choice of V has misplaced (0.27 and 0.20
with 30 clips, 0.11 and 0.10 with 250). An interval around one weight would be no substitute, because it may include the
equal weight simply because that weight is right.
"""


@dataclass(frozen=True, kw_only=True, slots=True)
class Terms:
    """Words of the warnings. A user's own training has neither clips nor the flags and methods of gblend."""

    clips: str
    draw: str
    flag: str
    equal: str


TRAINER_TERMS = Terms(clips="clips", draw="holdout sample", flag=BY_FLAG, equal="method equal")
LIBRARY_TERMS = Terms(clips="samples", draw="holdout set", flag="", equal="equal weights")


@dataclass(frozen=True, kw_only=True, slots=True)
class ProbeLosses:
    """Losses of one head before (start) and after (end) its probe, clip by clip, on T' (train) and on V (heldout)."""

    start_train: HeadLosses
    start_heldout: HeadLosses
    end_train: HeadLosses
    end_heldout: HeadLosses
    end_epoch: int | None = None
    """Epoch of the probe, from 1, after which its end was measured. None means the last epoch."""


def probe_losses(snapshots: Sequence[LossSnapshot], head: str, config: BlendConfig) -> ProbeLosses:
    """Select the losses of one head at both ends of its probe, from the snapshots before it and after its epochs.

    If ``probe_end`` is "last", only the first and the last snapshot are needed.
    """
    end = chosen_end([snapshot.heldout[head] for snapshot in snapshots], config)
    return ProbeLosses(
        start_train=snapshots[0].train[head],
        start_heldout=snapshots[0].heldout[head],
        end_train=snapshots[end].train[head],
        end_heldout=snapshots[end].heldout[head],
        end_epoch=None if end == len(snapshots) - 1 else end,
    )


def chosen_end(valid: Sequence[HeadLosses], config: BlendConfig) -> int:
    """Return the index of the end of a probe among its measurements on V, the first of which is its start.

    ``best-v`` chooses the lowest mean loss, and the earliest one of equal means. The start is never chosen, because O
    and G would both be 0. If no mean is finite, the last measurement is the end. The best of several noisy epochs makes
    every G slightly too large, for all heads alike.

    >>> def on_v(loss):
    ...     return HeadLosses(loss_nats=np.array([loss]), correct=np.array([False]), counted=np.array([True]))
    >>> probe = [on_v(loss) for loss in (0.3, 0.9, 0.7, 1.2)]  # the branch overfits after the second epoch
    >>> chosen_end(probe, BlendConfig()), chosen_end(probe, BlendConfig(probe_end="best-v"))
    (3, 2)
    """
    if len(valid) < 2:
        raise InputError(f"a probe needs losses before and after it, got {len(valid)} measurements")
    means = np.array([losses.mean(config.measure) for losses in valid[1:]])
    if config.probe_end == "last" or not np.isfinite(means).any():
        return len(valid) - 1
    return 1 + int(np.argmin(np.where(np.isfinite(means), means, np.inf)))


def estimate(
    probes: Mapping[str, ProbeLosses],
    config: BlendConfig,
    *,
    epoch: int,
    probe_epochs: int,
    stale_epochs: int = 0,
    previous: Sequence[float] = (),
    groups: Mapping[str, Sequence[str]] | None = None,
    terms: Terms = TRAINER_TERMS,
) -> EstimateRecord:
    """Estimate the loss weights of all heads of a task from their probes, which are given by head, the fused head last.

    ``epoch`` is the number of finished epochs of the run when the weights start to apply. The probes started
    ``stale_epochs`` before. ``previous`` are the final weights of the run's previous estimate, for ``smoothing``.
    ``groups`` has the group of each clip of V (``heldout``) and T' (``train``), because losses within a group depend on
    each other.
    """
    heads = tuple(probes)
    config.check_heads(len(heads))
    _require_same_clips(probes)

    # G, O and their standard errors. The clips of V and of T' are independent, so the squared errors of O add up.
    ends = {end: tuple(getattr(probe, end).mean(config.measure) for probe in probes.values()) for end in ENDS}
    changes = {part: _loss_changes(probes, part, config, (groups or {}).get(part)) for part in ("heldout", "train")}
    generalization_se = np.sqrt(changes["heldout"].squared_se())
    overfitting_se = np.sqrt(changes["heldout"].squared_se() + changes["train"].squared_se())

    # Weights by the formula, then by the rules against noise.
    by_formula = blend_weights(
        LossPair(train=ends["start_train"], valid=ends["start_heldout"]),
        LossPair(train=ends["end_train"], valid=ends["end_heldout"]),
        heads=heads,
        generalization_se=generalization_se if config.generalization_discount == "standard-error" else None,
        overfitting_se=overfitting_se if config.overfitting_floor == "standard-error" else None,
    )
    alive = measured(by_formula.generalization, by_formula.overfitting)
    resamples = resample_weights(changes, config, rounding=by_formula.rounding, epoch=epoch)
    if config.shrinkage == "noise":
        config = replace(config, shrinkage=noise_share(by_formula.weights, resamples.weights, alive))
    final = apply_rules(by_formula.weights, config, alive=alive, previous=previous)

    # Uncertainty of the final weights. Shrunk weights hardly change in resamples, because most of them is not
    # estimated. So the estimate itself is also judged, before any rule.
    resampled = apply_rules(resamples.weights, config, alive=resamples.alive, previous=previous).weights
    moved = float(0.5 * np.abs(resampled - final.weights).sum(axis=1).mean())
    estimate_moved = float(0.5 * np.abs(resamples.weights - by_formula.weights).sum(axis=1).mean())
    low, high = np.percentile(resampled, (2.5, 97.5), axis=0)
    clips = [int(probe.start_heldout.counted.sum()) for probe in probes.values()]
    return EstimateRecord(
        epoch=epoch,
        probe_epochs=probe_epochs,
        measure=config.measure,
        heads=heads,
        end_epochs=tuple(probe.end_epoch or probe_epochs for probe in probes.values()),
        valid_clips=tuple(clips),
        train_clips=tuple(int(probe.start_train.counted.sum()) for probe in probes.values()),
        start_train=ends["start_train"],
        start_valid=ends["start_heldout"],
        end_train=ends["end_train"],
        end_valid=ends["end_heldout"],
        generalization=tuple(by_formula.generalization.tolist()),
        overfitting=tuple(by_formula.overfitting.tolist()),
        ogr=tuple(by_formula.ogr.tolist()),
        generalization_se=tuple(generalization_se.tolist()),
        overfitting_se=tuple(overfitting_se.tolist()),
        raw_weights=tuple(by_formula.raw.tolist()),
        previous_weights=tuple(previous) if config.smoothing > 0 else (),
        weights=tuple(final.weights.tolist()),
        weights_se=tuple(resampled.std(axis=0, ddof=1).tolist()),
        weights_low=tuple(low.tolist()),
        weights_high=tuple(high.tolist()),
        weights_moved=moved,
        shrinkage=float(config.shrinkage),
        loss_total=config.total(len(heads)),
        stale_epochs=stale_epochs,
        reason="; ".join([*([by_formula.reason] if by_formula.reason else []), *final.reasons]),
        warnings=_warnings(
            heads,
            clips,
            moved,
            estimate_moved=estimate_moved,
            shrinkage=float(config.shrinkage),
            terms=terms,
        ),
    )


def _require_same_clips(probes: Mapping[str, ProbeLosses]) -> None:
    """Raise `InputError` unless all heads have losses of the same clips at both ends, as paired differences need."""
    for part in ("train", "heldout"):
        sizes = {
            head: [getattr(probe, f"{end}_{part}").counted.size for end in ("start", "end")]
            for head, probe in probes.items()
        }
        if len({size for pair in sizes.values() for size in pair}) > 1:
            raise InputError(
                f"probes must be measured on the same clips, got start and end counts on {part} of {sizes}; "
                "use probes of one dataset and one blend.holdout_seed"
            )


def _loss_changes(
    probes: Mapping[str, ProbeLosses], part: str, config: BlendConfig, groups: Sequence[str] | None
) -> LossChanges:
    """Compute the change of every loss during the probes on one part, "train" or "heldout"."""
    starts, ends = ([getattr(probe, f"{end}_{part}") for probe in probes.values()] for end in ("start", "end"))
    numbers = None
    if groups is not None and len(set(groups)) < len(groups):
        numbers = np.unique(groups, return_inverse=True)[1]
    # A diverged probe gives inf or NaN here, and `blend_weights` then gives it weight 0.
    with np.errstate(invalid="ignore"):
        return LossChanges(
            values=np.stack(
                [e.per_clip(config.measure) - s.per_clip(config.measure) for s, e in zip(starts, ends, strict=True)]
            ),
            counted=np.stack([start.counted for start in starts]),
            groups=numbers,
        )


def _warnings(
    heads: Sequence[str],
    clips: Sequence[int],
    moved: float,
    *,
    estimate_moved: float = 0.0,
    shrinkage: float = 0.0,
    terms: Terms = TRAINER_TERMS,
) -> tuple[str, ...]:
    """Describe why the weights may be unreliable.

    ``clips`` are those of V that count for each head. Resamples move a share ``moved`` of the final weight to other
    heads, and ``estimate_moved`` of the weight before the rules against noise. ``shrinkage`` is the share of equal
    weights in the final ones.

    >>> _warnings(["rgb", "fused"], [400, 400], 0.05)
    ()
    >>> _warnings(["rgb", "fused"], [40, 40], 0.31)[0].split(":")[0]
    'with another holdout sample of 40 clips, 31% of the weight would go to other heads'
    >>> _warnings(["rgb", "fused"], [40, 40], 0.02, estimate_moved=0.31, shrinkage=0.9)[0].split(":")[0]
    'with another holdout sample of 40 clips, 31% of the estimated weight would go to other heads'
    """
    few = [f"{head} ({count})" for head, count in zip(heads, clips, strict=True) if count < MIN_CLIPS]
    another = f"with another {terms.draw} of {min(clips)} {terms.clips}"
    remedy = f"hold out more {terms.clips}{terms.flag}"
    warnings = []
    if few:
        warnings.append(
            f"the holdout set has fewer than {MIN_CLIPS} {terms.clips} for {', '.join(few)}: neither the weights nor "
            f"their errors are reliable; {remedy}"
        )
    if moved > UNSTABLE_SHARE:
        warnings.append(
            f"{another}, {moved:.0%} of the weight would go to other heads: these weights are mostly chance; {remedy} "
            f"or use {terms.equal}"
        )
    elif estimate_moved > UNSTABLE_SHARE and shrinkage > 0:
        warnings.append(
            f"{another}, {estimate_moved:.0%} of the estimated weight would go to other heads: so the weights are "
            f"{shrinkage:.0%} equal weights; to use more of the estimate, {remedy}"
        )
    return tuple(warnings)
