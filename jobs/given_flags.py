"""Tell a job which flags its command has. The parsed values do not show that, because a flag may repeat a default."""

from collections.abc import Iterable
from dataclasses import replace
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
