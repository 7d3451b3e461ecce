"""Logistic regression on frozen features: the control that every model on embeddings has to beat."""

import math
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import accumulate

import torch
from torch import Tensor, nn

from gblend.config import LossConfig, ModelConfig, TrainConfig
from gblend.data.run_data import RunData, without_heldout
from gblend.data.stored_clip_dataset import WindowDataset
from gblend.errors import InputError
from gblend.methods.base import Method
from gblend.methods.logistic import regularization_path
from gblend.networks import distributed
from gblend.networks.model import BlendModel
from gblend.networks.tensor_encoders import TemporalPooling
from gblend.schemas import Task
from gblend.schemas.features import STORED_MODALITIES
from gblend.schemas.heads import FUSED
from gblend.scoring.combine_heads import log_probs_of
from gblend.scoring.compared_by import chosen_metric, measured_by
from gblend.scoring.predictors import score
from gblend.training.feature_pass import read_features
from gblend.training.loss import class_weights_by_task, clip_losses, labelled

STRENGTHS = (1e-4, 1e-3, 1e-2, 0.1, 1.0, 10.0)
"""Values of scikit-learn's C that val chooses from, from the strongest regularization on. With two classes, its C is
twice as large, because it then fits one vector of weights instead of two."""

STRENGTH_WITHOUT_VAL = 0.1

