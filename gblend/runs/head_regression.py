"""Fit the heads on the frozen features before the first step (``model.head_init regression``).

A random head sends large gradients into a pre-trained encoder, which distort its features before the head has learned
to read them (Kumar et al., ICLR 2022). The regression takes one forward pass over the clips, and converges however few
steps an epoch has.
"""

from collections.abc import Iterator

import numpy as np
import torch
from torch import Tensor, nn

from gblend.config import LossConfig
from gblend.data.run_data import RunData, without_heldout
from gblend.data.stored_clip_dataset import WindowDataset
from gblend.methods.linear import CHOICE_CLIPS, Examples, fit_by_val_loss
from gblend.networks import distributed
from gblend.networks.model import BlendModel, eager, eval_mode
from gblend.schemas import FeatureSpec
from gblend.scoring.combine_heads import head_mask
from gblend.training.loss import class_weights_by_task, labelled
from gblend.training.measure import ClipOutputs, measure_features

MIN_RELATIVE_SD = 0.01
"""Floor of a feature's standard deviation, relative to their root mean square. A nearly constant feature would get a
huge weight, and would decide the prediction as soon as fine-tuning moves it."""


@torch.no_grad()
def fit_heads(model: BlendModel, data: RunData, loss: LossConfig) -> None:
    """Set the last layer of every head to a logistic regression on its inputs. V chooses the regularization.

    All workers call this together. A head of a method's own class keeps its parameters, and so does a head without
    labelled clips.
    """
    data = without_heldout(data) if data.trains_on_heldout and len(data.heldout) else data
    train, heldout = (_measure_sample(model, clips, data.spec) for clips in (data.train, data.heldout))
    if train is None:
        return
    device = next(model.parameters()).device
    class_weights = class_weights_by_task(loss, data.class_counts or {}, data.tasks, device)
    counts = list(model.classes.values())
    for branch, layer in _last_layers(model):
        for key, weight, bias in zip(model.classes, layer.weight.split(counts), layer.bias.split(counts), strict=True):
            examples = _examples(model, train, branch=branch, key=key)
            if not len(examples.features):
                continue
            val = None if heldout is None else _examples(model, heldout, branch=branch, key=key)
            fitted = _fit_standardized(examples, val, key=key, classes=len(bias), class_weights=class_weights.get(key))
            for target, values in zip((weight, bias), fitted, strict=True):
                # Workers on different processors round differently, so all take the result of the first.
                target.copy_(distributed.all_reduce_sum(values * (distributed.rank() == 0)))


def _measure_sample(model: BlendModel, clips: WindowDataset, spec: FeatureSpec) -> ClipOutputs | None:
    """Return the features of at most `CHOICE_CLIPS` clips, always the same ones; None if there is no clip."""
    positions = np.sort(np.random.default_rng(0).permutation(len(clips))[:CHOICE_CLIPS]).tolist()
    return measure_features(model, clips, positions, spec=spec) if positions else None


def _last_layers(model: BlendModel) -> Iterator[tuple[str, nn.Linear]]:
    for branch, head in model.heads.items():
        if isinstance(layer := head[-1] if isinstance(head, nn.Sequential) else head, nn.Linear):
            yield branch, layer


def _examples(model: BlendModel, outputs: ClipOutputs, *, branch: str, key: str) -> Examples:
    """Return the inputs of a head's last layer, for the clips that count for the head in one task."""
    head, labels = model.heads[branch], outputs.labels[key]
    with eager(model), eval_mode(model):
        inputs = model.head_input(branch, outputs.features, outputs.present)
        inputs = head[:-1](inputs) if isinstance(head, nn.Sequential) else inputs
    counted = head_mask(branch, outputs.present) & labelled(labels)
    return Examples(features=inputs[counted], labels={key: labels[counted]})


def _fit_standardized(
    train: Examples, val: Examples | None, *, key: str, classes: int, class_weights: Tensor | None
) -> tuple[Tensor, Tensor]:
    """Fit on standardized features, and return the weight and the bias that apply to the features themselves."""
    variance, mean = torch.var_mean(train.features, dim=0, correction=0)
    sd = variance.sqrt().clamp(min=MIN_RELATIVE_SD * float(variance.mean().sqrt()) or 1.0)

    def standardized(examples: Examples) -> Examples:
        return Examples(features=(examples.features - mean) / sd, labels=examples.labels)

    scored = standardized(val) if val is not None and len(val.features) else None
    fit = fit_by_val_loss(standardized(train), scored, key=key, classes=classes, class_weights=class_weights)
    weight = fit.weight / sd
    return weight, fit.bias - weight @ mean
