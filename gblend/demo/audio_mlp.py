"""The audio encoder of the keypad demo, which its settings name as ``module:name``, like a custom one."""

from torch import Tensor, nn

from gblend.errors import InputError

MEL_FRAMES = 48
"""Must be the setting ``input.mel_frames``."""

MEL_BANDS = 40
"""Those of the default log-mel recipe."""


class AudioMlp(nn.Sequential):
    """Two layers on the flattened spectrogram, which memorize the training clips within a few epochs.

    Each value of the spectrogram is standardized by itself. That makes the faint noise as prominent as the tones.

    Stored runs of the demo import this class by its name, and load their parameters into its layers. So neither the
    name nor the layers may change: another network needs another name.
    """

    output_dim = 128

    def __init__(self, channels: int) -> None:
        input_dim = channels * MEL_FRAMES * MEL_BANDS
        first = nn.Linear(input_dim, self.output_dim)
        second = nn.Linear(self.output_dim, self.output_dim)
        for layer in (first, second):
            # PyTorch's default has a third of this variance, so the features would shrink with each layer.
            nn.init.kaiming_uniform_(layer.weight, nonlinearity="linear")
        super().__init__(nn.Flatten(), nn.BatchNorm1d(input_dim, affine=False), first, nn.ReLU(), second, nn.ReLU())

    def forward(self, input: Tensor) -> Tensor:
        """Return the features of spectrograms (batch, channels, frames, bands)."""
        frames, bands = input.shape[-2:]
        if (frames, bands) != (MEL_FRAMES, MEL_BANDS):
            raise InputError(
                f"the demo's encoder reads {MEL_FRAMES} frames of {MEL_BANDS} mel bands, got {frames} of {bands}; "
                f"use --input.mel-frames {MEL_FRAMES} and the default --logmel.recipe, or another encoder"
            )
        return super().forward(input)
