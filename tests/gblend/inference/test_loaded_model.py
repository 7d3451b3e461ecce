"""A `Run` in a service: it loads once, takes uploads, is shared by threads, and leaves nothing behind."""

import gc
import inspect
import io
import pickle
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import numpy as np
import psutil
import pytest
import torch
from PIL import Image

import gblend as gb
from gblend.inference.loaded_model import MAX_DECODERS
from gblend.jobs.cli import main
from gblend.training.mixed_precision import slow_bf16_warning
from tests.support.image_models import write_dinov2
from tests.support.media import steady, write_media
from tests.support.paths import ROOT
from tests.support.simulated_gpu import simulate_gpu
from tests.support.small_classifiers import BLUE, RED, Colours, image, photo_model

pytestmark = pytest.mark.real_decoders


def decoders() -> set[int]:
    found = set()
    for child in psutil.Process().children():
        with suppress(psutil.NoSuchProcess):
            if child.status() != psutil.STATUS_ZOMBIE and "subprocess_main" in " ".join(child.cmdline()):
                found.add(child.pid)
    return found


@pytest.fixture(scope="module")
def run(photos):
    with gb.load_run(photos / "run") as loaded:
        yield loaded


def test_a_run_loads_its_encoder_and_starts_a_decoder_once_and_frees_them(photos):
    gc.collect()
    run, before, loads = gb.load_run(photos / "run"), decoders(), Colours.loads
    for _ in range(3):
        assert run.predict(photos / "media/red/1.png")[0].label == "red"
    assert (Colours.loads - loads, len(decoders() - before)) == (1, 1)
    assert len(pickle.dumps(run)) < 100_000
    run.close()
    assert decoders() <= before
    assert run.predict(photos / "media/blue/1.png")[0].label == "blue"
    del run
    assert decoders() <= before


@pytest.mark.release
def test_a_thousand_calls_from_four_threads_equal_single_calls_and_use_no_more_than_the_first_hundred(tmp_path):
    run = photo_model(tmp_path, f"transformers:{write_dinov2(tmp_path / 'dinov2')}", layers=[1, 2])
    uploads, me, before = [file.read_bytes() for file in (tmp_path / "media").glob("*/*")], psutil.Process(), decoders()
    expected = [run.predict(upload)[0].top(None) for upload in uploads]

    def call(number):
        assert run.predict(uploads[number % len(uploads)])[0].top(None) == expected[number % len(uploads)]

    def usage(calls):
        list(pool.map(call, range(calls)))
        gc.collect()
        started = decoders() - before
        memory = sum(psutil.Process(pid).memory_info().rss for pid in (me.pid, *started))
        return len(started), me.num_fds(), memory

    with run, ThreadPoolExecutor(4) as pool:
        first, last = usage(100), usage(900)
    assert 1 <= first[0] <= last[0] <= MAX_DECODERS
    assert last[1] - first[1] <= 2 * (last[0] - first[0])  # A decoder that was not needed before has two pipes.
    assert last[2] - first[2] < 900 * 20_000 + 150e6 * (last[0] - first[0])


FORK = """
import os, signal, sys, time, cv2, numpy, torch, gblend
torch.set_num_threads(2)
run = gblend.load_run(sys.argv[1])
upload = open(sys.argv[2], "rb").read()
label = run.predict(upload)[0].label
torch.ones(2000, 2000).exp()  # OpenMP now has threads, which a child lacks.
cv2.setNumThreads(8)
cv2.resize(numpy.zeros((1080, 1920, 3), numpy.uint8), (1280, 720))  # So has OpenCV,
time.sleep(0.3)  # and they go to sleep.
if (child := os.fork()) == 0:
    signal.alarm(150)
    print(run.predict(upload)[0].label, flush=True)
    sys.exit()
os.waitpid(child, 0)
print(label, run.predict(upload)[0].label)
"""


@pytest.mark.release
def test_a_forked_child_predicts_and_leaves_its_parent_able_to(tmp_path):
    run = photo_model(tmp_path, f"transformers:{write_dinov2(tmp_path / 'dinov2')}", size_px=224)
    command = [sys.executable, "-c", FORK, run.path, tmp_path / "media/red/1.png"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=200, check=True)
    assert done.stdout.split() == ["red"] * 3


