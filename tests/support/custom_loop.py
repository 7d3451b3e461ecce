"""A model, samples and a training loop of a user, which use nothing of gblend."""

import numpy as np
import torch
import torch.nn.functional as F
from torch import nn
from torch.utils.data import DataLoader, TensorDataset


class Net(nn.Module):
    """Two inputs and three heads, with BatchNorm and dropout."""

    def __init__(self) -> None:
        super().__init__()
        self.audio, self.image = nn.Sequential(nn.Linear(5, 8), nn.ReLU()), nn.Sequential(nn.Linear(3, 8), nn.ReLU())
        self.norm, self.dropout = nn.BatchNorm1d(16), nn.Dropout(0.3)
        self.heads = nn.ModuleDict({"audio": nn.Linear(8, 3), "image": nn.Linear(8, 3), "fused": nn.Linear(16, 3)})

    def forward(self, audio, image):
        audio_features, image_features = self.audio(audio), self.image(image)
        fused_features = self.dropout(self.norm(torch.cat([audio_features, image_features], dim=1)))
        features = {"audio": audio_features, "image": image_features, "fused": fused_features}
        return {name: head(features[name]) for name, head in self.heads.items()}


def net(seed: int = 0) -> Net:
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(seed)
        return Net()


def samples(count: int, seed: int) -> TensorDataset:
    generator = torch.Generator().manual_seed(seed)
    labels = torch.randint(3, (count,), generator=generator)
    audio, image = (torch.randn(count, size, generator=generator) + labels[:, None] for size in (5, 3))
    return TensorDataset(audio, image, labels)


TRAINING, HELDOUT = samples(48, 1), samples(30, 2)


def fit(network: nn.Module, weights: dict[str, float], epochs: int, loader: DataLoader, optimizer=None) -> None:
    """Train with random order, dropout, and noise from NumPy's global generator, as many programs do."""
    optimizer = optimizer or torch.optim.SGD(network.parameters(), lr=0.2, momentum=0.9)
    network.train()
    for _ in range(epochs):
        for audio, image, labels in loader:
            logits = network(audio + 0.01 * np.random.rand(), image)  # noqa: NPY002
            loss = sum(weight * F.cross_entropy(logits[head], labels) for head, weight in weights.items())
            optimizer.zero_grad()
            loss.backward()
            optimizer.step()
