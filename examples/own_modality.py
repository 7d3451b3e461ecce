"""Online Gradient-Blending with your own modalities and the built-in encoders for tensors.

    python examples/own_modality.py

The data are simulated: heart rates over time and questionnaires of four classes. A third of the samples has no heart
rate. With so few samples, the weights are shrunk towards equal weights by the share that is noise. The script takes
seconds on one CPU core.
"""

import torch
import torch.nn.functional as F
from torch import Tensor, nn
from torch.utils.data import DataLoader, TensorDataset

from gblend import BlendConfig, ModelConfig, OnlineBlend, Probe, make_model

CLASSES, EPOCHS = 4, 12
SHAPES = {"heart": (1, 60), "predictions": (200,)}  # One curve with 60 steps, and 200 numbers.


def make_samples(count: int, seed: int) -> TensorDataset:
    """Simulate samples: heart (count, 1, 60), predictions (count, 200), has_heart (count) and label (count)."""
    patterns = torch.Generator().manual_seed(0)
    curves, means = (
        strength * torch.randn(CLASSES, *SHAPES[name], generator=patterns)
        for name, strength in (("heart", 0.5), ("predictions", 0.12))
    )
    noise = torch.Generator().manual_seed(seed)
    labels = torch.randint(CLASSES, (count,), generator=noise)
    heart = curves[labels] + torch.randn(count, *SHAPES["heart"], generator=noise)
    predictions = means[labels] + torch.randn(count, *SHAPES["predictions"], generator=noise)
    return TensorDataset(heart, predictions, torch.rand(count, generator=noise) > 1 / 3, labels)


def forward(network: nn.Module, batch: list[Tensor]) -> tuple[dict[str, Tensor], dict[str, Tensor]]:
    """Return logits and labels by head. A label of -1 excludes a sample for a head that lacks its input."""
    heart, predictions, measured, labels = batch
    present = {"heart": measured, "predictions": torch.ones_like(measured)}
    logits = network({"heart": heart, "predictions": predictions}, present)
    return logits, {"heart": labels.masked_fill(~measured, -1), "predictions": labels, "fused": labels}


TRAINING, HELDOUT, TEST = make_samples(240, 1), make_samples(160, 2), make_samples(1000, 3)


def train(network: nn.Module, weights: dict[str, float], optimizer: torch.optim.Optimizer) -> None:
    """Train one epoch with the weighted sum of the heads' losses."""
    network.train()
    for batch in DataLoader(TRAINING, 32, shuffle=True):
        logits, labels = forward(network, batch)
        losses = [
            weight * F.cross_entropy(logits[head], labels[head], ignore_index=-1)
            for head, weight in weights.items()
            if weight > 0
        ]
        optimizer.zero_grad()
        torch.stack(losses).sum().backward()
        optimizer.step()


def train_probe(branch: nn.Module, probe: Probe) -> None:
    """Train a probe: the branch of one head, with a new optimizer."""
    optimizer = torch.optim.Adam(branch.parameters(), lr=3e-3)
    for _ in range(probe.epochs):
        train(branch, probe.weights, optimizer)


@torch.no_grad()
def accuracy(network: nn.Module) -> dict[str, float]:
    """Return the test accuracy of every head, over the samples that it can predict for."""
    network.eval()
    logits, labels = forward(network, list(TEST.tensors))
    return {
        head: (values.argmax(dim=1) == labels[head])[labels[head] >= 0].float().mean().item()
        for head, values in logits.items()
    }


def run(fixed: dict[str, float] | None) -> dict[str, float]:
    """Train with fixed weights, or with estimated ones if ``fixed`` is None. Return the test accuracy of every head."""
    network = make_model(tuple(SHAPES), CLASSES, ModelConfig(), seed=0, shapes=SHAPES)
    optimizer = torch.optim.Adam(network.parameters(), lr=3e-3)
    torch.manual_seed(0)
    blend = OnlineBlend(
        epochs=EPOCHS,
        train=train_probe,
        train_batches=DataLoader(TRAINING, 80),
        valid_batches=DataLoader(HELDOUT, 80),
        blend=BlendConfig(first_epochs=4, next_epochs=4, overfitting_floor="standard-error", shrinkage="noise"),
        forward=forward,
    )
    for epoch in range(EPOCHS):
        train(network, fixed or blend.weights_at(epoch, network), optimizer)
    for estimate in blend.estimates:
        shares = "  ".join(
            f"{head} {weight:.2f} ({clips} held out)"
            for (head, weight), clips in zip(estimate.loss_weights.items(), estimate.valid_clips, strict=True)
        )
        print(f"from epoch {estimate.epoch:2}: weights {shares}")
    return accuracy(network)


def main() -> None:
    results = {
        "uni:predictions": run({"predictions": 1.0}),
        "naive": run({"fused": 1.0}),
        "equal": run({"heart": 1 / 3, "predictions": 1 / 3, "fused": 1 / 3}),
        "online": run(None),
    }
    print(f"\ntest accuracy (chance {1 / CLASSES:.2f}, including heads that a method does not train)")
    for method, accuracies in results.items():
        print(f"{method:13}" + "  ".join(f"{head} {value:.3f}" for head, value in accuracies.items()))


if __name__ == "__main__":
    main()
