"""Datasets that ``preprocess --recipe`` of 0.16.0 has begun continue with the same command."""

from gblend.config.settings import Settings, flatten_settings
from gblend.pipelines.shards.dataset_plan import finished_documents
from gblend.schemas.features import VISUAL, FeatureSpec


def defaults_of_begun_dataset(out: str, recipe: str, settings: Settings) -> tuple[str, ...]:
    """Return the settings of a recipe's dataset that 0.16.0 left at their defaults, if shards in ``out`` have these.

    Each counts by itself, because flags may have replaced others. ``settings`` are the recipe's flags of today.
    """
    if recipe == "ogm-resnet18":
        names = ("rgb.fps", "rgb.fixed_size_px", "logmel.recipe")
    elif recipe == "pretrained" and "rgb.fixed_size_px" not in settings:  # It stores audio alone.
        names = ("rgb.min_frames", "rgb.max_frames")
    else:
        return ()
    default, kept = FeatureSpec(), set[str]()
    sampling = flatten_settings(default.describe_clips())
    for done in finished_documents(out):
        stored = flatten_settings(done.sampling)
        alike = {name for name in names if name.startswith("rgb.") and stored.get(name) == sampling.get(name)}
        kept |= alike - {"rgb.fixed_size_px"} if VISUAL.isdisjoint(done.specs) else alike
        if done.specs.get("logmel", {}).get("logmel") == default.describe("logmel")["logmel"]:
            kept.add("logmel.recipe")
    return tuple(name for name in names if name in kept and name in settings)
