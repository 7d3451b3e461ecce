"""Hooks: what baselines change in the training step. `gblend.training.step` asks each object at its moment.

    method        object            changes
    uncertainty   LearnedWeights    the loss weights (Kendall, Gal, Cipolla, CVPR 2018)
    umt           Teachers          the loss (Du et al., ICML 2023)
    mmpareto      MMPareto          the gradients of the encoders (Wei and Hu, ICML 2024)
    ogm-ge        OgmGe             the gradients of the encoders (Peng et al., CVPR 2022)

Gradient-Blending itself needs none: it sets the loss weights of each super-epoch. ``detached`` needs none either,
because the network holds the gradient back (`gblend.networks.model.BlendModel.detached`).
"""

import math
from collections.abc import Mapping, Sequence
from functools import partial

import torch
from torch import Tensor, nn

from gblend.config.heads import FUSED, branch_of, head_name
from gblend.data.batches import Batch
from gblend.networks import distributed
from gblend.networks.model import BlendModel, eager


class StepHook:
    """A change of the training step. Hooks override the methods for the moments that concern them."""

    def before_forward(self, model: BlendModel, batch: Batch) -> None:
        """Prepare for a step, before its first forward pass. ``batch`` is this worker's part of the batch."""

    def loss_weights(self, weights: Mapping[str, float]) -> Mapping[str, float | Tensor]:
        """Return the loss weight of every head for one forward pass. ``weights`` are those of the run."""
        return weights

    def before_backward(self, losses: Mapping[str, Tensor], *, is_last: bool) -> Tensor | float:
        """Return what to add to the loss of a forward pass, given its weighted losses by head."""
        return 0.0

    def after_backward(self, model: BlendModel, batch: Batch, noise: torch.Generator) -> None:
        """Change the gradients, after the last backward pass. ``noise`` is in the same state on every worker."""


class LearnedWeights(StepHook, nn.Module):
    """Loss weights learned with the network (Kendall, Gal, Cipolla, CVPR 2018).

    The weight of head i is exp(-s_i), where s_i is its log-variance, and the loss is the sum of exp(-s_i) L_i + s_i /
    2. It is lowest for a weight of 1 / (2 L_i). So the head with the lowest training loss gets the largest weight,
    whatever its held-out loss is. The weights start equal and sum to ``total``, so the first step is that of equal
    weights.
    """

    def __init__(self, heads: Sequence[str], *, total: float = 1.0) -> None:
        super().__init__()
        self.heads = tuple(heads)
        self.log_variance = nn.Parameter(torch.full((len(self.heads),), math.log(len(self.heads) / total)))

    def forward(self) -> tuple[dict[str, Tensor], Tensor]:
        """Return the weights by head, and the sum of s_i / 2, which keeps the weights from going to 0."""
        return dict(zip(self.heads, torch.exp(-self.log_variance).unbind(), strict=True)), self.log_variance.sum() / 2

    def values(self) -> dict[str, float]:
        """Return the current weights as numbers.

        >>> LearnedWeights(["rgb", "fused"]).values()
        {'rgb': 0.5, 'fused': 0.5}
        """
        return dict(zip(self.heads, torch.exp(-self.log_variance.detach()).tolist(), strict=True))

    def loss_weights(self, weights: Mapping[str, float]) -> Mapping[str, float | Tensor]:
        """Return the current weights, through which the loss is differentiated."""
        return self()[0]

    def before_backward(self, losses: Mapping[str, Tensor], *, is_last: bool) -> Tensor | float:
        """Return the sum of s_i / 2, once a step."""
        return self()[1] if is_last else 0.0

    def after_backward(self, model: BlendModel, batch: Batch, noise: torch.Generator) -> None:
        """Average the gradients over the workers, because the weights are not part of the network."""
        distributed.average_gradients(self)


