"""Keep the parts of a model that no loss reaches without gradients, on several workers as on one.

DistributedDataParallel sends an undefined gradient back from every unused output. Compiled code, synchronized BatchNorm
and other autograd functions turn it into zeros, and the optimizer would then apply weight decay and momentum.
"""

import math
from collections.abc import Collection

from torch import nn

from gblend.networks.model import BlendModel
from gblend.schemas.heads import FUSED


def drop_unreached_gradients(model: BlendModel, branches: Collection[str]) -> None:
    """Remove the gradients outside the trained ``branches``, once the workers have averaged them."""
    if len(branches) == len(model.branches):
        return
    is_fused = FUSED in branches
    reached = set[nn.Parameter]().union(*map(model.parameters_of, branches))
    parts = [model.parameters_of(name) for name in model.branches]
    for name, encoder in model.encoders.items():
        parts.append(set(encoder.parameters()))
        if name in branches or (is_fused and not model.detached):
            reached |= parts[-1]
    if not is_fused:
        parts.append(set(model.experts.parameters()))
    for part in parts:
        gradients = [each.grad.to_dense() for each in part - reached if each.grad is not None and each.numel()]
        # The loss of a hook may reach the part. This waits for a GPU, as DDP does anyway with unused parameters.
        if gradients and nn.utils.get_total_norm(gradients, math.inf) == 0:
            for parameter in part - reached:
                parameter.grad = None
