"""Corrections and repaired videos take effect once and as a whole, whatever job was killed or failed in between."""

import json
import os
import shutil
import signal
import subprocess
import sys
from dataclasses import replace

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from gblend.embedding.column import ColumnConfig, add_column
from gblend.pipelines.dataset import TooManyFailuresError
from gblend.storage.dataset_files import read_dataset_info
from tests.support.corrected_jobs import AFTER, BEFORE, FEATURES, config, files, read
from tests.support.media import gray_level, steady, write_media
from tests.support.small_jobs import run

pytestmark = pytest.mark.slow


def test_corrections_before_a_killed_job_goes_on_keep_its_shards(one_process, videos, tmp_path):
    run(config(videos, tmp_path, BEFORE))
    (tmp_path / "data/dataset.json").unlink()
    (tmp_path / "data/train/00001/done.json").unlink()
    summary, _ = run(config(videos, tmp_path, AFTER))
    assert summary.kept_shards == 3
    run(config(videos, tmp_path / "fresh", AFTER))
    assert read(tmp_path)[0] == read(tmp_path / "fresh")[0]


def test_a_video_that_is_found_after_a_killed_job_is_decoded_with_a_corrected_manifest(one_process, videos, tmp_path):
    source_videos = shutil.copytree(videos, tmp_path / "sources")
    (source_videos / "a.mp4").unlink()
    run(config(source_videos, tmp_path, BEFORE, max_error_rate=0.2))
    (tmp_path / "data/dataset.json").unlink()
    shutil.copy(videos / "a.mp4", source_videos)
    summary, _ = run(config(source_videos, tmp_path, {**BEFORE, "b": "train,cat,0"}))
    assert summary.ok == 7


KILLED = """
import json, os, signal, sys
from contextlib import nullcontext
from gblend.pipelines import dataset
from gblend.embedding.column import ColumnConfig, add_column
from gblend.pipelines.dataset import PreprocessConfig, preprocess
from gblend.schemas.features import FeatureSpec
from tests.support.one_process import ThisThread

def killed_at(moment, name):
    function, count = getattr(os, name), 0
    def call(*args, **options):
        global count
        count += 1
        if count == moment:
            os.kill(os.getpid(), signal.SIGKILL)
        return function(*args, **options)
    return call

dataset.open_engine = lambda config, **options: nullcontext(ThisThread(config))
values = json.loads(sys.argv[1])
values["features"] = FeatureSpec.from_json(values["features"])
count = 0
for name in ("replace", "rename", "unlink"):
    setattr(os, name, killed_at(int(sys.argv[2]), name))
preprocess(PreprocessConfig(**values))
"""
"""A job without Ray that kills itself at the nth change of a file name."""


@pytest.mark.release
def test_killed_anywhere_the_old_state_or_the_new_one_is_there(one_process, videos, tmp_path):
    run(config(videos, tmp_path, BEFORE))
    old = read(tmp_path)
    run(config(videos, tmp_path / "fresh", AFTER))
    new = read(tmp_path / "fresh")
    settings = config(videos, tmp_path, AFTER)
    values = {name: getattr(settings, name) for name in ("manifest", "videos", "out", "clips_per_shard")}
    states = []
    for moment in range(1, 40):
        command = [sys.executable, "-c", KILLED, json.dumps({**values, "features": FEATURES.to_json()}), str(moment)]
        job = subprocess.run(command, env={**os.environ, "PYTHONPATH": os.getcwd()}, capture_output=True, text=True)
        state = read(tmp_path)
        assert state in (old, new)
        states.append(state == new)
        if job.returncode == 0:
            break
        assert job.returncode == -signal.SIGKILL, job.stderr
    assert states[0] is False
    assert states[-1] is True
    assert states == sorted(states)


def test_too_many_failures_before_older_shards_are_reached_are_told_in_one_line(videos, tmp_path):
    rgb = replace(FEATURES, modalities=("rgb",))
    run(replace(config(videos, tmp_path, BEFORE), features=rgb))
    kept = {name: row for name, row in BEFORE.items() if name != "d"}
    broken = {f"missing-{i}": "train,cat,5" for i in range(40)}
    more = replace(config(videos, tmp_path, kept | broken), clips_per_shard=40)
    with pytest.raises(TooManyFailuresError, match="of 46 clips failed"):
        run(more)
    ledger = pq.read_table(tmp_path / "data" / "ledger.parquet").to_pylist()
    assert sorted(row["clip_id"] for row in ledger) == sorted(f"{name}.mp4" for name in kept | broken)


def test_repaired_videos_are_decoded_again_once_whatever_happened_in_between(one_process, videos, tmp_path):
    source_videos = shutil.copytree(videos, tmp_path / "sources")
    steady_video = write_media(
        tmp_path / "long.mkv", pts_s=steady(3.0), image=lambda i: gray_level(i, height=48, width=64)
    )
    whole = steady_video.read_bytes()
    (source_videos / "a.mp4").write_bytes(whole[: len(whole) // 2])
    (source_videos / "b.mp4").write_bytes(bytes(5000))
    settings = config(source_videos, tmp_path, BEFORE, max_error_rate=0.2)
    summary, _ = run(settings)
    assert (summary.ok, summary.reasons) == (6, {"unreadable": 1})

    def note() -> str | None:
        (row,) = [row for row in pq.read_table(f"{settings.out}/ledger.parquet").to_pylist() if row["uri"] == "a.mp4"]
        return row["message"]

    assert "cannot be read to its end" in note()
    for name in "ab":
        (source_videos / f"{name}.mp4").write_bytes(whole)
    pq.write_table(pa.table({"clip_id": ["c.mp4"], "pose": [[1.0]]}), tmp_path / "pose.parquet")
    add_column(ColumnConfig(data=settings.out, name="pose", values=str(tmp_path / "pose.parquet")))
    assert run(settings)[0].ok == 7
    assert "cannot be read to its end" not in (note() or "")
    before = files(tmp_path)
    run(settings)
    assert files(tmp_path) == before


def test_a_dataset_with_damaged_annotations_says_how_it_is_mended(one_process, videos, tmp_path):
    settings = config(videos, tmp_path, BEFORE)
    run(settings)
    file = tmp_path / "data" / read_dataset_info(settings.out).annotations
    whole = file.read_bytes()
    for damage in (lambda: file.write_bytes(whole[:100]), file.unlink):
        damage()
        with pytest.raises(ValueError, match=rf"{file.name} is .*; delete dataset.json beside it and rerun"):
            run(settings)
    (tmp_path / "data" / "dataset.json").unlink()
    summary, _ = run(settings)
    assert summary.kept_shards == summary.shards
    assert file.read_bytes() == whole
