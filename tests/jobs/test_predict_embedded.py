"""`gblend predict` with a run on features of a pre-trained encoder: the file goes through the same encoder."""

import json
import re
import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

import gblend as gb
from gblend.data.choose_window import Views
from gblend.jobs.cli import main
from gblend.runs.evaluation import measure_views, open_evaluation
from gblend.schemas import FeatureSpec, RgbSpec
from tests.support import tiny_encoder
from tests.support.media import steady, write_media
from tests.support.noisy_dataset import ACTION, CONFIG, train_on
from tests.support.tone_dataset import write_tones

pytestmark = pytest.mark.slow

FEATURES = FeatureSpec(modalities=("rgb", "logmel"), rgb=RgbSpec(fps=10.0, short_side_px=16))
ENCODER = "tests.support.tiny_encoder:TinyEncoder"


@pytest.fixture(scope="module")
def made(tmp_path_factory) -> tuple[str, Path]:
    """A dataset with embedded features, and its videos; test-1 is short and test-2 has no video."""
    short = [f"{split}-1" for split in ("train", "val", "test")]
    data, videos = write_tones(tmp_path_factory.mktemp("embedded"), FEATURES, train=12, short=short, blind=["test-2"])
    assert main(["embed", "--data", data, "--encoder", ENCODER, "--name", "look", "--fps", "5"]) == 0
    return data, videos


@pytest.fixture(scope="module")
def run(made, tmp_path_factory) -> str:
    """A run that reads audio and embedded features, but no frames: these must not move its windows."""
    return train_on(made[0], tmp_path_factory.mktemp("run"), "equal", replace(CONFIG, modalities=("logmel", "look")))


def predictions(out: str) -> list[dict]:
    lines = [json.loads(line)["predictions"] for line in out.splitlines()]
    return [{head: {b["class"]: b["probability"] for b in best} for head, best in line.items()} for line in lines]


def test_a_file_is_predicted_like_its_clip_in_the_dataset(made, run, capsys):
    data, videos = made
    files = [str(videos / f"test-{i}.mkv") for i in range(4)]
    assert main(["predict", "--run", run, "--clips", "1", *files]) == 0
    trained, test = open_evaluation(run, data, "test", Views(windows_in_time=1))
    (outputs,) = measure_views(trained, test.clips).values()
    for clip, predicted in enumerate(predictions(capsys.readouterr().out)):
        assert ("look" in predicted) == (clip != 2)
        for head, log_probs, counted in zip(outputs.heads, outputs.log_probs, outputs.counted, strict=True):
            assert (head in predicted) == counted[clip]
            if counted[clip]:
                by_class = [predicted[head][name] for name in ACTION.classes]
                np.testing.assert_allclose(by_class, np.exp(log_probs[clip]), rtol=1e-4)


def test_the_step_of_a_video_as_short_as_its_window_has_the_prediction_for_the_file(made, run, capsys):
    videos = [str(made[1] / f"test-{i}.mkv") for i in (0, 1, 3)]
    assert main(["predict", "--run", run, "--clips", "1", *videos]) == 0
    predictions = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    always = ["--stride-s", "1", "--threshold", "0", "--format", "jsonl"]
    assert main(["predict", "--run", run, *always, *videos]) == 0
    events = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    for event, prediction in zip(events, predictions, strict=True):
        assert (event["file"], event["class"]) == (prediction["file"], prediction["class"])
        assert event["probability"] == pytest.approx(prediction["probability"], abs=0.01)
        assert (event["start"], event["end"]) == (0.0, pytest.approx(prediction["duration_s"], abs=0.001))


