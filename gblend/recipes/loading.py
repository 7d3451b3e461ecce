"""A recipe in any of its forms: a name, a function, a configuration, a run or a file of settings."""

import os
from collections.abc import Callable
from dataclasses import dataclass

from gblend.config import TrainConfig
from gblend.config.custom_code import import_object
from gblend.config.settings import Settings, settings_to_repeat
from gblend.config.stored_recipe import StoredRecipe, is_stored_recipe, read_recipe
from gblend.errors import InputError
from gblend.recipes.built_in import RECIPES

Recipe = TrainConfig | str | os.PathLike[str] | Callable[[], TrainConfig]
"""A configuration, a function that returns one, or the name of such a function: built in, or ``module:function``. Or a
run directory, or its ``config.json``."""


def stored_recipe(recipe: Recipe) -> StoredRecipe | None:
    """Return the file that a recipe names, with its method and seed; None if it names none."""
    if isinstance(recipe, ChangedRecipe):
        return recipe.stored
    if isinstance(recipe, os.PathLike) or (
        isinstance(recipe, str) and recipe not in RECIPES and is_stored_recipe(recipe)
    ):
        return read_recipe(os.fspath(recipe), RECIPES)
    return recipe if isinstance(recipe, StoredRecipe) else None


def load_recipe(recipe: Recipe) -> TrainConfig:
    """Return the configuration of a recipe."""
    loaded: object = recipe
    if not callable(recipe) and (stored := stored_recipe(recipe)):
        return stored.config
    if isinstance(recipe, str):
        if recipe not in RECIPES and ":" not in recipe:
            raise InputError(
                f"there is no recipe {recipe!r}; recipes: {', '.join(RECIPES)}, or module:function, or a run directory"
            )
        loaded = RECIPES[recipe] if recipe in RECIPES else import_object("recipe", recipe)
    config = loaded() if callable(loaded) else loaded
    if not isinstance(config, TrainConfig):
        raise InputError(f"a recipe must be a gblend.TrainConfig or return one, got {type(config).__name__}")
    return config


@dataclass(frozen=True, kw_only=True, slots=True)
class ChangedRecipe:
    """A recipe and, kept separately, the user's settings, which may repeat the recipe's values."""

    recipe: TrainConfig
    changes: Settings
    stored: StoredRecipe | None = None
    """The file that the recipe was read from."""

    @classmethod
    def between(cls, recipe: TrainConfig, config: TrainConfig) -> "ChangedRecipe":
        """Return a configuration as changes of the recipe that it was made from."""
        return cls(recipe=recipe, changes=settings_to_repeat(recipe, config))

    def __call__(self) -> TrainConfig:
        """Return the recipe with the changes."""
        return self.recipe.with_settings(self.changes)
