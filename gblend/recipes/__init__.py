"""Recipes: functions that return a named configuration. A variant calls another recipe and changes some settings."""

from gblend.recipes.built_in import (
    RECIPES,
    built_in_defaults,
    has_fixed_weights_for,
    has_own_name,
    recipe_of,
    recipe_to_tune,
)
from gblend.recipes.fine_tuning import pretrained
from gblend.recipes.loading import ChangedRecipe, Recipe, load_recipe, stored_recipe
from gblend.recipes.ogm import ogm_resnet18
from gblend.recipes.paper import audioset_r3d50, epic_csn152, kinetics_r3d50, paper_r3d50
from gblend.recipes.small import MAX_BATCH, MIN_STEPS, UNTIL_LEARNED, demo, features, for_dataset, small_cpu

__all__ = [
    "MAX_BATCH",
    "MIN_STEPS",
    "RECIPES",
    "UNTIL_LEARNED",
    "ChangedRecipe",
    "Recipe",
    "audioset_r3d50",
    "built_in_defaults",
    "demo",
    "epic_csn152",
    "features",
    "for_dataset",
    "has_fixed_weights_for",
    "has_own_name",
    "kinetics_r3d50",
    "load_recipe",
    "ogm_resnet18",
    "paper_r3d50",
    "pretrained",
    "recipe_of",
    "recipe_to_tune",
    "small_cpu",
    "stored_recipe",
]
