"""Release 0.7.0 stored wrong colors in H.264 of some heights. Jobs count these clips, and `preprocess` repairs them."""

import json
import os
import shutil
import signal
import sys
from pathlib import Path

import fsspec
import numpy as np
import pytest

import gblend as gb
from gblend.jobs.cli import main
from gblend.process.fork_server import fork_server
from tests.releases.add_wrong_colors import ARCHIVE, PREPROCESS, VIDEOS, shifted_waves
from tests.support.known_media import pixel_centers

pytestmark = pytest.mark.in_process

WRONG = {"new": "aefh", "extended": "efh"}
"""The videos with wrong colors in each dataset."""

SHARDS = {"new": {"00000", "00002", "00003"}, "extended": {"00002", "00003"}}

TINY = gb.recipes.small_cpu().with_settings({"epochs": 1, "input.frames": 2, "input.crop_px": 16, "input.scale_px": 16})


@pytest.fixture(autouse=True)
def stored_work(tmp_path, monkeypatch):
    shutil.unpack_archive(ARCHIVE, tmp_path)
    monkeypatch.chdir(tmp_path)


def preprocess(out, *flags):
    return main([*PREPROCESS.split(), "--out", out, *flags])


def wrong_videos(data):
    """Return the names of the videos whose first frame differs from its formula by more than compression does."""
    clips, names = gb.ClipDataset(data, cache_gib=1e-6), ""
    assert len(clips) == len(VIDEOS)
    for number, name in enumerate(VIDEOS):
        frame = clips[clips.clip_ids.index(f"{name}.mp4")]["inputs"]["rgb"][0].permute(1, 2, 0).numpy()
        error = np.abs(frame - shifted_waves(number)(0, None, *pixel_centers(*frame.shape[:2]))).mean()
        assert not 7 < error < 9, "the two kinds are far apart"
        names += name if error > 8 else ""
    return names


def shard_files(data):
    return {path: (path.stat().st_mtime_ns, path.read_bytes()) for path in Path(data).glob("train/*/*")}


def logged(capsys):
    return " ".join("".join(capsys.readouterr()).split())


@pytest.mark.parametrize("data", WRONG)
def test_inspect_counts_the_clips_and_preprocess_rewrites_only_their_frames(data, capsys):
    assert wrong_videos(data) == WRONG[data]
    assert main(["inspect", data]) == 0
    assert f"{len(WRONG[data])} clips have wrong colors" in (text := logged(capsys))
    assert "Repeat the `gblend preprocess` command" in text

    before = shard_files(data)
    for name in VIDEOS.keys() - set(WRONG[data]):  # Their clips are not decoded again.
        os.remove(f"videos/{name}.mp4")
    assert preprocess(data) == 0
    assert wrong_videos(data) == ""
    after = shard_files(data)
    changed = {(path.parent.name, path.name) for path in after if after[path] != before[path]}
    assert changed == {(shard, file) for shard in SHARDS[data] for file in ("rgb.arrow", "rgb.index", "done.json")}

    capsys.readouterr()
    assert preprocess(data) == main(["inspect", data]) == 0
    assert "wrong colors" not in logged(capsys)
    assert shard_files(data) == after


def test_the_repaired_frames_have_the_bytes_of_a_new_dataset():
    assert preprocess("new") == preprocess("fresh") == 0
    repaired, fresh = (gb.ClipDataset(data) for data in ("new", "fresh"))
    for name in WRONG["new"]:
        at = fresh.clip_ids.index(f"{name}.mp4")
        assert np.array_equal(repaired[at]["inputs"]["rgb"], fresh[at]["inputs"]["rgb"])


def test_runs_and_scores_that_read_the_frames_keep_a_note(lines):
    note = "4 clips have wrong colors"
    run = gb.fit("new", TINY, method="equal", out="both")
    assert any(note in line for line in lines)
    assert note in Path("both/result.json").read_text()
    assert note in Path(run.evaluate("new", split="train", views=1).path).read_text()
    gb.fit("new", TINY.with_settings({"modalities": ("logmel",)}), method="uni:logmel", out="audio")
    assert "wrong colors" not in Path("audio/result.json").read_text()


