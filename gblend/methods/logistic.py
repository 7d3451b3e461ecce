"""L2-regularized logistic regression on arrays, with the objective of scikit-learn: C * (sum of losses) + |W|^2 / 2."""

from collections.abc import Callable, Iterator, Sequence

import torch
from jaxtyping import Float
from torch import Tensor

MAX_ITERATIONS = 200

GRADIENT_TOLERANCE = 1e-4
"""L-BFGS ends when no gradient of the mean loss is larger, as in scikit-learn."""


def regularization_path(
    features: Float[Tensor, "clips dim"],
    total_loss: Callable[[Tensor], Tensor],
    *,
    classes: int,
    strengths: Sequence[float],
) -> Iterator[tuple[Tensor, Tensor]]:
    """Yield the weight, (classes, dim), and the bias for every C in ``strengths``. Each fit starts from the one before.

    ``total_loss`` maps the logits of all clips to the sum of their losses.

    >>> x, y = torch.tensor([[-1.0], [1.0]]), torch.tensor([[0.0], [1.0]])
    >>> loss = lambda logits: torch.nn.functional.binary_cross_entropy_with_logits(logits, y, reduction="sum")
    >>> [round(float(weight), 2) for weight, _ in regularization_path(x, loss, classes=1, strengths=[1.0])]
    [0.67]
    """
    basis = None
    if features.shape[1] > len(features):  # The weights lie in the span of the clips, which has fewer dimensions.
        basis, factor = torch.linalg.qr(features.T)
        features = factor.T.contiguous()
    weight = features.new_zeros(classes, features.shape[1], requires_grad=True)
    bias = features.new_zeros(classes, requires_grad=True)
    for strength in strengths:
        _minimize(features, total_loss, weight, bias, strength)
        yield weight.detach().clone() if basis is None else weight.detach() @ basis.T, bias.detach().clone()


def _minimize(
    features: Tensor, total_loss: Callable[[Tensor], Tensor], weight: Tensor, bias: Tensor, strength: float
) -> None:
    optimizer = torch.optim.LBFGS(
        [weight, bias],
        max_iter=MAX_ITERATIONS,
        tolerance_grad=GRADIENT_TOLERANCE,
        history_size=10,
        line_search_fn="strong_wolfe",
    )

    def objective() -> Tensor:
        optimizer.zero_grad()
        loss = total_loss(torch.addmm(bias, features, weight.T)) + weight.square().sum() / (2 * strength)
        loss = loss / len(features)
        loss.backward()
        return loss

    with torch.enable_grad():
        optimizer.step(objective)
