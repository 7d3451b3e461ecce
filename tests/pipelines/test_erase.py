"""``preprocess --erase-removed`` leaves nothing of a removed clip, and loses nothing of the others."""

import itertools
import multiprocessing
import os
import shutil
import signal
import subprocess
import sys

import pyarrow as pa
import pytest

import gblend as gb
from gblend.jobs.cli import main
from gblend.storage.files import Store
from tests.support.edited_datasets import (
    HERE,
    LEVELS,
    ON_FEATURES,
    WORDS,
    Collection,
    decoded_files,
    files_in,
    letter_counts,
    read_clips,
)
from tests.support.one_process import write_in_one_process
from tests.support.paths import ROOT
from tests.support.s3_objects import objects

FLAGS = "--modalities rgb logmel waveform --rgb.fps 10 --rgb.short-side-px 16 --clips-per-shard 4 --max-error-rate 0.3"


def stored_bytes(data, clip):
    """Return what the first shard stores of a clip."""
    cells = {}
    for name, column in (("rgb", "frames"), ("waveform", "sound"), ("logmel", "values"), ("levels", "values")):
        table = pa.ipc.open_file(data / f"train/00000/{name}.arrow")
        cells[name] = next(b for b in map(table.get_batch, range(4)) if b["clip_id"][0].as_py() == clip)[column]
    return [
        b"".join(cells["rgb"][0].as_py()),
        cells["waveform"][0].as_py(),
        cells["logmel"].flatten().to_numpy().tobytes(),
        cells["levels"].flatten().to_numpy().tobytes(),
    ]


def run_as_process(command):
    """Only then is the log saved."""
    subprocess.run([sys.executable, "-m", "gblend", *command], check=True, cwd=ROOT)


@pytest.mark.guarantee("edited-datasets")
def test_no_file_has_anything_of_an_erased_clip(one_process, tmp_path, capsys):
    clips = Collection(tmp_path, modalities=("rgb", "logmel", "waveform"))
    clips.rows["clip02"]["title"] = "Anna at home"
    clips.file(failed := clips.add()).write_bytes(b"the upload broke off")
    command = (
        f"preprocess --manifest {tmp_path}/clips.parquet --videos {clips.media} --out {clips.data} {FLAGS}".split()
    )
    clips.store()
    clips.rows["clip02"]["group"] = "Anna"
    clips.add()
    clips.manifest().save(tmp_path / "clips.parquet")
    run_as_process(command)  # Its log names the clip whose group has changed.
    assert main(["transcribe", "--data", str(clips.data), "--name", "speech", "--model", WORDS]) == 0
    data = gb.Dataset(clips.data).extract(LEVELS, name="levels", device="cpu")
    clips.add_column(data.embed(letter_counts, name="letters", text="speech", device="cpu"))
    shutil.copy(clips.data / "train/00000/size.arrow", clips.data / "val/00000/.tmp-of-a-killed-job")
    run = gb.fit(data, ON_FEATURES, out=tmp_path / "run", compute=HERE)
    traces = [b"clip02", b"file02", b"Anna", b"1840 Hz", failed.encode(), *stored_bytes(clips.data, "clip02")]
    kept = {clip: values for clip, values in read_clips(data).items() if clip != "clip02"}

    def found():
        files = decoded_files(files_in(clips.data))
        return [{name for name, contents in files.items() if trace in contents} for trace in traces]

    clips.remove("clip02", with_file=True), clips.remove(failed)
    clips.manifest().save(tmp_path / "clips.parquet")
    assert main([*command, "--on-change", "redo"]) == 0
    assert "1 removed clip is still stored; to erase it, repeat" in capsys.readouterr().out
    assert any(
        "1 removed clip is still stored" in each and "--erase-removed" in each for each in data.summary().findings
    )
    assert all(found())
    assert "job.log" in found()[0]

    shutil.move(clips.media, tmp_path / "elsewhere")
    run_as_process([*command, "--erase-removed"])
    assert "erasing 1 removed clips" in (clips.data / "job.log").read_text()
    assert not any(found())
    assert list(read_clips(data).items()) == list(kept.items())
    assert not any("removed" in each for each in data.summary().findings)
    for again in (
        data.transcribe(name="speech", model=WORDS),
        data.embed(letter_counts, name="letters", text="speech"),
    ):
        assert again.counts["kept_shards"] == again.counts["shards"]
    assert run.evaluate(views=1, compute=HERE).scores["accuracy"] == run.scores["test"] == 1.0


