"""The baselines of Gradient-Blending: naive training and its usual remedies, constant loss weights, and ensembles."""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from gblend.config import TrainConfig
from gblend.config.settings import change_epochs, config_at
from gblend.errors import InputError
from gblend.methods.base import JOINT, Method, SuperEpoch, unimodal_methods
from gblend.networks.model import BlendModel
from gblend.schemas import Task
from gblend.schemas.heads import FUSED

DROPOUT = 0.5
"""Dropout of `Dropout`, unless the configuration has its own."""


class Naive(Method, name="naive"):
    """Train the fused head alone: joint training as it is usually done."""

    label = "naive joint training"
    description = f"{JOINT}, and only its joint prediction counts in the loss"
    heads = "fused"
    is_probe = True


def branch_methods(modalities: Sequence[str]) -> dict[str, Method]:
    """Return the method that trains each branch alone."""
    return {**unimodal_methods(modalities), FUSED: Naive()}


class Dropout(Method, name="dropout"):
    """Naive training with dropout on the fused features."""

    label = "naive training with dropout"
    description = f"{JOINT}, and only its joint prediction counts in the loss, with dropout"
    heads = "fused"

    def configure(self, config: TrainConfig) -> TrainConfig:
        """Add dropout.

        >>> Dropout().configure(TrainConfig(name="doc")).model.fused_dropout
        0.5
        """
        model = replace(config.model, fused_dropout=config.model.fused_dropout or DROPOUT)
        return replace(super().configure(config), model=model)


class EarlyStop(Method, name="early-stop"):
    """Naive training that keeps the epoch that is best on V."""

    label = "early stopping on the holdout set"
    description = f"{JOINT}, and training keeps the epoch that is best on holdout clips"
    heads = "fused"
    keeps_best_epoch = True

    def check(self, config: TrainConfig, modalities: Sequence[str], tasks: Mapping[str, Task]) -> None:
        """Reject ``patience``."""
        if config.patience > 0:
            raise InputError(
                "with patience, every method keeps its best epoch, so early-stop would be naive under another name; "
                "leave one of them out"
            )


class Pretrain(Method, name="pretrain"):
    """Naive training from the encoders of the unimodal runs.

    It trains for all epochs with the same peak learning rate; the paper states neither.
    """

    label = "fine-tuning unimodal models"
    description = "each modality is trained alone first; then one model is trained on all of them"
    heads = "fused"

    def starts_from_unimodal(self, config: TrainConfig) -> bool:
        """Its encoders always start from the unimodal runs."""
        return True


class Equal(Method, name="equal"):
    """Train all heads with equal loss weights: the control that shows what estimated weights are worth."""

    label = "equal weights"
    has_plural_label = True
    description = f"{JOINT}; its joint prediction and the one from each modality count the same in the loss"


class PretrainEqual(Method, name="pretrain+equal"):
    """Equal weights, from the encoders and heads of the unimodal runs."""

    label = "pretrain+equal"
    description = (
        "each modality is trained alone first, and then one model for all; its joint prediction and the one from each "
        "modality count the same in the loss"
    )

    def starts_from_unimodal(self, config: TrainConfig) -> bool:
        """Its encoders and heads always start from the unimodal runs."""
        return True


class Detached(Method, name="detached"):
    """Equal weights, but every encoder learns from its own head alone (Wei et al., ICCV 2025)."""

    label = "detached encoders"
    has_plural_label = True
    description = (
        f"{JOINT}; each modality learns from its own prediction alone, and the joint prediction from all that they "
        "have learned"
    )

    def build_model(self, joint: BlendModel) -> BlendModel:
        """Stop the gradient of the fused head at the encoders."""
        joint.detached = True
        return joint


class Fixed(Method, name="fixed"):
    """Train all heads with the weights of ``blend.fixed_weights``, which scheduled changes may replace."""

    label = "fixed weights"
    has_plural_label = True
    description = f"{JOINT}, and the loss of each prediction has a weight that you set"
    settings = ("fixed_weights", "encoder_rates")

    def check(self, config: TrainConfig, modalities: Sequence[str], tasks: Mapping[str, Task]) -> None:
        """Require a weight for every head, and one above 0 in every task."""
        count, heads = max(1, len(tasks)), len(modalities) + 1
        for epoch in (0, *change_epochs(config)):
            weights = config_at(config, epoch).blend.fixed_weights
            by_task = [weights[start : start + heads] for start in range(0, len(weights), heads)]
            if len(weights) != count * heads or not all(map(any, by_task)):
                order = f", for {', then '.join(task.name for task in tasks.values())}" if count > 1 else ""
                raise InputError(
                    f"method fixed needs --blend.fixed-weights: one non-negative number for each of "
                    f"{', '.join(modalities)} and the fused head{order}, not all 0{' of a task' if count > 1 else ''}; "
                    f"got {list(weights)}"
                )

    def super_epochs(self, config: TrainConfig) -> list[int]:
        """Start a super-epoch at every scheduled change."""
        ends = [*change_epochs(config), config.epochs]
        return [end - start for start, end in zip([0, *ends], ends, strict=False)]

    def loss_weights(self, super_epoch: SuperEpoch) -> dict[str, float]:
        """Return the weights of the settings."""
        return dict(zip(super_epoch.heads, super_epoch.config.blend.fixed_weights, strict=True))

    def reads(self, setting: str) -> bool:
        """Ignore ``blend.scale``, because the weights are not normalized."""
        return setting != "scale" and super().reads(setting)


class Ensemble(Method, name="ensemble"):
    """Train nothing, and join the predictions of the unimodal runs (Du et al., ICML 2023)."""

    label = "the ensemble of unimodal models"
    heads = "none"

    def prerequisites(self, modalities: Sequence[str], config: TrainConfig) -> dict[str, Method]:
        """Return the members."""
        return unimodal_methods(modalities)

    def count_models(self, modalities: int) -> int:
        """An ensemble has no model of its own."""
        return 0

    def step_time(self, modalities: int) -> float:
        """An ensemble trains nothing."""
        return 0.0


class EnsembleWithNaive(Ensemble, name="ensemble+naive"):
    """Train nothing, and join the predictions of the unimodal runs and the naive run."""

    label = "the ensemble with the naive model"

    def prerequisites(self, modalities: Sequence[str], config: TrainConfig) -> dict[str, Method]:
        """Return the members."""
        return branch_methods(modalities)
