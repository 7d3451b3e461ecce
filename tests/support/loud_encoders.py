"""Features whose modality ``loud`` has an encoder that, as deep ones, is far worse than guessing before it trains."""

import numpy as np
import torch

import gblend as gb

CLIPS, CHANNELS = 120, 6
SPLITS = np.array(["train", "train", "val"] * (CLIPS // 3))
CAUSES = np.random.default_rng(0).normal(size=(CLIPS, CHANNELS))


class Loud(torch.nn.Sequential):
    """With its initial statistics, BatchNorm lets the large values pass."""

    output_dim = CHANNELS

    def __init__(self, channels):
        super().__init__(torch.nn.Linear(channels, CHANNELS), torch.nn.BatchNorm1d(CHANNELS, momentum=None))
        self[0].weight.data *= 100


def draw_labels(task, seed=0):
    """Return imbalanced labels: several for each clip of ``tags``, and otherwise one."""
    classes = {"verb": 3, "noun": 2, "tags": 4}[task]
    scores = CAUSES @ np.random.default_rng([seed, classes]).normal(size=(CHANNELS, classes))
    if task == "tags":
        return (scores > np.quantile(scores, 0.8, axis=0)).astype(int)
    return np.digitize(scores[:, 0], np.quantile(scores[:, 0], [0.6, 0.85][-(classes - 1) :]))


def write_features(out, labels, *, has_loud=(True,) * CLIPS, noise_channels=0):
    noise = np.random.default_rng(1).normal(0, 0.3, (2, CLIPS, CHANNELS + noise_channels))
    noisy = np.pad(CAUSES, ((0, 0), (0, noise_channels))) + noise
    loud = [values if has else None for values, has in zip(noisy[0], has_loud, strict=True)]
    return gb.Dataset.from_arrays({"loud": loud, "quiet": noisy[1]}, labels, splits=SPLITS, out=out)


CONFIG = gb.TrainConfig(
    name="loud",
    epochs=3,
    batch_size=20,
    model=gb.ModelConfig(
        encoders=gb.EncodersConfig(other={"loud": f"{__name__}:Loud"}), tensor_encoder="mlp", fused_layers=0
    ),
    optim=gb.OptimConfig(name="adamw", learning_rate=0.03),
    blend=gb.BlendConfig(holdout_share=0.0, first_epochs=1, next_epochs=1, refit_epochs=0),
)


def fit_features(data, method, out, settings=None):
    return gb.fit(data, CONFIG.with_settings(settings or {}), method=method, out=out)
