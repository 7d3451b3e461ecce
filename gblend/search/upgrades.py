"""``search.json`` and ``best.json`` of former releases, in today's form."""

import logging
import math
import posixpath
from collections.abc import Mapping, Sequence
from functools import cache
from typing import Any

from gblend.config.automatic_rules import RULES
from gblend.config.compute_config import GPU_SETTINGS
from gblend.config.versions import (
    ALWAYS_HASHED,
    HOLDOUT_BY,
    HOLDOUT_LIMIT,
    NEVER_HASHED,
    PRECISE_BN,
    RIVALS,
    VERSION_KEY,
    former_defaults,
    former_model,
    version_of,
)
from gblend.methods import Equal, Online, method_of_row
from gblend.schemas.run import CONFIG_FILE, RESULT_FILE
from gblend.scoring.head_metrics import MEAN_OF_TASKS
from gblend.storage.documents import read_object
from gblend.storage.files import exists, list_directory

logger = logging.getLogger(__name__)


def upgrade_search(stored: Mapping[str, Any]) -> dict[str, Any]:
    """Return the contents of ``search.json`` with the rules of the release that wrote it."""
    cuts_at_a_ninth = "first_cut_epoch" not in stored and stored.get("scheduler") in ("asha", "median")
    return {
        "first_cut_epoch": math.ceil(stored["epochs"] / 9) if cuts_at_a_ninth else None,  # Up to 0.3.0.
        "may_mix_metrics": version_of(stored) < 4,
        "rung_fraction": None,  # Up to 0.4.0.
        "starts_from_recipe": False,  # Up to 0.5.0.
        "scales_paper_schedule": False,
        **stored,
        VERSION_KEY: version_of(stored),
    }


def upgrade_schedule(path: str, values: Mapping[str, Any], *, for_gpus: bool) -> dict[str, Any]:
    """Return the contents of ``best.json`` with the defaults that have changed since its search.

    ``for_gpus`` leaves out what ``--gpus`` may have chosen in a search of 0.5.0, which did not record that.
    """
    settings = dict(values["settings"])
    about = values.get("about", {})
    version = _schedule_version(path, values)
    recipe = about.get("recipe", "")
    has_multi_label = not {"mAP", MEAN_OF_TASKS}.isdisjoint(about.get("val", ()))
    former = former_defaults(version, recipe=recipe, has_multi_label=has_multi_label)
    for name in former_model(version, recipe=recipe):  # They must not replace a custom recipe's, or a source run's.
        del former[name]
    for name in (*RULES, PRECISE_BN):  # No search chose them, so new work gets today's.
        former.pop(name, None)
    for name in (HOLDOUT_LIMIT, HOLDOUT_BY):  # They are a choice of clips.
        former.pop(name, None)
    if not method_of_row(values["method"]).has_former_variant:
        former.pop(RIVALS, None)
    if for_gpus and values.get(VERSION_KEY) == 4 and "trial" in about and "gpu_choices" not in about:
        if dropped := [name for name in GPU_SETTINGS if name in settings]:
            logger.info(f"--gpus chooses {', '.join(dropped)} again; to keep the values of {path}, give flags")
        settings = {name: value for name, value in settings.items() if name not in dropped}
    return {**values, VERSION_KEY: version, "settings": former | settings}


def _schedule_version(path: str, values: Mapping[str, Any]) -> int:
    """Return the version of a schedule. Versions 1 and 2 wrote the same file, so the search beside it tells."""
    if VERSION_KEY in values:
        return version_of(values)
    search = posixpath.join(posixpath.dirname(path), "search.json")
    if exists(search) and (version := version_of(read_object(search))) < 3:
        return version
    has_later_setting = bool(values["settings"].keys() - {*ALWAYS_HASHED, *NEVER_HASHED})
    if values.get("about", {}).get("recipe") != "features" or has_later_setting:
        return 2
    _warn_of_unknown_release(path)
    return 1


@cache  # The command line reads a schedule twice.
def _warn_of_unknown_release(path: str) -> None:
    logger.warning(
        f"warning: {path} has no search.json beside it that tells its release, so it trains the recipe features of "
        f'releases before 0.2.0; if 0.2.0 wrote it, add "{VERSION_KEY}": 2 to the file'
    )


def listed_runs(out: str, about: Mapping[str, Any]) -> dict[str, list[str]]:
    """Return the final runs by row. Former releases listed none, so the finished ones of a single winner are found."""
    if not about or "split" in about:
        return {row: [f"{out}/{run}" for run in runs] for row, runs in about.get("runs", {}).items()}
    final, rows = f"{out}/final", dict[str, list[str]]()
    winner = ("found", "found", read_object(f"{out}/best.json")["method"])
    for row, prefix, method in (winner, ("online (10, 5)", "online-10-5", Online().name), (Equal().name,) * 3):
        folders = [f"{final}/{each}" for each in list_directory(final) if each.rpartition("-")[0] == prefix]
        runs = [f"{folder}/{run}" for folder in folders for run in list_directory(folder)]
        if len(folders) != 1 or not all(exists(f"{run}/{RESULT_FILE}") for run in runs):
            return {}
        rows[row] = [run for run in runs if read_object(f"{run}/{CONFIG_FILE}")["method"] == method]
    return rows if all(rows.values()) else {}


def count_repeats(points: Sequence[Mapping[str, Any]], algorithm: str) -> int:
    """Count the trials at a point that was tried before. Up to 0.3.0, Optuna repeated points."""
    return sum(point in points[:at] for at, point in enumerate(points)) if algorithm == "optuna" else 0
