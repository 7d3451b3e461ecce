"""UMT, unimodal teachers: distillation from the unimodal runs (Du et al., ICML 2023)."""

import copy
from collections.abc import Mapping, Sequence

import torch
from torch import Tensor, nn

from gblend.config import TrainConfig
from gblend.methods.base import FORWARD_PASS, JOINT, Method, load_unimodal, unimodal_methods
from gblend.networks import distributed
from gblend.networks.model import BlendModel
from gblend.training.hook_arguments import ForwardPass, Step
from gblend.training.step_hooks import StepHook


class Umt(Method, name="umt"):
    """Train the fused head, and let the features follow those of the unimodal runs (`Teachers`)."""

    label = "UMT"
    changes_only_encoders = True
    description = f"{JOINT}, and its encoders also learn from the unimodal models"
    heads = "fused"
    settings = ("teacher_strength",)

    def prerequisites(self, modalities: Sequence[str], config: TrainConfig) -> dict[str, Method]:
        """Return the teachers."""
        return unimodal_methods(modalities)

    def step_hooks(self, model: BlendModel, config: TrainConfig, runs: Mapping[str, str]) -> Sequence[StepHook]:
        """Load the teachers."""
        teacher = copy.deepcopy(model)
        load_unimodal(teacher, runs)
        return [Teachers(dict(teacher.encoders.items()), strength=config.blend.teacher_strength)]

    def step_time(self, modalities: int) -> float:
        """Add the forward pass of the teachers."""
        return 1 + FORWARD_PASS


class Teachers(StepHook):
    """UMT: encoders learn the features of finished unimodal models (Du et al., ICML 2023).

    The fused head is trained alone. Its loss gets one more term for each modality: ``strength`` times the mean squared
    distance between the features of the encoder and those of the unimodal model's encoder, its *teacher*.
    Teachers stay as they are.
    """

    def __init__(self, encoders: Mapping[str, nn.Module], *, strength: float) -> None:
        """Freeze the teachers: trained encoders by modality, on the device of the model that learns from them."""
        self._encoders = {name: encoder.eval().requires_grad_(False) for name, encoder in encoders.items()}
        self._strength = strength
        self._counts: dict[str, Tensor] = {}

    def before_step(self, step: Step) -> None:
        """Count the clips that have each modality."""
        counts = torch.stack([step.batch.present[name].sum() for name in self._encoders]).float()
        totals = distributed.all_reduce_sum(counts.to(step.batch.position.device, non_blocking=True)).clamp(min=1.0)
        self._counts = dict(zip(self._encoders, (totals / distributed.world_size()).unbind(), strict=True))

    def after_forward(self, forward: ForwardPass) -> Tensor | float:
        """Return the weighted distance between the features of this pass and those of the teachers."""
        distance: Tensor | float = 0.0
        for name, teacher in self._encoders.items():
            if (present := forward.batch.present[name]).any():
                rows = slice(None) if present.all() else present
                with torch.no_grad():
                    wanted = teacher(forward.batch.arrays[name][rows])
                total = feature_distance(forward.features[name][rows], wanted)
                distance = distance + self._strength * total / self._counts[name]
        return distance / forward.scale


def feature_distance(features: Tensor, wanted: Tensor) -> Tensor:
    """Return the sum over clips of the mean squared difference of their features.

    >>> feature_distance(torch.tensor([[1.0, 2.0], [0.0, 1.0]]), torch.tensor([[0.0, 2.0], [2.0, 1.0]]))
    tensor(2.5000)
    """
    return (features.float() - wanted.float()).square().flatten(1).mean(dim=1).sum()
