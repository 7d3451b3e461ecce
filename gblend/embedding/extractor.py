"""`Extractor`: custom code that computes a modality from the stored clips."""

from abc import ABC, abstractmethod
from dataclasses import replace
from hashlib import sha256
from typing import Any, ClassVar

import numpy as np
import torch

from gblend.config.custom_code import import_instance, import_object, parse_keywords, require_importable
from gblend.data.decoded_clip import Clip
from gblend.errors import InputError
from gblend.networks.backbones.identity import Identity, identify_code
from gblend.schemas.checks import require_one_of
from gblend.schemas.features import STORED_MODALITIES, StoredModality

LIBRARIES = ("timm", "torchvision", "transformers", "torchaudio")
"""Prefixes of the names of pre-trained encoders."""

MOTION = "gblend.embedding.motion:Motion"
"""The built-in extractor."""

RUN_ENCODER = "gblend.runs.run_encoder:RunEncoder("
"""Start of the name of the encoder of a run (`gblend.embedding.clip_encoder.WindowExtractor`)."""


class Extractor(ABC):
    """Computes a tensor from one stored modality of a clip. `Dataset.extract` stores the tensors as a new modality.

    A run on that modality calls the extractor again for the files that it predicts. Hyperparameters are the fields of a
    dataclass. They and the code identify the modality, so a change of either is noticed.
    """

    reads: ClassVar[StoredModality]
    """The modality that it needs: ``rgb``, ``flow``, ``logmel`` or ``waveform``. Clips without it are skipped."""

    def setup(self, device: torch.device) -> None:  # noqa: B027 - Most extractors need none.
        """Load models. Every process calls this once, before its first clip."""

    @abstractmethod
    def __call__(self, clip: Clip) -> Any:
        """Return an array or a tensor: (channels), or (time, channels) with any length. None: the clip lacks it."""


def run_of(name: str) -> dict[str, str]:
    """Return the ``run`` that an encoder is from, and what it ``reads``; nothing for any other encoder."""
    return parse_keywords(name.removeprefix(RUN_ENCODER)) if name.startswith(RUN_ENCODER) else {}


def is_extractor(name: str) -> bool:
    """Return whether the name of an encoder is that of an `Extractor`. Custom code is imported."""
    library, _, attribute = name.partition(":")
    if library in LIBRARIES or not attribute:
        return False
    value = import_object("encoder", name.partition("(")[0])
    return isinstance(value, Extractor) or (isinstance(value, type) and issubclass(value, Extractor))


def import_extractor(name: str) -> Extractor:
    """Import an extractor by its name, ``module:Class``."""
    require_importable(name, setting="extractor")
    extractor = import_instance("extractor", name, Extractor)
    require_one_of(f"extractor {name}: reads", getattr(extractor, "reads", None), STORED_MODALITIES)
    return extractor


def identify_extractor(name: str) -> Identity:
    """Return the identity of an imported extractor: its code and its arguments.

    The built-in one is known by its name, so that stored models outlive changes to gblend's source.
    """
    if name == MOTION:
        return Identity(sha256=sha256(name.encode()).hexdigest())

    def with_arguments(checksum: str) -> str:
        return sha256(f"{checksum}{name.partition(':')[2]}".encode()).hexdigest()

    code = identify_code(name)
    return replace(code, sha256=with_arguments(code.sha256), former=lambda: tuple(map(with_arguments, code.former())))


def extract(extractor: Extractor, clip: Clip, *, name: str) -> np.ndarray | None:
    """Call an extractor, and check its result. ``name`` is for errors."""
    if getattr(clip, extractor.reads) is None:
        return None
    with torch.no_grad():
        values = extractor(clip)
    if values is None:
        return None
    try:
        array = np.array(values.float().cpu().numpy() if isinstance(values, torch.Tensor) else values, np.float32)
    except (TypeError, ValueError):
        raise InputError(f"extractor {name} must return an array of numbers, got {type(values).__name__}") from None
    if array.ndim == 0 or array.size == 0 or not np.isfinite(array).all():
        raise InputError(
            f"extractor {name} must return finite numbers of the shape (channels) or (time, channels), or None; got "
            f"{np.count_nonzero(np.isfinite(array))} finite ones in the shape {array.shape}"
        )
    return array
