"""What needs other frames than the bursts that `auto` stores: further embeddings, and the check for copies."""

import shutil
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pytest
from PIL import Image

import gblend
from gblend.embedding.presets import PRESETS
from tests.support.camera_videos import TEXTURE, passing_object, write_frames

pytestmark = pytest.mark.slow

ENCODERS = """
import torch

seen = []

def layout(images):
    return torch.nn.functional.adaptive_avg_pool2d(images.float(), 2).flatten(1)

def brightness(images):
    seen.extend(images.float().mean((1, 2, 3)).tolist())
    return images.float().mean((2, 3))
"""


@pytest.fixture(autouse=True)
def encoders(tmp_path, monkeypatch):
    (tmp_path / "frame_encoders.py").write_text(ENCODERS)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr("gblend.api.auto.MIN_EPOCH_STEPS", 1)
    monkeypatch.setattr("gblend.embedding.presets.STORED_SIDE_PX", 112)
    # The videos are silent, but `auto` downloads all encoders before it knows that.
    monkeypatch.setitem(PRESETS, "fast", {name: by for name, by in PRESETS["fast"].items() if by.reads != "waveform"})
    return __import__("frame_encoders")


def auto():
    return gblend.auto("media", out="out", visual_encoder="frame_encoders:layout", compare=False, images=False)


def stored_levels(data, name):
    rows = (
        row for file in Path(data).glob(f"*/*/{name}.arrow") for row in pa.ipc.open_file(file).read_all().to_pylist()
    )
    return next(row["values"][::3] for row in rows if row["clip_id"] == "class0/a.mp4")


@pytest.mark.release
def test_an_embedding_gets_the_frames_that_it_asks_for_or_an_error(encoders, caplog):
    for at, name in enumerate("abcdefgh"):
        frames = {i: np.full((32, 32, 3), 20 + 10 * i + 3 * at, np.uint8) for i in range(20)}
        write_frames(Path(f"media/class{at % 2}/{name}.mp4"), frames, fps=2)
    dataset, all_levels = auto().dataset, pytest.approx(range(20, 220, 10), abs=4)
    dataset.embed("frame_encoders:brightness", name="mine")
    assert stored_levels(dataset, "mine") == all_levels
    with auto().model as model:
        model.predict("media/class1/b.mp4")
        encoders.seen.clear()
        model.predict("media/class0/a.mp4")
        assert encoders.seen == all_levels

    shutil.copy("media/class1/b.mp4", "media/class0/a.mp4")
    with pytest.raises(gblend.InputError, match=r"a\.mp4 has changed"):
        dataset.embed("frame_encoders:brightness", name="other")
    shutil.rmtree("media")
    with pytest.raises(gblend.InputError, match=r"a\.mp4 is missing.*--frames 4 --max-frames 32"):
        dataset.embed("frame_encoders:brightness", name="mine", fps=1.0, on_change="redo")
    assert dataset.embed("frame_encoders:brightness", name="mine").counts["present"] == 8
    dataset.embed("frame_encoders:brightness", name="few", frames=4, max_frames=32)
    assert (len(stored_levels(dataset, "few")), "stored frames" in caplog.text) == (5, False)

    gblend.Dataset(shutil.move("out/data", "moved")).embed("frame_encoders:brightness", name="begun")
    assert "preprocess the videos without --rgb.max-frames" in caplog.text
    gblend.Dataset(shutil.move("moved", "out/data")).embed("frame_encoders:brightness", name="begun")
    assert "to get all, add --on-change redo" in caplog.text


def test_silent_copies_with_other_key_frames_are_near_duplicates_and_takes_are_similar():
    videos = {f"take{'abcdefghij'[at]}": passing_object(at) for at in range(10)}
    videos["back"] = lambda time: videos["takea"](1 - time)
    videos["pan"] = lambda time: TEXTURE[:, round(300 * time) :][:, :96]
    for at, (name, frame_at) in enumerate(videos.items()):
        frames = {i: frame_at(i / 50) for i in range(50)}
        write_frames(Path(f"media/class{at % 2}/{name}.mp4"), frames, fps=5, x264="keyint=5:scenecut=0")
        if name in ("back", "pan"):
            write_frames(Path(f"media/class{at % 2}/again{name}.mp4"), frames, fps=5, x264="keyint=250:scenecut=0")
    warnings = {each.kind: each.text for each in auto().scores[0].warnings}
    assert warnings["near-duplicates"].startswith("4 clips")
    assert all(name in warnings["near-duplicates"] for name in ("againback", "againpan"))
    assert "fixed camera" in warnings["similar"]


@pytest.mark.release
def test_folders_of_frames_give_a_model_further_embeddings_and_a_table_with_their_rate(encoders):
    for at, name in enumerate("abcdefgh"):
        (folder := Path(f"media/class{at % 2}/{name}")).mkdir(parents=True)
        for number in range(20):
            Image.new("RGB", (32, 32), (20 + 10 * number + 3 * at,) * 3).save(folder / f"{number}.png")
    options: Any = {"out": "out", "visual_encoder": "frame_encoders:layout", "compare": False, "images": False}
    made = gblend.auto("media", frame_rate=2, **options)
    encoders.seen.clear()
    made.dataset.embed("frame_encoders:brightness", name="mine")
    assert len(encoders.seen) >= 8 * 20
    again = gblend.auto(made.held_out, videos="media", **options).dataset
    assert again.counts["kept_shards"] == again.counts["shards"]
