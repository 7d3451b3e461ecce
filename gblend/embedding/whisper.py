"""Decode windows of audio with a Whisper of transformers, by the rules of OpenAI's reference implementation.

Decoding is greedy, and a window does not see the text before it, so a transcript depends on its audio alone.

Whisper hallucinates where nobody speaks. OpenAI skips a window if the no-speech token is likely and the decoded text is
not; either sign alone also drops clear speech. That rule keeps confident hallucinations, such as "Thanks for watching!"
in music. They come from the decoder and not from the audio, so they are about as likely after silence. Where the
no-speech token is likely, a text must therefore also be clearly more likely after the audio than after silence.
"""

import logging
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import torch
from torch import Tensor

from gblend.embedding.transcript import Audio, Phrase, WindowTranscript
from gblend.errors import InputError
from gblend.networks.backbones.backbone import no_weights
from gblend.networks.backbones.from_transformers import import_transformers, load_model, quiet_transformers
from gblend.networks.backbones.hub import PROCESSOR, TOKENIZER, from_pretrained
from gblend.networks.backbones.identity import identify

logger = logging.getLogger(__name__)

NO_SPEECH, LOG_PROBABILITY = 0.6, -1.0
"""OpenAI's ``no_speech_threshold``, and its ``logprob_threshold`` for the mean over the decoded tokens."""

EVIDENCE_NATS = 1.0
"""How much the audio must raise the log probability of a doubtful text over silence, per token. With whisper-tiny and
whisper-small, it was at most 0.3 in 12 windows of noise, hum and music, and at least 1.9 for 7 synthetic words whose
no-speech probability was over 0.5."""

TOKENS_PER_S = {"en": 12, "": 40}
"""More than anybody speaks, in English and in any language: a word of Georgian has twenty times the tokens of an
English one. It ends the loops in which the model repeats itself."""

PROMPT_TOKENS = 4
"""Most tokens that come before the text: its start, the language and the task."""

GENERATION = ("generation_config.json",)
"""The file with the special tokens and the languages, which `gblend embed` does not download."""

TIMESTAMP_S = 0.02
"""Time between two timestamp tokens."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Decoded:
    """The decoder's output for one window."""

    prompt: list[int]
    tokens: list[int]
    """Text and timestamps, without the end."""
    log_probability: float
    """Mean over the tokens and the end."""