class Teachers(StepHook):
    """UMT: encoders learn the features of finished single-modality networks (Du et al., ICML 2023).

    The fused head is trained alone. Its loss gets one more term for each modality: ``strength`` times the mean squared
    distance between the features of the encoder and those of the single-modality network's encoder, its *teacher*.
    Teachers stay as they are.
    """

    def __init__(self, encoders: Mapping[str, nn.Module], *, strength: float) -> None:
        """Freeze the teachers: trained encoders by modality, on the device of the network that learns from them."""
        self._encoders = {name: encoder.eval().requires_grad_(False) for name, encoder in encoders.items()}
        self._strength = strength
        self._counts: dict[str, Tensor] = {}
        self._calls: list[tuple[str, Tensor, Tensor]] = []  # modality, input and features
        self._hooks: list[torch.utils.hooks.RemovableHandle] = []

    def before_forward(self, model: BlendModel, batch: Batch) -> None:
        """Count the clips that have each modality, and note inputs and features of the encoders from now on."""
        device = next(model.parameters()).device
        counts = torch.stack([batch.present[name].sum() for name in model.modalities]).float().to(device)
        shares = distributed.all_reduce_sum(counts).clamp(min=1.0) / distributed.world_size()
        self._counts = dict(zip(model.modalities, shares.unbind(), strict=True))
        self._calls = []
        self._hooks = [
            encoder.register_forward_hook(partial(self._note, name)) for name, encoder in model.encoders.items()
        ]

    def before_backward(self, losses: Mapping[str, Tensor], *, is_last: bool) -> Tensor | float:
        """Return the weighted distance between the features of this pass and those of the teachers."""
        distance: Tensor | float = 0.0
        for name, inputs, features in self._calls:
            with torch.no_grad():
                wanted = self._encoders[name](inputs)
            distance = distance + self._strength * feature_distance(features, wanted) / self._counts[name]
        self._calls = []
        return distance

    def after_backward(self, model: BlendModel, batch: Batch, noise: torch.Generator) -> None:
        """Stop noting."""
        for hook in self._hooks:
            hook.remove()

    def _note(self, name: str, _encoder: nn.Module, arguments: tuple[Tensor, ...], features: Tensor) -> None:
        self._calls.append((name, arguments[0], features))


def feature_distance(features: Tensor, wanted: Tensor) -> Tensor:
    """Return the sum over clips of the mean squared difference of their features.

    >>> feature_distance(torch.tensor([[1.0, 2.0], [0.0, 1.0]]), torch.tensor([[0.0, 2.0], [2.0, 1.0]]))
    tensor(2.5000)
    """
    return (features.float() - wanted.float()).square().flatten(1).mean(dim=1).sum()


class MMPareto(StepHook):
    """MMPareto: one direction for each encoder that serves two losses (Wei and Hu, ICML 2024).

    All heads are trained. Each encoder gets a gradient g from the loss of the fused head and a gradient u from the loss
    of its own head. They are vectors over all of its parameters. `pareto_gradient` joins them. Heads keep the gradients
    of their own losses. Adam cancels the gain, because it divides a gradient by its usual size.
    """

    def __init__(self, *, gain: float) -> None:
        self._gain = gain
        self._parameters: dict[str, list[nn.Parameter]] = {}
        self._fused: dict[str, list[Tensor]] = {}  # g by modality, a tensor per parameter

    def before_forward(self, model: BlendModel, batch: Batch) -> None:
        """Start with a g of 0."""
        self._parameters = {
            name: [parameter for parameter in encoder.parameters() if parameter.requires_grad]
            for name, encoder in model.encoders.items()
        }
        self._fused = {name: [torch.zeros_like(p) for p in group] for name, group in self._parameters.items()}

    def before_backward(self, losses: Mapping[str, Tensor], *, is_last: bool) -> Tensor | float:
        """Add the gradients of the fused heads' losses to g. The loss stays as it is."""
        fused_loss = torch.stack([loss for head, loss in losses.items() if branch_of(head) == FUSED]).sum()
        parameters = [parameter for group in self._parameters.values() for parameter in group]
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
            joined = pareto_gradient(fused, both - fused, gain=self._gain)
            sizes = [parameter.numel() for parameter in parameters]
            for parameter, gradient in zip(parameters, joined.split(sizes), strict=True):
                # Fused optimisers need gradients in the memory format of the parameters.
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
    distance = (fused - own).square().sum()
    share = torch.where(fused @ own > 0, 0.5, (own - fused) @ own / distance.clamp(min=torch.finfo(own.dtype).tiny))
    direction = 2 * share * fused + 2 * (1 - share) * own
    length = direction.norm()
    # Opposite gradients of equal length have no common direction.
    return torch.where(length > 1e-6 * fused.norm(), gain * (fused + own).norm() / length, 0.0) * direction


