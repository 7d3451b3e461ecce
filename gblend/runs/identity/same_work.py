"""Whether a stored run, row of a final comparison or search matches the requested one."""

from collections.abc import Mapping
from typing import Any

from gblend.config import TrainConfig
from gblend.config.code_checksum import checksum_of_code, is_custom_code
from gblend.config.custom_code import import_object
from gblend.config.settings import Settings, flatten_settings, setting_differences, with_defaults
from gblend.config.upgrades import former_checksum_in_runs
from gblend.config.versions import BASE_RECIPE, HOLDOUT_LIMIT, VERSION_KEY, former_rules, unchosen_settings, version_of
from gblend.methods import find_method, is_custom
from gblend.runs.identity.starting_weights import WEIGHT_CHECKSUMS, compare_weights
from gblend.runs.upgrades import FORMER_CODE, former_code_checksums
from gblend.schemas.features import fingerprint_of

CODE = "code"
"""Key in ``config.json``: the items of `code_checksums`. It is missing without custom code."""

CODE_KEYS = (CODE, *FORMER_CODE)

OF_DATA = ("data", "data_fingerprint", "annotations_file", HOLDOUT_LIMIT)
"""Keys that `run_files.describe_data_change` compares, because a dataset is identified by its contents."""


def code_checksums(config: TrainConfig, method: str) -> dict[str, str]:
    """Return a checksum of the custom method and of each custom encoder, fusion, loss and transform, by its name.

    Each is written as ``FORMER:PRESENT``, so that it can also be compared with one of a release up to 0.7.0.
    """
    names = _import_custom_code(config, method)
    if is_custom(method):  # It may name further code in the settings of its runs.
        names += _import_custom_code(find_method(method).configure(config), method)
    return _checksums(names)


def model_code_checksums(config: TrainConfig, method: str) -> dict[str, str]:
    """Return those `code_checksums` that predictions depend on. The loss and the transforms need not be installed."""
    return _checksums(_import_custom_code(config, method, section="model."))


def checksum_of_model_code(config: TrainConfig, method: str) -> str:
    """Return one checksum of the code that predictions depend on; empty if there is none."""
    names = _import_custom_code(config, method, section="model.")
    return fingerprint_of([*map(checksum_of_code, names)]) if names else ""


def _checksums(names: list[str]) -> dict[str, str]:
    return {name: f"{former_checksum_in_runs(name)}:{checksum_of_code(name)[:16]}" for name in dict.fromkeys(names)}


def _import_custom_code(config: TrainConfig, method: str, *, section: str = "") -> list[str]:
    """Import a custom method and the custom code in a section of the settings, and return their names."""
    named = config.custom_code().items()
    names = {setting: name for setting, name in named if setting.startswith(section) and is_custom_code(name)}
    for setting, name in names.items():
        import_object(setting, name)
    if is_custom(method) and is_custom_code(method):
        find_method(method)  # Imports it.
        names["method"] = method.partition("(")[0]
    return [*names.values()]


def stored_code(settings: Settings) -> dict[str, str]:
    """Return the `code_checksums` in the contents of ``config.json``. Earlier releases stored only some of them."""
    return former_code_checksums(settings) | dict(settings.get(CODE, ()))


def code_changes(stored: Mapping[str, str], now: Mapping[str, str]) -> list[str]:
    """Describe the edits of the custom code that has both a stored and a current checksum.

    >>> code_changes({"lab:loss": "0a:1b", "lab:Mine": "2c"}, {"lab:loss": "0a:9f", "lab:Mine": "2c3d:4e"})
    ['lab:loss was edited']
    """
    return [f"{name} was edited" for name in stored if name in now and not _is_same_code(stored[name], now[name])]


def _is_same_code(one: str, other: str) -> bool:
    (former, _, present), (other_former, _, other_present) = one.partition(":"), other.partition(":")
    if present and other_present:
        return present == other_present
    # Up to 0.2.0, a checksum lacked its second half, that of the imports.
    return former.startswith(other_former) or other_former.startswith(former)


def work_changes(stored: Settings, now: Settings, *, weights_may_move: bool = True) -> tuple[list[str], list[str]]:
    """Return descriptions of the changes in settings, starting weights and custom code, and the changed setting names.

    Both arguments may be nested or flat. A setting that the stored work lacks had its default then.
    """
    after = flatten_settings(now)
    defaults = {name: value for name, value in flatten_settings(with_defaults({})).items() if name in after}
    rules = former_rules(version_of(stored))
    before = defaults | flatten_settings(stored) | rules
    weight_changes, compared = compare_weights(before, after)
    if WEIGHT_CHECKSUMS in before and not weights_may_move:
        compared = [WEIGHT_CHECKSUMS]
    ignored = {*OF_DATA, *CODE_KEYS, *compared, *unchosen_settings(stored), VERSION_KEY, BASE_RECIPE}
    # A program that is older than a rule's setting passes its default, and the work keeps its former value.
    ignored |= {name for name in rules if after.get(name) == defaults.get(name)}
    if after.get("micro_batches", 0) > before.get("micro_batches", 1):  # Work continues after a GPU was out of memory.
        ignored.add("micro_batches")
    old, new = (_without(each, ignored) for each in (before, after))
    changes = [*setting_differences(old, new), *weight_changes, *code_changes(stored_code(stored), stored_code(now))]
    return changes, [name for name in new if old.get(name) != new[name]]


def _without(settings: Settings, names: set[str]) -> dict[str, Any]:
    return {name: value for name, value in settings.items() if name not in names}
