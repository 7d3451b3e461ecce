"""`gblend auto` with tiny encoders, on files whose brightness and tone tell their class. It compares one method."""

import json
import logging
import re
import shlex
import shutil
import sys
from dataclasses import replace
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from PIL import Image
from scipy.io import wavfile

import gblend
from gblend.automl.dataset import given_split
from gblend.embedding.presets import PRESETS
from gblend.jobs.cli import main
from gblend.schemas.features import RgbSpec
from gblend.storage.dataset_files import read_dataset_info
from tests.support.auto_files import CLIPS, in_empty_folder, short_epochs, tiny, write_clip, write_tree
from tests.support.media import gray_level, steady, tone, write_media
from tests.support.paths import ROOT

STORED = RgbSpec(fps=2.0, short_side_px=16)

__all__ = ["in_empty_folder", "short_epochs", "tiny"]

pytestmark = [pytest.mark.slow, pytest.mark.in_process]


def times_of(folder: str, pattern: str) -> dict[Path, int]:
    return {path: path.stat().st_mtime_ns for path in Path(folder).rglob(pattern)}


def test_videos_become_a_model_that_needs_nothing_else_and_the_logged_commands_do_the_same(capsys):
    write_tree(".mkv")
    write_clip(Path("my clips/train/class0/silent.mkv"), 0, 40, is_silent=True)
    assert main(["auto", "my clips", "--out", "made", "--device", "cpu"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[-1] == str(Path("made/model").absolute())
    assert Path("made/report.html").exists()

    commands = [shlex.split(line)[2:] for line in lines if line.startswith("$ gblend")]
    assert [words[0] for words in commands] == ["manifest", "preprocess", "embed", "embed", "embed", "train", "compare"]
    written = times_of("made", "*.arrow") | times_of("made", "*.pt")
    commands[-1] += ["--methods", "linear"]
    assert [main(words) for words in commands] == [0] * 7
    assert times_of("made", "*.arrow") | times_of("made", "*.pt") == written

    Path(f"my clips/test/class1/{len(CLIPS) - 1}.mkv").rename("video.mp4")
    for name in ("made/data", "made/runs", "made/final", "my clips"):
        shutil.rmtree(name)
    capsys.readouterr()
    assert main(shlex.split(lines[-2])[1:]) == 0
    assert json.loads(capsys.readouterr().out)["class"] == "class1"


@pytest.mark.usefixtures("short_epochs")
def test_the_same_call_keeps_all_work_and_follows_added_and_relabelled_files(monkeypatch):
    write_tree(".png")
    first = gblend.auto("my clips", out="made", device="cpu")
    assert first.dataset.modalities == ("rgb", "visual")
    (score,) = first.scores
    assert (score.source, score.clips, first.model.scores) == ("test", 12, {"test": score.value})
    assert json.loads(Path("made/model/result.json").read_text())["train_clips"] == 20
    written = times_of("made", "*.arrow") | times_of("made", "*.pt") | times_of("made/model", "*")
    monkeypatch.setitem(PRESETS, "fast", {})
    gblend.auto("my clips", out="made")
    assert times_of("made", "*.arrow") | times_of("made", "*.pt") | times_of("made/model", "*") == written

    embedded = times_of("made/data", "visual*")
    write_clip(Path("my clips/train/class1/new.png"), 1, 50)
    Path("my clips/test/class0/20.png").rename("my clips/test/class1/20.png")
    again = gblend.auto("my clips", out="made")
    assert embedded.items() < times_of("made/data", "visual*").items()
    assert json.loads(Path("made/model/result.json").read_text())["train_clips"] == 21
    assert again.scores[0].value == pytest.approx(11 / 12)
    assert "test/class1/20.png" in Path(again.report).read_text().partition("most confident mistakes")[2][:1000]
    with pytest.raises(gblend.InputError, match="began with other encoders"):
        gblend.auto("my clips", out="made", visual_encoder="timm:resnet18")


@pytest.mark.release
@pytest.mark.usefixtures("short_epochs")
def test_other_files_with_the_same_names_and_old_times_give_their_own_model():
    for folder, flipped in (("first", 0), ("second", 1)):
        for split, label, at in CLIPS:
            write_clip(Path(folder, split, f"class{label}", f"{split}{at}.png"), label ^ flipped, at)
    gblend.auto("first", out="made", device="cpu")
    with pytest.raises(gblend.InputError, match="made from other files with the same names: 32"):
        gblend.preprocess("made/clips.parquet", videos="second", out="made/data", modalities=["rgb"], rgb=STORED)
    model = gblend.auto("second", out="made").model
    assert [each.label for each in model.predict("second/test/class1")] == ["class1"] * 6


@pytest.mark.usefixtures("short_epochs")
def test_a_table_without_splits_is_cross_validated_and_all_of_it_trained_on(capsys):
    paths = [write_clip(Path(f"media/{at}.png"), label, at) for at, (_, label, _) in enumerate(CLIPS)]
    rows = [
        f"{path},class{label},person{at % 8}" for at, (path, (_, label, _)) in enumerate(zip(paths, CLIPS, strict=True))
    ]
    Path("clips.csv").write_text("\n".join(["path,label,group", *rows]))
    assert main(["auto", "clips.csv", "--out", "made", "--measure-by", "balanced-accuracy"]) == 0
    text = " ".join(capsys.readouterr().out.split())
    assert re.search(r"Balanced accuracy [01]\.\d+ \(95 % interval .* new groups.* 32 clips of 8 groups", text)
    assert json.loads(Path("made/model/result.json").read_text())["train_clips"] == 32
    page = Path("made/report.html").read_text()
    assert page.index("95 % interval") < page.index("by class") < page.index("How other methods compare")
    assert all(text in page for text in ("transformers:", "A file of no known class"))
    assert not any(text in page for text in ("Overfitting epoch by epoch", "Loss weights over training"))
    assert given_split(gblend.Dataset("made/data").path) == ""
    assert main(["evaluate", "--run", "made/model"]) == 0
    assert "also trained on test" in capsys.readouterr().err
    assert main(["evaluate", "--run", "made"]) == 1
    assert "its model is --run made/model" in capsys.readouterr().err
    assert Path("made/report.html").read_text() == page


@pytest.mark.release
def test_clips_that_share_a_source_get_a_warning_and_a_score_for_new_sources(caplog, short_epochs):
    """Each of 30 sources has one class and an offset of its own. Only half of them show their class."""
    rng, sources = np.random.default_rng(0), np.arange(300) // 10
    labels = sources % 2
    features = 3 * rng.normal(size=(30, 40))[sources] + rng.normal(size=(300, 40))
    features[:, 0] += 10 * (labels - 0.5) * (sources < 15)
    pq.write_table(pa.table({"id": np.arange(300), "label": labels, "x": features.tolist()}), "x.parquet")
    (score,) = gblend.auto("x.parquet", videos="x.parquet", out="made").scores
    assert score.value > 0.95 > 0.9 > score.unlike
    assert "--groups" in caplog.text


@pytest.mark.usefixtures("short_epochs")
def test_named_groups_count_also_if_most_have_one_clip():
    labels, groups = np.arange(120) % 2, [f"recording{min(at, 100)}" for at in range(120)]
    features = labels[:, None] * 5 + np.random.default_rng(0).normal(size=(120, 4))
    data = gblend.Dataset.from_arrays({"x": features}, labels, groups=groups, out="data")
    (score,) = gblend.auto(data, out="made").scores
    assert (score.groups, score.unlike) == (101, None)


@pytest.mark.release
@pytest.mark.usefixtures("short_epochs")
def test_the_flag_that_is_advised_for_linked_class_folders_works(capsys):
    write_tree(".png")
    Path("my clips/train/class1").rename("elsewhere")
    Path("my clips/train/class1").symlink_to(Path("elsewhere").absolute())
    assert main(["auto", "my clips", "--out", "made"]) == 1
    assert "add --follow-links" in capsys.readouterr().err
    assert main(["auto", "my clips", "--out", "made", "--follow-links"]) == 0
    assert len(gblend.Dataset("made/data")) == len(CLIPS)
    assert gblend.load_run("made/model").scores == {"test": 1.0}


def test_an_advised_flag_that_auto_lacks_comes_with_its_command(capsys):
    write_clip(Path("a.png"), 0, 0)
    Path("clips.csv").write_text("path,label,start\na.png,x,\nb.png,y,soon\n")
    assert main(["auto", "clips.csv", "--out", "made"]) == 1
    command = re.search(r"--bad-rows is a flag of `gblend (.*)`", capsys.readouterr().err)[1]
    assert main([*shlex.split(command), "--bad-rows", "report"]) == 0


def test_two_files_in_each_class_are_refused_before_anything_is_decoded():
    for at in range(4):
        write_clip(Path(f"media/class{at % 2}/{at}.wav"), at % 2, at)
    with pytest.raises(gblend.InputError, match="a class needs three files"):
        gblend.auto("media", out="made")
    assert not Path("made/data").exists()


@pytest.mark.release
@pytest.mark.usefixtures("short_epochs")
def test_audio_that_resampling_removes_and_a_class_of_images_are_named(caplog):
    for number, (split, label, _) in enumerate(CLIPS):
        path = Path("media", split, f"class{label}", f"{number}.wav")
        path.parent.mkdir(parents=True, exist_ok=True)
        samples = np.sin(2 * np.pi * (25_000 + 20_000 * label + number) * np.arange(115_200) / 192_000)
        wavfile.write(path, 192_000, (9000 * samples).astype(np.int16))
    write_clip(Path("media/train/photos/0.png"), 0, 0)
    page = Path(gblend.auto("media", out="made").report).read_text()
    for text in ("energy lies above 8 kHz", "only images are left out"):
        assert text in caplog.text
        assert text in page


@pytest.mark.release
@pytest.mark.usefixtures("short_epochs")
def test_a_table_of_audio_files_needs_no_encoder_of_images(caplog):
    write_tree(".wav")
    paths = sorted(Path("my clips").rglob("*.wav"))
    rows = [{"path": "/".join(path.parts[1:]), "split": path.parts[1], "label": path.parts[2]} for path in paths]
    with caplog.at_level(logging.INFO, logger="gblend"):
        made = gblend.auto(pa.Table.from_pylist(rows), videos="my clips", out="made", device="cpu")
    assert made.dataset.modalities == ("waveform", "acoustic")
    assert "dinov2" not in caplog.text
    assert made.command == "gblend predict --run made/model audio.wav"


@pytest.mark.release
@pytest.mark.usefixtures("short_epochs")
def test_a_table_of_features_needs_no_encoder_and_too_few_test_clips_still_give_a_model():
    rows = [{"id": str(i), "split": split, "label": f"c{y}", "x": [y, i / 99]} for i, (split, y, _) in enumerate(CLIPS)]
    pq.write_table(pa.Table.from_pylist([row for row in rows if row["split"] != "test"] + rows[-7:-5]), "x.parquet")
    made = gblend.auto("x.parquet", videos="x.parquet", out="made")
    assert (made.comparison.recommended, made.model.method) == (None, "linear+equal")
    assert made.scores[0].low < 0.5
    assert made.command.startswith("gblend evaluate --run made/model")


@pytest.mark.parametrize("lacking", ["weights", "package"])
def test_what_the_encoders_lack_is_named_before_any_clip_is_decoded(tiny, lacking, monkeypatch, capsys):
    write_clip(Path("a.png"), 0, 0)
    write_clip(Path("b.png"), 0, 1)
    Path("clips.csv").write_text("path,split,label\na.png,train,x\nb.png,test,x\n")
    if lacking == "package":
        monkeypatch.setitem(sys.modules, "transformers", None)
    else:
        Path("empty").mkdir()
        monkeypatch.setitem(tiny, "visual", replace(tiny["visual"], encoder="transformers:empty"))
    assert main(["auto", "clips.csv", "--out", "made", "--device", "cpu"]) == 1
    remedy = {"weights": "Hugging Face cache", "package": "pip install 'gblend[backbones]'"}[lacking]
    assert remedy in capsys.readouterr().err.splitlines()[-1]
    assert not Path("made/data").exists()


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["nowhere", "--out", "made"], "nowhere does not exist"),
        (["mine", "--out", "mine"], "mine exists, and `gblend auto` did not make it"),
        (["mine", "--out", "made", "--videos", "mine"], "--videos is for a table"),
    ],
)
def test_wrong_paths_are_rejected_and_nothing_is_written(arguments, message, capsys):
    Path("mine/model").mkdir(parents=True)
    assert main(["auto", *arguments]) == 1
    assert message in capsys.readouterr().err
    assert [str(path) for path in sorted(Path().rglob("*"))] == ["mine", "mine/model"]


