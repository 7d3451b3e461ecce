"""The settings with which the run, comparison or search in a directory has begun."""

from typing import Any

from gblend.config import TrainConfig
from gblend.config.data_basis import DataBasis
from gblend.config.settings import flatten_settings
from gblend.config.versions import VERSION_KEY, upgrade_settings
from gblend.methods.own_settings import own_names
from gblend.methods.upgrades import settings_not_inherited
from gblend.runs.identity.begun_basis import find_basis
from gblend.schemas.run import CONFIG_FILE
from gblend.search.trial_config import SEARCH_FILE
from gblend.storage.documents import read_object
from gblend.storage.files import exists, list_directory


def stored_settings(out: str) -> list[dict[str, Any]]:
    """Return the stored settings of every run, or of the search, in a directory."""
    return [read_object(file) for file in _settings_files(out)]


def _settings_files(out: str) -> list[str]:
    base = out.rstrip("/")
    folders = (f"{base}/runs", f"{base}/probes")  # A run begins with those that it builds on.
    runs = (f"{folder}/{name}/{CONFIG_FILE}" for folder in folders for name in list_directory(folder))
    return [file for file in (f"{base}/{CONFIG_FILE}", f"{base}/{SEARCH_FILE}", *runs) if exists(file)]


def started_basis(out: str, data: str, config: TrainConfig) -> DataBasis | None:
    """Return how the work in a directory reads its dataset; None if the dataset or the modalities are others now.

    Each fold has its own fingerprint, and so have runs that were added after a correction of the labels.
    """
    tried = set[str]()
    for file in _settings_files(out):
        stored = read_object(file)
        has_same_modalities = not config.modalities or {*config.modalities} == {*stored.get("modalities", ())}
        if has_same_modalities and (fingerprint := stored.get("data_fingerprint")) and fingerprint not in tried:
            tried.add(fingerprint)
            if basis := find_basis(file.rpartition("/")[0], stored, data, annotations_file=config.annotations_file):
                return basis
    return None


def started_settings(out: str, *, has_multi_label: bool) -> dict[str, Any]:
    """Return the settings, by dotted name, of the run, comparison or search that has started in a directory, if any."""
    stored = stored_settings(out)
    started = [flatten_settings(upgrade_settings(each, has_multi_label=has_multi_label)) for each in stored]
    # A later version may have added runs, and a method may have settings of its own.
    first = min(
        started, key=lambda settings: (settings[VERSION_KEY], bool(own_names(settings.get("method", "")))), default={}
    )
    own = [*own_names(first.get("method", "")), *settings_not_inherited(started)]
    return {name: value for name, value in first.items() if name not in own}
