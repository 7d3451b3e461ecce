"""`gblend auto` with tiny encoders, on files whose brightness and tone tell their class. It trains one method."""

import json
import logging
import re
import shlex
import shutil
import sys
from dataclasses import replace
from functools import partial
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from PIL import Image

import gblend
from gblend.embedding.presets import FOR_CPU
from gblend.jobs.cli import main
from tests.support.audio_models import write_whisper
from tests.support.image_models import write_dinov2
from tests.support.media import gray_level, steady, tone, write_media
from tests.support.paths import ROOT

pytestmark = pytest.mark.slow

CLIPS = [
    (split, label, at)
    for split, count in (("train", 8), ("val", 2), ("test", 6))
    for label in (0, 1)
    for at in range(count)
]


@pytest.fixture(scope="module")
def tiny(tmp_path_factory):
    folders = {
        "visual": write_dinov2(tmp_path_factory.mktemp("dinov2")),
        "acoustic": write_whisper(tmp_path_factory.mktemp("whisper"), seconds=30, depth=3),
    }
    smaller = {"visual": {"layers": (1, 3), "size_px": 16}, "acoustic": {}}
    return {
        name: replace(by, encoder=f"transformers:{folders[name]}", options=replace(by.options, **smaller[name]))
        for name, by in FOR_CPU.items()
    }


@pytest.fixture(autouse=True)
def in_empty_folder(tiny, tmp_path, monkeypatch):
    monkeypatch.setattr("gblend.api.auto.FOR_CPU", tiny)
    monkeypatch.setattr("gblend.api.auto.compare", partial(gblend.compare, methods=["linear"]))
    monkeypatch.chdir(tmp_path)


def write_clip(path: Path, label: int, at: int, *, is_silent: bool = False) -> Path:
    image = gray_level(40 + 150 * label + at, height=16, width=24)
    if path.suffix == ".png":
        path.parent.mkdir(parents=True, exist_ok=True)
        Image.fromarray(image).save(path)
        return path
    waveform = None if is_silent else tone(300 + 2000 * label + at, seconds=0.6)
    return write_media(
        path, pts_s=None if path.suffix == ".wav" else steady(0.6), image=lambda _: image, waveform=waveform
    )


def write_tree(suffix: str) -> None:
    for number, (split, label, _) in enumerate(CLIPS):
        write_clip(Path("my clips", split, f"class{label}", f"{number}{suffix}"), label, number)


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
    assert [words[0] for words in commands] == ["manifest", "preprocess", "embed", "embed", "compare"]
    written = times_of("made", "*.arrow") | times_of("made", "*.pt")
    commands[-1] += ["--methods", "linear"]
    assert [main(words) for words in commands] == [0] * 5
    assert times_of("made", "*.arrow") | times_of("made", "*.pt") == written

    Path(f"my clips/test/class1/{len(CLIPS) - 1}.mkv").rename("video.mp4")
    for name in ("made/data", "made/runs", "my clips"):
        shutil.rmtree(name)
    capsys.readouterr()
    assert main(shlex.split(lines[-2])[1:]) == 0
    assert json.loads(capsys.readouterr().out)["class"] == "class1"


def test_images_resume_with_the_encoders_that_they_began_with_and_new_ones_need_new_runs(monkeypatch):
    write_tree(".png")
    first = gblend.auto("my clips", out="made", device="cpu")
    assert first.dataset.modalities == ("rgb", "visual")
    assert first.model.scores == first.comparison.recommended.scores
    written = times_of("made", "*.arrow") | times_of("made/model", "*")
    monkeypatch.setattr("gblend.api.auto.FOR_CPU", {})
    gblend.auto("my clips", out="made")
    assert times_of("made", "*.arrow") | times_of("made/model", "*") == written

    write_clip(Path("my clips/train/class1/new.png"), 1, 50)
    with pytest.raises(gblend.InputError, match="made/runs was trained on other clips"):
        gblend.auto("my clips", out="made")
    shutil.rmtree("made/runs")
    again = gblend.auto("my clips", out="made")
    assert len(again.dataset) == len(CLIPS) + 1
    assert (
        Path("made/model/config.json").read_text() == Path(again.comparison.recommended.path, "config.json").read_text()
    )


def test_a_table_of_audio_files_needs_no_encoder_of_images(caplog):
    write_tree(".wav")
    paths = sorted(Path("my clips").rglob("*.wav"))
    rows = [{"path": "/".join(path.parts[1:]), "split": path.parts[1], "label": path.parts[2]} for path in paths]
    with caplog.at_level(logging.INFO, logger="gblend"):
        made = gblend.auto(pa.Table.from_pylist(rows), videos="my clips", out="made", device="cpu")
    assert made.dataset.modalities == ("waveform", "acoustic")
    assert "dinov2" not in caplog.text
    assert made.command == "gblend predict --run made/model audio.wav"


def test_a_table_of_features_needs_no_encoder_and_too_few_test_clips_still_give_a_model(caplog):
    rows = [{"id": str(i), "split": split, "label": f"c{y}", "x": [y, i / 99]} for i, (split, y, _) in enumerate(CLIPS)]
    pq.write_table(pa.Table.from_pylist([row for row in rows if row["split"] != "test"] + rows[-7:-5]), "x.parquet")
    made = gblend.auto("x.parquet", videos="x.parquet", out="made")
    assert (made.comparison.recommended, made.model.method) == (None, "linear")
    assert "recommend no method" in caplog.text
    assert made.command.startswith("gblend evaluate --run made/model")


@pytest.mark.parametrize("lacking", ["weights", "package"])
def test_what_the_encoders_lack_is_named_before_any_clip_is_decoded(tiny, lacking, monkeypatch, capsys):
    write_clip(Path("a.png"), 0, 0)
    Path("clips.csv").write_text("path,split,label\na.png,train,x\n")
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


def test_the_python_example_of_the_readme_prints_a_prediction(capsys):
    write_tree(".mkv")
    Path("my clips").rename("videos")
    write_clip(Path("new.mkv"), 1, 0)
    (example,) = re.findall(r"```python\n(.*?)```", (ROOT / "README.md").read_text(), flags=re.DOTALL)
    exec(example.replace("new.mp4", "new.mkv"), {})
    assert capsys.readouterr().out.splitlines()[-1].startswith("class1 ")


def test_a_table_without_val_gets_one_from_train():
    splits = ["train"] * 40 + ["test"] * 20
    rows = [{"id": f"c{at}", "split": s, "label": "ab"[at % 2], "x": [at % 2, 0.5]} for at, s in enumerate(splits)]
    pq.write_table(pa.Table.from_pylist(rows), "table.parquet")
    made = gblend.auto("table.parquet", videos="table.parquet", out="made")
    assert made.dataset.splits == {"train": 36, "val": 4, "test": 20}