@pytest.mark.release
@pytest.mark.usefixtures("short_epochs")
def test_the_python_example_of_the_manual_prints_a_prediction(capsys):
    write_tree(".mkv")
    Path("my clips").rename("videos")
    write_clip(Path("new.mkv"), 1, 0)
    (example,) = re.findall(r"```python\n(.*?)```", (ROOT / "docs/auto.md").read_text(), flags=re.DOTALL)
    exec(example.replace("new.mp4", "new.mkv"), {})
    assert capsys.readouterr().out.splitlines()[-1].startswith("class1 ")


@pytest.mark.usefixtures("short_epochs")
def test_a_table_without_val_gets_one_from_train():
    splits = ["train"] * 40 + ["test"] * 20
    rows = [{"id": f"c{at}", "split": s, "label": "ab"[at % 2], "x": [at % 2, 0.5]} for at, s in enumerate(splits)]
    pq.write_table(pa.Table.from_pylist(rows), "table.parquet")
    made = gblend.auto("table.parquet", videos="table.parquet", out="made")
    assert made.dataset.splits == {"train": 36, "val": 4, "test": 20}


@pytest.mark.release
@pytest.mark.usefixtures("short_epochs")
def test_a_given_val_is_scored_and_a_changed_table_keeps_the_runs_of_the_user():
    def write(clips, prefix="c"):
        splits = ["val"] * 20 + ["train"] * (clips - 20)
        rows = [{"id": f"{prefix}{at}", "split": s, "label": at % 2, "x": [at % 2, 0.5]} for at, s in enumerate(splits)]
        pq.write_table(pa.Table.from_pylist(rows), "table.parquet")
        return gblend.auto("table.parquet", videos="table.parquet", out="made")

    assert [(score.source, score.clips, score.value) for score in write(60).scores] == [("val", 20, 1.0)]
    shutil.copytree("made/runs/linear-s0", "made/runs/my-lab-Mine-s0")
    assert len(write(62).dataset) == 62
    assert Path("made/runs/my-lab-Mine-s0/result.json").exists()
    with pytest.raises(gblend.InputError, match="made of other files"):
        write(60, "other")
    assert len(gblend.Dataset("made/data")) == 62


