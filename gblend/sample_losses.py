"""Loss weights from losses that you measured yourself. The input is arrays, so it works with any model and data.

`gb_estimate` computes what gblend's own training computes (`gblend.estimation.estimate_weights`): O, G and OGR (Eq. 3),
the weights of Proposition 1, standard errors and the rules against noise. If you only have mean losses, use
`gblend.ogr.blend_weights`.
"""

from collections.abc import Mapping
from dataclasses import dataclass, fields, replace
from typing import Literal

import numpy as np

from gblend.config import BlendConfig
from gblend.errors import InputError
from gblend.estimation.estimate_weights import LIBRARY_TERMS, ProbeLosses, estimate
from gblend.schemas.heads import FUSED
from gblend.schemas.run import EstimateRecord
from gblend.training.measure import HeadLosses

Part = Literal["train", "valid"]

SUPPORTED_SETTINGS = (
    "first_epochs",
    "next_epochs",
    "probe_epochs",
    "generalization_discount",
    "overfitting_floor",
    "shrinkage",
    "smoothing",
    "weight_cap",
    "fused_floor",
    "scale",
    "holdout_seed",
)
"""Fields of `BlendConfig` that have an effect outside gblend's own training. ``holdout_seed`` seeds the bootstrap."""


PAPER_RULES = BlendConfig()
"""The formula of the paper without further rules."""


@dataclass(frozen=True, kw_only=True, slots=True)
class SampleLosses:
    """Losses of every head at one time, one per sample, measured in eval mode.

    All heads have the same samples in the same order. Mask a sample (``np.ma.masked_array``) for each head that cannot
    predict for it, for example because its modality is missing. NaN means that the model has diverged.
    """

    train: Mapping[str, np.ndarray]
    """Loss of each training sample: float (samples) by head, the fused head last. Nats or any other common unit."""
    valid: Mapping[str, np.ndarray]
    """Loss of each holdout sample, in the same form. No model was trained on these samples."""


def gb_estimate(
    start: SampleLosses,
    end: SampleLosses,
    *,
    blend: BlendConfig = PAPER_RULES,
    epoch: int = 0,
    probe_epochs: int = 0,
    previous: tuple[float, ...] = (),
) -> EstimateRecord:
    """Estimate loss weights from the losses before and after the probes (Algorithm 1): w = (G / O^2) / sum(G / O^2).

    This function sees only losses. If an untrained model starts far above the loss of guessing, the whole fall counts
    as G. That is common in eval mode while BatchNorm has its initial statistics. So measure ``start`` on a copy whose
    statistics you have set, for example with `torch.optim.swa_utils.update_bn`, or pass the losses of guessing.

    Args:
        start: Losses before the probes.
        end: Losses after the probes. Those of each head come from the branch that was trained alone for it.
        blend: Rules for the weights. The default is the formula of the paper.
        epoch: Finished epochs of the run. Together with ``blend.holdout_seed``, it seeds the bootstrap.
        probe_epochs: Length of the probes, for the record.
        previous: ``weights`` of the previous estimate, for ``blend.smoothing``.

    Returns:
        ``loss_weights`` by head; G, O and OGR; standard errors and 95 % intervals; and ``warnings``, for example if
        there are too few holdout samples.

    Raises:
        InputError: Heads, samples or masks differ between ``start`` and ``end``, or ``blend`` has a setting that only
            gblend's own training supports.

    >>> rng = np.random.default_rng(0)
    >>> def around(mean):
    ...     return rng.normal(mean, 0.1, 200)
    >>> start = SampleLosses(
    ...     train={"audio": around(1.8), "video": around(1.8)}, valid={"audio": around(1.8), "video": around(1.8)})
    >>> end = SampleLosses(  # video overfits: its training loss fell by 1.3, its held-out loss by 0.2
    ...     train={"audio": around(0.9), "video": around(0.5)}, valid={"audio": around(1.1), "video": around(1.6)})
    >>> estimate = gb_estimate(start, end)
    >>> {head: round(weight, 2) for head, weight in estimate.loss_weights.items()}
    {'audio': 0.99, 'video': 0.01}
    >>> [round(ogr, 1) for ogr in estimate.ogr], estimate.warnings
    ([0.3, 5.8], ())
    """
    require_supported(blend)
    probes = paired_probes(start, end)
    record = estimate(probes, blend, epoch=epoch, probe_epochs=probe_epochs, previous=previous, terms=LIBRARY_TERMS)
    if blend.floor > 0 and record.heads[-1] != FUSED:
        warning = f"no head is called {FUSED!r}, so blend.fused_floor holds for the last one, {record.heads[-1]!r}"
        record = replace(record, warnings=(*record.warnings, warning))
    return record


def paired_probes(start: SampleLosses, end: SampleLosses) -> dict[str, ProbeLosses]:
    """Return the losses of each head's probe. Raise `InputError` unless both times have the same heads and samples."""
    heads = tuple(sorted(start.valid, key=lambda head: head == FUSED))  # Rules for the fused head expect it last.
    for time, losses in (("start", start), ("end", end)):
        for part in ("train", "valid"):
            if set(getattr(losses, part)) != set(heads) or not heads:
                raise InputError(
                    f"{time}.{part} has the heads {', '.join(getattr(losses, part)) or 'none'}, and start.valid has "
                    f"{', '.join(heads) or 'none'}; give the losses of every head before and after, on both parts"
                )
    train, valid = (_pair_losses(start, end, part) for part in ("train", "valid"))
    return {
        head: ProbeLosses(
            start_train=train[head][0],
            start_heldout=valid[head][0],
            end_train=train[head][1],
            end_heldout=valid[head][1],
        )
        for head in heads
    }


def require_supported(blend: BlendConfig) -> None:
    """Raise `InputError` if a setting that has no effect outside gblend's own training was changed."""
    for item in fields(blend):
        if item.name not in SUPPORTED_SETTINGS and getattr(blend, item.name) != item.default:
            raise InputError(
                f"blend.{item.name} is for gblend's own training, and here it would do nothing; leave it at "
                f"{item.default!r}"
            )


def _pair_losses(start: SampleLosses, end: SampleLosses, part: Part) -> dict[str, list[HeadLosses]]:
    """Return the losses of every head at the start and at the end, with masks as `HeadLosses.counted`."""
    pairs = {}
    samples = np.shape(next(iter(getattr(start, part).values())))
    for head in getattr(start, part):
        both = [np.ma.asarray(getattr(losses, part)[head], dtype=np.float64) for losses in (start, end)]
        masks = [np.ma.getmaskarray(losses) for losses in both]
        if (
            len(samples) != 1
            or {losses.shape for losses in both} != {samples}
            or not np.array_equal(masks[0], masks[1])
        ):
            raise InputError(
                f"{part} losses need one number per sample, for the same samples in all heads, before and after the "
                f"probes; {head} has shapes {both[0].shape} and {both[1].shape} with {masks[0].sum()} and "
                f"{masks[1].sum()} masked, the first head has shape {samples}"
            )
        pairs[head] = [
            HeadLosses(loss_nats=losses.filled(0.0), correct=np.zeros(losses.size, dtype=bool), counted=~mask)
            for losses, mask in zip(both, masks, strict=True)
        ]
    return pairs
