"""A job that runs again keeps what is finished, and makes the rest to the bytes of a job that nothing disturbed."""

import os
import shutil
from dataclasses import replace

import pyarrow.parquet as pq
import pytest

from gblend.errors import InputError
from gblend.pipelines.build_manifest import build_manifest
from gblend.pipelines.dataset import TooManyFailuresError
from gblend.pipelines.decoding.clip_types import DecodeLimits
from gblend.pipelines.manifest import write_manifest
from gblend.storage.dataset_files import read_dataset_info
from tests.support.media import steady, write_media
from tests.support.small_jobs import GOOD, config, contents, files_below, run
from tests.support.text_tables import parse_table

pytestmark = pytest.mark.slow


def test_running_again_touches_nothing(one_process, videos, tmp_path):
    settings = config(videos, tmp_path, GOOD)
    run(settings)
    before = {name: path.stat().st_mtime_ns for name, path in files_below(tmp_path / "data").items()}
    summary, _ = run(settings)
    assert summary.kept_shards == summary.shards
    assert {name: path.stat().st_mtime_ns for name, path in files_below(tmp_path / "data").items()} == before


def test_after_a_kill_the_rest_is_made_to_the_same_bytes(ray_session, videos, tmp_path):
    settings = config(videos, tmp_path, GOOD)
    run(settings)
    whole = contents(tmp_path / "data")
    data = tmp_path / "data"
    (data / "dataset.json").unlink()
    (data / "ledger.parquet").unlink()
    (data / "train/00001/done.json").unlink()
    (data / "train/00001/rgb.arrow").write_bytes(b"torn")
    (data / "train/00001/.tmp-1-flow.arrow").write_bytes(b"half")
    (data / ".tmp-1-media.parquet").write_bytes(b"half")
    shutil.rmtree(data / "val")
    kept = (data / "train/00000/rgb.arrow").stat().st_mtime_ns
    summary, _ = run(settings)
    assert contents(data) == whole
    assert (data / "train/00000/rgb.arrow").stat().st_mtime_ns == kept
    assert summary.kept_shards == summary.shards - 2


def test_shards_that_a_shorter_manifest_does_not_need_are_removed_on_request(one_process, videos, tmp_path):
    run(config(videos, tmp_path, GOOD))
    run(config(videos, tmp_path, GOOD[:4]))
    assert (tmp_path / "data" / "train" / "00001").exists()
    run(config(videos, tmp_path, GOOD[:4], on_change="redo"))
    assert not (tmp_path / "data" / "train" / "00001").exists()


def test_a_file_put_back_is_tried_again_and_lasting_failures_are_kept(one_process, videos, tmp_path):
    root = tmp_path / "videos"
    shutil.copytree(videos, root)
    (root / GOOD[0]).rename(tmp_path / "away.mp4")
    settings = config(root, tmp_path, [*GOOD, "corrupt.mp4"], max_error_rate=0.5)
    first, _ = run(settings)
    assert first.reasons == {"missing-file": 1, "unreadable": 1}
    again, _ = run(settings)
    assert again.kept_shards == again.shards
    (tmp_path / "away.mp4").rename(root / GOOD[0])
    restored, _ = run(settings)
    assert restored.reasons == {"unreadable": 1}
    assert restored.kept_shards == restored.shards - 1
    (root / "corrupt.mp4").write_bytes((root / GOOD[1]).read_bytes())
    repaired, _ = run(settings)
    assert repaired.failed == 0


@pytest.mark.guarantee("present-inputs")
def test_clips_of_a_replaced_video_are_made_again_on_request(one_process, videos, tmp_path):
    root = shutil.copytree(videos, tmp_path / "videos")
    with (root / GOOD[1]).open("ab") as file:  # Of so large a file, only samples are compared.
        file.write((2 << 20).to_bytes(4) + b"free".ljust((2 << 20) - 4))
    settings = config(root, tmp_path, GOOD)
    _, lines = run(settings)
    assert not any("newer" in line for line in lines)
    (root / GOOD[2]).chmod(0o600)  # Changes its ctime alone.
    (root / GOOD[1]).touch()
    before = contents(tmp_path / "data")
    summary, lines = run(settings)
    assert summary.kept_shards == summary.shards
    assert f"preprocess: media files newer than their clips: 1, such as {GOOD[1]}; if their contents" in "\n".join(
        lines
    )
    shutil.copy(root / GOOD[0], root / GOOD[1])
    os.utime(root / GOOD[1], (0, 0))
    with pytest.raises(InputError, match=f"made from other files with the same names: 1, such as {GOOD[1]}"):
        run(settings)
    summary, lines = run(replace(settings, on_change="redo"))
    assert summary.shards - summary.kept_shards == 1
    assert "their clips are made again" in "\n".join(lines)
    after = contents(tmp_path / "data")
    changed = {
        name for name in {*before, *after} if name.endswith("logmel.arrow") and before.get(name) != after.get(name)
    }
    assert changed == {"train/00000/logmel.arrow", "train/00002/logmel.arrow"}
    assert run(replace(settings, on_change="redo"))[0].kept_shards == summary.shards


