"""A run directory, or a ``config.json``, as a recipe."""

import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from gblend.config.automatic_rules import HARDLY_TRAINED
from gblend.config.settings_file import SettingsFile, read_settings_file
from gblend.config.train_config import TrainConfig
from gblend.config.versions import BASE_RECIPE, VERSION, VERSION_KEY, rules_to_repeat, upgrade_settings
from gblend.errors import InputError
from gblend.schemas.checks import require
from gblend.schemas.run import CONFIG_FILE, HISTORY_FILE, INPUTS_FILE
from gblend.storage.documents import read_object
from gblend.storage.files import exists
from gblend.storage.paths import absolute

OF_ONE_RUN = (
    *("data", "data_fingerprint", "annotations", "annotations_file"),
    *("weight_checksums", "code", "method_code", "transform_code", VERSION_KEY),
)
"""Entries of ``config.json`` that describe the inputs of its run. A new run has its own."""

YAML_SUFFIXES = (".yaml", ".yml")


@dataclass(frozen=True, kw_only=True, slots=True)
class StoredRecipe:
    """The contents of a ``config.json``. Called, it returns the configuration, as any recipe does."""

    config: TrainConfig
    method: str | None
    seed: int | None
    is_of_run: bool = False
    """Whether a run has written the file, or its original."""
    repeated_keys: tuple[str, ...] = ()
    """Those of `SettingsFile`."""

    def __call__(self) -> TrainConfig:
        """Return the configuration."""
        return self.config


def is_stored_recipe(name: str) -> bool:
    """Whether the name of a recipe that is not built in is a path or a URL, and not ``module:function``."""
    return "/" in name or name.endswith((".json", *YAML_SUFFIXES)) or os.path.exists(name)


def read_recipe(path: str, recipes: Mapping[str, Callable[[], TrainConfig]]) -> StoredRecipe:
    """Read and check the settings in a JSON file, or in a run's ``config.json``.

    No custom code is imported. A setting that the file lacks has the value of its ``base_recipe`` among ``recipes``.
    """
    if path.lower().endswith(YAML_SUFFIXES) and not exists(f"{absolute(path)}/{CONFIG_FILE}"):
        raise InputError(f"{path} is YAML, which gblend does not read; write the settings as JSON, in a file NAME.json")
    file = absolute(path) if path.endswith(".json") else f"{absolute(path)}/{CONFIG_FILE}"
    if not exists(file):
        raise InputError(f"there is no recipe {file}; give a run directory, or its {CONFIG_FILE}")
    content = SettingsFile(values=read_object(file)) if _is_in_run(file) else read_settings_file(file)
    stored = content.values
    try:
        require(isinstance(stored.get("blend", {}), dict), "blend", "a section of settings", repr(stored.get("blend")))
        # Only files of earlier releases lack a version and have a fingerprint.
        is_of_run = "data_fingerprint" in stored
        versioned = stored if is_of_run else {VERSION_KEY: VERSION, **stored}
        settings = upgrade_settings(versioned, has_multi_label=True)
        method = settings.pop("method", None)
        seed = settings.pop("seed", None)
        base = str(settings[BASE_RECIPE])
        require(isinstance(method, str | None), "method", "the name of a method", repr(method))
        require(seed is None or type(seed) is int, "seed", "a whole number", repr(seed))
        # What an earlier release lacked had the default of its field. Since version 5, the upgrade names those.
        start = recipes[base]() if base in recipes and settings[VERSION_KEY] >= 5 else TrainConfig(name="")
        changes = {name: value for name, value in settings.items() if name not in OF_ONE_RUN}
        changes |= rules_to_repeat(versioned)
        if not is_of_run and stored.get("predict_by") == "fused" and HARDLY_TRAINED not in stored:
            changes[HARDLY_TRAINED] = "kept"
        return StoredRecipe(
            config=start.with_settings(changes),
            method=method,
            seed=seed,
            is_of_run=is_of_run,
            repeated_keys=content.repeated_keys,
        )
    except InputError as error:
        raise InputError(f"{file}: {error}") from None


def _is_in_run(file: str) -> bool:
    """Whether a file is the one that gblend has written into a run directory. A copy of it is the user's."""
    directory, _, name = file.rpartition("/")
    return name == CONFIG_FILE and any(exists(f"{directory}/{other}") for other in (INPUTS_FILE, HISTORY_FILE))
