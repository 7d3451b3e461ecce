"""Names that `gblend.recipes` had in 0.4.0 and 0.5.0. gblend itself uses none of them."""

from gblend.config import TrainConfig
from gblend.config.settings import settings_to_repeat
from gblend.recipes import ChangedRecipe, Recipe, load_recipe


class WithFlags(ChangedRecipe):
    """A `ChangedRecipe` that is given by its result."""

    def __init__(self, *, recipe: TrainConfig, config: TrainConfig) -> None:
        super().__init__(recipe=recipe, changes=settings_to_repeat(recipe, config))

    @property
    def config(self) -> TrainConfig:
        """The recipe with the changes."""
        return self()


def defaults_of(recipe: Recipe) -> TrainConfig | None:
    """Return a recipe without the user's changes. None for a configuration, which does not tell them apart."""
    if isinstance(recipe, ChangedRecipe):
        return recipe.recipe
    return None if isinstance(recipe, TrainConfig) else load_recipe(recipe)