@pytest.mark.parametrize("max_error_rate", [0.9, 0.05])
def test_all_clips_of_a_broken_download_come_with_the_whole_file(one_process, tmp_path, max_error_rate):
    (tmp_path / "videos").mkdir()
    video, whole = tmp_path / "videos/video.mkv", write_media(tmp_path / "whole.mkv", pts_s=steady(4.0)).read_bytes()
    video.write_bytes(whole[: len(whole) // 2])
    settings = config(tmp_path / "videos", tmp_path, [video.name], max_error_rate=max_error_rate)
    text = "path,split,label,start,end\n" + "".join(f"video.mkv,train,a,{i / 2},{i / 2 + 0.5}\n" for i in range(8))
    write_manifest(build_manifest(parse_table(text, what="x"), files=[video.name])[0], settings.manifest)
    if max_error_rate == 0.9:
        assert "bad-span" in run(settings)[0].reasons
    else:
        with pytest.raises(TooManyFailuresError):
            run(settings)
    video.write_bytes(whole)
    os.utime(video, (0, 0))  # Most tools that copy or unpack keep the old time.
    assert run(settings)[0].ok == 8
    messages = pq.read_table(f"{settings.out}/ledger.parquet")["message"].to_pylist()
    assert not any("cannot be read to its end" in (message or "") for message in messages)
    assert run(settings)[0].kept_shards == len(read_dataset_info(settings.out).shards)


@pytest.mark.parametrize("text", ["", "{", "[]", "{}", "null"])
def test_a_done_file_that_cannot_be_read_is_an_unfinished_shard(one_process, videos, tmp_path, text):
    settings = config(videos, tmp_path, GOOD[:4])
    run(settings)
    whole = contents(tmp_path / "data")
    (tmp_path / "data/train/00000/done.json").write_text(text)
    summary, _ = run(settings)
    assert summary.kept_shards == summary.shards - 1
    assert contents(tmp_path / "data") == whole


def test_a_truncated_feature_file_is_made_again(one_process, videos, tmp_path):
    settings = config(videos, tmp_path, GOOD[:4])
    run(settings)
    whole = contents(tmp_path / "data")
    (tmp_path / "data/train/00000/rgb.arrow").write_bytes(whole["train/00000/rgb.arrow"][:100])
    run(settings)
    assert contents(tmp_path / "data") == whole


def test_a_killed_run_can_go_on_with_another_shard_size(one_process, videos, tmp_path):
    run(config(videos, tmp_path, GOOD, clips_per_shard=1))
    for name in ("dataset.json", "train/00001/done.json", "train/00002/done.json"):
        (tmp_path / "data" / name).unlink()
    summary, _ = run(config(videos, tmp_path, GOOD, clips_per_shard=4))
    assert (summary.ok, summary.kept_shards, summary.shards) == (len(GOOD), 6, 7)
    assert sorted(p.name for p in (tmp_path / "data/train").iterdir()) == ["00000", "00003", "00004"]


@pytest.mark.parametrize("begun_with", [3, None])
def test_a_killed_run_of_any_shard_size_keeps_what_is_finished(one_process, videos, tmp_path, begun_with):
    run(config(videos, tmp_path, GOOD, clips_per_shard=begun_with))
    finished = contents(tmp_path / "data/train/00000")
    for name in ("dataset.json", "val/00000/done.json"):
        (tmp_path / "data" / name).unlink()
    whole = len(list((tmp_path / "data").glob("*/*/done.json")))
    summary, _ = run(config(videos, tmp_path, GOOD, clips_per_shard=None))
    assert (summary.ok, summary.kept_shards) == (len(GOOD), whole)
    assert contents(tmp_path / "data/train/00000") == finished


def test_a_clip_past_a_limit_is_tried_again_when_the_limit_is_another(one_process, videos, tmp_path):
    short = DecodeLimits(max_duration_s=0.1)
    with pytest.raises(TooManyFailuresError, match="too-long"):
        run(config(videos, tmp_path, GOOD, limits=short))
    summary, _ = run(config(videos, tmp_path, GOOD))
    assert summary.ok == len(GOOD)
    again, _ = run(config(videos, tmp_path, GOOD))
    assert again.kept_shards == again.shards
