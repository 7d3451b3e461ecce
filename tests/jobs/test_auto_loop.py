"""After the first model: its mistakes, corrected labels, and a score on new files."""

import csv
import json
import logging
import shutil
from dataclasses import replace
from functools import partial
from pathlib import Path

import numpy as np
import pyarrow.parquet as pq
import pytest
import torch

import gblend
from gblend.api.training import train_comparison
from gblend.embedding.clip_encoder import load_clip_encoder
from gblend.embedding.presets import ACCURATE, choose_encoders, stored_features
from gblend.inference.export.onnx_export import describe
from gblend.jobs.cli import main
from gblend.pipelines.annotations.csv_cells import format_csv, unescaped
from tests.support.audio_models import write_ast, write_whisper
from tests.support.auto_files import in_empty_folder, short_epochs, tiny, write_clip, write_tree
from tests.support.image_models import write_siglip
from tests.support.media import gray_level, steady, write_media

__all__ = ["in_empty_folder", "short_epochs", "tiny"]

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("short_epochs"), pytest.mark.in_process]


def read_rows(path):
    with open(path, encoding="utf-8-sig", newline="") as file:
        names, *rows = map(unescaped, csv.reader(file))
    return [dict(zip(names, row, strict=True)) for row in rows]


def write_rows(path, rows):
    Path(path).write_text(format_csv([rows[0], *(row.values() for row in rows)]))


@pytest.mark.release
def test_a_wrong_label_is_shown_corrected_and_nothing_is_lost(capsys, caplog):
    classes, odd = ("=dark", "$light^$ é"), '<b>#1 "?%20.mkv'
    for at in range(24):
        write_clip(Path(f"media/{classes[at % 2]}/site{at % 6 // 2}{at // 12}/{at}.mkv"), at % 2, at)
    write_clip(Path(f"media/=dark/site00/{odd}"), 1, 24)
    write_clip(Path("media/=dark/site00/0.wav"), 0, 30)
    before = gblend.auto("media", out="made", groups="folders", compare=False)
    assert (before.comparison, before.scores[0].former, Path("made/runs").exists()) == (None, None, False)
    first = Path(before.report).read_text().split('<div class="clip">')[1]
    assert 'href="../media/%3Ddark/site00/%3Cb%3E%231%20%22%3F%2520.mkv">=dark/site00/&lt;b&gt;#1' in first
    assert all(text in first for text in ("frames of the clip", "spectrogram of", "visual alone", "acoustic alone"))
    assert "\n=" not in Path(before.held_out).read_text()

    rows = read_rows(before.held_out)
    (wrong,) = (row for row in rows if row["mistake"] == "1")
    assert (wrong["path"], wrong["visual_alone"]) == (f"=dark/site00/{odd}", classes[1])
    wrong["label"] = wrong["prediction"]
    write_rows(before.held_out, rows)
    for name in ("model/NOTES.md", "final/NOTES.md", "folds/NOTES.md"):
        Path("made", name).write_text(name)
    kept = pq.read_table(
        "made/clips.parquet", columns=["clip_id", "group", "split", "audio.replaces_track"]
    ).to_pylist()
    weights = Path("made/model/checkpoint.pt").read_bytes()
    assert main(["auto", before.held_out, "--out", "made", "--no-images"]) == 0
    out, err = capsys.readouterr()
    assert out.index("Accuracy 1.000") < out.index(f"had {before.scores[0].value:.3f}") < out.index("$ gblend compare")
    assert "cross-validation over 25 clips of 6 groups" in " ".join(out.split())
    assert "former-model-1, with your files: NOTES.md" in err
    assert pq.read_table("made/clips.parquet", columns=[*kept[0]]).to_pylist() == kept
    assert len([*Path("made").rglob("NOTES.md")]) == 3
    assert Path("made/former-model-1/checkpoint.pt").read_bytes() == weights
    assert read_rows("made/former-held-out-1.csv") == rows
    assert "data:image" not in Path(before.report).read_text()
    for use in (lambda: before.model.predict("media"), before.model.load_model, before.model.evaluate):
        with pytest.raises(gblend.InputError, match="was replaced"):
            use()

    again = gblend.auto(before.held_out, out="made", compare=False)
    assert again.scores[0].former == before.scores[0].value
    assert not [*Path("made").glob("former-*-2*")]
    assert "without your corrections" not in caplog.text
    gblend.auto("media", out="made", groups="folders", compare=False)
    assert "without your corrections" in caplog.text


def write_muted(path, label, at=0):
    image = gray_level(45 + 150 * label + at, height=16, width=24)
    return write_media(Path(path), pts_s=steady(0.6), image=lambda _: image, waveform=np.zeros(9600))