@pytest.mark.release
@pytest.mark.usefixtures("short_epochs")
def test_altered_copies_stay_in_one_fold():
    rng = np.random.default_rng(0)
    for at in range(24):
        pixels = rng.integers(40, 200, (4, 4, 3), dtype=np.uint8).repeat(4, 0).repeat(4, 1)
        Path(f"media/class{at % 2}").mkdir(parents=True, exist_ok=True)
        for name, levels in (("plain", 0), ("light", 2), ("lighter", 4)):
            Image.fromarray(pixels + levels).save(f"media/class{at % 2}/{name}{at}.png")
    (score,) = gblend.auto("media", out="made").scores
    assert "72 clips are near-duplicates" in str(score)
    assert score.value < 0.85  # The classes are arbitrary.


@pytest.mark.release
@pytest.mark.usefixtures("short_epochs")
def test_a_rare_class_that_is_never_found_is_named_once_and_in_the_log_of_programs(capsys, caplog):
    rng = np.random.default_rng(0)
    for split, name, count in (
        ("train", "noise", 38),
        ("train", "call", 3),
        ("test", "noise", 27),
        ("test", "call", 3),
    ):
        for at in range(count):  # The calls of test are too faint.
            call = tone(2000, seconds=0.5) * (split == "train" and name == "call")
            write_media(Path(f"media/{split}/{name}/{split}{at}.wav"), waveform=call + rng.normal(0, 0.05, 8000))
    assert main(["auto", "media", "--out", "made"]) == 0
    printed, missed = " ".join("".join(capsys.readouterr()).split()), "does not find 'call' (0 of 3 clips)"
    assert "Guessing scores 0.900. Warning: The model is no better than guessing." in printed
    assert printed.count(missed) == 1
    assert gblend.auto("media", out="made").scores[0].value == 0.9
    assert missed in caplog.text


