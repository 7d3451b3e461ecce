"""Which methods `fit` and `compare` train."""

import logging
from collections.abc import Sequence

from gblend.api.settings.begun_work import started_settings
from gblend.config import TrainConfig
from gblend.config.data_basis import DataBasis
from gblend.data.run_source import modalities_of
from gblend.methods import MethodLike, Online, method_name
from gblend.methods.planning import (
    asks_for_online,
    default_method,
    default_methods,
    repeated_methods,
    with_controls,
)
from gblend.methods.upgrades import begun_defaults, pretrains_by_default
from gblend.recipes import RECIPES, built_in_defaults
from gblend.runs.finished_runs import run_names
from gblend.schemas.run import CONFIG_FILE
from gblend.search.trial_config import TrialConfig
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.documents import read_json
from gblend.storage.files import exists

logger = logging.getLogger(__name__)


def method_to_fit(
    data: str, out: str, config: TrainConfig, schedule: TrialConfig | None, basis: DataBasis | None = None
) -> str:
    """Return the method to train if the user names none."""
    if schedule is not None:
        return schedule.method
    stored = read_json(f"{out}/{CONFIG_FILE}") if exists(f"{out}/{CONFIG_FILE}") else None
    if isinstance(stored, dict) and "method" in stored:
        return str(stored["method"])
    modalities = modalities_of(read_dataset_info(data), config, basis)
    pretrains = pretrains_by_default(started_settings(out, has_multi_label=False))
    return default_method(modalities, config, built_in_defaults(config), pretrains=pretrains)


def methods_to_compare(
    methods: Sequence[MethodLike],
    data: str,
    out: str,
    config: TrainConfig,
    schedule: TrialConfig | None,
    basis: DataBasis | None,
) -> tuple[str, ...]:
    """Return the names of the methods to compare."""
    modalities = modalities_of(read_dataset_info(data), config, basis)
    names = [*map(method_name, methods)] or [
        *default_methods(modalities, config),
        *([schedule.method] if schedule else []),
    ]
    if not methods and len(modalities) > 1:
        names += begun_defaults(run_names(out))
        # A custom recipe may have super-epochs of any length.
        if asks_for_online(config, built_in_defaults(config), names, lengths=config.base_recipe in RECIPES):
            names.append(Online().name)
    names = [*with_controls(names, modalities, config)]
    repeated = repeated_methods(names, modalities, config)
    for name, reason in repeated.items():
        logger.info(f"{name} is left out: {reason}")
    return tuple(name for name in dict.fromkeys(names) if name not in repeated)
