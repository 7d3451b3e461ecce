"""The model to use on features: the calibrated average of `linear` and `equal`, fitted again on more clips."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import cast

import torch

from gblend.config import TrainConfig
from gblend.data.run_data import RunData, with_training_clips
from gblend.data.stored_clip_dataset import WindowDataset
from gblend.errors import InputError
from gblend.methods.base import Method
from gblend.methods.linear import Linear, choose_fits, fit_again, reads_features, regression_layer
from gblend.networks import distributed
from gblend.networks.average import BothLogits, MeanProbability, average_model, load_members
from gblend.networks.make_model import make_model
from gblend.networks.model import BlendModel
from gblend.schemas import Task
from gblend.schemas.heads import FUSED, head_name
from gblend.scoring.temperature import fit_temperature
from gblend.training.feature_pass import fit_pooling, start_at_class_frequencies
from gblend.training.loop import EpochRange, train_networks
from gblend.training.loss import labelled
from gblend.training.optimizer import make_optimizer
from gblend.training.outputs import measure_features
from gblend.training.train_state import Learner, TrainState


class Average(Method, name="linear+equal"):
    """Average the probabilities of logistic regression and of a network that is trained with equal loss weights.

    Both are fitted on train. The log loss on val chooses the regularization, the pooling, and one temperature for the
    average. With ``blend.refit_on``, both are then fitted again on more clips, with these choices.
    `gblend.runs.average_trainer` trains its runs.
    """

    label = "the average of logistic regression and equal weights"
    description = "the probabilities of both models are averaged, and calibrated on val"
    heads = "fused"
    settings = ("refit_on",)
    min_modalities = 1

    def check(self, config: TrainConfig, modalities: Sequence[str], tasks: Mapping[str, Task]) -> None:
        """Require feature vectors, and the encoder that shares its pooling with the regression."""
        if not reads_features(modalities, config) or config.model.tensor_encoder != "mlp":
            raise InputError(
                f"method {self.name} needs feature vectors and --model.tensor-encoder mlp, and has "
                f"{', '.join(modalities)} and {config.model.tensor_encoder}; use the recipe features"
            )
        if config.init:
            raise InputError(f"method {self.name} fits its members from scratch; leave --init out, or use equal")
        if config.model.head_init != "random":
            raise InputError(f"method {self.name} already fits a regression; leave --model.head-init out")

    def configure(self, config: TrainConfig) -> TrainConfig:
        """Let ``patience`` follow the fused head of the network, which is the one that is averaged."""
        return replace(super().configure(config), predict_by="fused")

    def build_model(self, joint: BlendModel) -> BlendModel:
        """Return the model that contains both members."""
        return average_model(joint)

    def final_epochs(self, config: TrainConfig) -> int:
        """Count the second fit of the network, and the regression as one epoch."""
        return config.epochs * bool(config.blend.refit_splits) + 1

    def needs_holdout(self, config: TrainConfig) -> bool:
        """Without val, V makes its choices."""
        return True


def fit_average(
    model: BlendModel,
    data: RunData,
    config: TrainConfig,
    *,
    val: WindowDataset,
    final: WindowDataset | None,
    seed: int,
    calibrates: bool = True,
) -> None:
    """Fit an `average_model` outside a run, as for a fold. ``final`` are the clips of the second fit, if there is one.

    The temperature changes no prediction. Without ``calibrates``, a second fit leaves it at 1, and saves the first.
    """

    def trained_network(clips: RunData) -> BlendModel:
        learner = network_learner(data, clips, config, seed=seed, device=next(model.parameters()).device)
        epochs = EpochRange(start_epoch=0, epochs=config.epochs)
        train_networks(TrainState(learners=[learner]), clips, config, epoch_range=epochs, seed=seed)
        return learner.model

    first = trained_network(data) if calibrates or final is None else None
    more = None if final is None else with_training_clips(data, final)
    join_members(model, data, config, val=val, first=first, second=more and (more, trained_network(more)))


def network_learner(data: RunData, clips: RunData, config: TrainConfig, *, seed: int, device: torch.device) -> Learner:
    """Return a new network to train on ``clips``. Its pooling is fitted on ``data``, as that of the regression is."""
    network = _new_member(data, config, seed=seed)
    start_at_class_frequencies(network, clips, config.loss)
    weights = dict.fromkeys(network.head_names, config.blend.total(len(network.branches)) / len(network.branches))
    return Learner(model=network.to(device), weights=weights, optimizer=make_optimizer(network, config))


def join_members(
    model: BlendModel,
    data: RunData,
    config: TrainConfig,
    *,
    val: WindowDataset,
    first: BlendModel | None,
    second: tuple[RunData, BlendModel] | None,
) -> None:
    """Fit the regression, and write it and a trained network into an `average_model`.

    The ``first`` network has not seen ``val``, so it serves to calibrate. ``second`` are the clips and the network of
    the second fit.
    """
    device, head = next(model.parameters()).device, cast(MeanProbability, model.heads[FUSED])
    head.is_multi_label.copy_(torch.tensor([task.kind == "multi" for task in data.tasks.values()]))
    linear_config = Linear().configure(config)
    linear = _new_member(data, linear_config, seed=0).branch(FUSED).to(device)
    fits = choose_fits(linear, data, linear_config, val=val, by_loss=True)
    if first is not None:
        load_members(model, regression=regression_layer(linear), network=first)
        outputs = measure_features(model, val, spec=data.spec)
        for at, (key, labels) in enumerate(outputs.labels.items()):
            counted = labelled(labels)
            fitted = fit_temperature(outputs.logits[head_name(key, FUSED)][counted].cpu(), labels[counted].cpu())
            head.temperature[at] = distributed.broadcast_object(fitted, device=device)
    if second is not None:
        more, network = second
        fit_again(linear, more, linear_config, fits)
        load_members(model, regression=regression_layer(linear), network=network)
    encoders = {} if data.inputs is None else data.inputs.encoders
    audio = [name for name, source in encoders.items() if source.reads in ("waveform", "logmel")]
    if config.missing == "zero" and 0 < len(audio) < len(data.modalities):
        fits = choose_fits(linear, data, linear_config, val=val, by_loss=True, without=audio)
        if second is not None:
            fit_again(linear, second[0], linear_config, fits)
        parts = [torch.full([cast(int, each.output_dim)], name in audio) for name, each in linear.encoders.items()]
        cast(BothLogits, model.fusion).add_fallback(regression_layer(linear), torch.cat(parts))


def _new_member(data: RunData, config: TrainConfig, *, seed: int) -> BlendModel:
    member = make_model(data.modalities, data.classes, config.model, seed=seed, shapes=data.shapes)
    fit_pooling(member, data)
    return member