@pytest.mark.release
@pytest.mark.usefixtures("short_epochs")
def test_the_advised_number_of_frames_replaces_the_embeddings_but_not_those_of_the_user(tiny, capsys):
    for number, (split, label, _) in enumerate(CLIPS[::2]):
        image = gray_level(40 + 150 * label + number, height=16, width=24)
        write_media(
            Path(f"media/{split}/{label}/{number}.mkv"), pts_s=[0.0, 6.0, 11.8, 11.84], image=lambda _, of=image: of
        )
    for frames in (4, 6):
        assert main(["auto", "media", "--out", "made", "--max-frames", str(frames)]) == 0
        assert ("--max-frames 6 encodes" in capsys.readouterr().err) == (frames == 4)
        assert read_dataset_info("made/data").columns["visual"].shape[0] == min(frames, 11.88 // 2)
    gblend.Dataset("made/data").embed(tiny["visual"].encoder, name="visual", frames=1, on_change="redo")
    assert main(["auto", "media", "--out", "made"]) == 1
    assert "has a modality 'visual' that was made" in capsys.readouterr().err


@pytest.mark.release
@pytest.mark.usefixtures("short_epochs")
def test_a_video_of_hours_is_read_in_parts_and_predicted(caplog):
    write_tree(".mkv")
    long = Path("my clips/train/class1/long.mkv")
    write_media(long, pts_s=steady(7200, fps=0.1), waveform=tone(400, seconds=7200, rate=1000), rate=1000)
    made = gblend.auto("my clips", out="made")
    assert len(made.dataset) == len(CLIPS) + 1
    assert "Only 32 frames are encoded" in caplog.text
    assert "Only 600 s of audio are encoded of longer clips (1 of 33)" in caplog.text
    assert "8 % of their audio" in caplog.text
    assert made.model.predict(long)[0].duration_s == pytest.approx(7190, abs=10)
