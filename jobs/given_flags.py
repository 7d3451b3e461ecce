"""Tell a job which values its user has given. The parsed arguments do not show that: a flag may repeat a default.

`read_flags` alone searches the words of a command. Before they are parsed, its texts choose the defaults that the
parser checks flags with. Afterwards, `given_values` maps each of its names to the parsed value.
"""

import inspect
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import fields, is_dataclass, replace
from functools import partial
from itertools import takewhile
from typing import Any

Flags = Mapping[str, Sequence[str]]
"""The words behind each flag, by its dotted name with underscores."""

FLAT_ARGUMENTS = ("config", "compute")
"""Arguments of jobs whose fields are flags without a prefix."""


def read_flags(words: Sequence[str]) -> Flags:
    """Return the flags of a command, in every spelling that the parser accepts. Of a repeated one, the last counts.

    >>> read_flags(["--rgb.short-side_px=64", "--modalities", "logmel", "--modalities", "rgb", "flow", "--", "--a"])
    {'rgb.short_side_px': ['64'], 'modalities': ['rgb', 'flow']}
    """
    flags: dict[str, list[str]] = {}
    texts: list[str] = []
    for word in takewhile(lambda word: word != "--", words):
        if word.startswith("--"):
            name, has_value, value = word[2:].partition("=")
            texts = flags[name.replace("-", "_")] = [value] if has_value else []
        else:
            texts.append(word)
    return flags


def text_of(flags: Flags, name: str) -> str:
    """Return the value of a flag that takes one; empty without the flag."""
    return next(iter(flags.get(name, ())), "")


def given_values(flags: Flags, arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Return the parsed value of each flag, by dotted name.

    >>> given_values(read_flags(["--no-retrain", "--seed", "0"]), {"retrain": False, "seed": 0, "out": ""})
    {'retrain': False, 'seed': 0}
    """
    values = dict(
        each for name, value in arguments.items() for each in _leaves("" if name in FLAT_ARGUMENTS else name, value)
    )
    return {name: value for name, value in values.items() if name in flags or _negated(name) in flags}


def _leaves(name: str, value: Any) -> Iterator[tuple[str, Any]]:
    if not is_dataclass(value):
        yield name, value
        return
    for item in fields(value):
        yield from _leaves(f"{name}.{item.name}" if name else item.name, getattr(value, item.name))


def _negated(name: str) -> str:
    section, dot, last = name.rpartition(".")
    return f"{section}{dot}no_{last}"


def with_given_values(arguments: dict[str, Any], flags: Flags) -> dict[str, Any]:
    """Return the arguments of a job with the `given_values` where it takes them: in ``given``, and in ``keep``."""
    if not arguments.keys() & {"given", "compute", "keep"}:
        return arguments
    given = given_values(flags, arguments)
    if not arguments.keys() & {"compute", "keep"}:
        return arguments | {"given": given}
    from gblend.config.compute_config import GPU_RESOURCES  # Not at the top, for a quick `--help`.
    from gblend.config.settings import setting_names
    from gblend.recipes import ChangedRecipe

    if isinstance(recipe := arguments.get("given"), ChangedRecipe):
        changes = {name: given[name] for name in setting_names(recipe.recipe) if name in given}
        arguments = arguments | {"given": replace(recipe, changes=changes)}
    keep, compute = tuple(name for name in GPU_RESOURCES if name in given), arguments.get("compute")
    if {"gpus", "keep"} <= arguments.keys():
        return arguments | {"keep": keep}
    if not getattr(compute, "gpus", 0):
        keep = ()
    if "compile" in given:
        keep = (*keep, "compile")
    return arguments | {"compute": replace(compute, keep=keep)} if compute and keep else arguments


def with_dataset_of_recipe(job: Any, flags: Flags) -> Any:
    """Return a job whose defaults are the settings of its ``--recipe``, so that flags are checked with them."""
    recipe = text_of(flags, "recipe")
    if not (recipe and callable(job) and {"recipe", "rgb"} <= inspect.signature(job).parameters.keys()):
        return job
    from gblend.api.preprocessing import recipe_arguments  # Not at the top, for a quick `--help`.

    defaults = recipe_arguments(recipe, flags.get("modalities", ()), out=text_of(flags, "out"))
    rgb, most = defaults["rgb"], text_of(flags, "rgb.max_frames")
    # These settings of a recipe would win over the flag.
    if "rgb.short_side_px" in flags:
        rgb = replace(rgb, fixed_size_px=None)
    if rgb.min_frames and most and not (most.isdecimal() and int(most) >= rgb.min_frames):
        rgb = replace(rgb, min_frames=None)
    return partial(job, **defaults | {"rgb": rgb})
