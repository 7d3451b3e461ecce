"""From the outputs of a model to its predictions: for scores, `gblend predict`, `gblend.load_network` and ONNX.

`head_mask` says which clips a head predicts for, and `combine_heads` how several heads become one prediction. The
formulas take NumPy arrays, which are added in double precision, or PyTorch tensors, so that a model can contain them
(`gblend.load_network`, ONNX). A clip is predicted by its usable heads; without any, all probabilities are equal.

For a multi-label task, the mean and the stack work on logits, l = log p - log(1 - p), which determine p and 1 - p with
full precision. Every class is a Bernoulli variable. The stack combines the log-probabilities of its two outcomes and
normalizes them:

    sigmoid(sum_h a_h l_h) = P / (P + Q) with P = exp(sum_h a_h log p_h) and Q = exp(sum_h a_h log(1 - p_h))

So it is the stack of a single-label task for every class, with one weight per head for all classes. The a_h are
weights with sum 1 over the heads that a clip has, times a common factor of at most 1 (`gblend.scoring.fit_stack`).
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal, TypeVar

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

from gblend.schemas.heads import FUSED, branch_of
from gblend.schemas.run import BEST_HEAD, MEAN, STACK

Array = TypeVar("Array", np.ndarray, Tensor)

COMBINED = (BEST_HEAD, MEAN, STACK)
"""Predictors that combine several heads."""


@dataclass(frozen=True, kw_only=True, slots=True)
class MaskedLogProbs:
    """Predictions of one head or predictor, as arrays or as tensors."""

    log_probs: Any
    """Log-softmax or log-sigmoid, (clips, classes)."""
    has_prediction: Any
    """bool (clips): clips that have a prediction and are scored."""


def head_mask(head: str, present: Mapping[str, Tensor], *, missing: Literal["zero", "drop"] = "zero") -> Tensor:
    """Return the clips that a head can predict for, given the clips that have each modality of the model.

    The head of a modality needs that modality. A fused head, also a refitted one, needs any modality. If the run was
    trained with ``missing="drop"``, on complete clips only, it needs all of them.
    """
    if branch_of(head) in present:
        return present[branch_of(head)]
    masks = torch.stack(list(present.values()))
    return masks.all(dim=0) if missing == "drop" else masks.any(dim=0)


def log_probs_of(logits: Tensor, *, multilabel: bool) -> Tensor:
    """Return log-softmaxes over the last axis, or log-sigmoids for a multi-label task, in single precision."""
    return F.logsigmoid(logits.float()) if multilabel else F.log_softmax(logits.float(), dim=-1)


def usable_outputs(log_probs: Array, counted: Array) -> Array:
    """Return where the output of a head is counted and finite. A diverged head has no usable output."""
    return counted & _library(log_probs).isfinite(log_probs).all(axis=2)


def combine_heads(
    heads: Sequence[str],
    log_probs: Array,
    counted: Array,
    *,
    ranking: Sequence[int],
    weights: Array,
    factor: float = 1.0,
    logits: Array | None = None,
) -> Iterator[tuple[str, MaskedLogProbs]]:
    """Yield the name and the predictions of every predictor that needs no other model.

    ``log_probs`` are log-softmaxes or log-sigmoids, (heads, clips, classes), and ``counted`` says where a head has an
    output, bool (heads, clips). ``ranking`` are the positions of the heads, from best to worst. Heads that are not
    among them were never trained, and only ``fused`` asks them. ``weights`` and ``factor`` are those of the stack.
    ``logits`` are for a multi-label task; without them, the task has one label per clip.

    >>> log_probs = np.log([[[0.8, 0.2]], [[0.5, 0.5]]])
    >>> counted, weights = np.ones((2, 1)) > 0, np.array([0.5, 0.5])
    >>> combined = combine_heads(["rgb", "fused"], log_probs, counted, ranking=[1, 0], weights=weights)
    >>> {name: np.exp(by.log_probs[0]).round(3).tolist() for name, by in combined}
    {'fused': [0.5, 0.5], 'best-head': [0.5, 0.5], 'mean': [0.65, 0.35], 'stack': [0.667, 0.333]}
    """
    if FUSED in heads:
        fused = heads.index(FUSED)
        yield FUSED, MaskedLogProbs(log_probs=log_probs[fused], has_prediction=counted[fused])
    for name in COMBINED:
        yield name, combine_by(name, log_probs, counted, ranking=ranking, weights=weights, factor=factor, logits=logits)


def combine_by(
    predictor: str,
    log_probs: Array,
    counted: Array,
    *,
    ranking: Sequence[int],
    weights: Array,
    factor: float,
    logits: Array | None,
) -> MaskedLogProbs:
    """Return the predictions of one of `COMBINED`. The other arguments are those of `combine_heads`."""
    usable = usable_outputs(log_probs, counted)
    if len(ranking) < len(log_probs):
        usable = _library(usable).stack([has_head & (head in ranking) for head, has_head in enumerate(usable)])
    if predictor == BEST_HEAD:
        combined = best_available(log_probs, usable, ranking)
    elif predictor == MEAN:
        combined = mean(log_probs, usable) if logits is None else log_sigmoid(mean_of_logits(logits, usable))
    elif logits is None:
        combined = stack(log_probs, usable, weights, factor)
    else:
        combined = log_sigmoid(stack_of_logits(logits, usable, weights, factor))
    return MaskedLogProbs(log_probs=combined, has_prediction=_library(usable).any(usable, axis=0))


def best_available(log_probs: Array, usable: Array, ranking: Sequence[int]) -> Array:
    """Predict each clip with the first head in ``ranking`` that it has.

    >>> log_probs, usable = np.log([[[0.6, 0.4]], [[0.3, 0.7]]]), np.array([[True], [False]])
    >>> np.exp(best_available(log_probs, usable, [1, 0])).round(3).tolist()
    [[0.6, 0.4]]
    """
    xp, best = _library(log_probs), -np.log(log_probs.shape[2])
    for head in reversed(ranking):
        best = xp.where(usable[head][:, None], _wide(log_probs[head]), best)
    return best


def mean(log_probs: Array, usable: Array) -> Array:
    """Return the logarithm of the mean probability over the heads that a clip has.

    >>> np.exp(mean(np.log([[[0.6, 0.4]], [[0.2, 0.8]]]), np.ones((2, 1), dtype=bool))).round(3).tolist()
    [[0.4, 0.6]]
    """
    xp, summed = _library(log_probs), 0.0
    for of_head, has_head in zip(log_probs, usable, strict=True):
        summed = summed + xp.where(has_head[:, None], xp.exp(_wide(of_head)), 0.0)
    count = xp.sum(usable, axis=0)[:, None]
    with np.errstate(divide="ignore"):  # A class can have probability 0 for all heads.
        return xp.where(count > 0, xp.log(summed) - xp.log(xp.where(count > 0, count, 1)), -np.log(log_probs.shape[2]))


def stack(log_probs: Array, usable: Array, weights: Array, factor: float = 1.0) -> Array:
    """Return the log-softmax of the weighted sum of log-probabilities, which `stack_of_logits` computes.

    >>> log_probs = np.log([[[0.8, 0.2]], [[0.5, 0.5]]])  # combined: sqrt(0.4) and sqrt(0.1), normalised
    >>> np.exp(stack(log_probs, np.ones((2, 1), dtype=bool), np.array([0.5, 0.5]))).round(3).tolist()
    [[0.667, 0.333]]
    """
    return log_softmax(stack_of_logits(log_probs, usable, weights, factor))


def mean_of_logits(logits: Array, usable: Array) -> Array:
    """Return the logit of the mean probability over the heads that a clip has; 0 (probability 1/2) if it has none.

    >>> probabilities = np.array([[[0.9]], [[0.1]]])
    >>> mean_of_logits(np.log(probabilities / (1 - probabilities)), np.ones((2, 1), dtype=bool)).round(6).tolist()
    [[0.0]]
    """
    xp = _library(logits)
    log_sum = log_sum_of_complement = xp.full_like(_wide(logits[0]), -np.inf)
    for of_head, has_head in zip(logits, usable, strict=True):
        has = has_head[:, None]
        values = _wide(xp.where(has, of_head, 0.0))
        log_sum = xp.where(has, xp.logaddexp(log_sum, log_sigmoid(values)), log_sum)
        complement = xp.logaddexp(log_sum_of_complement, log_sigmoid(-values))
        log_sum_of_complement = xp.where(has, complement, log_sum_of_complement)
    has_prediction = (xp.sum(usable, axis=0) > 0)[:, None]
    return xp.where(has_prediction, log_sum, 0.0) - xp.where(has_prediction, log_sum_of_complement, 0.0)


def stack_of_logits(logits: Array, usable: Array, weights: Array, factor: float = 1.0) -> Array:
    """Return ``factor`` times the sum of logits with the weights of `weights_per_clip`; 0 for a clip without a head.

    >>> stack_of_logits(np.array([[[2.0]], [[-1.0]]]), np.ones((2, 1), dtype=bool), np.array([0.75, 0.25])).tolist()
    [[1.25]]
    """
    xp = _library(logits)
    summed: Any = 0.0
    for of_head, has_head, of_clip in zip(logits, usable, weights_per_clip(weights, usable), strict=True):
        summed = summed + of_clip[:, None] * xp.where(has_head[:, None], of_head, 0.0)
    return factor * summed


def weights_per_clip(weights: Array, usable: Array) -> Array:
    """Return the weights (heads, clips) of the heads for every clip, scaled to sum 1 over the heads that the clip has.

    If these heads all have weight 0, they get equal weights.

    >>> weights_per_clip(np.array([0.75, 0.25]), np.array([[True, False], [True, True]])).tolist()
    [[0.75, 0.0], [0.25, 1.0]]
    """
    xp = _library(usable)
    fitted = weights[:, None] * usable
    fitted = xp.where(xp.sum(fitted, axis=0) > 0, fitted, 1.0 * usable)
    total = xp.sum(fitted, axis=0)
    return fitted / xp.where(total > 0, total, 1.0)


def logits_of(log_probs: np.ndarray) -> np.ndarray:
    """Return the logits for log-sigmoids, in the same precision.

    >>> logits_of(np.log(np.array([0.5, 0.8]))).round(4)  # ln 1, ln 4
    array([0.    , 1.3863])
    """
    return log_probs - log_complement(log_probs)


def log_complement(log_probs: np.ndarray) -> np.ndarray:
    """Return log(1 - p) for log(p), in the same precision. Its absolute error is that of rounding 1 - p.

    >>> np.exp(log_complement(np.log(np.array([0.5, 0.8])))).round(4)
    array([0.5, 0.2])
    """
    # If p rounds to 1, use the largest p that can be represented. PyTorch's functions are vectorized on every CPU.
    clipped = torch.from_numpy(np.minimum(log_probs, -np.finfo(log_probs.dtype).tiny))
    return clipped.expm1_().neg_().log_().numpy()


def log_sigmoid(logits: Array) -> Array:
    """Return log-probabilities for logits.

    >>> log_sigmoid(np.array([0.0])).round(4)
    array([-0.6931])
    """
    # PyTorch's function is several times faster than NumPy's `logaddexp`.
    return F.logsigmoid(logits) if isinstance(logits, Tensor) else F.logsigmoid(torch.tensor(logits)).numpy()


def log_softmax(values: Array) -> Array:
    """Return the log-softmax over the classes, the last of two axes."""
    xp = _library(values)
    values = values - xp.amax(values, axis=1, keepdims=True)
    return values - xp.log(xp.exp(values).sum(axis=1, keepdims=True))


def _library(values: Any) -> Any:
    """Return the module with the functions for some values. NumPy and PyTorch have the same names for them."""
    return torch if isinstance(values, Tensor) else np


def _wide(values: Array) -> Array:
    """Return arrays in double precision, and tensors as they are."""
    return values if isinstance(values, Tensor) else values.astype(np.float64)