def test_videos_on_a_cluster_have_the_same_events_in_the_same_order(ray_session, made, run, tmp_path, monkeypatch):
    (tmp_path / "broken.mp4").write_bytes(b"\0" * 5000)
    videos = [
        str(made[1] / "test-3.mkv"),
        str(tmp_path / "broken.mp4"),
        *(str(made[1] / f"test-{i}.mkv") for i in (0, 1)),
    ]
    written = []
    for on_cluster in (False, True):
        monkeypatch.setattr("gblend.detection.video_workers.is_on_cluster", lambda on_cluster=on_cluster: on_cluster)
        out, page = tmp_path / f"{on_cluster}.csv", tmp_path / f"{on_cluster}.html"
        always = ["--stride-s", "0.2", "--threshold", "0", "--out", str(out), "--page", str(page)]
        assert main(["predict", "--run", run, *always, *videos]) == 0
        written.append((out.read_text(), page.read_text()))
    assert written[0] == written[1]
    assert list(dict.fromkeys(re.findall(r"/(test-\d)\.mkv", written[0][0]))) == ["test-3", "test-0", "test-1"]


@pytest.mark.in_process
def test_clips_that_were_removed_from_the_manifest_do_not_decide_the_length_of_windows(tmp_path):
    def store():
        manifest = gb.Manifest.from_folder(tmp_path / "videos", val=0.0, test=0.0)
        return gb.preprocess(manifest, out=tmp_path / "data", modalities=["rgb"], rgb=FEATURES.rgb, max_cpus=1)

    lengths_s = [1] * 6 + [2] * 7
    files = [tmp_path / f"videos/{'ab'[at % 2]}/{at}.mkv" for at in range(len(lengths_s))]
    for file, length_s in zip(files, lengths_s, strict=True):
        write_media(file, pts_s=steady(length_s))
    store()
    for file in files[6:]:
        file.unlink()
    long = write_media(tmp_path / "long.mkv", pts_s=steady(6))
    data = store()
    data.embed(ENCODER, name="look")
    config = gb.recipes.features().with_settings({"modalities": ["look"], "epochs": 1, "min_epoch_steps": 0})
    with gb.fit(data, config, method="uni:look", out=tmp_path / "run") as run:
        assert "6 windows of 1 s" in run.predict([long])[0].note


def test_the_head_of_the_features_says_what_the_file_lacks(made, run, capsys):
    assert main(["predict", "--run", run, str(made[1] / "test-2.mkv")]) == 0
    assert json.loads(capsys.readouterr().out)["missing"]["look"] == "no video"


def test_other_weights_are_refused_in_one_line(made, run, capsys, monkeypatch):
    monkeypatch.setattr(tiny_encoder, "SEED", 1)
    assert main(["predict", "--run", run, str(made[1] / "test-0.mkv")]) == 1
    out, err = capsys.readouterr()
    assert out == ""
    assert f"{ENCODER} has other weights or code (SHA-256" in err
    assert err.count("\n") == 1


def test_a_run_that_names_no_encoder_needs_its_dataset(made, run, tmp_path, capsys):
    old = tmp_path / "run"
    old.mkdir()
    for file in Path(run).iterdir():
        (old / file.name).write_bytes(file.read_bytes())
    inputs = json.loads((old / "inputs.json").read_text())
    assert inputs.pop("encoders")["look"]["encoder"] == ENCODER
    (old / "inputs.json").write_text(json.dumps(inputs))
    video = str(made[1] / "test-0.mkv")
    assert main(["predict", "--run", str(old), video]) == 1
    assert "reads 'look', a column of your own" in capsys.readouterr().err
    assert main(["predict", "--run", str(old), "--data", made[0], video]) == 0


def test_a_dataset_with_features_of_another_encoder_cannot_be_evaluated(made, run, tmp_path, capsys):
    other = str(shutil.copytree(made[0], tmp_path / "other"))
    again = ["--encoder", ENCODER, "--name", "look", "--fps", "10", "--on-change", "redo"]
    assert main(["embed", "--data", other, *again]) == 0
    assert main(["evaluate", "--run", run, "--data", other]) == 1
    error = capsys.readouterr().err
    assert re.search(r"look was made by tests\S+ \(SHA-256 \w{12}\) with fps 10, the run .* with fps 5;", error)
