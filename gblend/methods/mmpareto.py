"""MMPareto: Pareto integration of unimodal and multimodal gradients (Wei and Hu, ICML 2024)."""

from collections.abc import Mapping, Sequence

import torch
from torch import Tensor, nn

from gblend.config import TrainConfig
from gblend.data.batches import Batch
from gblend.methods.base import FORWARD_PASS, JOINT, Method
from gblend.networks import distributed
from gblend.networks.model import BlendModel
from gblend.schemas.heads import FUSED, branch_of
from gblend.training.hook_arguments import ForwardPass
from gblend.training.step_hooks import StepHook


class MMParetoMethod(Method, name="mmpareto"):
    """Train the sum of the losses of all heads, and join the two gradients of every encoder by `MMPareto`."""

    label = "MMPareto"
    changes_only_encoders = True
    description = f"{JOINT}, and learns in directions that help both the joint prediction and that of each modality"
    settings = ("pareto_gain",)
    has_former_variant = True

    def configure(self, config: TrainConfig) -> TrainConfig:
        """Give every head the weight 1, as the authors do."""
        return config if config.blend.rivals == "former" else config.with_settings({"blend.scale": "heads"})

    def step_hooks(self, model: BlendModel, config: TrainConfig, runs: Mapping[str, str]) -> Sequence[StepHook]:
        """Return the hook that replaces the gradients."""
        return [MMPareto(gain=config.blend.pareto_gain, by_tensor=config.blend.rivals == "published")]

    def step_time(self, modalities: int) -> float:
        """Add a second backward pass."""
        return 1 + 2 * FORWARD_PASS


class MMPareto(StepHook):
    """MMPareto: one direction for each encoder that serves two losses (Wei and Hu, ICML 2024).

    All heads are trained. Each encoder gets a gradient g from the loss of the fused head and a gradient u from the loss
    of its own head. They are vectors over all of its parameters. `pareto_gradients` joins them, or without
    ``by_tensor`` `pareto_gradient`. Heads keep the gradients of their own losses. Adam cancels the gain, because it
    divides a gradient by its usual size.
    """

    def __init__(self, *, gain: float, by_tensor: bool = True) -> None:
        self._gain, self._by_tensor = gain, by_tensor
        self._parameters: dict[str, list[nn.Parameter]] = {}
        self._fused: dict[str, list[Tensor]] = {}  # g by modality, a tensor per parameter

    def before_forward(self, model: BlendModel, batch: Batch) -> None:
        """Start with a g of 0."""
        self._parameters = {
            name: [parameter for parameter in encoder.parameters() if parameter.requires_grad]
            for name, encoder in model.encoders.items()
        }
        self._fused = {name: [torch.zeros_like(p) for p in group] for name, group in self._parameters.items()}

    def after_forward(self, forward: ForwardPass) -> Tensor | float:
        """Add the gradients of the fused heads' losses to g. The loss stays as it is."""
        fused_losses = [loss for head, loss in forward.losses.items() if branch_of(head) == FUSED]
        fused_loss = torch.stack(fused_losses).sum() * forward.scale
        parameters = [parameter for group in self._parameters.values() for parameter in group]
        if not parameters:  # All encoders are frozen, of which the plan has warned.
            return 0.0
        gradients = iter(torch.autograd.grad(fused_loss, parameters, retain_graph=True, allow_unused=True))
        for group in self._fused.values():
            for total in group:
                gradient = next(gradients)
                if gradient is not None:
                    total += gradient
        return 0.0

    @torch.no_grad()
    def after_backward(self, model: BlendModel, batch: Batch, noise: torch.Generator) -> None:
        """Replace the gradient g + u of every encoder."""
        for name, parameters in self._parameters.items():
            if not parameters:
                continue
            fused = distributed.all_reduce_sum(_flat(self._fused[name])) / distributed.world_size()
            both = _flat([torch.zeros_like(p) if p.grad is None else p.grad for p in parameters])
            sizes = [parameter.numel() for parameter in parameters]
            if self._by_tensor:
                joined = pareto_gradients(fused, both - fused, sizes, gain=self._gain)
            else:
                joined = pareto_gradient(fused, both - fused, gain=self._gain).split(sizes)
            for parameter, gradient in zip(parameters, joined, strict=True):
                # Fused optimizers need gradients in the memory format of the parameters.
                parameter.grad = torch.empty_like(parameter).copy_(gradient.view_as(parameter))


def pareto_gradient(fused: Tensor, own: Tensor, *, gain: float) -> Tensor:
    """Return the gradient of an encoder from g (``fused``) and u (``own``), both float (parameters).

    If they point in similar directions, they are added. If not, the encoder follows the point of the line between them
    that is closest to 0, which lowers both losses. ``gain`` makes up for the lost noise:

        alpha = 1/2                         if g and u have a positive scalar product, else (u - g) u / |g - u|^2
        d     = 2 alpha g + 2 (1 - alpha) u
        gradient of the encoder = gain d |g + u| / |d|

    >>> g = torch.tensor([1.0, 0.0])
    >>> pareto_gradient(g, torch.tensor([-1.0, 2.0]), gain=1.5)
    tensor([2.1213, 2.1213])
    >>> pareto_gradient(g, torch.tensor([1.0, 1.0]), gain=1.5)
    tensor([3.0000, 1.5000])
    >>> pareto_gradient(g, -g, gain=1.5)
    tensor([0., 0.])
    """
    direction = _direction(fused, own)
    length = direction.norm()
    # Opposite gradients of equal length have no common direction.
    return torch.where(length > 1e-6 * fused.norm(), gain * (fused + own).norm() / length, 0.0) * direction


def pareto_gradients(fused: Tensor, own: Tensor, sizes: list[int], *, gain: float) -> list[Tensor]:
    """As `pareto_gradient`, but as in the authors' code: each tensor of d is rescaled by itself, and only upwards.

    >>> pareto_gradients(torch.tensor([1.0, 0.0]), torch.tensor([-1.0, 2.0]), [1, 1], gain=1.5)
    [tensor([1.5000]), tensor([3.])]
    """
    gradients = []
    for direction, both in zip(_direction(fused, own).split(sizes), (fused + own).split(sizes), strict=True):
        length = direction.norm()
        gradients.append(gain * torch.where(length > 0, both.norm() / length, 1.0).clamp(min=1.0) * direction)
    return gradients


def _direction(fused: Tensor, own: Tensor) -> Tensor:
    distance = (fused - own).square().sum()
    share = torch.where(fused @ own > 0, 0.5, (own - fused) @ own / distance.clamp(min=torch.finfo(own.dtype).tiny))
    return 2 * share * fused + 2 * (1 - share) * own


def _flat(tensors: Sequence[Tensor]) -> Tensor:
    return torch.cat([tensor.reshape(-1) for tensor in tensors])