class Whisper:
    """A loaded Whisper. ``name`` is ``transformers:NAME``; an empty ``language`` is detected in each window."""

    @quiet_transformers()
    def __init__(self, name: str, *, device: torch.device, language: str) -> None:
        transformers, repository = import_transformers(), name.partition(":")[2]
        try:
            model, _ = load_model(repository, lambda config: transformers.AutoModelForSpeechSeq2Seq, GENERATION)
            processor = from_pretrained(transformers.AutoProcessor, repository, PROCESSOR, TOKENIZER)
        except Exception as error:
            raise InputError(no_weights(name, error)) from error
        _require_usable(model, name=name, language=language)
        self._model = model.eval().requires_grad_(False).to(device)
        self._extractor, self._tokenizer = processor.feature_extractor, processor.tokenizer
        is_multilingual = getattr(model.generation_config, "is_multilingual", False)
        self._task = {"language": language or None, "task": "transcribe"} if is_multilingual else {}
        self._tokens_per_s = TOKENS_PER_S["en" if language == "en" or not is_multilingual else ""]
        # In every vocabulary, "no speech" comes before "no timestamps", and the timestamps after it.
        no_timestamps = model.generation_config.no_timestamps_token_id
        self._no_speech, self._first_timestamp = no_timestamps - 1, no_timestamps + 1
        self.sample_rate_hz: int = self._extractor.sampling_rate
        self.window_s = float(self._extractor.chunk_length)
        self.identity = identify(model, name)

        self._silence, (of_silence,) = self._encode([np.zeros(self.sample_rate_hz, np.float32)])
        if of_silence <= NO_SPEECH:
            logger.warning(
                f"{name} does not detect silence (no-speech probability {of_silence:.2f}), so its transcripts keep "
                "words that it hallucinates in noise and music; if some clips have no speech, transcribe with another "
                "model, such as openai/whisper-small"
            )

    @quiet_transformers()
    def __call__(self, windows: Sequence[Audio]) -> list[WindowTranscript]:
        """Return the transcripts of windows of up to ``window_s``."""
        states, no_speech = self._encode(windows)
        lengths_s = [len(window) / self.sample_rate_hz for window in windows]
        transcripts = []
        for row, decoded in enumerate(self._decode(states, max(lengths_s))):
            has_speech = no_speech[row] <= NO_SPEECH or (
                decoded.log_probability > LOG_PROBABILITY and self._evidence(decoded, states[row]) > EVIDENCE_NATS
            )
            transcripts.append(self._transcript(decoded.tokens if has_speech else [], lengths_s[row]))
        return transcripts

    @torch.inference_mode()
    def _encode(self, windows: Sequence[Audio]) -> tuple[Tensor, list[float]]:
        """Return the encoder's states, and the probability of the no-speech token, for each window."""
        model = self._model
        mels = self._extractor(list(windows), sampling_rate=self.sample_rate_hz, return_tensors="pt").input_features
        states = model.get_encoder()(mels.to(model.device)).last_hidden_state
        start = torch.full((len(windows), 1), model.config.decoder_start_token_id, device=model.device)
        logits = model(encoder_outputs=(states,), decoder_input_ids=start).logits[:, 0]
        return states, logits.softmax(dim=-1)[:, self._no_speech].tolist()

    @torch.inference_mode()
    def _decode(self, states: Tensor, longest_s: float) -> list[Decoded]:
        """Decode the encoder's states of some windows."""
        transformers, steps = import_transformers(), list[Tensor]()

        def record(_tokens: Tensor, logits: Tensor) -> Tensor:
            # `output_scores` would keep the whole vocabulary for every step: up to 90 MB a window.
            steps.append(logits.log_softmax(dim=-1).amax(dim=-1))
            return logits

        most_tokens = self._model.config.max_target_positions - PROMPT_TOKENS
        sequences = self._model.generate(
            encoder_outputs=transformers.modeling_outputs.BaseModelOutput(last_hidden_state=states),
            return_timestamps=True,
            force_unique_generate_call=True,
            do_sample=False,
            num_beams=1,
            max_new_tokens=min(most_tokens, int(10 + self._tokens_per_s * longest_s)),
            logits_processor=transformers.LogitsProcessorList([record]),
            **self._task,
        )
        decoded, end = [], self._tokenizer.eos_token_id
        for tokens, log_probabilities in zip(sequences.tolist(), torch.stack(steps, dim=1).tolist(), strict=True):
            start = next(at for at, token in enumerate(tokens) if token >= self._first_timestamp)
            count = [*tokens[start:], end].index(end)
            mean = sum(log_probabilities[: count + 1]) / (count + 1)
            decoded.append(Decoded(prompt=tokens[:start], tokens=tokens[start : start + count], log_probability=mean))
        return decoded

    @torch.inference_mode()
    def _evidence(self, decoded: Decoded, states: Tensor) -> float:
        """Return by how much a token of the text is more likely after the audio than after silence: mean, in nats."""
        tokens = torch.tensor([decoded.prompt + decoded.tokens] * 2, device=states.device)
        both = torch.cat([states[None], self._silence])
        logits = self._model(encoder_outputs=(both,), decoder_input_ids=tokens[:, :-1]).logits
        after_audio, after_silence = logits.log_softmax(dim=-1).gather(2, tokens[:, 1:, None])[..., 0]
        is_text = tokens[0, 1:] < self._tokenizer.eos_token_id  # All special tokens come after the end token.
        return float((after_audio - after_silence)[is_text].sum() / is_text.sum().clamp(min=1))

    def _transcript(self, tokens: list[int], length_s: float) -> WindowTranscript:
        """Return the phrases between the timestamps of a window."""
        first = self._first_timestamp
        finished = count_finished_tokens([token >= first for token in tokens])
        resume_s = None if finished is None else (tokens[finished - 1] - first) * TIMESTAMP_S
        phrases, start_s, words = [], 0.0, []
        for token in [*tokens[:finished], first + round(length_s / TIMESTAMP_S)]:
            if token < first:
                words.append(token)
                continue
            end_s = min((token - first) * TIMESTAMP_S, length_s)
            if text := self._tokenizer.decode(words, skip_special_tokens=True).strip():
                phrases.append(Phrase(round(start_s, 2), round(max(start_s, end_s), 2), text))
            start_s, words = end_s, []
        return WindowTranscript(phrases=phrases, resume_s=resume_s)


def count_finished_tokens(is_timestamp: Sequence[bool]) -> int | None:
    """Return how many tokens come before a phrase that Whisper has begun and not finished; None if there is none.

    Of two timestamps in a row, the first ends a phrase and the second begins one. Only a single timestamp at the end
    means that no more speech follows in the window.

    >>> [count_finished_tokens([c == "T" for c in tokens]) for tokens in ("TwwT", "TwTTwT", "TwwTT", "TwTTww", "Tww")]
    [None, None, 4, 3, None]
    """
    if list(is_timestamp[-2:]) == [False, True]:
        return None
    return max((at for at in range(1, len(is_timestamp)) if is_timestamp[at - 1] and is_timestamp[at]), default=None)


def _require_usable(model: Any, *, name: str, language: str) -> None:
    """Raise `InputError` unless a model is a Whisper that has timestamps and knows the language."""
    if model.config.model_type != "whisper":
        raise InputError(f"{name} is {model.config.model_type}; choose a Whisper, such as openai/whisper-small")
    languages = [token.strip("<|>") for token in getattr(model.generation_config, "lang_to_id", None) or ()]
    if language and language not in languages:
        known = ", ".join(sorted(languages)) or "English alone, for which you leave language out"
        raise InputError(f"{name} does not know the language {language!r}; it knows {known}")
    if getattr(model.generation_config, "no_timestamps_token_id", None) is None:
        raise InputError(
            f"{name} does not say which of its tokens are times; copy generation_config.json from the Whisper that it "
            "was made from"
        )
