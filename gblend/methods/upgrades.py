"""The methods that work of former releases keeps."""

from collections.abc import Collection, Sequence

from gblend.config.settings import Settings
from gblend.config.versions import RIVALS, VERSION_KEY
from gblend.methods import Online, method_of_row
from gblend.methods.baselines import PretrainEqual


def pretrains_by_default(started: Settings) -> bool:
    """Return whether the default method of `gblend train` built on unimodal runs when this work began."""
    return bool(started) and started[VERSION_KEY] < 4


def begun_defaults(run_names: Collection[str]) -> list[str]:
    """Return the former default methods of `gblend compare` that have runs with these names."""
    started = {name.rpartition("-s")[0] for name in run_names}
    return [each.name for each in (PretrainEqual(), Online()) if each.name.replace("+", "-") in started]


def settings_not_inherited(started: Sequence[Settings]) -> list[str]:
    """Name what new runs do not take from these. Rivals stay the former ones only beside their runs, or in a search."""
    former = [each.get("method") for each in started if each.get(RIVALS) == "former"]
    return [] if any(name is None or method_of_row(name).has_former_variant for name in former) else [RIVALS]
