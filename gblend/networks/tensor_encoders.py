"""Built-in encoders of added modalities: vectors, (batch, channels), and sequences, (batch, channels, time).

With some hundred clips, a model cannot learn how to sum up a sequence. `TemporalPooling` does that with fixed
statistics, so that ``mlp`` and logistic regression both start from vectors.
"""

from itertools import pairwise

import torch
from torch import Tensor, nn

from gblend.config import ModelConfig

MAX_SEGMENTS, MAX_SEGMENT_VALUES = 8, 512
"""Limits on the number of segments of a sequence, and on their values together. Wide embeddings get no details: these
would multiply the parameters, and an embedding of a moment already describes much of a clip."""

MIN_SD = 1e-3
"""A pooled value that varies less between clips is not scaled up, because its variation is rounding."""


class TemporalPooling(nn.Module):
    """Maps a sequence to a vector: the mean and the standard deviation of every channel, and for narrow ones details.

    The details are its maximum, its minimum, its mean absolute change per step, and its mean in equal segments. Each
    value is standardized by `fit`. Vectors pass unchanged.

    >>> pooling = TemporalPooling((1, 3))
    >>> pooling(torch.tensor([[[1.0, 4.0, 4.0]]])).round(decimals=2), pooling.levels
    (tensor([[3.0000, 1.4100, 4.0000, 1.0000, 1.5000, 1.0000, 4.0000, 4.0000]]), (1, 2, 8))
    """

    segments: Tensor
    mean: Tensor
    scale: Tensor

    def __init__(self, shape: tuple[int, ...]) -> None:
        super().__init__()
        channels, self._steps = shape[0], shape[1] if len(shape) > 1 else 0
        count = min(MAX_SEGMENTS, self._steps, MAX_SEGMENT_VALUES // channels)
        spans = [*pairwise(self._steps * at // count for at in range(count + 1))] if count > 1 else []
        blocks = (1, 2, 5 + len(spans) if spans else 2) if self._steps > 1 else (1, 1, 1)
        self.levels = tuple(channels * block for block in blocks)
        """Number of output values up to the means, up to the standard deviations, and up to the details."""
        self.output_dim = self.levels[-1]
        segments = torch.zeros(self._steps, len(spans))
        for at, (start, end) in enumerate(spans):
            segments[start:end, at] = 1 / (end - start)
        self.register_buffer("segments", segments)
        self.register_buffer("mean", torch.zeros(self.output_dim))
        self.register_buffer("scale", torch.ones(self.output_dim))

    @property
    def needs_fit(self) -> bool:
        """Whether it pools at all. Single vectors are standardized when they are read."""
        return self._steps > 1

    @property
    def has_details(self) -> bool:
        """Whether it returns more than means and standard deviations."""
        return self.segments.shape[1] > 0

    def pool(self, x: Tensor) -> Tensor:
        """Return the values before their standardization."""
        return self.with_segments(self.statistics(x), x) if self.has_details else self.statistics(x)

    def statistics(self, x: Tensor) -> Tensor:
        """Return all pooled values except the segment means."""
        mean = x.mean(dim=2, keepdim=True)
        sd = torch.linalg.vector_norm(x - mean, dim=2) / self._steps**0.5
        if not self.has_details:
            return torch.cat([mean[:, :, 0], sd], dim=1)
        change = (x[:, :, 1:] - x[:, :, :-1]).abs().mean(dim=2)
        return torch.cat([mean[:, :, 0], sd, x.amax(dim=2), x.amin(dim=2), change], dim=1)

    def with_segments(self, statistics: Tensor, x: Tensor) -> Tensor:
        """Append the means of segments. They are a matrix product, whose rounding may depend on the batch size."""
        return torch.cat([statistics, (x @ self.segments).transpose(1, 2).flatten(1)], dim=1)

    def fit(self, pooled: Tensor) -> None:
        """Standardize from now on by the results of `pool` for training clips."""
        sd = pooled.std(dim=0, correction=0)
        self.mean.copy_(pooled.mean(dim=0))
        self.scale.copy_(torch.where(sd > MIN_SD, 1 / sd, 1.0))

    def forward(self, x: Tensor) -> Tensor:
        """Return (batch, output_dim). In place of sequences, it also takes their results of `pool`."""
        if not self.needs_fit:
            return x.flatten(1)
        return ((x if x.dim() == 2 else self.pool(x)) - self.mean) * self.scale


class PooledMlp(nn.Module):
    """The encoder ``mlp``: `TemporalPooling`, and one hidden layer with dropout before and after it."""

    def __init__(self, shape: tuple[int, ...], *, width: int, dropout: tuple[float, float]) -> None:
        super().__init__()
        self.output_dim = width
        self.pooling = TemporalPooling(shape)
        self.layers = nn.Sequential(
            nn.Dropout(dropout[0]), nn.Linear(self.pooling.output_dim, width), nn.GELU(), nn.Dropout(dropout[1])
        )

    def forward(self, x: Tensor) -> Tensor:
        """Return the features of every clip."""
        return self.layers(self.pooling(x))


class TensorEncoder(nn.Module):
    """The encoder ``conv``, from (batch, channels) or (batch, channels, time) to (batch, ``output_dim``).

    The former go through two fully connected layers, the latter through two 1D convolutions, the second with stride 2,
    and then the mean over time. Normalization and ReLU follow each layer. The layers have biases; otherwise, the
    normalization would make all positive multiples of a tensor equal. The normalization is GroupNorm with one group,
    which treats every clip by itself, not BatchNorm as in the trunks. If few clips have the tensor, a worker's share of
    a batch may contain only one of them, which has no variance.

    >>> import torch
    >>> TensorEncoder((5,))(torch.zeros(2, 5)).shape, TensorEncoder((3, 17))(torch.zeros(2, 3, 17)).shape
    (torch.Size([2, 64]), torch.Size([2, 64]))
    """

    def __init__(self, shape: tuple[int, ...], width: int = 64) -> None:
        super().__init__()
        assert len(shape) in (1, 2)
        self.output_dim, self.reads_vectors = width, len(shape) == 1
        if len(shape) == 1:
            layers: list[nn.Module] = [nn.Linear(shape[0], width), nn.Linear(width, width)]
        else:
            layers = [
                nn.Conv1d(shape[0], width, 5, padding=2),
                nn.Conv1d(width, width, 3, stride=2, padding=1),
            ]
        self.layers = nn.Sequential(
            *(module for layer in layers for module in (layer, nn.GroupNorm(1, width), nn.ReLU()))
        )

    def forward(self, x: Tensor) -> Tensor:
        """Return the features of every clip."""
        features = self.layers(x)
        return features if features.ndim == 2 else features.mean(dim=2)


def make_tensor_encoder(shape: tuple[int, ...], config: ModelConfig) -> TensorEncoder | PooledMlp | TemporalPooling:
    """Create the encoder that ``config.tensor_encoder`` names, for tensors of this shape, channels first."""
    if config.tensor_encoder == "conv":
        return TensorEncoder(shape, config.tensor_width)
    if config.tensor_encoder == "mlp":
        return PooledMlp(shape, width=config.tensor_width, dropout=config.tensor_dropout)
    return TemporalPooling(shape)
