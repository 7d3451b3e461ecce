"""Many files on a GPU: full batches, bounded memory, lost loaders, and the options of the device."""

import json
import multiprocessing
import shutil
import threading
import weakref
from dataclasses import replace
from pathlib import Path

import numpy as np
import pyarrow as pa
import pytest
import torch

import gblend as gb
from gblend.data.choose_window import Views
from gblend.inference import batch_prediction, file_reading
from gblend.inference.batch_prediction import predict_on_gpu
from gblend.inference.file_prediction import LIMITS, decode_job
from gblend.inference.inputs.sources import find_sources
from gblend.inference.loaded_model import LoadedModel
from gblend.jobs.cli import main
from gblend.pipelines.media.root import MediaRoot
from gblend.runs.trained_network import load_trained
from tests.support.labelled_videos import FPS, VIDEOS
from tests.support.media import steady, write_media
from tests.support.simulated_gpu import Picky, picky_run, simulate_gpu

pytestmark = [pytest.mark.slow, pytest.mark.in_process]

BF16_ROUNDING = 16 * 2.0**-8
"""A change of a probability that some roundings to the eight bits of bfloat16 explain."""


@pytest.fixture(scope="module")
def path(tmp_path_factory) -> Path:
    return Path(picky_run(tmp_path_factory.mktemp("picky")).path)


@pytest.fixture
def run(path, monkeypatch):
    simulate_gpu(monkeypatch)
    Picky.calls.clear()
    with gb.load_run(path) as loaded:
        yield loaded


@pytest.fixture
def files(path) -> list[Path]:
    return [path.parent / f"videos/{video.id}.mkv" for video in VIDEOS.values() if video.has_video and video.has_audio]


def loaders() -> list:
    return [child for child in multiprocessing.active_children() if child.name == "gblend-loader"]


def test_full_batches_span_clips_and_parts_in_a_thread_of_their_own(run, files, tmp_path):
    run.write_predictions(files[:20], out=tmp_path / "out", views=5, device="cuda")
    sizes, threads = zip(*Picky.calls, strict=True)
    assert len([*tmp_path.glob("out/part-*")]) > 1
    assert sizes == (16,) * 6 + (4,)
    assert len({*threads}) == 1
    assert threading.current_thread().name not in threads


def test_an_iterator_is_answered_file_by_file(run, files):
    asked = []
    for count, prediction in enumerate(
        run.iter_predictions((asked.append(f) or f for f in files[:3]), device="cuda"), 1
    ):
        assert (len(asked), prediction.error) == (count, None)


@pytest.mark.parametrize("name", [None, "gone.mkv"], ids=["clips", "failed files"])
def test_only_a_bounded_number_of_files_is_read_ahead(run, files, name):
    model, taken = LoadedModel(load_trained(run.path), device="cuda", loaders=1), []
    sources, _ = find_sources([files[0], *[files[0].with_name(name or files[0].name)] * 2000], MediaRoot())
    counted = (taken.append(source) or source for source in sources)
    predictions = predict_on_gpu(counted, model, decode_job(model.trained, limits=LIMITS), views=Views())
    assert next(predictions).error is None
    assert len(taken) <= 8 * 16 + 2 * model.decoders.size + 2  # The windows under way, and two files for each decoder.
    predictions.close()
    model.close()


def test_the_segments_of_a_long_video_go_to_several_decoders(files):
    (whole,), _ = find_sources(files[:1], MediaRoot())
    for length_s, sizes in ((10.0, [3] * 13 + [1]), (0.5, [16, 16, 8])):
        segments = [replace(whole, start_s=at * length_s, end_s=(at + 1) * length_s) for at in range(40)]
        assert [*map(len, file_reading.divide_into_passes(segments))] == sizes


def test_a_video_that_cannot_be_seeked_is_decoded_once(run, files, tmp_path, monkeypatch):
    video, read_file, passes = tmp_path / "long.ts", file_reading.read_file, []
    write_media(video, pts_s=steady(5, FPS), video_codec="libx264")
    shutil.copy(files[0], tmp_path / "short.mkv")
    starts_s = [0.0, *(at / 5 for at in range(20))]
    clips = pa.table({"path": ["short.mkv", *[video.name] * 20], "start": starts_s, "end": [s + 1 for s in starts_s]})
    monkeypatch.setattr(file_reading, "read_file", lambda of, *more: passes.append(len(of)) or read_file(of, *more))
    found = run.iter_predictions(clips, videos=tmp_path, views=1, device="cuda")
    assert [(each.start_s, each.error) for each in found] == [(start_s, None) for start_s in starts_s]
    assert passes == [1, 20]


def test_batches_that_ran_out_of_memory_free_it_for_their_clips(run, files, monkeypatch):
    forward, activations = Picky.forward, weakref.WeakSet()

    def allocate(x):
        activations.add(activation := x + 1)
        if len(x) > 8 or len(activations) > 1:
            raise torch.OutOfMemoryError
        return activation

    def forward_in_little_memory(self, x):
        try:
            allocate(x)
        except torch.OutOfMemoryError as error:
            raise RuntimeError("the encoder has failed") from error
        return forward(self, x)

    monkeypatch.setattr(Picky, "forward", forward_in_little_memory)
    assert [each.error for each in run.predict(files[:6], views=8, device="cuda")] == [None] * 6


