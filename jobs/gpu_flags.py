"""Let a flag win over ``--gpus`` even if it has its default value, which only the command line can tell."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Any


def with_kept_flags(arguments: dict[str, Any], words: Iterable[str]) -> dict[str, Any]:
    """Return the arguments of a job with `gblend.ComputeConfig.keep`, given the words of its command."""
    compute = arguments.get("compute")
    if not (getattr(compute, "gpus", None) or {"gpus", "keep"} <= arguments.keys()):
        return arguments
    from gblend.config.compute_config import GPU_RESOURCES, GPU_SETTINGS  # Not at the top, for a quick `--help`.

    given = {word[2:].partition("=")[0].replace("-", "_") for word in words if word.startswith("--")}
    keep = tuple(name for name in GPU_RESOURCES + GPU_SETTINGS if name in given)
    return arguments | ({"keep": keep} if compute is None else {"compute": replace(compute, keep=keep)})
