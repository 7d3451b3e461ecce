"""Online Gradient-Blending in a plain PyTorch loop with your own model, which returns a dict of logits.

    python examples/own_loop.py

The data are simulated so that joint training hurts: audio generalizes, and video is nearly all noise, which a model
can memorise. With your own data, always compare with equal weights, which are hard to beat. The script takes seconds on
one CPU core.
"""

import torch
import torch.nn.functional as F
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from gblend import BlendConfig, OnlineBlend, Probe

CLASSES, AUDIO, VIDEO, EPOCHS = 4, 64, 1024, 12
HEADS = ("audio", "video", "fused")


class Net(nn.Module):
    """Two encoders with a head each, and a fused head for both."""

    def __init__(self) -> None:
        super().__init__()
        self.audio = nn.Sequential(nn.Linear(AUDIO, 64), nn.ReLU())
        self.video = nn.Sequential(nn.Linear(VIDEO, 64), nn.ReLU())
        self.heads = nn.ModuleDict(
            {
                "audio": nn.Linear(64, CLASSES),
                "video": nn.Linear(64, CLASSES),
                "fused": nn.Sequential(nn.Linear(128, 64), nn.ReLU(), nn.Linear(64, CLASSES)),
            }
        )

    def forward(self, audio: torch.Tensor, video: torch.Tensor) -> dict[str, torch.Tensor]:
        """Return the logits by head, (batch, classes)."""
        a, b = self.audio(audio), self.video(video)
        features = {"audio": a, "video": b, "fused": torch.cat([a, b], dim=1)}
        return {name: head(features[name]) for name, head in self.heads.items()}


def make_samples(count: int, seed: int) -> TensorDataset:
    """Simulate samples: audio (count, 64), video (count, 1024) and label (count)."""
    patterns = torch.Generator().manual_seed(0)
    means = {
        size: strength * torch.randn(CLASSES, size, generator=patterns)
        for size, strength in ((AUDIO, 0.25), (VIDEO, 0.05))
    }
    noise = torch.Generator().manual_seed(seed)
    labels = torch.randint(CLASSES, (count,), generator=noise)
    audio, video = (mean[labels] + torch.randn(count, size, generator=noise) for size, mean in means.items())
    return TensorDataset(audio, video, labels)


TRAINING, HELDOUT, TEST = make_samples(240, 1), make_samples(160, 2), make_samples(2000, 3)


def make_optimizer(network: nn.Module) -> torch.optim.Optimizer:
    return torch.optim.SGD(network.parameters(), lr=0.05, momentum=0.9)


def train_epoch(network: nn.Module, weights: dict[str, float], optimizer: torch.optim.Optimizer) -> None:
    """Train one epoch with the weighted sum of the heads' losses. DDP would also need those of weight 0."""
    network.train()
    for audio, video, labels in DataLoader(TRAINING, 32, shuffle=True):
        logits = network(audio, video)
        losses = [weight * F.cross_entropy(logits[head], labels) for head, weight in weights.items()]
        optimizer.zero_grad()
        torch.stack(losses).sum().backward()
        optimizer.step()


def train_probe(branch: nn.Module, probe: Probe) -> None:
    """Train a probe with the same loop: a copy of the model, the loss of one head and a new optimizer."""
    optimizer = make_optimizer(branch)
    for _ in range(probe.epochs):
        train_epoch(branch, probe.weights, optimizer)


@torch.no_grad()
def accuracy(network: nn.Module) -> dict[str, float]:
    """Return the test accuracy of every head."""
    audio, video, labels = TEST.tensors
    logits = network.eval()(audio, video)
    return {head: (values.argmax(dim=1) == labels).float().mean().item() for head, values in logits.items()}


def run(fixed: dict[str, float] | None) -> dict[str, float]:
    """Train with fixed weights, or with estimated ones if ``fixed`` is None. Return the test accuracy of every head."""
    torch.manual_seed(0)
    network = Net()
    optimizer = make_optimizer(network)
    blend = OnlineBlend(
        epochs=EPOCHS,
        train=train_probe,
        train_batches=DataLoader(TRAINING, 80),
        valid_batches=DataLoader(HELDOUT, 80),
        blend=BlendConfig(first_epochs=4, next_epochs=4),
    )
    for epoch in range(EPOCHS):
        weights = fixed or blend.weights_at(epoch, network)
        train_epoch(network, weights, optimizer)
    for estimate in blend.estimates:
        ogr = "  ".join(f"{head} {ratio:.2f}" for head, ratio in zip(estimate.heads, estimate.ogr, strict=True))
        shares = "  ".join(f"{head} {weight:.2f}" for head, weight in estimate.loss_weights.items())
        print(f"from epoch {estimate.epoch:2}: OGR {ogr}   weights {shares}")
    return accuracy(network)


def main() -> None:
    results = {
        "uni:audio": run({"audio": 1.0}),
        "naive": run({"fused": 1.0}),
        "equal": run(dict.fromkeys(HEADS, 1 / 3)),
        "online": run(None),
    }
    print(f"\ntest accuracy (chance {1 / CLASSES:.2f}, including heads that a method does not train)")
    for method, accuracies in results.items():
        print(f"{method:11}" + "  ".join(f"{head} {value:.3f}" for head, value in accuracies.items()))


if __name__ == "__main__":
    main()