def test_the_wrong_manifest_erases_nothing(one_process, tmp_path):
    clips = Collection(tmp_path, has_videos=False)
    clips.store()
    before, clips.rows = files_in(clips.data), {}
    clips.add(), clips.add()
    with pytest.raises(gb.InputError, match="has none of the clips"):
        clips.store(erase_removed=True)
    assert files_in(clips.data) == before


def test_a_copy_of_a_stopped_job_is_not_taken_after_its_source_has_changed(one_process, tmp_path):
    clips = Collection(tmp_path, has_videos=False)
    clips.store()
    clips.remove("clip01")
    clips.store()
    shutil.copytree(clips.data, tmp_path / "erased")
    clips.store(tmp_path / "erased", erase_removed=True)
    shutil.copytree(tmp_path / "erased/train/00002", clips.data / "train/00002")
    expected = read_clips(clips.add_column(gb.Dataset(clips.data)))
    assert read_clips(clips.store(erase_removed=True)) == expected


def erase_until_killed(manifest, videos, out, moment, environment):
    """Kill this process before the nth write or deletion."""
    os.environ.update(environment)
    patch, changes = pytest.MonkeyPatch(), itertools.count(1)
    write_in_one_process(patch)

    def counted(function):
        def call(*arguments):
            if next(changes) == moment:
                os.kill(os.getpid(), signal.SIGKILL)
            return function(*arguments)

        return call

    patch.setattr(os, "fsync", lambda file: None)
    patch.setattr(os, "replace", counted(os.replace))
    patch.setattr(Store, "change", counted(Store.change))
    gb.preprocess(manifest, videos=videos, out=out, erase_removed=True)


def check_kills(tmp_path, *, url, read_files, step):
    clips = Collection(tmp_path, has_videos=False, sizes=(4, 2, 2))

    def prepare(out):
        clips.rows = dict(rows)
        clips.add_column(clips.store(out))
        clips.remove("clip01")
        return read_clips(clips.store(out))

    rows = dict(clips.rows)
    expected = prepare(tmp_path / "whole")
    clips.store(tmp_path / "whole", erase_removed=True)
    clips.manifest().save(tmp_path / "clips.parquet")
    for moment in itertools.count(1, step):
        prepare(out := f"{url}/{moment}")
        arguments = (tmp_path / "clips.parquet", clips.media, out, moment, dict(os.environ))
        job = multiprocessing.get_context("forkserver").Process(target=erase_until_killed, args=arguments)
        job.start()
        job.join()
        assert read_clips(out) == expected
        for claim in (name for name in Store(out).entries() if name.startswith(".gblend-job")):
            Store(out).remove(claim)  # In a bucket, the next job would wait until it has expired.
        clips.store(out, erase_removed=True)
        assert read_files(moment) == files_in(tmp_path / "whole")
        if job.exitcode != -signal.SIGKILL:
            break
    assert job.exitcode == 0
    assert moment > 12


@pytest.mark.slow
def test_the_same_command_finishes_a_killed_job(one_process, tmp_path):
    check_kills(tmp_path, url=tmp_path, read_files=lambda moment: files_in(tmp_path / str(moment)), step=3)


@pytest.mark.release
def test_the_same_command_finishes_a_killed_job_in_a_bucket(one_process, tmp_path, s3_client, s3_bucket):
    def read_files(moment):
        return objects(s3_client, s3_bucket, str(moment))

    check_kills(tmp_path, url=f"s3://{s3_bucket}", read_files=read_files, step=1)


@pytest.mark.release
def test_ray_data_copies_and_no_cache_serves_an_old_row(ray_session, tmp_path, s3_client, s3_bucket, lines):
    clips, url = Collection(tmp_path), f"s3://{s3_bucket}/data"
    expected = read_clips(clips.store(url))
    del expected["clip01"]
    clips.remove("clip01", with_file=True)
    lines.clear()
    assert read_clips(clips.store(url, erase_removed=True)) == expected
    assert "engine of preprocess: Ray Data" in lines
    assert not any(b"clip01" in each for each in decoded_files(objects(s3_client, s3_bucket, "data")).values())