CHOICE_CLIPS = 20_000
"""Of more training clips, a sample of this size serves to choose the hyperparameters. One fit on all clips follows."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Examples:
    """Pooled features of all modalities side by side, with zeros where a clip lacks one, and labels by task key."""

    features: Tensor
    labels: dict[str, Tensor]

    def sample(self, clips: int) -> "Examples":
        """Return at most this number of examples, always the same ones."""
        if len(self.features) <= clips:
            return self
        rows = torch.randperm(len(self.features), generator=torch.Generator().manual_seed(0))[:clips]
        return Examples(features=self.features[rows], labels={key: label[rows] for key, label in self.labels.items()})


@dataclass(frozen=True, kw_only=True, slots=True)
class Fit:
    """The regression of one task."""

    columns: Tensor
    """The features that it uses. Its weight is 0 for the others."""
    strength: float
    weight: Tensor
    bias: Tensor


class Linear(Method, name="linear"):
    """Logistic regression on the standardized features of all modalities, solved by L-BFGS. It counts as one epoch.

    For each task, val chooses the regularization and, for sequences, how much of `TemporalPooling` is used: the means
    alone, also the standard deviations, or also the details. A missing modality has its mean. The seed has no effect.
    """

    label = "logistic regression"
    description = "one linear layer reads the features of all modalities, with its regularization chosen on val"
    heads = "fused"
    min_modalities = 1

    def check(self, config: TrainConfig, modalities: Sequence[str], tasks: Mapping[str, Task]) -> None:
        """Require feature vectors."""
        if not reads_features(modalities, config):
            raise InputError(
                f"method linear needs feature vectors without custom encoders, and the modalities are "
                f"{', '.join(modalities)}; add some with `gblend embed`, and use the recipe features"
            )

    def configure(self, config: TrainConfig) -> TrainConfig:
        """Replace the model by a linear one. Of the loss, only class weights apply."""
        return replace(
            config,
            init="",
            model=ModelConfig(tensor_encoder="none", fused_layers=0),
            loss=LossConfig(class_weights=config.loss.class_weights),
            epochs=1,
            epoch_passes=1,
            min_epoch_steps=0,
            patience=0,
            later=(),
        )

    def solve(self, model: BlendModel, data: RunData, config: TrainConfig) -> None:
        """Fit every task, and write the best fit into its rows of the fused head."""
        choosing = without_heldout(data) if data.trains_on_heldout else data
        chosen = choose_fits(model, choosing, config, val=data.splits.get("val", data.heldout))
        if choosing is not data:
            fit_again(model, data, config, chosen)

    def needs_holdout(self, config: TrainConfig) -> bool:
        """It leaves V out by itself while it chooses its hyperparameters."""
        return False

    def memory_bytes(self, data: RunData) -> int:
        """Return the size of the pooled features of train and val, and of one copy."""
        width = sum(TemporalPooling(shape).output_dim for shape in data.shapes.values())
        return 2 * torch.float32.itemsize * width * (len(data.train) + len(data.splits.get("val", ())))


def reads_features(modalities: Sequence[str], config: TrainConfig) -> bool:
    """Return whether all modalities are added ones, with the built-in encoder."""
    return not any(name in STORED_MODALITIES or name in config.model.encoders.other for name in modalities)


def regression_layer(model: BlendModel) -> nn.Linear:
    """Return the only layer of a model of `Linear`."""
    return next(part for part in model.heads[FUSED].modules() if isinstance(part, nn.Linear))


@torch.no_grad()
def choose_fits(
    model: BlendModel,
    data: RunData,
    config: TrainConfig,
    *,
    val: WindowDataset,
    by_loss: bool = False,
    without: Collection[str] = (),
) -> dict[str, Fit]:
    """Write the fit of every task that is best on ``val`` into the model, and return these by task key.

    Fits are compared by the run's metric, or ``by_loss``, which is less noisy and also rates the probabilities.
    The modalities in ``without`` get no weight.
    """
    layer = regression_layer(model)
    train, held_out = (_examples(model, clips, layer) for clips in (data.train, val))
    metric, sample, chosen = chosen_metric(config.to_json()), train.sample(CHOICE_CLIPS), {}
    for key, fit_task in _fitters(model, data, config).items():
        fits = (fit for columns in _pooling_levels(model, without) for fit in fit_task(sample, columns, STRENGTHS))
        best = max(fits, key=lambda fit, key=key: _score(fit, val=held_out, key=key, metric=metric)[by_loss:])
        chosen[key] = best if sample is train else next(fit_task(train, best.columns, [best.strength]))
    _write_fits(model, chosen.values())
    return chosen


@torch.no_grad()
def fit_again(model: BlendModel, data: RunData, config: TrainConfig, chosen: Mapping[str, Fit]) -> None:
    """Fit a model on other training clips, with the hyperparameters of `choose_fits`."""
    train, fitters = _examples(model, data.train, regression_layer(model)), _fitters(model, data, config)
    _write_fits(model, [next(fitters[key](train, fit.columns, [fit.strength])) for key, fit in chosen.items()])


def fit_by_val_loss(
    train: Examples, val: Examples | None, *, key: str, classes: int, class_weights: Tensor | None
) -> Fit:
    """Return the regression of one task on all features, with the regularization that has the lowest loss on val."""
    fit_task = partial(_fits, train, torch.arange(train.features.shape[1]), key=key, classes=classes)
    if val is None:
        return next(fit_task([STRENGTH_WITHOUT_VAL], class_weights=class_weights))
    labels = val.labels[key]
    return min(
        fit_task(STRENGTHS, class_weights=class_weights),
        key=lambda fit: float(clip_losses(torch.addmm(fit.bias, val.features, fit.weight.T), labels).sum()),
    )


def _fitters(model: BlendModel, data: RunData, config: TrainConfig) -> dict[str, Callable[..., Iterator[Fit]]]:
    """Return `_fits` for every task."""
    device = regression_layer(model).weight.device
    weights = class_weights_by_task(config.loss, data.class_counts or {}, data.tasks, device)
    return {
        key: partial(_fits, key=key, classes=count, class_weights=weights.get(key))
        for key, count in model.classes.items()
    }


def _write_fits(model: BlendModel, fits: Iterable[Fit]) -> None:
    layer, counts = regression_layer(model), list(model.classes.values())
    for fit, weight, bias in zip(fits, layer.weight.split(counts), layer.bias.split(counts), strict=True):
        for target, values in ((weight, fit.weight), (bias, fit.bias)):
            # Workers on different processors round differently, so all take the result of the first.
            target.copy_(distributed.all_reduce_sum(values * (distributed.rank() == 0)))


def _examples(model: BlendModel, clips: WindowDataset, layer: nn.Linear) -> Examples:
    device, labels = layer.weight.device, {key: [] for key in clips.tasks}
    features = torch.empty(len(clips), layer.in_features, device=device)
    for batch in read_features(clips, range(len(clips)), model.modalities):
        batch = batch.to(device)
        ((_, features[batch.position]),) = model.read(batch.arrays, batch.present)
        for key, label in batch.labels.items():
            labels[key].append(label)
    return Examples(features=features, labels={key: torch.cat(parts) for key, parts in labels.items()})


def _pooling_levels(model: BlendModel, without: Collection[str]) -> Iterator[Tensor]:
    """Yield the columns of the features that each level of pooling uses."""
    poolings = [encoder for encoder in model.encoders.values() if isinstance(encoder, TemporalPooling)]
    starts = [0, *accumulate(pooling.output_dim for pooling in poolings)]
    levels = [
        (0, 0, 0) if name in without else each.levels for name, each in zip(model.encoders, poolings, strict=True)
    ]
    for widths in dict.fromkeys(zip(*levels, strict=True)):
        yield torch.cat([torch.arange(start, start + width) for start, width in zip(starts, widths, strict=False)])


def _fits(
    train: Examples,
    columns: Tensor,
    strengths: Sequence[float],
    *,
    key: str,
    classes: int,
    class_weights: Tensor | None,
) -> Iterator[Fit]:
    """Yield the regression of a task for every strength."""
    labels, width = train.labels[key], train.features.shape[1]

    def total_loss(logits: Tensor) -> Tensor:
        # The loss of a multi-label task is a mean over classes, each of which is a regression of its own.
        return clip_losses(logits, labels, class_weights=class_weights).sum() * (classes if labels.ndim > 1 else 1)

    features = train.features if len(columns) == width else train.features[:, columns]
    path = regularization_path(features, total_loss, classes=classes, strengths=strengths)
    for strength, (weight, bias) in zip(strengths, path, strict=True):
        padded = weight.new_zeros(classes, width)
        padded[:, columns] = weight
        yield Fit(columns=columns, strength=strength, weight=padded, bias=bias)


def _score(fit: Fit, *, val: Examples, key: str, metric: str) -> tuple[float, float]:
    """Return the score by which runs are compared, and the negative loss, which decides between equal scores.

    On easy data, even the strongest regularization is always right on val, with probabilities near chance.
    """
    labels = val.labels[key].cpu()
    logits = torch.addmm(fit.bias, val.features, fit.weight.T)
    log_probs = log_probs_of(logits, multilabel=labels.ndim > 1).cpu().numpy()
    truth = labels.numpy() > 0 if labels.ndim > 1 else labels.numpy()
    scored = measured_by(score(log_probs, truth, labelled(labels).numpy()), metric)
    return -math.inf if math.isnan(scored.value) else scored.value, -scored.loss_nats
