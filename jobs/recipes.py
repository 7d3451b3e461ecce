"""Recipes: functions that return a named configuration. A variant calls another recipe and changes some settings."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

from gblend.config import BlendConfig, InputConfig, ModelConfig, OptimConfig, TrainConfig
from gblend.config.blend_config import ROBUST
from gblend.config.methods import METHODS_BY_SETTING, unread_settings
from gblend.config.settings import flatten_settings
from gblend.runs.run_files import CONFIG_FILE, HOLDOUT_LIMIT
from gblend.search.trial_files import SEARCH_FILE
from gblend.storage.dataset_files import find_dataset_info, read_dataset_info
from gblend.storage.documents import read_object
from gblend.storage.files import exists, list_directory


def small_cpu() -> TrainConfig:
    """Train narrow networks on small frames, in minutes on two CPU cores.

    Unlike in the paper, rules limit the effect of noise on the weights, and all heads together make the prediction.
    """
    return TrainConfig(
        name="small-cpu",
        epochs=10,
        batch_size=16,
        input=InputConfig(frames=8, frame_step=2, crop_px=32, scale_px=36, mel_frames=100),
        model=ModelConfig(visual_grid=4),
        optim=OptimConfig(name="adamw", learning_rate=3e-3, weight_decay=1e-2, schedule="cosine"),
        blend=BlendConfig(holdout_share=0.2, first_epochs=4, next_epochs=3, **ROBUST),
        predict_by="stack",
    )


def demo() -> TrainConfig:
    """Train `small_cpu` without random crops, because positions on an Atari screen tell the action."""
    base = small_cpu()
    return replace(base, name="demo", input=replace(base.input, scale_px=32))


UNTIL_LEARNED = {"epochs": 40, "patience": 8}
"""Settings with which `small_cpu` and `demo` train a network to use. Their own epochs are for comparisons in minutes,
and more of them gain much (docs/method.md)."""


def features() -> TrainConfig:
    """Train small networks on feature vectors, such as those of `gblend embed`, in a minute or two.

    Without ``--modalities`` it uses all features of the dataset, and neither frames nor log-mel.
    """
    base = small_cpu()
    return replace(
        base,
        name="features",
        epochs=20,
        batch_size=32,
        model=ModelConfig(fused_dropout=0.5),
        optim=replace(base.optim, learning_rate=1e-3, weight_decay=0.1),
    )


def paper_r3d50() -> TrainConfig:
    """Train as in the paper's ablations on Kinetics: R3D-50 and ResNet-50, 16 frames of 224 px, SGD, 45 epochs.

    Learning rate, weight decay, warm-up and milestones follow the code that the authors released, because the paper
    does not state them. A clip takes about 3 GiB of memory in each 3D trunk, so few clips fit on a GPU.
    """
    return TrainConfig(
        name="paper-r3d50",
        epochs=45,
        batch_size=192,  # 24 for each of 8 GPUs
        input=InputConfig(
            frames=16,
            frame_step=1,
            crop_px=224,
            scale_px=256,
            jitter_px=(256, 320),  # The released code draws one of 128 and 160 for crops of 112.
            mel_frames=100,
            flip="horizontal",
        ),
        model=ModelConfig(
            visual_block="r3d",
            visual_depth=50,
            visual_width=64,
            audio_stem="authors",
            audio_depth=50,
            audio_width=64,
            fused_hidden=2048,
        ),
        optim=OptimConfig(
            name="sgd",
            learning_rate=0.08,  # 0.01 for each of 8 workers
            weight_decay=1e-4,
            schedule="step",
            milestones=(20, 30, 40),
            warmup_epochs=10.0,
        ),
        blend=BlendConfig(holdout_share=0.08, first_epochs=10, next_epochs=5),
    )


MIN_STEPS, MAX_BATCH = 200, 128
"""Limits for larger batches of `features`: steps that all clips of the dataset make, and clips per step. Accuracy was
not measured with more clips per step."""


def with_larger_batches(config: TrainConfig, data: str, out: str) -> TrainConfig:
    """Return the settings with the batch size that the recipe `features` has for a dataset, before flags are applied.

    Half as many steps take about half of the time, and score the same if there are enough of them
    (docs/benchmarks.md). What has begun in ``out`` with the batch size of the recipe keeps it. `with_features` chooses
    the modalities.
    """
    if config.name != "features" or (info := find_dataset_info(data)) is None:
        return config
    clips, batch_size = sum(shard.clips for shard in info.shards), config.batch_size
    while batch_size < MAX_BATCH and clips >= 2 * batch_size * MIN_STEPS:
        batch_size *= 2
    if batch_size > config.batch_size and _begun_settings(out).get("batch_size") == config.batch_size:
        return config
    return replace(config, batch_size=batch_size)


def with_begun_holdout(config: TrainConfig, data: str, out: str) -> TrainConfig:
    """Return the settings without a limit on V if the work in ``out`` has begun without one, as in earlier releases.

    A limit that the user has chosen stays, so that the run directories refuse it.
    """
    info, is_default = find_dataset_info(data), config.blend.holdout_max_clips == BlendConfig().holdout_max_clips
    if info is None or not is_default or not config.blend.holdout_limit(sum(shard.clips for shard in info.shards)):
        return config
    begun = _begun_settings(out)
    if not begun or begun.get(f"blend.{HOLDOUT_LIMIT}"):
        return config
    return replace(config, blend=replace(config.blend, holdout_max_clips=0))


def _begun_settings(out: str) -> dict[str, Any]:
    """Return the settings, by dotted name, of the run, comparison or search that has begun in a directory, if any."""
    base = out.rstrip("/")
    folders = (f"{base}/runs", f"{base}/probes")  # A run begins with those that it builds on.
    runs = (f"{folder}/{name}/{CONFIG_FILE}" for folder in folders for name in list_directory(folder))
    begun = next(filter(exists, (f"{base}/{CONFIG_FILE}", f"{base}/{SEARCH_FILE}", *runs)), None)
    return {} if begun is None else flatten_settings(read_object(begun))


def with_features(config: TrainConfig, data: str) -> TrainConfig:
    """Return the settings with the modalities that the recipe `features` has for a dataset, after flags are applied.

    `with_larger_batches` chooses the batch size, before flags.
    """
    if config.name != "features" or config.modalities:
        return config
    columns = tuple(sorted(read_dataset_info(data).columns))
    if not columns:
        raise ValueError(f"the recipe features needs feature vectors, which {data} lacks; add some with `gblend embed`")
    return replace(config, modalities=columns)


RECIPES: dict[str, Callable[[], TrainConfig]] = {
    "small-cpu": small_cpu,
    "features": features,
    "paper-r3d50": paper_r3d50,
    "demo": demo,
}
"""Recipes by their names on the command line."""


def asks_for_online(config: TrainConfig, methods: Sequence[str], *, lengths: bool = True) -> bool:
    """Whether the user has set something that `online` reads, but none of these methods.

    This chooses `online` if the user names no method. ``lengths`` says whether those of super-epochs count, too.
    """
    usual = RECIPES[config.name]().blend if config.name in RECIPES else BlendConfig()
    read_by = METHODS_BY_SETTING.items()
    names = [name for name, readers in read_by if "online" in readers and not {*readers} & {*methods}]
    if lengths and "tracked" not in methods:
        names += ["first_epochs", "next_epochs"]
    changes_later = any("online" in readers for readers in unread_settings(methods, config).values())
    return changes_later or any(getattr(config.blend, name) != getattr(usual, name) for name in names)
