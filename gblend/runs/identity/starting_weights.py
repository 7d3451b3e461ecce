"""Identify a run's initial weights by their contents, because the file at a path may be replaced."""

import logging
from collections.abc import Mapping
from functools import lru_cache
from hashlib import file_digest
from typing import Any

from gblend.config import TrainConfig
from gblend.config.roles import Role, names_with
from gblend.networks.backbones.hub import WEIGHTS, hub_model, local_folder
from gblend.networks.pretrained import readable_path
from gblend.schemas.features import fingerprint_of
from gblend.schemas.run import STATE_DIRECTORY
from gblend.storage.documents import read_json
from gblend.storage.files import Store
from gblend.storage.urls import without_keys

logger = logging.getLogger(__name__)

WEIGHT_CHECKSUMS = "weight_checksums"
"""Key in ``config.json`` and ``search.json``: a checksum for each setting that names weights. It may be missing."""

MODEL_FILES = (".safetensors", ".bin", ".pt", ".pth")

FILE_SETTINGS = names_with(TrainConfig, Role.WEIGHTS)

SOURCE_COPY, ORIGIN_FILE = f"{STATE_DIRECTORY}/source", "origin.json"
"""Where unfinished work has a copy of its source (`gblend.runs.source_copy`), and the file with the source's path."""


def source_path(init: str) -> str:
    """Return the path of a source run, given that path or the path of the run's copy."""
    return read_json(f"{init}/{ORIGIN_FILE}") if init.endswith(f"/{SOURCE_COPY}") else init


def describe_weights(config: TrainConfig) -> dict[str, Any]:
    """Return the entry `WEIGHT_CHECKSUMS` for the weights that can be read now; nothing if there are none."""
    files = {setting: [path] for setting, path in config.model.weight_files().items()}
    encoders = config.model.encoders
    files |= {f"model.encoders.{name}": _model_files(encoders.paths()[name]) for name in encoders.pretrained()}
    if config.init:  # It has the encoders that it names, which may be neither here nor unchanged.
        files = {setting: paths for setting, paths in files.items() if setting in FILE_SETTINGS} | {
            "init": [config.init]
        }
    checksums = []
    for setting, paths in files.items():
        try:
            checksums += [[setting, fingerprint_of([*map(checksum_of_weights, paths)])[:16]]] if paths else []
        except OSError as error:  # A finished run does not need them, and making a model reports the error.
            logger.debug(f"{setting} is not compared by its contents: {error}")
    return {WEIGHT_CHECKSUMS: checksums} if checksums else {}


def _model_files(name: str) -> list[str]:
    """Return the weight files of ``library:MODEL`` in a folder or the hub's cache.

    torchvision's weights never change.
    """
    folder = local_folder(hub_model(name) or name.partition(":")[2], WEIGHTS)
    files = [] if folder is None else sorted(map(str, folder.iterdir()))
    return next(filter(None, ([file for file in files if file.endswith(suffix)] for suffix in MODEL_FILES)), [])


def checksum_of_weights(path: str) -> str:
    """Return the SHA-256 of a file, or of the checkpoint of a run."""
    path = readable_path(path)
    return _checksum_of_version(path, repr(Store(path).info()))  # It has the times or the ETag.


@lru_cache(maxsize=64)
def _checksum_of_version(path: str, _version: str) -> str:
    def digest(fs: Any, name: str) -> str:
        with fs.open(name, "rb") as file:
            return file_digest(file, "sha256").hexdigest()

    return Store(path).request("", digest)


def compare_weights(before: Mapping[str, Any], now: Mapping[str, Any]) -> tuple[list[str], list[str]]:
    """Return the changes of weights at the same path, and the names of the settings that need no further comparison.

    Both arguments are stored settings by dotted name. The same weights at another path are no change.
    """
    old, new = (dict(each.get(WEIGHT_CHECKSUMS, ())) for each in (before, now))
    changes = [
        f"{name}: the weights in {now[name]} have changed since it began"
        for name in new
        if old.get(name, new[name]) != new[name] and before[name] == now[name]
    ]
    same = [
        name
        for name in FILE_SETTINGS
        if (old[name] == new.get(name) if name in old else before.get(name) == without_keys(now.get(name) or ""))
    ]
    return changes, [WEIGHT_CHECKSUMS, *same]
