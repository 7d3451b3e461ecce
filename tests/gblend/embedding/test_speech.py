"""Speech recognizers: windows, and what Whisper writes down where nobody speaks."""

import importlib
import shutil
import subprocess
import sys
from dataclasses import replace

import av
import numpy as np
import pytest
import torch

from gblend.embedding.speech import SpeechRecogniser, load_recogniser
from gblend.embedding.transcript import Phrase, WindowTranscript
from gblend.networks.backbones.from_transformers import load_model
from gblend.networks.backbones.identity import Identity
from gblend.schemas import FeatureSpec
from gblend.schemas.embedding_source import SpeechSource

WHISPER = "transformers:openai/whisper-tiny"
RATE_HZ = 16_000


def test_a_phrase_that_a_window_cuts_is_heard_whole_in_the_next():
    """Words of 0.7 s follow each other; each sample of a word has its number. A window has 2 s."""
    audio = np.repeat(np.arange(1, 9), 7).astype(np.float32)  # 10 samples a second

    def hear(windows):
        return [transcript_of(window) for window in windows]

    def transcript_of(window):
        words, starts, lengths = np.unique(window, return_index=True, return_counts=True)
        whole = [Phrase(at / 10, (at + 7) / 10, f"{word:.0f}" * 7) for word, at in zip(words, starts, strict=True)]
        if lengths[-1] == 7:
            return WindowTranscript(phrases=whole)
        return WindowTranscript(phrases=whole[:-1], resume_s=starts[-1] / 10)

    recogniser = SpeechRecogniser(hear=hear, sample_rate_hz=10, window_s=2.0, identity=Identity(sha256=""))
    long, quiet, short = recogniser.transcribe([audio, 0 * audio, audio[:7]])
    assert [phrase.text for phrase in long] == [f"{word}" * 7 for word in range(1, 9)]
    np.testing.assert_allclose([phrase.start_s for phrase in long], 0.7 * np.arange(8), atol=1e-6)
    assert (quiet, [phrase.text for phrase in short]) == ([], ["1111111"])


def speak(path, text):
    subprocess.run(["espeak-ng", "-v", "en-us", "-w", str(path), text], check=True)
    with av.open(str(path)) as file:
        resampler = av.AudioResampler(format="flt", layout="mono", rate=RATE_HZ)
        parts = [part.to_ndarray()[0] for frame in file.decode(audio=0) for part in resampler.resample(frame)]
    return np.concatenate(parts)


def music(seed):
    """Chords of a plucked string, and a drum."""
    random, time_s = np.random.default_rng(seed), np.arange(RATE_HZ) / RATE_HZ / 2
    chords = []
    for _ in range(6):
        hz = random.uniform(110, 330) * 2 ** (np.array([[0], [4], [7]]) / 12)
        chords.append(np.exp(-4 * time_s) * (np.sin(2 * np.pi * hz * time_s).sum(axis=0) + random.normal(size=RATE_HZ)))
    return (0.1 * np.concatenate(chords)).astype(np.float32)


def over_noise(speech_at, *, length_s, level):
    """Return white noise with speech at some seconds."""
    audio = (level * np.random.default_rng(0).normal(size=length_s * RATE_HZ)).astype(np.float32)
    for start_s, speech in speech_at.items():
        audio[start_s * RATE_HZ :][: len(speech)] += speech
    return audio


@pytest.fixture(scope="module")
def load_whisper(need_hub):
    need_hub(WHISPER.partition(":")[2])
    return lambda: load_recogniser(WHISPER, FeatureSpec(modalities=("waveform",)), device="cpu", language="en")


@pytest.fixture(scope="module")
def whisper(load_whisper):
    if shutil.which("espeak-ng") is None:
        pytest.skip("there is no espeak-ng, which makes the speech")
    return load_whisper()


@pytest.mark.slow
def test_whisper_transcribes_speech_and_hallucinates_no_words(whisper, tmp_path):
    noise = over_noise({}, length_s=3, level=0.05)
    speech = speak(tmp_path / "speech.wav", "We will meet again on Tuesday.")
    (phrase,), *others = whisper.transcribe([speech, noise, music(0), 0 * noise])
    assert "meet again on tuesday" in phrase.text.lower()
    assert 0 <= phrase.start_s < phrase.end_s <= len(speech) / RATE_HZ
    assert others == [[], [], []]


@pytest.mark.slow
def test_a_sentence_that_whisper_leaves_for_the_next_window_is_not_lost(whisper, tmp_path):
    """openai-whisper 20250625 gives the same two phrases, from 0 s and from 27 s."""
    sentence = "The committee will meet again on Tuesday to discuss the budget for the new library."
    speech_at = {1: "We will meet again on Tuesday.", 27: sentence}
    speech_at = {start_s: speak(tmp_path / "speech.wav", text) for start_s, text in speech_at.items()}
    ((_, second),) = whisper.transcribe([over_noise(speech_at, length_s=33, level=0.0005)])
    assert second.text == sentence


@pytest.mark.slow
def test_a_clear_word_is_kept_although_whisper_expects_no_speech(whisper, tmp_path):
    """openai-whisper 20250625 gives a no-speech probability of 0.74, a mean log probability of -0.7, and the word."""
    audio = over_noise({0: 0.1 * speak(tmp_path / "speech.wav", "Yes.")}, length_s=30, level=0.002)
    assert [phrase.text for phrase in whisper.transcribe([audio])[0]] == ["Yes."]


@pytest.mark.slow
def test_a_whisper_that_never_predicts_the_no_speech_token_gets_a_warning(load_whisper, monkeypatch, caplog):
    """As large-v3-turbo, which is too large for a test."""
    load_whisper()
    assert "does not detect silence" not in caplog.text

    def load_without_no_speech(*arguments):
        model, missing = load_model(*arguments)
        no_speech = torch.tensor(model.generation_config.no_timestamps_token_id - 1)
        model.proj_out.register_forward_hook(lambda _, __, logits: logits.index_fill(-1, no_speech, -100.0))
        return model, missing

    monkeypatch.setattr("gblend.embedding.whisper.load_model", load_without_no_speech)
    load_whisper()
    assert "whisper-tiny does not detect silence (no-speech probability 0.00)" in caplog.text


def test_an_edited_function_is_another_recogniser(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)

    def source(word):
        code = f"def hear(audio, rate_hz):\n    return [(0.0, 0.1, {word!r})]\n"
        (tmp_path / "edited_recogniser.py").write_text(code)
        monkeypatch.delitem(sys.modules, "edited_recogniser", raising=False)
        importlib.invalidate_caches()
        shutil.rmtree(tmp_path / "__pycache__", ignore_errors=True)
        name = "edited_recogniser:hear"
        recogniser = load_recogniser(name, FeatureSpec(modalities=("waveform",)), device="cpu")
        return SpeechSource(recogniser=name, recogniser_sha256=recogniser.identity.sha256)

    assert source("a").hears_same(source("a"))
    assert not source("a").hears_same(source("b"))
    assert source("a").hears_same(replace(source("a"), recogniser_sha256=""))  # as earlier versions wrote it