def test_a_clip_that_cannot_be_made_into_windows_costs_only_its_row(run, files, tmp_path, monkeypatch):
    embed_windows, bad = batch_prediction.embed_windows, []

    def refuse_the_first(decoded, *arguments, **options):
        bad.append(decoded)
        if decoded is bad[0]:
            raise ValueError("damaged")
        return embed_windows(decoded, *arguments, **options)

    for module in ("batch_prediction", "file_prediction"):
        monkeypatch.setattr(f"gblend.inference.{module}.embed_windows", refuse_the_first)
    rows = run.write_predictions(files[:3], out=tmp_path / "out", views=1, device="cuda").to_arrow()
    assert rows["error"].drop_null().to_pylist() == ["ValueError: damaged"]


def test_a_killed_loader_changes_no_prediction_and_closing_ends_the_others(run, files, lines):
    others = loaders()
    expected = run.predict(files[:8], device="cuda")
    for loader in {*loaders()} - {*others}:
        loader.kill()
        loader.join()
    for _ in range(2):
        for found, before in zip(run.predict(files[:8], device="cuda"), expected, strict=True):
            np.testing.assert_allclose(found.outputs["action/refit"], before.outputs["action/refit"], atol=1e-3)
    assert len([line for line in lines if "a loader process was killed" in line]) == 1
    started = {*loaders()} - {*others}
    assert started
    run.close()
    for loader in started:
        loader.join(60)
        assert loader.exitcode == 0


def test_without_room_in_shared_memory_threads_cut_the_windows(run, files, lines, monkeypatch):
    monkeypatch.setattr("gblend.data.stream_loader.room_for_batches", lambda: 1000)
    others = loaders()
    assert run.predict(files[:8], views=2, device="cuda").to_arrow()["error"].null_count == 8
    assert [size for size, _ in Picky.calls] == [16]
    assert {*loaders()} <= {*others}
    assert any("loader processes are used" in line and "--shm-size" in line for line in lines)


@pytest.mark.parametrize("device", ["cpu", "cuda"])
def test_bf16_changes_predictions_by_its_rounding(run, files, device):
    exact, rough = (run.predict(files[:3], device=device, precision=precision) for precision in ("fp32", "bf16"))
    for head in exact[0].outputs:
        changes = [
            np.abs(one.outputs[head] - other.outputs[head]).max() for one, other in zip(exact, rough, strict=True)
        ]
        assert 1e-6 < max(changes) < BF16_ROUNDING, head


def test_evaluate_computes_in_bf16_and_says_so(path, tmp_path):
    scores = {}
    for precision in ("fp32", "bf16"):
        out = tmp_path / f"{precision}.json"
        assert main(["evaluate", "--run", str(path), "--clips", "2", "--precision", precision, "--out", str(out)]) == 0
        scores[precision] = json.loads(out.read_text())
        assert any("bf16" in note for note in scores[precision]["notes"]) == (precision == "bf16")
    exact, rough = (each["heads"]["action/fused"]["loss_nats"] for each in scores.values())
    assert 0 < abs(exact - rough) < BF16_ROUNDING * exact


def test_a_directory_keeps_its_precision_which_is_fp32_if_it_names_none(run, files, tmp_path):
    out = tmp_path / "out"
    run.write_predictions(files[:2], out=out)
    settings = json.loads((out / "_settings.json").read_text())
    del settings["precision"]
    (out / "_settings.json").write_text(json.dumps(settings))
    with pytest.raises(gb.InputError, match="has the predictions of this model with --precision fp32"):
        run.write_predictions(files[:4], out=out, precision="bf16")
    Picky.calls.clear()
    assert run.write_predictions(files[:4], out=out, device="cuda").predicted == 4
    assert sum(size for size, _ in Picky.calls) == 2 * 10
    # The tests' own check of types refuses it first, unless that is off.
    with pytest.raises((gb.InputError, TypeError), match=r"precision.*bf16"):
        run.predict(files[0], precision="fp16")


@pytest.mark.parametrize(
    ("command", "problem"),
    [
        ("predict RUN FILES --device cuda", "changes nothing without --stride-s or an --out that ends with .parquet"),
        ("predict RUN FILES --out OUT.parquet", "selects GPUs, and the device is cpu; add --device cuda"),
        ("predict RUN FILES --out OUT.parquet --device cuda", "no node of a Ray cluster has this type of GPU"),
        ("predict RUN FILES --stride-s 1 --device cuda", "no node of a Ray cluster has this type of GPU"),
        ("embed --data DATA --encoder a:b --name c --device cpu", "selects GPUs, and the device is cpu"),
        ("embed --data DATA --encoder a:b --name c", "no node of a Ray cluster has this type of GPU"),
        ("auto FILES --out OUT", "no node of a Ray cluster has this type of GPU"),
    ],
)
def test_a_type_of_gpu_that_cannot_be_used_is_refused_before_any_work(path, tmp_path, capsys, command, problem):
    places = {"RUN": path, "FILES": path.parent / "videos", "DATA": path.parent / "h264", "OUT": tmp_path / "out"}
    places["OUT.parquet"] = tmp_path / "out.parquet"
    assert main([*(str(places.get(word, word)) for word in command.split()), "--accelerator-type", "A100"]) == 1
    (line,) = capsys.readouterr().err.splitlines()
    assert problem in line
    assert not [*tmp_path.iterdir()]