@pytest.mark.parametrize("form", [bytes, bytearray, memoryview, io.BytesIO])
def test_bytes_and_open_files_are_predicted_as_their_paths_are(run, photos, form):
    file = photos / "media/blue/2.png"
    (expected,) = run.predict(file)
    assert run.predict(form(file.read_bytes()))[0].top(None) == expected.top(None)
    with file.open("rb") as opened:
        by_list = run.predict([opened, form(file.read_bytes()), file])
    assert [each.top(None) for each in by_list] == [expected.top(None)] * 3
    assert [each.file for each in by_list] == [str(file), "<bytes>", str(file)]


@pytest.mark.parametrize("kind", ["jpeg", "gif", "bmp", "tiff", "webp"])
def test_the_bytes_of_an_image_need_no_name(run, kind):
    upload = io.BytesIO()
    Image.fromarray(image(RED)).save(upload, kind)
    assert run.predict(upload.getvalue())[0].label == "red"


def test_the_bytes_of_a_video_are_classified_and_searched_for_events(run, tmp_path):
    upload = write_media(tmp_path / "a.mkv", pts_s=steady(2.0), image=lambda _: image(BLUE)).read_bytes()
    assert run.predict(upload)[0].label == "blue"
    assert [event.label for event in run.detect_events(upload)[0].events] == ["blue"]


def test_a_bad_upload_is_a_prediction_with_an_error(run):
    assert [each.reason for each in run.iter_predictions([b"", b"<html></html>"])] == ["unreadable"] * 2


@pytest.mark.parametrize(
    ("given", "problem"),
    [
        (3, "must be a path, a URL, bytes or an open binary file, got int"),
        ([None], "got NoneType"),
        (io.StringIO("a"), "must be open in binary mode"),
        (np.zeros((2, 5)), r"visual has the shape \(1, 5\), and the run reads \(steps, 3\)"),
    ],
)
def test_what_is_no_file_is_refused(run, given, problem):
    with pytest.raises(gb.InputError, match=problem):
        run.predict(given)


def flip_a_byte(stored: bytes) -> bytes:
    at = stored.index(b"collections")
    return stored[:at] + b"C" + stored[at + 1 :]


@pytest.mark.parametrize("file", ["checkpoint.pt", "config.json", "inputs.json", "result.json"])
@pytest.mark.parametrize("length", [None, 0, 100])
def test_a_model_that_was_copied_in_part_is_one_line_that_names_the_file(photos, tmp_path, capsys, file, length):
    copy = shutil.copytree(photos / "run", tmp_path / "copy")
    (copy / file).unlink() if length is None else (copy / file).write_bytes((copy / file).read_bytes()[:length])
    assert main(["predict", "--run", str(copy), str(photos / "media/red/1.png")]) == 1
    (line,) = capsys.readouterr().err.splitlines()
    assert file in line
    assert "weights_only" not in line


def test_a_checkpoint_with_a_wrong_byte_is_refused(photos, tmp_path):
    checkpoint = shutil.copytree(photos / "run", tmp_path / "copy") / "checkpoint.pt"
    checkpoint.write_bytes(flip_a_byte(checkpoint.read_bytes()))
    with pytest.raises(gb.InputError, match=r"copy/checkpoint\.pt is damaged.*copy it again"):
        gb.load_run(tmp_path / "copy").predict(photos / "media/red/1.png")


def test_a_relative_folder_follows_the_working_directory(photos, tmp_path, monkeypatch):
    run = gb.load_run(photos / "run")
    for colour in ("red", "blue"):
        monkeypatch.chdir(shutil.copytree(photos / "media" / colour, tmp_path / colour / "clips").parent)
        assert {each.label for each in run.predict("clips")} == {colour}


@pytest.mark.parametrize(
    ("precision", "is_native", "count"), [("bf16", False, 1), ("bf16", True, 0), ("fp32", False, 0)]
)
def test_a_gpu_without_native_bf16_is_named_once(photos, monkeypatch, lines, precision, is_native, count):
    simulate_gpu(monkeypatch)
    monkeypatch.setattr(
        torch.cuda, "is_bf16_supported", lambda including_emulation=True: including_emulation or is_native
    )
    monkeypatch.setattr(
        "gblend.inference.loaded_model.slow_bf16_warning", inspect.unwrap(slow_bf16_warning)
    )  # No cache.
    with gb.load_run(photos / "run") as run:
        for _ in range(2):
            run.predict(photos / "media/red/0.png", device="cuda", precision=precision)
    assert sum("only emulates bf16" in line for line in lines) == count