@pytest.mark.parametrize("data", WRONG)
def test_a_clip_whose_video_is_gone_stays_until_the_video_is_back(data, capsys):
    for name in "eh":
        os.rename(f"videos/{name}.mp4", f"{name}.mp4")
    assert preprocess(data) == 0
    assert wrong_videos(data) == "eh"
    assert "2 clips have wrong colors" in (text := logged(capsys))
    assert "Put their videos back" in text
    for name in "eh":
        os.rename(f"{name}.mp4", f"videos/{name}.mp4")
    assert preprocess(data) == 0
    assert wrong_videos(data) == ""
    assert "Put their videos back" not in logged(capsys)


def test_a_job_that_adds_a_modality_repairs_too():
    assert preprocess("extended", "--modalities", "waveform") == 0
    assert wrong_videos("extended") == ""
    assert gb.ClipDataset("extended")[0]["present"]["waveform"]


class TopColor(gb.Extractor):
    reads = "rgb"

    def __call__(self, clip):
        return clip.rgb[:, :8].mean(axis=(0, 1, 2))


def test_features_of_the_wrong_frames_are_named_and_extracted_again(capsys):
    def extract(data):
        dataset = gb.Dataset(data).extract(TopColor, name="color")
        return np.array([clip["inputs"]["color"] for clip in gb.ClipDataset(dataset.path, modalities=["color"])])

    wrong = extract("new")
    assert preprocess("new") == preprocess("fresh") == 0
    assert "color was embedded from frames with wrong colors" in logged(capsys)
    right = extract("fresh")
    assert np.abs(wrong - right).max() > 10
    assert extract("new") == pytest.approx(right, abs=2)  # Another processor has scaled the clips that were kept.
    assert main(["inspect", "new"]) == 0
    assert "wrong colors" not in logged(capsys)


def test_features_train_without_the_frames_that_cannot_be_checked(lines):
    gb.Dataset("new").extract(TopColor, name="color")
    info = json.loads(Path("new/dataset.json").read_text())
    assert "wrong_color_clips" not in info
    for path in Path("new").glob("train/*/rgb.arrow"):
        path.unlink()
    gb.fit("new", TINY.with_settings({"modalities": ("color",)}), method="uni:color", out="run")
    assert any("could not be checked for the wrong colors" in line for line in lines)


def test_frames_that_a_killed_job_was_adding_are_repaired():
    info = json.loads(Path("new/dataset.json").read_text())
    info["features"]["modalities"] = ["logmel"]
    Path("new/dataset.json").write_text(json.dumps(info))
    assert preprocess("new") == 0
    assert wrong_videos("new") == ""


def repair_until_killed(folder, renames):
    """Run the job in this process, and kill it just after so many of the dataset's files have been replaced."""
    os.chdir(folder)
    replace, count = os.replace, 0

    def replace_and_count(source, target):
        nonlocal count
        replace(source, target)
        count += "/train/" in str(target)
        if count == renames:
            os.kill(os.getpid(), signal.SIGKILL)

    os.replace = replace_and_count
    sys.exit(preprocess("new", "--max-cpus", "1"))


@pytest.mark.slow
@pytest.mark.parametrize("renames", [1, 2, 3, 4])
def test_a_killed_repair_loses_no_clip_even_if_videos_are_gone_afterwards(tmp_path, renames):
    """The repair of a shard replaces done.json, rgb.arrow, rgb.index, and done.json again."""
    job = fork_server("tests").Process(target=repair_until_killed, args=(tmp_path, renames))
    job.start()
    job.join()
    assert job.exitcode == -signal.SIGKILL
    assert wrong_videos("new") == ("aefh" if renames == 1 else "efh")
    os.remove("videos/b.mp4")
    assert preprocess("new") == 0
    assert wrong_videos("new") == ""
    assert json.loads(Path("new/dataset.json").read_text())["wrong_color_clips"] == 0


@pytest.mark.release
def test_a_dataset_in_a_bucket_is_counted_and_repaired_on_ray(ray_session, s3_bucket, capsys):
    data = f"s3://{s3_bucket}/extended"
    fsspec.filesystem("s3", use_listings_cache=False).put("extended/", data, recursive=True)
    assert main(["inspect", data]) == 0
    assert "3 clips have wrong colors" in logged(capsys)
    assert preprocess(data) == 0
    assert "Ray Data" in logged(capsys)
    assert wrong_videos(data) == ""
