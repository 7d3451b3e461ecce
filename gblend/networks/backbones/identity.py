"""How a dataset or a run recognizes the pre-trained model that it was made with.

Libraries rename, reorder and split parameters between their versions. So a model of transformers is known by the
tensors in its safetensors files, which no version changes, and any other model by the values of its parameters.

Releases up to 0.2.0 hashed the names of the parameters together with their values. `Identity.former` computes these
checksums, with each set of names that the parameters may have had.
"""

import json
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from hashlib import sha256
from importlib import import_module
from pathlib import Path

import torch
from torch import Tensor, nn

from gblend.config.code_checksum import checksum_of_code
from gblend.networks.backbones.hub import WEIGHTS, cached_revision, local_folder
from gblend.networks.backbones.parameter_names import in_former_order, published_names

FORMER_OF_PRESETS: Mapping[str, tuple[str, ...]] = {
    # facebook/dinov2-small, with transformers up to 5.17 and from 5.18 on
    "3a697b872089933d345fd71087af86e85ff31886cf1e2654763dc1884ef2af27": (
        "43a683f23870ad9184beba78882b8a25f471619f27e3d60b9fb6474df0982a1c",
        "edc7d24e6fb381c434b2d4faed7b48d49a6989434a406defd5025b924022f36a",
    ),
    # the encoder of openai/whisper-tiny
    "dfc55edbac05fe0230ae9177d8d93fd9152bef267ba15fe0afe3fcd2e032613d": (
        "76dad0bff1cd8aa4e0d1185005ab830385d27724fc753270ce25e5986c33a7f1",
    ),
}
"""Checksums that 0.2.0 stored for the default encoders of `auto`, by today's. They outlast later renamings."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Identity:
    """The identity of a loaded model."""

    sha256: str
    """Checksum of its weights, or of the code of a function without weights."""
    revision: str = ""
    """Commit of its repository on the Hugging Face hub; empty if it came from elsewhere."""
    former: Callable[[], tuple[str, ...]] = tuple
    """Returns what earlier releases may have stored as its checksum. It reads all weights again."""

    def is_among(self, checksums: Collection[str]) -> bool:
        """Whether one of some stored checksums is of this model."""
        return self.sha256 in checksums or not {*self.former()}.isdisjoint(checksums)

    def followed_by(self, steps: str) -> "Identity":
        """Return the identity of the model together with steps that change its result, given their description."""

        def extend(checksum: str) -> str:
            return sha256(f"{checksum} {steps}".encode()).hexdigest()

        return replace(self, sha256=extend(self.sha256), former=lambda: tuple(map(extend, self.former())))


def identify(network: object, name: str) -> Identity:
    """Return the identity of a model or function with a name such as ``library:MODEL`` or ``module:callable``."""
    if not isinstance(network, nn.Module) or not network.state_dict():
        return Identity(sha256=checksum_of_code(name))
    library, _, model = name.partition(":")
    folder = local_folder(model, WEIGHTS) if library == "transformers" else None
    if folder is None:
        checksum = _checksum((str(tuple(value.shape)), value) for value in network.state_dict().values())
    else:
        checksum = _checksum(_stored_tensors(folder))
    return Identity(
        sha256=checksum,
        revision=cached_revision(name),
        former=lambda: tuple(sorted({*_former_checksums(network), *FORMER_OF_PRESETS.get(checksum, ())})),
    )


def checksum_of(network: nn.Module) -> str:
    """Return the SHA-256 of the names and values of all weights and buffers; empty if there are none."""
    state = network.state_dict()
    return _checksum(state.items()) if state else ""


def _former_checksums(network: nn.Module) -> Iterator[str]:
    """Yield `checksum_of` a model with today's names of its parameters, and with those before a renaming."""
    renamed = published_names(network)
    state = {renamed.get(name, name): value for name, value in network.state_dict().items()}
    yield checksum_of(network)
    for names in {tuple(state), tuple(in_former_order(state))} if renamed else ():
        yield _checksum((name, state[name]) for name in names)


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
