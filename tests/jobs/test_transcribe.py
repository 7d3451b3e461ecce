"""`gblend transcribe`, and models on the transcript. The recognizer of these tests tells tones apart."""

import json
import re
import shlex
import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import pyarrow as pa
import pytest

from gblend.data.choose_window import Views
from gblend.embedding.transcribe_dataset import ShardTranscriber
from gblend.embedding.transcript import Phrase, WindowTranscript
from gblend.jobs.cli import main
from gblend.networks.backbones.identity import Identity
from gblend.runs.evaluation import measure_views, open_evaluation
from gblend.schemas import FeatureSpec, RgbSpec
from gblend.schemas.embedding_source import SpeechSource
from gblend.storage.dataset_files import read_dataset_info
from tests.jobs.test_predict_embedded import predictions
from tests.support.noisy_dataset import ACTION, CONFIG, train_on
from tests.support.text_models import add_sentence_modules, write_bert
from tests.support.tone_dataset import write_tones

pytestmark = pytest.mark.slow

FEATURES = FeatureSpec(modalities=("rgb", "waveform"), rgb=RgbSpec(fps=10.0, short_side_px=16))
RECOGNISER = "tests.jobs.test_transcribe:name_tone"
WORDS = ["--text", "said", "--encoder", "tests.jobs.test_transcribe:letters", "--name", "words"]


def name_tone(audio, rate_hz):
    """Say a, b or c for tones of 300, 600 or 900 Hz. Nobody speaks at 600 Hz."""
    letter = "a-c"[int(np.argmax(np.abs(np.fft.rfft(audio))) * rate_hz / len(audio) / 300 - 0.5)]
    return [] if letter == "-" else [(0.1, 0.4, letter), (0.5, 0.8, letter)]


def letters(texts):
    """Count letters."""
    return [[text.count("a"), text.count("c"), len(text)] for text in texts]


def transcribe(data, *flags):
    return main(["transcribe", "--data", str(data), "--model", RECOGNISER, *flags])


def said_in(data, shard):
    return pa.ipc.open_file((Path(data) / shard / "said.arrow").read_bytes()).read_all().to_pylist()


@pytest.fixture(scope="module")
def made(tmp_path_factory) -> tuple[str, Path]:
    """A dataset, and its videos. test-2 has no audio."""
    return write_tones(tmp_path_factory.mktemp("speech"), FEATURES, train=12, silent=["test-2"])


@pytest.fixture
def data(made, tmp_path) -> str:
    return str(shutil.copytree(made[0], tmp_path / "data"))


def test_phrases_have_times_and_a_clip_without_speech_has_none(data, capsys):
    assert transcribe(data) == 0
    out = capsys.readouterr().out
    assert "somebody speaks in 12 of 19 clips; 18 have audio" in out
    assert "  a a\n" in out
    spoken, quiet, without_audio, _ = said_in(data, "test/00000")
    assert spoken == {"clip_id": "test-0.mkv", "start_s": [0.1, 0.5], "end_s": [0.4, 0.8], "text": ["a", "a"]}
    assert quiet == {"clip_id": "test-1.mkv", "start_s": [], "end_s": [], "text": []}
    assert without_audio["text"] is None


def test_a_stopped_job_continues_and_its_text_is_whole_before_it_is_read(data, capsys, monkeypatch):
    make, made = ShardTranscriber.make, []

    def stop_at_the_second(self, shard, *clips):
        if made:
            raise KeyboardInterrupt
        made.append(shard)
        return make(self, shard, *clips)

    with monkeypatch.context() as patch:
        patch.setattr(ShardTranscriber, "make", stop_at_the_second)
        assert transcribe(data) == 130
    assert main(["embed", "--data", data, *WORDS]) == 1
    assert "has said for some clips only; run `gblend transcribe --name said` again first" in capsys.readouterr().err
    assert transcribe(data) == 0
    assert "3 shards (1 kept)" in capsys.readouterr().out
    assert main(["embed", "--data", data, *WORDS]) == 0
    assert "clips have words, 3 channels" in capsys.readouterr().out


def test_names_that_are_taken_and_other_models_are_refused(data, capsys):
    assert transcribe(data) == 0
    assert main(["embed", "--data", data, *WORDS]) == 0
    refused = {
        ("transcribe", "--model", RECOGNISER, "--name", "words"): "has another column 'words'; choose another --name",
        ("transcribe", "--model", "tests.jobs.test_transcribe:letters"): f"a text 'said' that {RECOGNISER} wrote with",
        ("transcribe", "--model", RECOGNISER, "--language", "en"): "language is for models of transformers",
        ("embed", *WORDS[:-1], "said"): "has a text 'said'; choose another --name for the modality",
    }
    capsys.readouterr()
    for (job, *flags), message in refused.items():
        assert main([job, "--data", data, *flags]) == 1
        assert message in capsys.readouterr().err


def test_a_better_recogniser_names_the_command_that_renews_the_words(data, capsys):
    assert transcribe(data) == 0
    assert main(["embed", "--data", data, *WORDS]) == 0
    assert transcribe(data) == 0
    assert "lack words" not in capsys.readouterr().out
    assert transcribe(data, "--model", "tests.jobs.test_transcribe:say_b", "--on-change", "redo") == 0
    (command,) = re.findall(r"clips with a new said lack words: run `gblend (.*)`", capsys.readouterr().out)
    assert main(shlex.split(command)) == 0
    words = pa.ipc.open_file((Path(data) / "test/00000/words.arrow").read_bytes()).read_all()["values"].to_pylist()
    assert words == [[0, 0, 1], [0, 0, 1], None, [0, 0, 1]]


