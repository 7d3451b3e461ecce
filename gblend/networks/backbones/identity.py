"""How a dataset or a run recognizes the pre-trained model that it was made with.

Libraries rename, reorder and split parameters between their versions. So a model of transformers is known by the
tensors in its safetensors files, which no version changes, and any other model by the values of its parameters.
"""

import json
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass, replace
from hashlib import sha256
from importlib import import_module
from pathlib import Path

import torch
from torch import Tensor, nn

from gblend.config.code_checksum import checksum_of_code, is_custom_code, require_reloaded
from gblend.config.upgrades import former_checksum_in_datasets
from gblend.networks.backbones.hub import WEIGHTS, cached_revision, local_folder
from gblend.networks.backbones.upgrades import former_checksums


@dataclass(frozen=True, kw_only=True, slots=True)
class Identity:
    """The identity of a loaded model."""

    sha256: str
    """Checksum of its weights, or of the code of a function without weights."""
    code_sha256: str = ""
    """Checksum of its custom code; empty if it has none."""
    revision: str = ""
    """Commit of its repository on the Hugging Face hub; empty if it came from elsewhere."""
    former: Callable[[], tuple[str, ...]] = tuple
    """Returns what earlier releases may have stored as its checksum. It reads all weights again."""

    def is_among(self, checksums: Collection[str]) -> bool:
        """Whether one of some stored checksums is of this model."""
        return self.sha256 in checksums or not {*self.former()}.isdisjoint(checksums)

    def has_code(self, stored_sha256: str) -> bool:
        """Whether a stored checksum of custom code is of this model. Releases up to 0.7.0 stored none."""
        return stored_sha256 in ("", self.code_sha256)

    def followed_by(self, steps: str) -> "Identity":
        """Return the identity of the model together with steps that change its result, given their description."""

        def extend(checksum: str) -> str:
            return sha256(f"{checksum} {steps}".encode()).hexdigest()

        return replace(self, sha256=extend(self.sha256), former=lambda: tuple(map(extend, self.former())))


def identify(network: object, name: str) -> Identity:
    """Return the identity of a model or function with a name such as ``library:MODEL`` or ``module:callable``."""
    if not isinstance(network, nn.Module) or not network.state_dict():
        return identify_code(name)
    library, _, model = name.partition(":")
    folder = local_folder(model, WEIGHTS) if library == "transformers" else None
    if folder is None:
        checksum = _checksum((str(tuple(value.shape)), value) for value in network.state_dict().values())
    else:
        checksum = _checksum(_stored_tensors(folder))
    return Identity(
        sha256=checksum,
        code_sha256=_checksum_of_loaded_code(name),
        revision=cached_revision(name),
        former=lambda: former_checksums(network, checksum, _checksum),
    )


def identify_code(name: str) -> Identity:
    """Return the identity of an imported ``module:callable`` without weights."""
    code, former = _checksum_of_loaded_code(name), former_checksum_in_datasets(name)
    return Identity(sha256=code, code_sha256=code, former=lambda: (former,)) if code else Identity(sha256=former)


def _checksum_of_loaded_code(name: str) -> str:
    if not is_custom_code(name):
        return ""
    require_reloaded(name)
    return checksum_of_code(name)


def checksum_of(network: nn.Module) -> str:
    """Return the SHA-256 of the names and values of all weights and buffers; empty if there are none."""
    state = network.state_dict()
    return _checksum(state.items()) if state else ""


def _stored_tensors(folder: Path) -> Iterator[tuple[str, Tensor]]:
    """Yield the tensors in the safetensors files of a model, in the order of their names."""
    single, index = (folder / name for name in WEIGHTS)
    files = [single.name] if single.exists() else {*json.loads(index.read_text())["weight_map"].values()}
    readers = [import_module("safetensors").safe_open(folder / file, "pt") for file in files]
    by_name = {name: reader for reader in readers for name in reader.keys()}  # noqa: SIM118 - It is no dict.
    return ((name, by_name[name].get_tensor(name)) for name in sorted(by_name))


def _checksum(tensors: Iterable[tuple[str, Tensor]]) -> str:
    digest = sha256()
    for label, value in tensors:
        digest.update(label.encode())
        digest.update(value.cpu().contiguous().reshape(-1).view(torch.uint8).numpy().data)
    return digest.hexdigest()
