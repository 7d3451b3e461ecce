"""What the checksums of encoders and recognizers mean that former releases have stored."""

from collections.abc import Sequence
from importlib.metadata import version

from gblend.embedding.speech import SpeechRecogniser
from gblend.networks.backbones.identity import Identity
from gblend.schemas.embedding_source import SpeechSource
from gblend.schemas.upgrades import UNKNOWN


def is_verifiable(checksum: str) -> bool:
    """Whether a stored checksum shows that the code is still the same."""
    return checksum not in UNKNOWN


def may_hide_an_edit(checksum: str, code_sha256: str, *, now: Identity) -> bool:
    """Whether the stored checksums of a model miss some of its custom code, as those up to 0.7.0 do."""
    return not is_verifiable(checksum) or bool(now.code_sha256 and not code_sha256)


def known_defect(recogniser: SpeechRecogniser, source: SpeechSource) -> str:
    """Name the faulty release that has written a text with the weights of this recognizer; empty if none has."""
    weights = None if source.recogniser_former_sha256 else recogniser.weights
    has_lost_words = weights is not None and weights.is_among([source.recogniser_sha256])
    return "an earlier version of gblend, which lost words" if has_lost_words else ""


def remedy_for_other_weights(name: str, stored: Sequence[str]) -> str:
    """Tell how to get a model with the stored checksums."""
    remedy = "put those back"
    if name.startswith("transformers:") and len(stored) == 1:
        remedy += (
            " (gblend 0.2.0 also hashed the names of parameters, so another version of transformers than "
            f"{version('transformers')} may be enough)"
        )
    return remedy
