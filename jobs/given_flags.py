"""Tell a job which flags its command has. The parsed values do not show that, because a flag may repeat a default."""

import inspect
from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import partial
from itertools import takewhile
from typing import Any


def with_given_flags(arguments: dict[str, Any], words: Iterable[str]) -> dict[str, Any]:
    """Return the arguments of a job with its flags: settings in ``given``, and resources in ``keep``."""
    if not arguments.keys() & {"compute", "keep"}:
        return arguments
    from gblend.config.compute_config import GPU_RESOURCES  # Not at the top, for a quick `--help`.
    from gblend.config.settings import setting_names, setting_of
    from gblend.recipes import ChangedRecipe

    flags = {word[2:].partition("=")[0].replace("-", "_") for word in words if word.startswith("--")}
    if isinstance(given := arguments.get("given"), ChangedRecipe):
        config = arguments["config"]
        changes = {name: setting_of(config, name) for name in setting_names(config) if name in flags}
        arguments = arguments | {"given": replace(given, changes=changes)}
    keep, compute = tuple(name for name in GPU_RESOURCES if name in flags), arguments.get("compute")
    if {"gpus", "keep"} <= arguments.keys():
        return arguments | {"keep": keep}
    return (
        arguments | {"compute": replace(compute, keep=keep)} if compute and getattr(compute, "gpus", 0) else arguments
    )


def values_of(flag: str, words: Sequence[str]) -> list[str]:
    """Return the values of a flag before the command is parsed. If it is repeated, the last one counts.

    >>> values_of("--modalities", ["--modalities", "rgb", "flow", "--out", "a"]), values_of("--out", ["--out=a"])
    (['rgb', 'flow'], ['a'])
    """
    values = []
    for at, word in enumerate(words):
        if word == flag:
            values = list(takewhile(lambda value: not value.startswith("--"), words[at + 1 :]))
        elif word.startswith(f"{flag}="):
            values = [word.removeprefix(f"{flag}=")]
    return values


def value_of(flag: str, words: Sequence[str]) -> str:
    """Return the first of `values_of`; empty without the flag."""
    return next(iter(values_of(flag, words)), "")


def with_dataset_of_recipe(job: Any, words: Sequence[str]) -> Any:
    """Return a job whose defaults are the settings of its ``--recipe``, so that flags are checked with them."""
    recipe = value_of("--recipe", words)
    if not (recipe and callable(job) and {"recipe", "rgb"} <= inspect.signature(job).parameters.keys()):
        return job
    from gblend.api.preprocessing import recipe_arguments  # Not at the top, for a quick `--help`.

    defaults = recipe_arguments(recipe, values_of("--modalities", words), out=value_of("--out", words))
    rgb, most = defaults["rgb"], value_of("--rgb.max-frames", words)
    # These settings of a recipe would win over the flag.
    if value_of("--rgb.short-side-px", words):
        rgb = replace(rgb, fixed_size_px=None)
    if rgb.min_frames and most and not (most.isdecimal() and int(most) >= rgb.min_frames):
        rgb = replace(rgb, min_frames=None)
    return partial(job, **defaults | {"rgb": rgb})