@pytest.mark.release
def test_new_files_are_scored_and_muted_ones_predicted_without_audio(capsys):
    write_tree(".mkv")
    made = gblend.auto("my clips", out="made", compare=False)
    assert all(row["prediction"] == row["label"] for row in read_rows(made.held_out))
    files = [write_muted("new/class1/muted.mkv", 1), write_clip(Path("new/class1/none.mkv"), 1, 5, is_silent=True)]
    muted, trackless = made.model.predict(files)
    assert (muted.label, muted.note_kinds) == ("class1", ("silent-audio", "without-audio"))
    assert (trackless.top(), trackless.note_kinds) == (muted.top(), ("without-audio",))
    assert made.dataset.counts["present"] == dict.fromkeys(made.dataset.modalities, 32)
    assert made.model.evaluate("my clips").expected[0].clips == 12
    (warning,) = (of_one_class := made.model.evaluate("new")).expected[0].warnings
    assert "All scored clips have the class 'class1'" in warning.text
    config = replace(made.model.config, modalities=("motion", "visual"))
    compute = gblend.ComputeConfig(in_process=True)
    without = gblend.fit(made.dataset, config, method="linear+equal", out="without", compute=compute).load_model()
    fusion = made.model.load_model().network.fusion
    torch.testing.assert_close(
        fusion.without_audio.weight[:, fusion.is_audio == 0],
        without.network.fusion.regression.weight,
        atol=1e-3,
        rtol=0,
    )
    made.model.export_onnx("model.onnx")

    shutil.copy("my clips/train/class1/8.mkv", "new/class1/renamed.mkv")
    write_clip(Path("new/class1/wrong.mkv"), 0, 33)
    write_clip(Path("new/bat/a.mkv"), 0, 34)
    Path("new/class1/empty.mkv").touch()
    shutil.rmtree("made/data")
    capsys.readouterr()
    assert main(["evaluate", "--run", "made/model", "--data", "new", "--json"]) == 0
    result = json.loads(capsys.readouterr().out)
    assert result["report"] != of_one_class.report
    (score,) = result["expected"]
    assert (score["value"], score["clips"], result["scores"]["accuracy"]) == (0.75, 4, 0.75)
    warnings = {each["kind"]: each["text"] for each in score["warnings"]}
    assert "class1/renamed.mkv. On the other 3 clips, it is 0.667" in warnings["trained-on"]
    assert "'bat'" in warnings["unknown-classes"]
    assert "class1/empty.mkv" in warnings["not-predicted"]
    mistake = Path(result["report"]).read_text().split('<div class="clip">')[1]
    assert all(text in mistake for text in ("new/class1/wrong.mkv", "frames of the clip", "acoustic alone"))
    assert made.model.evaluate(result["clips"], videos="new").scores["accuracy"] == 0.75
    for flags, text in ((["--without", "visual"], "is for a dataset"), (["--split", "val"], "no such split")):
        assert main(["evaluate", "--run", "made/model", "--data", "new", *flags]) == 1
        assert text in capsys.readouterr().err


@pytest.mark.release
def test_silence_that_tells_a_class_stays_audio():
    for at in range(10):
        write_muted(f"media/off/{at}.mkv", 0, at)
        write_clip(Path(f"media/on/{at}.mkv"), 0, 5 + at)
    (prediction,) = gblend.auto("media", out="made", compare=False).model.predict(write_muted("new.mkv", 0, 4))
    assert (prediction.label, prediction.note_kinds) == ("off", ("silent-audio",))


@pytest.mark.release
def test_a_label_too_many_is_a_mistake_and_a_data_frame_has_all_classes():
    rows = []
    for at, label in enumerate(["frog", "owl", "frog|owl"] * 10):
        color = 30 + 190 * np.array(["frog" in label, "owl" in label, False])
        image = np.random.default_rng(at).normal(color, 3, (16, 24, 3)).astype(np.uint8)
        write_media(Path(f"{at}.mkv"), pts_s=steady(0.6), image=lambda _, of=image: of)
        rows.append({"path": f"{at}.mkv", "start": 0.1, "end": 0.6, "label": "frog|owl" if at == 3 else label})
    made = gblend.auto(rows, videos=".", out="made", compare=False)
    assert 'href="../3.mkv#t=0.100,0.600"' in Path(made.report).read_text().split('<div class="clip">')[1]
    (row,) = made.model.predict(rows[2:3]).to_pandas().to_dict("records")
    assert sorted(row["labels"]) == ["frog", "owl"]
    assert min(row["probability.frog"], row["probability.owl"]) > 0.5
    assert made.model.evaluate(rows[4:], videos=".").scores["mAP"] > 0.95


@pytest.mark.release
def test_a_class_of_one_group_is_named_and_side_runs_do_not_warn(monkeypatch, caplog):
    monkeypatch.setattr("gblend.api.auto.train_comparison", partial(train_comparison, methods=["uni:noise"]))
    labels = np.r_[np.arange(600) % 2, [2] * 12]
    features = {"x": np.eye(3)[labels] + np.random.default_rng(0).normal(0, 0.1, (612, 3)), "noise": np.ones((612, 2))}
    data = gblend.Dataset.from_arrays(features, labels, groups=np.r_[np.arange(600) % 5, [0] * 12], out="data")
    caplog.clear()
    made = gblend.auto(data, out="made")
    (score,) = made.scores
    assert (score.clips, score.value, [each.kind for each in score.warnings]) == (600, 1.0, ["one-group"])
    assert "no head beats guessing" in Path("made/runs/uni-noise-s0/result.json").read_text()
    assert [each.message for each in caplog.records if each.levelno >= logging.WARNING] == [score.warnings[0].text]


