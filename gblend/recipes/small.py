"""Recipes that train in minutes on a CPU: on small frames, or on feature vectors."""

from dataclasses import replace

from gblend.config import BlendConfig, InputConfig, ModelConfig, OptimConfig, TrainConfig
from gblend.config.blend_config import ROBUST
from gblend.config.train_config import Auto
from gblend.recipes.entry import Entry


def small_cpu() -> TrainConfig:
    """Train narrow models on small frames, in minutes on two CPU cores.

    Unlike in the paper, rules limit the effect of noise on the weights, and all heads together make the prediction.
    The fused head normalizes each modality, without which it may not learn (`gblend.networks.fused_head`).
    """
    return TrainConfig(
        name="small-cpu",
        base_recipe="small-cpu",
        epochs=10,
        batch_size=16,
        precise_bn_iters=8,
        input=InputConfig(frames=8, frame_step=2, crop_px=32, scale_px=36, mel_frames=100),
        model=ModelConfig(visual_grid=4, audio_width=16, fused_projection=64, fused_layers=1, fused_hidden=128),
        optim=OptimConfig(name="adamw", learning_rate=3e-3, weight_decay=1e-2, schedule="cosine"),
        blend=BlendConfig(holdout_share=0.2, first_epochs=4, next_epochs=3, **ROBUST),
        predict_by="stack",
    )


def demo() -> TrainConfig:
    """Train `small_cpu` without random crops, because positions on an Atari screen tell the action."""
    base = small_cpu()
    return replace(base, name="demo", base_recipe="demo", input=replace(base.input, scale_px=32))


UNTIL_LEARNED = {"epochs": 40, "patience": 8}
"""Settings with which `small_cpu` and `demo` train a final model. Their default epochs are for quick comparisons,
and often end before val stops improving."""


def features() -> TrainConfig:
    """Train on feature vectors or their sequences, such as those of `gblend embed`, in seconds for each run.

    Without ``--modalities`` it uses all added modalities of the dataset. Every model trains on all training clips, for
    at least 1,000 steps. The same settings serve all datasets of docs/results.md, on whose val they were chosen.
    """
    base = small_cpu()
    return replace(
        base,
        name="features",
        base_recipe="features",
        epochs=20,
        min_epoch_steps=50,
        batch_size=Auto(32),
        precise_bn_iters=0,
        model=ModelConfig(tensor_encoder="mlp", tensor_width=256, tensor_dropout=(0.1, 0.3), fused_layers=0),
        optim=replace(base.optim, learning_rate=2e-3, weight_decay=0.1),
        blend=replace(base.blend, holdout_share=0.0, refit_epochs=0),
        predict_by="fused",
    )


MIN_STEPS, MAX_BATCH = 200, 128
"""Limits for larger batches of `features`: the fewest steps in a pass over the dataset, and the most clips per step.
Accuracy was not measured with more clips per step."""


def for_dataset(config: TrainConfig, *, clips: int) -> TrainConfig:
    """Replace an `Auto` batch size by the batch size for a dataset with this number of clips.

    Half as many steps take about half of the time, and score the same if there are enough of them.

    >>> [for_dataset(features(), clips=clips).batch_size for clips in (1_000, 20_000, 300_000)]
    [32, 64, 128]
    """
    batch_size = int(config.batch_size)
    while isinstance(config.batch_size, Auto) and batch_size < MAX_BATCH and clips >= 2 * batch_size * MIN_STEPS:
        batch_size *= 2
    return replace(config, batch_size=batch_size)


SMALL_CPU = Entry(settings=small_cpu, final_settings=UNTIL_LEARNED)
DEMO = Entry(settings=demo, final_settings=UNTIL_LEARNED)
FEATURES = Entry(settings=features, modalities=())
