"""The table of built-in recipes, and what a configuration has from the one that it was made from."""

from collections.abc import Callable, Sequence
from dataclasses import replace

from gblend.config import TrainConfig
from gblend.recipes import fine_tuning, ogm, paper, small
from gblend.recipes.entry import Entry
from gblend.schemas.task import Task

RECIPES: dict[str, Callable[[], TrainConfig]] = {
    "small-cpu": small.SMALL_CPU,
    "features": small.FEATURES,
    "pretrained": fine_tuning.PRETRAINED,
    "paper-r3d50": paper.PAPER_R3D50,
    "kinetics-r3d50": paper.KINETICS_R3D50,
    "audioset-r3d50": paper.AUDIOSET_R3D50,
    "epic-csn152": paper.EPIC_CSN152,
    "ogm-resnet18": ogm.OGM_RESNET18,
    "demo": small.DEMO,
}
"""Recipes by their names on the command line."""


def entry_of(base_recipe: str) -> Entry:
    """Return the entry of a built-in recipe. Any other recipe has one that declares nothing."""
    recipe = RECIPES.get(base_recipe, lambda: TrainConfig(name=""))
    return recipe if isinstance(recipe, Entry) else Entry(settings=recipe)


def has_fixed_weights_for(config: TrainConfig, tasks: Sequence[Task]) -> bool:
    """Whether the ``blend.fixed_weights`` of a built-in recipe are those of a run's modalities and tasks."""
    entry = entry_of(config.base_recipe)
    return entry.weighted_tasks(tasks) and {*config.modalities} == {*entry().modalities}


def recipe_of(config: TrainConfig) -> TrainConfig:
    """Return the built-in recipe that a configuration was made from, with its label; otherwise the configuration."""
    return built_in_defaults(config) if config.base_recipe in RECIPES else config


def built_in_defaults(config: TrainConfig) -> TrainConfig:
    """Return `recipe_of`, or the defaults of `TrainConfig` if a configuration was made from no built-in recipe."""
    return replace(entry_of(config.base_recipe)(), name=config.name)


def recipe_to_tune(config: TrainConfig) -> TrainConfig:
    """Return the recipe whose settings a search or its schedule may replace.

    As `gblend.tune` documents, a program declares all of them open by giving a configuration a name of its own.
    """
    return config if has_own_name(config) else RECIPES[config.name]()


def has_own_name(config: TrainConfig) -> bool:
    """Whether a configuration is not named as a built-in recipe."""
    return config.name not in RECIPES
