"""Where the files of a pre-trained model are: in a folder, in the Hugging Face cache, or on the hub.

A model is a folder, or a repository with an optional revision: ``facebook/dinov2-small@ed25f3a``. The libraries ask the
hub for every file, also for those in the cache, and retry for minutes if it is down. So what the cache has is loaded
from its folder there.
"""

import os
import re
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any

FileNames = Sequence[str]
"""Patterns for the names of a file, of which a model has one."""

CONFIG: FileNames = ("config.json",)
WEIGHTS: FileNames = ("model.safetensors", "model.safetensors.index.json")
PROCESSOR: FileNames = ("*processor_config.json",)
TOKENIZER: FileNames = ("tokenizer.json", "vocab.*", "*.model")

TIMM_PREFIX = re.compile("hf[-_]hub:", re.IGNORECASE)
"""Prefix with which timm itself names models of the hub. A name such as ``timm/resnet18.a1_in1k`` needs none here."""


def split_revision(model: str) -> tuple[str, str | None]:
    """Return the repository or folder of a model, and its revision.

    >>> split_revision("openai/whisper-tiny@169d4a4"), split_revision("openai/whisper-tiny")
    (('openai/whisper-tiny', '169d4a4'), ('openai/whisper-tiny', None))
    """
    repository, _, revision = (model, "", "") if os.path.isdir(model) else model.partition("@")
    return repository, revision or None


def local_folder(model: str, *needs: FileNames) -> Path | None:
    """Return the folder of a model, or its snapshot in the cache if that has the needed files."""
    if os.path.isdir(model):
        return Path(model)
    repository, revision = split_revision(model)
    try:
        find = import_module("huggingface_hub").try_to_load_from_cache
        revision = _full_revision(repository, revision)
        files = [find(repository, name, revision=revision) for name in (*CONFIG, *WEIGHTS)]
    except (ImportError, ValueError):  # The library that loads the model reports what is missing or invalid.
        return None
    folder = next((Path(file).parent for file in files if isinstance(file, str)), None)
    if folder is None or not all(any(file for pattern in names for file in folder.glob(pattern)) for names in needs):
        return None
    return folder


def _full_revision(repository: str, revision: str | None) -> str | None:
    """Return the only cached commit that begins with a short hash. Otherwise only the hub could resolve it."""
    root = Path(import_module("huggingface_hub.constants").HF_HUB_CACHE, f"models--{repository.replace('/', '--')}")
    if revision is None or not re.fullmatch("[0-9a-f]{5,39}", revision) or (root / "refs" / revision).exists():
        return revision
    commits = [folder.name for folder in root.glob(f"snapshots/{revision}*")]
    return commits[0] if len(commits) == 1 else revision


def _converted_files(model: str, *needs: FileNames) -> list[Path]:
    """Return the cached files of a model that has only pickled weights, with those that the hub has converted.

    Transformers takes the safetensors of a pull request for these, and nothing else of it. A pull request that somebody
    has loaded for its own sake also has its configuration in the cache.
    """
    folder = local_folder(model, CONFIG, *(names for names in needs if names != WEIGHTS))
    if folder is None or WEIGHTS not in needs or folder != local_folder(split_revision(model)[0]):
        return []
    requests = (folder.with_name(ref.read_text().strip()) for ref in folder.parents[1].glob("refs/refs/pr/*"))
    converted = [
        each for each in requests if any((each / name).exists() for name in WEIGHTS) and not (each / CONFIG[0]).exists()
    ]
    return [*folder.iterdir(), *converted[0].glob("*.safetensors*")] if len(converted) == 1 else []


def hub_model(name: str) -> str:
    """Return the repository of an encoder, ``library:MODEL``, with its revision; empty if it is not on the hub.

    >>> hub_model("timm:resnet18.a1_in1k@491b427"), hub_model("torchvision:resnet18")
    ('timm/resnet18.a1_in1k@491b427', '')
    """
    library, _, model = name.partition(":")
    if library not in ("timm", "transformers") or os.path.isdir(model):
        return ""
    if library == "transformers" or "/" in model:
        return TIMM_PREFIX.sub("", model)
    architecture, at, revision = model.partition("@")
    try:
        config = import_module("timm").models.get_pretrained_cfg(architecture)
    except (ImportError, RuntimeError):  # Loading the model reports what is missing or unknown.
        return ""
    return config.hf_hub_id + at + revision if config and config.hf_hub_id and not config.hf_hub_filename else ""


def cached_revision(name: str) -> str:
    """Return the commit of an encoder's weights in the cache; empty if it is not on the hub, or not in the cache."""
    model = hub_model(name)
    folder = local_folder(model, WEIGHTS) if model else None
    return "" if folder is None else folder.name


def from_pretrained(kind: Any, model: str, *needs: FileNames, **options: Any) -> Any:
    """Call ``kind.from_pretrained`` of transformers, without network if the cache has the needed files."""
    repository, revision = split_revision(model)
    if not os.path.isdir(model) and (folder := local_folder(model, *needs)) is not None:
        with suppress(OSError):  # A download was interrupted, and the hub has the other files.
            return kind.from_pretrained(str(folder), trust_remote_code=False, **options)
    elif not os.path.isdir(model) and (files := _converted_files(model, *needs)):
        with tempfile.TemporaryDirectory() as joined, suppress(OSError):
            for file in files:
                Path(joined, file.name).symlink_to(file.absolute())
            return kind.from_pretrained(joined, trust_remote_code=False, **options)
    return kind.from_pretrained(repository, revision=revision or "main", trust_remote_code=False, **options)
