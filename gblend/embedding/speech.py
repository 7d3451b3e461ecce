"""Speech recognisers by name, which write down what is said in a clip.

    transformers:NAME      a Whisper of the Hugging Face hub or a folder, such as ``openai/whisper-small``
    module:callable        your own function: samples (n) and their rate in Hz to a list of (start_s, end_s, text)

Whisper invents words where nobody speaks, such as "Thank you." in music. It also says how likely it is that nobody
does. We measured that with whisper-tiny on 20 sounds of silence, noise, hum and synthetic music. It invents words in
all of them; in 9 with its usual rule, which also looks at the mean log probability of the words; and in none with
`NO_SPEECH`, which keeps all of 17 synthetic sentences, half of them in noise or music. whisper-small agrees.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any

import numpy as np
import torch
from jaxtyping import Float32

from gblend.config.settings import import_callable
from gblend.data.stored_clip import StoredClip
from gblend.networks.backbones.backbone import checksum_of, no_weights
from gblend.networks.backbones.from_transformers import import_transformers, load_model
from gblend.schemas.features import FeatureSpec
from gblend.storage.flac import from_flac

NO_SPEECH = 0.5
"""Probability that nobody speaks from which a window has no words."""

SILENCE = 1e-3
"""Largest level of a sound that needs no recogniser: -60 dB."""

TOKENS_PER_S = {"en": 12, "": 40}
"""More than anybody says, in English and in any language: a word of Georgian has twenty times the tokens of an English
one. It ends the loops in which the model repeats itself."""

PROMPT_TOKENS = 4
"""Most tokens that come before the text: its start, the language and the task."""

Sound = Float32[np.ndarray, " _"]
"""Samples from -1 to 1. Those of a batch may have different lengths."""


@dataclass(frozen=True, slots=True)
class Phrase:
    """Something that is said."""

    start_s: float
    end_s: float
    text: str


@dataclass(frozen=True, kw_only=True, slots=True)
class SpeechRecogniser:
    """A speech recogniser."""

    hear: Callable[[Sequence[Sound]], list[list[Phrase]]]
    """Returns the phrases in each of some sounds, which last up to ``window_s``."""
    sample_rate_hz: int
    """Rate of the sound that it reads."""
    window_s: float
    """Longest sound that it reads at a time."""
    checksum: str
    """SHA-256 of the weights, or of the code of a function without weights."""

    def transcribe(self, sounds: Sequence[Sound]) -> list[list[Phrase]]:
        """Return what is said in each sound.

        Long sounds are read in windows. The last phrase of a window may be cut, so the next window begins with it.
        """
        phrases: list[list[Phrase]] = [[] for _ in sounds]
        starts = {at: 0 for at, sound in enumerate(sounds) if np.abs(sound).max(initial=0.0) > SILENCE}
        samples = int(min(self.window_s, 1e6) * self.sample_rate_hz)
        while starts:
            windows = [sounds[at][start : start + samples] for at, start in starts.items()]
            following = {}
            for (at, start), said in zip(starts.items(), self.hear(windows), strict=True):
                end = start + samples
                if end < len(sounds[at]):
                    if len(said) > 1:
                        end = start + max(self.sample_rate_hz, int(said.pop().start_s * self.sample_rate_hz))
                    following[at] = end
                offset_s = start / self.sample_rate_hz
                phrases[at] += [Phrase(p.start_s + offset_s, p.end_s + offset_s, p.text) for p in said]
            starts = following
        return phrases

    def transcribe_clips(self, clips: Iterable[StoredClip], *, batch_size: int) -> Iterator[list[Phrase] | None]:
        """Yield what is said in every clip, in order; None for a clip without sound."""
        source = iter(clips)
        while batch := list(islice(source, batch_size)):
            heard = [clip for clip in batch if clip.waveform is not None]
            phrases = iter(self.transcribe([from_flac(memoryview(clip.waveform)) for clip in heard]))  # pyright: ignore[reportArgumentType]
            yield from (None if clip.waveform is None else next(phrases) for clip in batch)


def spoken_text(phrases: Sequence[Phrase]) -> str:
    """Return the whole text of some phrases; empty if nobody speaks."""
    return " ".join(phrase.text for phrase in phrases)


def load_recogniser(name: str, features: FeatureSpec, *, device: str, language: str = "") -> SpeechRecogniser:
    """Load a recogniser by its name, and check that the clips have what it reads."""
    library, _, model = name.partition(":")
    if "waveform" not in features.modalities:
        raise ValueError(
            "speech is recognised from the modality waveform, which the dataset lacks; add it with `gblend preprocess "
            "--modalities waveform` and the other flags of the first run"
        )
    if not model or library in ("timm", "torchvision", "torchaudio"):
        raise ValueError(f"model must be transformers:NAME or module:callable, got {name!r}")
    if library == "transformers":
        recogniser = _load_whisper(name, model, torch.device(device), language)
        features.waveform.require_rate(recogniser.sample_rate_hz, encoder=name)
        return recogniser
    if language:
        raise ValueError(f"language is for models of transformers; {name} is a function of your own: leave it out")
    function = import_callable("model", name, purpose="samples and their rate")
    rate_hz = features.waveform.sample_rate_hz
    return SpeechRecogniser(
        hear=lambda sounds: [[Phrase(*phrase) for phrase in function(sound, rate_hz)] for sound in sounds],
        sample_rate_hz=rate_hz,
        window_s=float("inf"),
        checksum=checksum_of(function, name),
    )


def _load_whisper(name: str, model: str, device: torch.device, language: str) -> SpeechRecogniser:
    transformers = import_transformers()
    try:
        network, _ = load_model(model, lambda config: transformers.AutoModelForSpeechSeq2Seq)
        processor = transformers.AutoProcessor.from_pretrained(model, trust_remote_code=False)
    except Exception as error:
        raise ValueError(no_weights(name, error)) from error
    if network.config.model_type != "whisper":
        raise ValueError(f"{name} is {network.config.model_type}; choose a Whisper, such as openai/whisper-small")
    network = network.eval().requires_grad_(False).to(device)
    settings, extractor, tokenizer = network.generation_config, processor.feature_extractor, processor.tokenizer
    languages = [token.strip("<|>") for token in getattr(settings, "lang_to_id", None) or ()]
    if language and language not in languages:
        known = ", ".join(sorted(languages)) or "English alone, for which you leave language out"
        raise ValueError(f"{name} does not know the language {language!r}; it knows {known}")
    if getattr(settings, "no_timestamps_token_id", None) is None:
        raise ValueError(
            f"{name} does not say which of its tokens are times; copy generation_config.json from the Whisper that it "
            "was made from"
        )
    is_multilingual = getattr(settings, "is_multilingual", False)
    options = {"language": language or None, "task": "transcribe"} if is_multilingual else {}
    tokens_per_s = TOKENS_PER_S["en" if language == "en" or not is_multilingual else ""]
    most_tokens = network.config.max_target_positions - PROMPT_TOKENS
    first_time = settings.no_timestamps_token_id + 1
    rate_hz = extractor.sampling_rate

    def hear(sounds: Sequence[Sound]) -> list[list[Phrase]]:
        inputs = extractor(list(sounds), sampling_rate=rate_hz, return_tensors="pt").input_features.to(device)
        with torch.inference_mode():
            states = network.get_encoder()(inputs).last_hidden_state
            start = torch.full((len(sounds), 1), network.config.decoder_start_token_id, device=device)
            logits = network(encoder_outputs=(states,), decoder_input_ids=start).logits[:, 0]
            # The token before that of "no timestamps" stands for "no speech".
            speaks = logits.softmax(dim=-1)[:, settings.no_timestamps_token_id - 1] < NO_SPEECH
            if not speaks.any():
                return [[] for _ in sounds]
            longest_s = max(len(sound) for sound in sounds) / rate_hz
            tokens = network.generate(
                encoder_outputs=transformers.modeling_outputs.BaseModelOutput(last_hidden_state=states[speaks]),
                return_timestamps=True,
                force_unique_generate_call=True,
                do_sample=False,
                num_beams=1,
                max_new_tokens=min(most_tokens, int(10 + tokens_per_s * longest_s)),
                **options,
            )
        said = iter(tokens.tolist())
        return [
            _phrases(next(said), tokenizer, first_time=first_time, length_s=len(sound) / rate_hz) if has_words else []
            for sound, has_words in zip(sounds, speaks.tolist(), strict=True)
        ]

    return SpeechRecogniser(
        hear=hear, sample_rate_hz=rate_hz, window_s=float(extractor.chunk_length), checksum=checksum_of(network)
    )


def _phrases(tokens: Sequence[int], tokenizer: Any, *, first_time: int, length_s: float) -> list[Phrase]:
    """Return the phrases between the times in Whisper's answer. These are tokens for every 20 ms."""
    phrases, start_s, words = [], 0.0, []
    for token in [*tokens, first_time + round(length_s / 0.02)]:
        if token < first_time:
            words.append(token)
            continue
        end_s = min((token - first_time) * 0.02, length_s)
        if text := tokenizer.decode(words, skip_special_tokens=True).strip():
            phrases.append(Phrase(round(start_s, 2), round(max(start_s, end_s), 2), text))
        start_s, words = end_s, []
    return phrases
