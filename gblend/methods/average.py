"""The model to use on features: the calibrated average of `linear` and `equal`, fitted again on more clips."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import cast

import torch

from gblend.config import TrainConfig
from gblend.data.run_data import RunData, join_clips, with_training_clips
from gblend.data.stored_clip_dataset import WindowDataset
from gblend.errors import InputError
from gblend.methods.base import Method
from gblend.methods.linear import Linear, choose_fits, fit_again, reads_features, regression_layer
from gblend.networks import distributed
from gblend.networks.average import MeanProbability, average_model, load_members
from gblend.networks.model import BlendModel, make_model
from gblend.schemas import Task
from gblend.schemas.heads import FUSED, head_name
from gblend.scoring.temperature import fit_temperature
from gblend.training.feature_pass import fit_pooling, start_at_class_frequencies
from gblend.training.loop import EpochRange, train
from gblend.training.loss import labelled
from gblend.training.measure import measure_features


class Average(Method, name="linear+equal"):
    """Average the probabilities of logistic regression and of a network that is trained with equal loss weights.

    Both are fitted on train. The log loss on val chooses the regularization, the pooling, and one temperature for the
    average. With ``blend.refit_on``, both are then fitted again on more clips, with these choices.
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

    def configure(self, config: TrainConfig) -> TrainConfig:
        """Call `solve` once. The epochs of the network go to ``blend.refit_epochs``, as no head is refitted."""
        return replace(config, epochs=1, patience=0, later=(), blend=replace(config.blend, refit_epochs=config.epochs))

    def build_model(self, joint: BlendModel) -> BlendModel:
        """Return the model that contains both members."""
        return average_model(joint)

    def solver_epochs(self, config: TrainConfig) -> int:
        """Count the epochs of the network, for each of its fits."""
        return config.blend.refit_epochs * (2 if config.blend.refit_splits else 1)

    def solve(self, model: BlendModel, data: RunData, config: TrainConfig) -> None:
        """Fit, calibrate, and fit again."""
        config = replace(config, epochs=config.blend.refit_epochs)
        added = [data.splits[name] for name in config.blend.refit_splits if name in data.splits]
        # Where test is trained on anyway, it also makes the choices less noisy.
        val = join_clips(added) if added else data.splits.get("val", data.heldout)
        final = join_clips([data.train, data.heldout, *added]) if config.blend.refit_splits else None
        fit_average(model, data, config, val=val, final=final, seed=int(torch.randint(2**31, ())))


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
    """Set the parameters of an `average_model`. ``final`` are the clips of the second fit, if there is one.

    The temperature changes no predicted class. Without ``calibrates``, it stays 1, which saves one fit of the network.
    """
    device, head = next(model.parameters()).device, cast(MeanProbability, model.heads[FUSED])
    head.is_multi_label.copy_(torch.tensor([task.kind == "multi" for task in data.tasks.values()]))

    def new_model(settings: TrainConfig) -> BlendModel:
        member = make_model(data.modalities, data.classes, settings.model, seed=seed, shapes=data.shapes)
        fit_pooling(member, data)
        return member

    def trained_network(clips: RunData) -> BlendModel:
        network = new_model(config)
        start_at_class_frequencies(network, clips, config.loss)
        weights = dict.fromkeys(network.head_names, config.blend.total(len(network.branches)) / len(network.branches))
        epochs = EpochRange(start_epoch=0, epochs=config.epochs)
        train(network.to(device), clips, config, weights=weights, position=epochs, seed=seed)
        return network

    linear_config = Linear().configure(config)
    linear = new_model(linear_config).branch(FUSED).to(device)
    fits = choose_fits(linear, data, linear_config, val=val, by_loss=True)
    if calibrates or final is None:
        load_members(model, regression=regression_layer(linear), network=trained_network(data))
    if calibrates:
        outputs = measure_features(model, val, spec=data.spec)
        for at, (key, labels) in enumerate(outputs.labels.items()):
            counted = labelled(labels)
            fitted = fit_temperature(outputs.logits[head_name(key, FUSED)][counted].cpu(), labels[counted].cpu())
            head.temperature[at] = distributed.broadcast_object(fitted, device=device)
    if final is not None:
        more = with_training_clips(data, final)
        fit_again(linear, more, linear_config, fits)
        load_members(model, regression=regression_layer(linear), network=trained_network(more))