def _flat(tensors: Sequence[Tensor]) -> Tensor:
    return torch.cat([tensor.reshape(-1) for tensor in tensors])


class OgmGe(StepHook):
    """OGM-GE: on-the-fly gradient modulation with generalisation enhancement (Peng et al., CVPR 2022).

    The method trains the fused head alone and slows the encoder of a modality that is ahead of the others: its gradient
    is multiplied by the factor of `modulation_factors`. Gaussian noise with the standard deviation of each gradient
    tensor is added to every encoder.

    This implementation differs from the paper in three points:

    - The paper splits a *linear* fused classifier by modality. Here the fused head has hidden layers, which cannot be
      split. So the score of a modality comes from a forward pass in which the clip has only this modality, and the
      other features are zero. For a linear head, this gives the score of the paper, except that each modality gets the
      whole bias instead of a part.
    - All parameters of an encoder are modulated. The authors' code modulates only the kernels of 2D convolutions.
    - With several tasks, the scores of the tasks are added. Multi-label tasks have no such score and are refused.
    """

    def __init__(self, *, alpha: float) -> None:
        self._alpha = alpha

    @torch.no_grad()
    def after_backward(self, model: BlendModel, batch: Batch, noise: torch.Generator) -> None:
        """Modulate the gradients of the encoders."""
        factors = modulation_factors(label_scores(model, batch), self._alpha)
        for name, encoder in model.encoders.items():
            for parameter in encoder.parameters():
                if parameter.grad is not None:
                    spread = parameter.grad.std(correction=0)
                    values = torch.randn(parameter.grad.shape, generator=noise, device=parameter.grad.device)
                    parameter.grad.mul_(factors[name]).add_(values * spread)


@torch.no_grad()
def label_scores(model: BlendModel, batch: Batch) -> dict[str, float]:
    """Compute the mean probability of the label from each modality alone, over the clips of all workers.

    Only clips with the modality and a label count; without any, the score is 0. The passes are in eval mode, so dropout
    is off and BatchNorm's statistics stay unchanged.
    """
    modes = [(module, module.training) for module in model.modules()]  # Frozen parts are in eval mode already.
    model.eval()
    present = {name: batch.present[name] for name in model.modalities}
    sums = []
    for name in model.modalities:
        alone = {other: mask if other == name else torch.zeros_like(mask) for other, mask in present.items()}
        with eager(model):
            logits = model(batch.arrays, alone)
        for key, label in batch.labels.items():
            mask = present[name].to(label.device) & (label >= 0)
            probability = logits[head_name(key, FUSED)].float().softmax(dim=1).gather(1, label.clamp(min=0)[:, None])
            sums.append(torch.stack([(probability[:, 0] * mask).sum(), mask.sum().float()]))
    for module, was_training in modes:
        module.training = was_training
    totals = distributed.all_reduce_sum(torch.stack(sums)).reshape(len(model.modalities), len(batch.labels), 2)
    return {
        name: sum(total / max(count, 1.0) for total, count in tasks)
        for name, tasks in zip(model.modalities, totals.tolist(), strict=True)
    }


def modulation_factors(scores: Mapping[str, float], alpha: float) -> dict[str, float]:
    """Compute the factor of each modality's gradient from the scores of the modalities.

    It is 1 - tanh(alpha ratio) if ratio > 1, else 1 (Eq. 10). The ratio is that of the score to the mean score of the
    other modalities, of which the paper has one.

    >>> {name: round(k, 3) for name, k in modulation_factors({"rgb": 0.6, "logmel": 0.3}, alpha=0.5).items()}
    {'rgb': 0.238, 'logmel': 1.0}
    """
    factors = {}
    for name, score in scores.items():
        others = [other for key, other in scores.items() if key != name]
        mean = sum(others) / len(others)
        ahead = score > mean  # False for equal scores, also if all are 0.
        ratio = score / mean if mean > 0 else float("inf")
        factors[name] = 1.0 - math.tanh(alpha * ratio) if ahead else 1.0
    return factors
