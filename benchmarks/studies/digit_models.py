"""The arrays and the small encoders of `benchmarks.studies.when_blending`."""

import csv
from pathlib import Path

import av
import numpy as np
import torch
import torch.nn.functional as F
import torchaudio
from torch import Tensor, nn

import gblend as gb

FRAMES, SIDE_PX, RATE_HZ, SAMPLES, BANDS, STEPS, WIDTH = 16, 24, 16_000, 19_200, 16, 24, 64


class FrameCnn(nn.Module):
    """Two convolutions on one frame: a random one in training, and otherwise the central one."""

    output_dim = WIDTH

    def __init__(self, channels: int) -> None:
        super().__init__()
        self.layers = nn.Sequential(
            *(nn.Conv2d(channels, 16, 6, stride=3, padding=2), nn.ReLU()),
            *(nn.Conv2d(16, 16, 2, stride=2), nn.ReLU()),
            *(nn.Flatten(), nn.Linear(16 * 4 * 4, WIDTH), nn.ReLU()),
        )
        _keep_variance(self)

    def forward(self, x: Tensor) -> Tensor:
        """Map (batch, channels, time, height, width) to (batch, output_dim)."""
        chosen = torch.randint(x.shape[2], (len(x),)) if self.training else torch.full((len(x),), x.shape[2] // 2)
        return self.layers(x[torch.arange(len(x)), :, chosen])


class Mlp(nn.Sequential):
    """Two layers on a flattened log-mel spectrogram."""

    output_dim = WIDTH

    def __init__(self, channels: int) -> None:
        super().__init__(nn.Linear(channels, WIDTH), nn.ReLU(), nn.Linear(WIDTH, WIDTH), nn.ReLU())
        _keep_variance(self)


def _keep_variance(network: nn.Module) -> None:
    """Initialize as LeCun does. With PyTorch's default, models without normalization start slowly."""
    for layer in network.modules():
        if isinstance(layer, nn.Linear | nn.Conv2d):
            nn.init.kaiming_uniform_(layer.weight, nonlinearity="linear")


def digit_dataset(folder: Path, *, out: Path) -> gb.Dataset:
    """Write gray frames and log-mel of the clips in ``manifest.csv``."""
    if (out / "dataset.json").exists():
        return gb.Dataset(out)
    features, rows = digit_arrays(folder)
    labels, splits = ([row[name] for row in rows] for name in ("label", "split"))
    return gb.Dataset.from_arrays(features, labels, splits=splits, out=out)


def digit_arrays(folder: Path) -> tuple[dict[str, Tensor], list[dict[str, str]]]:
    """Return these features, and the rows of ``manifest.csv``."""
    with (folder / "manifest.csv").open() as file:
        rows = list(csv.DictReader(file))
    frames, audio = map(torch.stack, zip(*(_decode(folder / row["path"]) for row in rows), strict=True))
    mel = torchaudio.transforms.MelSpectrogram(RATE_HZ, 512, hop_length=160, f_min=100, f_max=4000, n_mels=BANDS)
    log_mel = F.adaptive_avg_pool1d(mel(audio), STEPS).add(1e-6).log().flatten(1)
    return {"video": frames[..., None], "speech": log_mel}, rows


def _decode(path: Path) -> tuple[Tensor, Tensor]:
    with av.open(str(path)) as file:
        decoded = list(file.decode(video=0, audio=0))
    frames = np.stack([each.to_ndarray(format="gray") for each in decoded if isinstance(each, av.VideoFrame)])
    audio = np.concatenate([each.to_ndarray()[0] for each in decoded if isinstance(each, av.AudioFrame)])
    return F.adaptive_avg_pool2d(torch.tensor(frames[:FRAMES]).float(), SIDE_PX), torch.tensor(audio[:SAMPLES])
