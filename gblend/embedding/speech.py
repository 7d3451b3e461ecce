"""Speech recognizers by name, which write down the speech in a clip.

transformers:NAME      a Whisper of the Hugging Face hub or a folder, such as ``openai/whisper-small``
module:callable        your own function: samples (n) and their rate in Hz to a list of (start_s, end_s, text)
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice

import numpy as np
import torch

from gblend.config.custom_code import import_callable
from gblend.data.stored_clip import StoredClip
from gblend.embedding.transcript import Audio, Phrase, WindowTranscript
from gblend.embedding.whisper import Whisper
from gblend.errors import InputError
from gblend.networks.backbones.identity import Identity, identify
from gblend.schemas.features import FeatureSpec
from gblend.storage.flac import from_flac

SILENCE = 1e-3
"""Largest level of audio that needs no recognizer: -60 dB."""

WHISPER_DECODING = 2
"""Revision of the rules in `gblend.embedding.whisper`. It is part of a Whisper's checksum, so raise it whenever the
same weights give other transcripts: stored ones are then not mixed with new ones. Revision 1 had the
checksum of the weights alone."""


@dataclass(frozen=True, kw_only=True, slots=True)
class SpeechRecogniser:
    """A speech recognizer."""

    hear: Callable[[Sequence[Audio]], list[WindowTranscript]]
    """Returns the transcripts of some windows, which last up to ``window_s``."""
    sample_rate_hz: int
    """Rate of the audio that it reads."""
    window_s: float
    """Longest audio that it reads at a time."""
    identity: Identity
    """Of the weights together with the decoding rules."""
    weights: Identity | None = None
    """Of the weights alone, which is what versions of gblend that lost words stored."""

    def transcribe(self, waveforms: Sequence[Audio]) -> list[list[Phrase]]:
        """Return the transcript of each waveform. A window begins where the transcript of the one before it ends."""
        phrases: list[list[Phrase]] = [[] for _ in waveforms]
        starts = dict.fromkeys(range(len(waveforms)), 0)
        samples = int(min(self.window_s, 1e6) * self.sample_rate_hz)
        while starts:
            windows = {at: waveforms[at][start : start + samples] for at, start in starts.items()}
            audible = {at: window for at, window in windows.items() if np.abs(window).max(initial=0.0) > SILENCE}
            steps = dict.fromkeys(windows, samples)
            for at, transcript in zip(audible, self.hear(list(audible.values())) if audible else (), strict=True):
                offset_s = starts[at] / self.sample_rate_hz
                phrases[at] += [Phrase(p.start_s + offset_s, p.end_s + offset_s, p.text) for p in transcript.phrases]
                if transcript.resume_s:
                    steps[at] = round(transcript.resume_s * self.sample_rate_hz)
            starts = {at: start + steps[at] for at, start in starts.items() if start + steps[at] < len(waveforms[at])}
        return phrases

    def transcribe_clips(self, clips: Iterable[StoredClip], *, batch_size: int) -> Iterator[list[Phrase] | None]:
        """Yield the speech in every clip, in order; None for a clip without audio."""
        source = iter(clips)
        while batch := list(islice(source, batch_size)):
            heard = [clip for clip in batch if clip.waveform is not None]
            phrases = iter(self.transcribe([from_flac(memoryview(clip.waveform)) for clip in heard]))  # pyright: ignore[reportArgumentType]
            yield from (None if clip.waveform is None else next(phrases) for clip in batch)


def spoken_text(phrases: Sequence[Phrase]) -> str:
    """Return the whole text of some phrases; empty if nobody speaks."""
    return " ".join(phrase.text for phrase in phrases)


def load_recogniser(name: str, features: FeatureSpec, *, device: str, language: str = "") -> SpeechRecogniser:
    """Load a recognizer by its name, and check that the clips have what it reads."""
    library, _, model = name.partition(":")
    if "waveform" not in features.modalities:
        raise InputError(
            "speech is recognized from the modality waveform, which the dataset lacks; add it with `gblend preprocess "
            "--modalities waveform` and the other flags of the first run"
        )
    if not model or library in ("timm", "torchvision", "torchaudio"):
        raise InputError(f"model must be transformers:NAME or module:callable, got {name!r}")
    if library == "transformers":
        recogniser = _load_whisper(name, torch.device(device), language)
        features.waveform.require_rate(recogniser.sample_rate_hz, encoder=name)
        return recogniser
    if language:
        raise InputError(f"language is for models of transformers; {name} is a function of your own: leave it out")
    function = import_callable("model", name, purpose="samples and their rate")
    rate_hz = features.waveform.sample_rate_hz
    return SpeechRecogniser(
        hear=lambda windows: [
            WindowTranscript(phrases=[Phrase(*phrase) for phrase in function(window, rate_hz)]) for window in windows
        ],
        sample_rate_hz=rate_hz,
        window_s=float("inf"),
        identity=identify(function, name),
    )


def _load_whisper(name: str, device: torch.device, language: str) -> SpeechRecogniser:
    whisper = Whisper(name, device=device, language=language)
    return SpeechRecogniser(
        hear=whisper,
        sample_rate_hz=whisper.sample_rate_hz,
        window_s=whisper.window_s,
        identity=whisper.identity.followed_by(str(WHISPER_DECODING)),
        weights=whisper.identity,
    )
