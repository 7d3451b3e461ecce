"""Fit the heads on the frozen features before the first step (``model.head_init regression``).

A random head sends large gradients into a pre-trained encoder, which distort its features before the head has learned
to read them (Kumar et al., ICLR 2022). The regression takes one forward pass over the clips, and converges however few
steps an epoch has.

Fitted weights are large, so the first step must see the features that they were fitted on. Pre-trained encoders train
with the features of eval mode (`BlendModel.keep_measured_features`). Other encoders need BatchNorm to learn, so theirs
first gets the statistics of the training batches (`gblend.training.precise_bn`).
"""

from typing import cast

import numpy as np
import torch
from torch import Tensor, nn

from gblend.config import LossConfig
from gblend.data.run_data import RunData
from gblend.data.stored_clip_dataset import StoredClipDataset, WindowDataset
from gblend.methods.linear import CHOICE_CLIPS, Examples, fit_by_val_loss
from gblend.networks import distributed
from gblend.networks.fusion import FillingFusion
from gblend.networks.model import BlendModel, eval_mode
from gblend.networks.unimodal_head import DropoutLinear
from gblend.schemas import FeatureSpec
from gblend.scoring.combine_heads import head_mask
from gblend.training.loss import class_weights_by_task, labelled
from gblend.training.outputs import ClipOutputs, measure_features

MIN_RELATIVE_SD = 0.01
"""Floor of a feature's standard deviation, relative to their root mean square. A nearly constant feature would get a
huge weight, and would decide the prediction as soon as fine-tuning moves it."""

STATISTICS_BATCHES = 32
"""Batches for the BatchNorm statistics. The running statistics of PyTorch's default momentum average about 20."""


@torch.no_grad()
def fit_heads(model: BlendModel, data: RunData, loss: LossConfig, *, fits_means: bool = True) -> None:
    """Set the last layer of every head to a logistic regression on its inputs. V chooses the regularization.

    All workers call this together. A head without labelled clips keeps its parameters, and so does a head that a method
    has replaced by a class of its own, or shares between branches. With ``fits_means``, a `FillingFusion` that has
    room for the mean features gets them first.
    """
    train = _measure_sample(model, data.train, _outside_heldout(data), data.spec)
    heldout = _measure_sample(model, data.heldout, np.arange(len(data.heldout)), data.spec)
    if train is None:
        return
    if fits_means and isinstance(model.fusion, FillingFusion) and model.fusion.feature_means is not None:
        # The features of a clip that lacks the modality are zeros, and add nothing to the sum.
        means = [train.features[name].sum(dim=0) / train.present[name].sum().clamp(min=1) for name in model.modalities]
        model.fusion.set_means(distributed.all_reduce_sum(torch.cat(means) * (distributed.rank() == 0)))
    class_weights, counts = _class_weights(data, loss, next(model.parameters()).device), list(model.classes.values())
    for branch, layer in _last_layers(model).items():
        for key, weight, bias in zip(model.classes, layer.weight.split(counts), layer.bias.split(counts), strict=True):
            examples = _examples(model, train, branch=branch, key=key)
            if not len(examples.features):
                continue
            val = None if heldout is None else _examples(model, heldout, branch=branch, key=key)
            fitted = _fit_standardized(examples, val, key=key, classes=len(bias), class_weights=class_weights.get(key))
            for target, values in zip((weight, bias), fitted, strict=True):
                # Workers on different processors round differently, so all take the result of the first.
                target.copy_(distributed.all_reduce_sum(values * (distributed.rank() == 0)))


def _outside_heldout(data: RunData) -> np.ndarray:
    """Return the positions of the training clips that are not in V."""
    if not data.trains_on_heldout:
        return np.arange(len(data.train))
    train, heldout = (cast(StoredClipDataset, clips).index.clip_ids for clips in (data.train, data.heldout))
    return np.flatnonzero(~train.is_in(heldout))


def _measure_sample(
    model: BlendModel, clips: WindowDataset, positions: np.ndarray, spec: FeatureSpec
) -> ClipOutputs | None:
    """Return the features of at most `CHOICE_CLIPS` of the clips at some positions; None if there is no position."""
    sample = np.sort(np.random.default_rng(0).permutation(positions)[:CHOICE_CLIPS]).tolist()
    return measure_features(model, clips, sample, spec=spec) if sample else None


def _class_weights(data: RunData, loss: LossConfig, device: torch.device) -> dict[str, Tensor | None]:
    """Return the class weights by task key. Balanced class weights stand for balanced sampling."""
    counts = data.class_counts or {}
    if data.sampling_weights is not None and loss.class_weights == LossConfig().class_weights:
        loss = LossConfig(class_weights="balanced")
        counts = {key: [max(1, count) for count in of_task] for key, of_task in counts.items()}
    return class_weights_by_task(loss, counts, data.tasks, device)


def _last_layers(model: BlendModel) -> dict[str, nn.Linear]:
    """Return the last layers that a regression can replace, by branch."""
    layers = {branch: head[-1] if type(head) is nn.Sequential else head for branch, head in model.heads.items()}
    return {
        branch: cast(nn.Linear, layer)
        for branch, layer in layers.items()
        if type(layer) in (nn.Linear, DropoutLinear) and layer.bias is not None and [*layers.values()].count(layer) == 1
    }


def _examples(model: BlendModel, outputs: ClipOutputs, *, branch: str, key: str) -> Examples:
    """Return the inputs of a head's last layer, for the clips that count for the head in one task."""
    head, labels = model.heads[branch], outputs.labels[key]
    with eval_mode(model):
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