def say_b(audio, rate_hz):
    return [(0.0, 0.1, "b")]


@pytest.mark.release
def test_workers_of_ray_write_the_same_text(ray_session, data, tmp_path, monkeypatch):
    here = str(shutil.copytree(data, tmp_path / "here"))
    with monkeypatch.context() as without_cluster:
        without_cluster.setattr("gblend.api.embedding.is_on_cluster", lambda: False)
        assert transcribe(here) == 0
    assert transcribe(data) == 0
    for shard in read_dataset_info(data).shards:
        for file in ("said.arrow", "done.json"):
            path = Path(shard.name) / file
            assert (Path(data) / path).read_bytes() == (Path(here) / path).read_bytes()


def test_a_video_is_predicted_by_the_speech_in_it(made, data, tmp_path, capsys):
    assert transcribe(data) == 0
    assert main(["embed", "--data", data, *WORDS]) == 0
    run = train_on(data, tmp_path / "run", "equal", replace(CONFIG, modalities=("rgb", "words")))
    capsys.readouterr()
    assert main(["predict", "--run", run, "--clips", "1", *(str(made[1] / f"test-{i}.mkv") for i in range(4))]) == 0
    lines = capsys.readouterr().out
    assert main(["predict", "--run", run, "--stride-s", "1", str(made[1] / "test-0.mkv")]) == 1
    assert "reads 'words', the text of a whole clip, so it cannot detect when" in capsys.readouterr().err
    trained, test = open_evaluation(run, data, "test", Views(windows_in_time=1))
    (outputs,) = measure_views(trained, test.clips).values()
    predicted = predictions(lines)
    at = outputs.heads.index("words")
    for clip, prediction in enumerate(predicted):
        assert ("words" in prediction) == (clip != 2) == outputs.counted[at][clip]
        if clip != 2:
            by_class = [prediction["words"][name] for name in ACTION.classes]
            np.testing.assert_allclose(by_class, np.exp(outputs.log_probs[at][clip]), rtol=1e-4)
    assert json.loads(lines.splitlines()[2])["missing"]["words"] == "no audio"
    assert ["nobody speaks" in json.loads(line).get("note", "") for line in lines.splitlines()] == [0, 1, 0, 0]


def test_vectors_of_an_earlier_version_are_not_extended_and_their_run_predicts_as_before(made, data, tmp_path, capsys):
    """Earlier versions did not read modules.json, so they stored what a folder without it gives."""
    folder = write_bert(tmp_path / "bert")
    embed = ["embed", "--data", data, "--text", "said", "--encoder", f"transformers:{folder}", "--name", "words"]
    assert transcribe(data) == 0
    assert main(embed) == 0
    run = train_on(data, tmp_path / "run", "equal", replace(CONFIG, modalities=("rgb", "words")))
    predict = ["predict", "--run", run, "--clips", "1", str(made[1] / "test-0.mkv")]
    capsys.readouterr()
    assert main(predict) == 0
    before = predictions(capsys.readouterr().out)

    add_sentence_modules(folder)
    assert main(predict) == 0
    assert predictions(capsys.readouterr().out) == before
    assert main(embed) == 1
    assert "by an earlier version of gblend that computed other vectors" in capsys.readouterr().err
    assert main([*embed, "--on-change", "redo"]) == 0
    assert read_dataset_info(data).columns["words"].channels == 4


def test_transcripts_of_an_earlier_version_are_not_extended_and_their_run_warns(
    made, data, tmp_path, capsys, monkeypatch
):
    class ToneWhisper:
        sample_rate_hz, window_s, identity = 16_000, 30.0, Identity(sha256="a1" * 32, former=lambda: ("5f" * 32,))

        def __init__(self, name, *, device, language):
            pass

        def __call__(self, windows):
            return [WindowTranscript(phrases=[Phrase(*each) for each in name_tone(w, 16_000)]) for w in windows]

    monkeypatch.setattr("gblend.embedding.speech.Whisper", ToneWhisper)
    whisper = ["transcribe", "--data", data, "--model", "transformers:openai/whisper-small"]
    with monkeypatch.context() as earlier:  # It stored the checksum of the weights alone.
        stored = SpeechSource(recogniser=whisper[-1], recogniser_sha256="5f" * 32)
        earlier.setattr(ShardTranscriber, "source", stored)
        assert main(whisper) == 0
    assert main(["embed", "--data", data, *WORDS]) == 0
    run = train_on(data, tmp_path / "run", "equal", replace(CONFIG, modalities=("rgb", "words")))

    assert main(whisper) == 1
    assert "with an earlier version of gblend, which lost words; choose another --name" in capsys.readouterr().err
    assert main(["predict", "--run", run, str(made[1] / "test-0.mkv")]) == 0
    assert "trained on transcripts ('said') of an earlier version" in capsys.readouterr().err
    assert main([*whisper, "--on-change", "redo"]) == 0
    assert "3 shards (0 kept)" in capsys.readouterr().out