@pytest.mark.parametrize(
    ("table", "message"),
    [
        ("path,species\na.wav,owl\n", "no column 'label'.* rename 'species' to 'label'"),
        ("path,start,end,label\na.wav,0,0.2,x\na.wav,0.2,0.4,y\n", "all 2 clips are of one file, a.wav"),
    ],
)
def test_an_error_names_what_a_table_lacks(table, message):
    write_clip(Path("a.wav"), 0, 0)
    Path("clips.csv").write_text(table)
    with pytest.raises(gblend.InputError, match=message):
        gblend.auto("clips.csv", out="made")


def test_a_column_of_sites_is_proposed_as_the_groups():
    rows = [{"path": write_clip(Path("a.wav"), 0, 0), "label": "owl", "split": "train", "site": "pond"}]
    assert "call 'site' 'group'" in " ".join(gblend.Manifest.from_table(rows, videos=".").report.notes)


@pytest.mark.release
def test_added_and_replaced_videos_are_embedded(caplog):
    write_tree(".mkv")
    gblend.auto("my clips", out="made", compare=False)
    write_clip(Path("my clips/train/class1/new.mkv"), 1, 40)
    write_clip(Path("my clips/train/class0/0.mkv"), 0, 41)
    dataset = gblend.auto("my clips", out="made", compare=False).dataset
    clips = [clip for split in dataset.splits for clip in gblend.ClipDataset(dataset, split=split, missing="drop")]
    assert (len(clips), "motion" in clips[0]["inputs"]) == (33, True)

    dataset.embed("gblend.embedding.motion:Motion", name="mine")
    gblend.auto("my clips", out="made", max_frames=16, compare=False)
    assert "has lost the modalities that you added (mine)" in caplog.text


@pytest.mark.release
def test_the_preset_accurate_scores_muted_videos_as_it_predicts_them(tmp_path, monkeypatch):
    folders = {
        "visual": write_siglip(tmp_path / "siglip"),
        "acoustic": write_whisper(tmp_path / "whisper", seconds=30, depth=6),
        "sounds": write_ast(tmp_path / "ast"),
    }
    for name, folder in folders.items():
        monkeypatch.setitem(ACCURATE, name, replace(ACCURATE[name], encoder=f"transformers:{folder}"))
    write_tree(".mkv")
    muted = [f"{split}/class{label}/muted-{split}{label}.mkv" for split in ("train", "test") for label in (0, 1)]
    for at, name in enumerate(muted):
        write_muted(f"my clips/{name}", at % 2, at)
    made = gblend.auto("my clips", out="made", preset="accurate", compare=False)
    assert made.scores[0].value == 1.0
    rows = {row["path"]: row for row in read_rows(made.held_out)}
    for name in muted:
        assert (rows[name]["prediction"], rows[name]["sounds_alone"]) == (rows[name]["label"], "")
    for name in (*muted[2:], "test/class0/20.mkv"):
        (prediction,) = made.model.predict(f"my clips/{name}")
        # The encoders may compute in bfloat16, which has 8 bits, and `predict` has other batches.
        assert prediction.probability == pytest.approx(float(rows[name]["probability"]), abs=8 * 2**-8)
    for fits_memory in (True, False):
        with monkeypatch.context() as patch:
            if not fits_memory:
                patch.setattr("gblend.data.clip_memory.ClipMemory.inputs", lambda *_: None)
            stored = made.model.evaluate(made.dataset, compute=gblend.ComputeConfig(in_process=True)).to_json()
        (of_auto,) = json.loads(Path("made/model/result.json").read_text())["scores"]["test"].values()
        assert stored["heads"]["fused"]["loss_nats"] == pytest.approx(of_auto["loss_nats"], rel=1e-3)
    masks = describe(made.model.load_model())["inputs"]
    assert [name for name, text in masks.items() if "-80 dBFS" in text] == ["has_acoustic", "has_sounds"]


def test_named_encoders_of_audio_get_only_the_options_that_they_take(tiny, tmp_path):
    ast, whisper = f"transformers:{write_ast(tmp_path / 'ast')}", tiny["acoustic"].encoder
    chosen = choose_encoders("fast", visual="", audio=[ast, whisper])
    channels = [
        load_clip_encoder(by.encoder, stored_features(chosen), device="cpu", fps=2.0, options=by.options).channels()
        for by in (chosen["acoustic"], chosen["acoustic2"])
    ]
    assert channels == [16, 2 * 16]
    with pytest.raises(gblend.InputError, match="--audio-encoders"):
        gblend.auto("my clips", out="made", visual_encoder=whisper)
