"""Load the encoder that made a stored modality, and refuse one with other weights."""

import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import TypeVar

import numpy as np

from gblend.data.stored_clip import StoredClip
from gblend.embedding.clip_encoder import ClipEncoder, load_clip_encoder, load_clip_text_encoder
from gblend.embedding.speech import SpeechRecogniser, load_recogniser, spoken_text
from gblend.embedding.upgrades import is_verifiable, known_defect, remedy_for_other_weights
from gblend.errors import InputError
from gblend.networks.backbones.hub import cached_revision, split_revision
from gblend.networks.backbones.identity import Identity
from gblend.schemas.embedding_source import EmbeddingSource
from gblend.schemas.features import FeatureSpec

logger = logging.getLogger(__name__)

Model = TypeVar("Model", ClipEncoder, SpeechRecogniser)


def load_stored_encoder(
    source: EmbeddingSource, features: FeatureSpec, *, modality: str, device: str, threads: int = 1
) -> ClipEncoder:
    """Load the encoder that made a modality. If it read a transcript, the speech recognizer comes first.

    ``threads`` decode and scale frames while it computes.
    """

    def load(name: str) -> ClipEncoder:
        if source.column:
            return load_clip_text_encoder(name, device=device, stored=source.checksums)
        return load_clip_encoder(
            name, source.features_read(features), device=device, fps=source.fps, options=source.options, threads=threads
        )

    encoder, is_same = _load_revision(load, source.encoder, source.revision, source.checksums)
    remedy = f"or replace {modality!r} with `gblend embed --on-change redo` and train again"
    if not encoder.identity.has_code(source.code_sha256):
        raise InputError(f"{source.encoder} was edited since it made {modality!r}; undo the edit, {remedy}")
    if not is_same:
        difference = _difference(source.encoder, encoder.identity, source.checksums, f"made {modality!r}")
        raise InputError(f"{difference}, {remedy}")
    if not source.recogniser:
        return encoder
    recogniser = _load_recogniser(source, features, device)

    def encode(clips: Iterable[StoredClip]) -> Iterator[np.ndarray | None]:
        phrases = recogniser.transcribe_clips(clips, batch_size=1)
        return encoder.encode(None if transcript is None else spoken_text(transcript) for transcript in phrases)

    return replace(encoder, reads="waveform", encode=encode, of_no_speech=next(encoder.encode([spoken_text([])])))


def _load_recogniser(source: EmbeddingSource, features: FeatureSpec, device: str) -> SpeechRecogniser:
    recogniser, is_same = _load_revision(
        lambda name: load_recogniser(name, features, device=device, language=source.language),
        source.recogniser,
        source.recogniser_revision,
        source.recogniser_checksums,
    )
    did = f"wrote {source.column!r}"
    remedy = "or run `gblend transcribe` and `gblend embed` with --on-change redo and train again"
    if not recogniser.identity.has_code(source.recogniser_code_sha256):
        raise InputError(f"{source.recogniser} was edited since it {did}; undo the edit, {remedy}")
    if is_same:
        return recogniser
    if not (writer := known_defect(recogniser, source)):
        difference = _difference(source.recogniser, recogniser.identity, source.recogniser_checksums, did)
        raise InputError(f"{difference}, {remedy}")
    logger.warning(
        f"the run was trained on transcripts ({source.column!r}) of {writer}, and now gets corrected ones, so "
        "predictions may differ; to train on those, run `gblend transcribe` and `gblend embed` with --on-change redo"
    )
    return recogniser


def _load_revision(
    load: Callable[[str], Model], name: str, revision: str, checksums: Sequence[str]
) -> tuple[Model, bool]:
    """Load a model at its stored revision, and tell whether it has the stored weights.

    If the cache has only another revision, that is tried first, because most commits change only the model card.
    """
    library, _, model = name.partition(":")
    pinned = f"{library}:{split_revision(model)[0]}@{revision}" if revision else name
    has_only_other = pinned != name and not cached_revision(pinned) and cached_revision(name)
    if has_only_other and (other := load(name)).identity.is_among(checksums):
        return other, True
    loaded = load(pinned)
    return loaded, not is_verifiable(checksums[0]) or loaded.identity.is_among(checksums)


def _difference(name: str, identity: Identity, stored: Sequence[str], did: str) -> str:
    """Describe that a model has other weights, and how to get the former ones."""
    now, then, remedy = identity.sha256[:12], stored[0][:12], remedy_for_other_weights(name, stored)
    return f"{name} has other weights or code (SHA-256 {now}) than when it {did} ({then}); {remedy}"
