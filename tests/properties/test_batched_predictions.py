"""On a GPU, batches span clips. Every input still gets the prediction or the error that it gets alone on a CPU.

Without a GPU, the model stays on the CPU, and the rest is the same: decoders, loader processes and the model's thread.
"""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import numpy as np
import pyarrow as pa
import pytest
import torch
from hypothesis import example, given, strategies as st

import gblend as gb
from gblend.embedding import clip_encoder
from gblend.inference.loaded_model import LoadedModel
from gblend.runs.trained_network import load_trained
from tests.support.cases import examples
from tests.support.labelled_videos import FPS, HEIGHT_PX, VIDEOS, WIDTH_PX, narrow_recipe, write_dataset
from tests.support.media import steady, tone, write_media
from tests.support.simulated_gpu import picky_run, simulate_gpu, write_plain_video
from tests.support.small_classifiers import HERE

pytestmark = [pytest.mark.slow, pytest.mark.in_process]

TOLERANCE = 1e-3 if torch.cuda.is_available() else 1e-5
"""A hundred roundings of float32, whose order depends on the batch. A GPU multiplies in TF32, which has 10 bits."""

LONG_S = 4
GOOD = [f"{video.id}.mkv" for video in VIDEOS.values() if video.split == "test"]
"""They include one without audio and one without video."""

WHOLE = st.sampled_from([*GOOD, "long.mkv", "broken.mkv", "gone.mkv"]).map(lambda path: [(path, None, None)])
SEGMENTS = st.lists(st.integers(0, 2 * LONG_S + 1), min_size=1, max_size=20).map(
    lambda starts: [("long.mkv", start / 2, start / 2 + 0.7) for start in starts]  # The last ones are beyond its end.
)
WHITE = ("white.mkv", None, None)


def clip_lists(*others: st.SearchStrategy) -> st.SearchStrategy:
    groups = st.lists(st.one_of(WHOLE, WHOLE, WHOLE, SEGMENTS, *others), min_size=2, max_size=12)
    return groups.map(lambda chosen: [clip for group in chosen for clip in group])


def table_of(clips: list[tuple]) -> pa.Table:
    paths, starts_s, ends_s = zip(*clips, strict=True)
    return pa.table({"path": paths, "start": pa.array(starts_s, pa.float64()), "end": pa.array(ends_s, pa.float64())})


@pytest.fixture(scope="module")
def root(tmp_path_factory) -> Path:
    return tmp_path_factory.mktemp("batched")


@pytest.fixture(scope="module")
def runs(root) -> Iterator[dict[str, gb.Run]]:
    data = gb.Dataset(write_dataset(root, "single")).embed("tests.support.small_classifiers:Colours", name="look")
    settings = {
        "flow": ("small-cpu", {"missing": "zero"}),
        "embeddings": ("features", {"missing": "zero", "modalities": ("look", "colors", "pitch")}),
    }
    trained = {"h264": picky_run(root)}
    for name, (recipe, own) in settings.items():
        config = narrow_recipe(recipe, root, epochs=1).with_settings(own)
        trained[name] = gb.fit(data, config, method="equal", out=root / name, compute=HERE)
    images = np.random.default_rng(0).integers(0, 200, (LONG_S * FPS, HEIGHT_PX // 8, WIDTH_PX // 8, 3), np.uint8)
    audio = tone(500, seconds=LONG_S) * np.linspace(0.1, 2, LONG_S * 16_000, dtype=np.float32)
    frames = images.repeat(8, axis=1).repeat(8, axis=2)
    write_media(root / "videos/long.mkv", pts_s=steady(LONG_S, FPS), image=lambda at: frames[at], waveform=audio)
    write_plain_video(root / "videos/white.mkv", 255)
    (root / "videos/broken.mkv").write_bytes(b"\1" * 3000)
    with ExitStack() as stack:
        simulate_gpu(stack.enter_context(pytest.MonkeyPatch.context()))
        yield {name: stack.enter_context(run) for name, run in trained.items()}


@pytest.mark.parametrize("name", ["h264", "flow", "embeddings"])
@examples(3)
@given(clips=clip_lists(), views=st.sampled_from([1, 2, 5, 10, 16, 23]), crops=st.sampled_from(["centre", "three"]))
@example(clips=[(path, None, None) for path in ("gone.mkv", *GOOD, "long.mkv")], views=3, crops="three")
def test_every_head_predicts_a_clip_as_it_does_alone(runs, root, name, clips, views, crops):
    options = {"videos": root / "videos", "views": views, "crops": crops}
    alone = runs[name].iter_predictions(table_of(clips), **options)
    with pytest.MonkeyPatch.context() as patch:
        # After a failed batch, the clips would be predicted alone, and so hide the fault.
        patch.setattr("gblend.inference.batch_prediction.logger.warning", pytest.fail)
        batched = [*runs[name].iter_predictions(table_of(clips), device="cuda", **options)]
    for found, expected in zip(batched, alone, strict=True):
        assert {**vars(found), "outputs": [*found.outputs]} == {**vars(expected), "outputs": [*expected.outputs]}
        for head, probabilities in expected.outputs.items():
            np.testing.assert_allclose(found.outputs[head], probabilities, rtol=0, atol=TOLERANCE, err_msg=head)


def test_encoders_on_a_gpu_get_a_thread_for_each_loader(runs, monkeypatch):
    embed_clips, threads = clip_encoder.embed_clips, []
    monkeypatch.setattr(
        clip_encoder, "embed_clips", lambda *a, **k: threads.append(k["threads"]) or embed_clips(*a, **k)
    )
    trained = load_trained(runs["embeddings"].path)
    for device in ("cuda", "cpu"):
        assert not [*LoadedModel(trained, device=device, loaders=3).encoders()["look"].encode([])]
    assert threads == [3, 1]


@examples(4)
@given(clips=clip_lists(st.just([WHITE])), views=st.sampled_from([1, 5, 20]))
@example(clips=[(GOOD[2], None, None), WHITE, *((path, None, None) for path in GOOD)], views=2)
def test_a_clip_for_which_the_model_raises_costs_no_other_row(runs, root, tmp_path_factory, clips, views):
    options = {"videos": root / "videos", "views": views, "max_error_rate": 1.0}
    table, out = table_of([*clips, (GOOD[2], None, None)]), tmp_path_factory.mktemp("rows")
    found, expected = (
        runs["h264"].write_predictions(table, out=out / device, device=device, **options).to_arrow().to_pylist()
        for device in ("cuda", "cpu")
    )
    assert [row["reason"] == "internal-error" for row in found] == [clip == WHITE for clip in clips] + [False]
    for row, alone in zip(found, expected, strict=True):
        assert row == {name: pytest.approx(cell, abs=TOLERANCE) for name, cell in alone.items()}
