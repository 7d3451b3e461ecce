"""One dataset goes through all commands of the Kinetics guide, on two nodes with S3.

During the search, first a node is lost and then the driver. The search and its winner have the recipe's optimizer,
schedule and 45 epochs. Nothing builds on the comparison, so it has one epoch and two methods.
"""

import json
import os
import signal
import subprocess
import time

import fsspec
import pyarrow.parquet as pq
import pytest

import gblend as gb
from benchmarks.shared.processes import descendants
from gblend.jobs.cli import main
from gblend.search.trial_files import load_trials, read_reached, trial_directory
from tests.support.media import steady, tone, write_media
from tests.support.small_classifiers import BLUE, RED, image
from tests.test_guides import ONE_CPU, SMALL, guide_commands, with_flags, write_table

pytestmark = [pytest.mark.timeout(1500), pytest.mark.release]

CLASSES = ("drumming", "juggling", "whistling", "yoga")
COLOURS = (RED, BLUE, (40, 220, 40), (240, 240, 240))

FIRST_CUT = 23

NETWORKS = (
    f"{ONE_CPU} --input.frames 2 --input.crop-px 8 --input.scale-px 8 --input.jitter-px 8 10 --input.mel-frames 8 "
    "--model.visual-depth None --model.visual-layers 1 --model.visual-width 8 --model.audio-depth None "
    "--model.audio-layers 1 --model.audio-width 8 --model.fused-hidden 32"
)

FLAGS = {
    **SMALL,
    "compare": f"{SMALL['compare']} --methods naive gblend-online",
    "preprocess": "--rgb.short-side-px 16",
    # Four holdout clips give the fused head any weight, so it may hardly be trained.
    "tune": f"{NETWORKS} --num-samples 2 --predict-by stack",
    "predict": "--device cpu",
}


def write_download(directory):
    """Color, pitch and loudness follow the class. One file is damaged, and has a replacement."""
    for split, numbers in (("train", range(48)), ("val", range(48, 60))):
        ids = {at: f"-{split}_{at}_".ljust(11, "x") for at in numbers}
        rows = [f"{CLASSES[at % 4]},{name},10,20,{split},0" for at, name in ids.items()]
        write_table(directory / f"annotations/{split}.csv", "label,youtube_id,time_start,time_end,split,is_cc", rows)
        for at, name in ids.items():
            write_media(
                directory / "videos" / split / f"{name}_000010_000020.mp4",
                pts_s=steady(0.4),
                image=lambda i, at=at: image(COLOURS[at % 4], seed=10 * at + i),
                waveform=0.1 ** (at % 4) * tone(300.0 * 2.5 ** (at % 4) + at % 17, seconds=0.4),
            )
    damaged = min((directory / "videos/train").iterdir())
    (directory / "videos/replacement").mkdir()
    damaged.rename(directory / "videos/replacement" / damaged.name)
    damaged.write_bytes(b"damaged")


def disturb_search(job_server, command, out):
    """Submit a search, replace the second node while it trains, and kill the driver when both trials have gone on."""
    client = job_server.submit("-m", "gblend", *command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)

    def epochs():
        return [len(read_reached(trial_directory(out, number))) for number in range(2)]

    def wait_until(is_reached):
        deadline = time.monotonic() + 600
        while not is_reached(epochs()):
            assert client.poll() is None
            assert time.monotonic() < deadline
            time.sleep(0.2)

    try:
        wait_until(lambda now: min(now) >= 1 or max(now) >= 10)  # One worker may start much later.
        job_server.replace_node()
        wait_until(lambda now: min(now) >= FIRST_CUT)
    finally:
        for process in descendants(os.getpid()):
            if "gblend tune" in process.command and process.kind == "driver" and process.pid != client.pid:
                os.kill(process.pid, signal.SIGKILL)
        logged, _ = client.communicate()
        print(logged)
    assert client.returncode != 0
    assert "failed after" not in logged


def test_the_kinetics_guide_leads_from_the_download_to_predictions_of_a_searched_model(job_server, s3_bucket, tmp_path):
    store, root = fsspec.filesystem("s3", use_listings_cache=False), f"s3://{s3_bucket}/k400"
    write_download(tmp_path)
    store.put(f"{tmp_path}/", root, recursive=True)
    commands = guide_commands("kinetics", root, with_dry_runs=True)
    assert " ".join(each[0] for each in commands) == "manifest preprocess inspect compare compare evaluate tune predict"
    for command in (with_flags(each, FLAGS.get(each[0], "")) for each in commands):
        # The guide does not submit the first two, and test_demo_ray.py submits the others.
        if command[0] in ("manifest", "inspect", "preprocess", "predict"):
            assert main(command) == 0
            continue
        if command[0] == "tune":
            job_server.done(f"gblend {' '.join(with_flags(command, f'--out {root}/undisturbed'))}")
            disturb_search(job_server, command, f"{root}/search")
        job_server.done(f"gblend {' '.join(command)}")

    assert gb.Dataset(f"{root}/data").splits == {"train": 48, "val": 12}
    assert b"(10 windows)" in store.cat(f"{root}/comparison/report.html")
    for trial in load_trials(f"{root}/search"):
        assert trial.state in ("finished", "stopped")
        assert [each.epoch for each in trial.reached] == list(range(1, max(len(trial.reached), FIRST_CUT) + 1))
    assert not [name for name in store.find(f"{root}/search") if "/ray-" in name or "/state/" in name]
    best, undisturbed = (json.loads(store.cat(f"{root}/{name}/best.json")) for name in ("search", "undisturbed"))
    assert best["about"]["choice"] == undisturbed["about"]["choice"]
    assert gb.load_run(f"{root}/search").history == gb.load_run(f"{root}/undisturbed").history
    assert not [name for name in store.find(f"{root}/search") if "/race/" in name or "/final/" in name]
    scores = json.loads(store.cat(f"{root}/search/scores/{best['about']['trial']:04d}.json"))
    assert scores["ways"]["stack"]["metrics"]["accuracy"] >= 0.75
    rows = pq.read_table(f"{s3_bucket}/k400/predictions.parquet", filesystem=store).to_pylist()
    right = [row["label"] == CLASSES[int(row["file"].split("-val_")[1].split("_")[0]) % 4] for row in rows]
    assert len(right) == 12
    assert sum(right) >= 9  # Guessing reaches that in one of 2,500 attempts.
