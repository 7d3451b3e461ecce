"""Whether a stored run, row of a final comparison or search matches the requested one."""

from collections.abc import Mapping
from typing import Any

from gblend.config import TrainConfig
from gblend.config.code_checksum import checksum_of_code, checksum_of_imports
from gblend.config.custom_code import import_object
from gblend.config.settings import Settings, flatten_settings, setting_differences, with_defaults
from gblend.config.transforms_config import LIBRARIES
from gblend.config.versions import BASE_RECIPE, HOLDOUT_LIMIT, VERSION_KEY, unchosen_settings
from gblend.methods import find_method, is_custom
from gblend.runs.starting_weights import WEIGHT_CHECKSUMS, compare_weights
from gblend.runs.upgrades import FORMER_CODE, former_code_checksums

CODE = "code"
"""Key in ``config.json``: the items of `code_checksums`. It is missing without custom code."""

CODE_KEYS = (CODE, *FORMER_CODE)

OF_DATA = ("data", "data_fingerprint", "annotations_file", HOLDOUT_LIMIT)
"""Keys that `gblend.runs.run_files.describe_data_change` compares, because a dataset is identified by its contents."""


def code_checksums(config: TrainConfig, method: str) -> dict[str, str]:
    """Return a checksum of the custom method and of each custom encoder, fusion, loss and transform, by its name.

    Code of PyTorch or gblend has none, because stored work outlives their upgrades.
    """
    names = {setting: name for setting, name in config.custom_code().items() if _is_users(name)}
    for setting, name in names.items():
        import_object(setting, name)
    if is_custom(method) and _is_users(method):
        find_method(method)  # Imports it.
        names["method"] = method.partition("(")[0]
    return {name: checksum_of_code(name)[:12] + checksum_of_imports(name)[:12] for name in names.values()}


def _is_users(name: str) -> bool:
    return not name.replace(":", ".").startswith((*LIBRARIES, "gblend."))


def stored_code(settings: Settings) -> dict[str, str]:
    """Return the `code_checksums` in the contents of ``config.json``. Earlier releases stored only some of them."""
    return former_code_checksums(settings) | dict(settings.get(CODE, ()))


def code_changes(stored: Mapping[str, str], now: Mapping[str, str]) -> list[str]:
    """Describe the edits of the custom code that has both a stored and a current checksum.

    Up to 0.2.0, a checksum lacked its second half, that of the imports.

    >>> code_changes({"lab:loss": "0a1b", "lab:Mine": "2c"}, {"lab:loss": "0a9f", "lab:Mine": "2c3d", "lab:Net": "4e"})
    ['lab:loss was edited']
    """
    both = {name: sorted((stored[name], now[name]), key=len) for name in stored if name in now}
    return [f"{name} was edited" for name, (short, long) in both.items() if not long.startswith(short)]


def work_changes(stored: Settings, now: Settings, *, weights_may_move: bool = True) -> tuple[list[str], list[str]]:
    """Return descriptions of the changes in settings, starting weights and custom code, and the changed setting names.

    Both arguments may be nested or flat. A setting that the stored work lacks had its default then.
    """
    before, after = flatten_settings(stored), flatten_settings(now)
    before = {name: value for name, value in flatten_settings(with_defaults({})).items() if name in after} | before
    weight_changes, compared = compare_weights(before, after)
    if WEIGHT_CHECKSUMS in before and not weights_may_move:
        compared = [WEIGHT_CHECKSUMS]
    ignored = {*OF_DATA, *CODE_KEYS, *compared, *unchosen_settings(stored), VERSION_KEY, BASE_RECIPE}
    if after.get("micro_batches", 0) > before.get("micro_batches", 1):  # Work continues after a GPU was out of memory.
        ignored.add("micro_batches")
    old, new = (_without(each, ignored) for each in (before, after))
    changes = [*setting_differences(old, new), *weight_changes, *code_changes(stored_code(stored), stored_code(now))]
    return changes, [name for name in new if old.get(name) != new[name]]


def _without(settings: Settings, names: set[str]) -> dict[str, Any]:
    return {name: value for name, value in settings.items() if name not in names}
