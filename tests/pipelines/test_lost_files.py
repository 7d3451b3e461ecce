"""A missing or damaged file concerns only its modality, and no job destroys what it cannot make again."""

import hashlib
import json
import os
import re
import shlex
import shutil
from dataclasses import replace

import pytest

import gblend as gb
from gblend.jobs.cli import main
from tests.support import damaged_datasets as harm
from tests.support.edited_datasets import (
    HERE,
    LEVELS,
    ON_FEATURES,
    ON_FRAMES,
    RGB,
    WORDS,
    Collection,
    files_in,
    read_clips,
)
from tests.support.one_process import write_in_one_process

MODALITIES = ("rgb", "flow", "logmel", "waveform")
SHARD = "train/00000"


@pytest.fixture(scope="module")
def stored(tmp_path_factory):
    clips = Collection(tmp_path_factory.mktemp("stored"), modalities=MODALITIES, sizes=(6, 2, 2))
    with pytest.MonkeyPatch.context() as patch:
        write_in_one_process(patch)
        data = clips.store().extract(LEVELS, name="levels", device="cpu")
        clips.add_column(data.transcribe(name="speech", model=WORDS, device="cpu"))
    return clips


@pytest.fixture
def clips(stored, one_process, tmp_path):
    """A dataset with every kind of file."""
    own = Collection(tmp_path, modalities=MODALITIES, sizes=(0, 0, 0))
    harm.sync(stored.root, tmp_path)
    own.rows, own.written = {clip: dict(row) for clip, row in stored.rows.items()}, stored.written
    return own


def lose_flow(clips):
    for file in clips.data.glob("*/*/flow.*"):
        file.unlink()


def refused(clips, match, **options):
    """Run `preprocess` without the videos, and check that it changes nothing."""
    before, manifest = files_in(clips.data), clips.manifest()
    with harm.without_videos(clips), pytest.raises(gb.InputError, match=match):
        clips.store(manifest=manifest, **options)
    assert files_in(clips.data) == before


@pytest.mark.guarantee("lost-files")
@pytest.mark.parametrize("options", [{}, {"on_change": "redo"}, {"erase_removed": True}])
def test_without_the_videos_a_job_stops_before_it_changes_anything(clips, options):
    lose_flow(clips)
    clips.remove("clip01")
    refused(clips, rf"{SHARD}/flow\.arrow.*file00\.mkv.*leave flow out of --modalities", **options)


def test_without_the_root_of_the_videos_the_lost_files_are_named(clips):
    manifest = clips.manifest()
    (clips.data / SHARD / "rgb.arrow").unlink()
    shutil.rmtree(clips.media)
    with pytest.raises(gb.InputError, match=rf"{SHARD}/rgb\.arrow is missing"):
        clips.store(manifest=manifest)


def test_labels_are_corrected_on_a_copy_without_flow_and_videos(clips, lines):
    lose_flow(clips)
    before, clips.modalities = harm.values_in_use(clips.data), ("rgb", "logmel")
    clips.rows["clip01"] |= {"label": "day", "split": "val"}
    manifest = clips.manifest()
    with harm.without_videos(clips):
        data = clips.store(manifest=manifest)
    assert harm.values_in_use(clips.data) == before
    assert len(gb.ClipDataset(data, split="val", modalities=["rgb"])) == 3
    assert any("4 files of flow are missing" in line for line in lines)
    assert any("4 files of flow are missing" in finding for finding in data.summary().findings)
    clips.remove("clip02")
    refused(clips, r"must be copied .* 1 file of flow is missing", erase_removed=True)


@pytest.mark.parametrize("how", [harm.delete, harm.cut, lambda file: harm.zero_a_block(file, size=10**6)])
@pytest.mark.parametrize("name", ["rgb.arrow", "clips.arrow", "ledger.arrow", "done.json"])
def test_a_lost_file_is_made_again_and_the_others_stay(clips, name, how):
    column = clips.data / SHARD / "size.arrow"
    clips.store()
    before, written_ns = files_in(clips.data), column.stat().st_mtime_ns
    how(clips.data / SHARD / name)
    manifest = clips.manifest()
    if name in ("ledger.arrow", "done.json"):
        clips.media.rename(clips.root / "away"), clips.media.mkdir()
    else:
        clips.file("clip05").unlink()  # Of another shard.
    clips.store(manifest=manifest)
    after = files_in(clips.data)
    if name == "done.json":  # Its statistics are summed in another order.
        del before[f"{SHARD}/{name}"], after[f"{SHARD}/{name}"]
        assert gb.Dataset(clips.data).extract(LEVELS, name="levels", device="cpu").counts["kept_shards"] == 4
    assert after == before
    assert column.stat().st_mtime_ns == written_ns


@pytest.mark.parametrize("options", [{}, {"erase_removed": True}])
@pytest.mark.parametrize("name", ["rgb.arrow", "clips.arrow"])
def test_a_removed_clip_needs_no_video(clips, name, options):
    expected = read_clips(clips.data)
    clips.remove("clip01", with_file=True)
    del expected["clip01"]
    (clips.data / SHARD / name).unlink()
    assert read_clips(clips.store(**options)) == expected


def test_a_lost_file_does_not_hide_that_a_video_was_replaced(clips):
    (clips.data / SHARD / "rgb.arrow").unlink()
    clips.write("clip01")
    now = read_clips(clips.store(on_change="redo"))
    assert [clip for clip, values in now.items() if "levels" not in values] == ["clip01"]
    assert now["clip01"]["rgb"] == read_clips(clips.store(clips.root / "fresh"))["clip01"]["rgb"]


@pytest.mark.parametrize("name", ["levels", "size", "speech"])
def test_the_command_in_the_message_adds_a_damaged_file_again(clips, name):
    expected = harm.values_in_use(clips.data)
    harm.cut(clips.data / SHARD / f"{name}.arrow")
    clips.remove("clip01")
    manifest = clips.manifest()
    with harm.without_videos(clips):
        clips.store(manifest=manifest)
        with pytest.raises(gb.InputError, match=f"1 file of {name} is missing or damaged") as error:
            clips.store(manifest=manifest, erase_removed=True)
        command = re.findall(r"`gblend ([^`]*)`", str(error.value))[-1].replace("FILE", f"{clips.root}/values.parquet")
        assert main(shlex.split(command)) == 0
        clips.store(manifest=manifest, erase_removed=True)
    assert harm.values_in_use(clips.data) == {key: row for key, row in expected.items() if key[0] != "clip01"}


def test_a_damaged_column_is_not_replaced_by_fewer_tensors(clips):
    harm.cut(clips.data / SHARD / "size.arrow")
    del clips.rows["clip01"]
    with pytest.raises(gb.InputError, match=r"size\.arrow is damaged, and has the tensors of clips that"):
        clips.add_column(gb.Dataset(clips.data))


@pytest.mark.parametrize("lost", ["nothing", "dataset.json", f"{SHARD}/done.json", f"{SHARD}/logmel.arrow"])
@pytest.mark.parametrize("is_empty", [False, True])
def test_other_settings_need_every_video(one_process, tmp_path, lost, is_empty):
    clips = Collection(tmp_path, modalities=("rgb", "logmel"), sizes=(4, 0, 0))
    clips.store(manifest=(manifest := clips.manifest()))
    (clips.data / lost).unlink(missing_ok=True)
    clips.file("clip01").write_bytes(b"") if is_empty else clips.file("clip01").unlink()
    before = files_in(clips.data)
    with pytest.raises(gb.InputError, match=r"file01\.mkv"):
        clips.store(manifest=manifest, rgb=replace(RGB, fps=5.0), on_change="redo")
    assert files_in(clips.data) == before


def test_without_dataset_json_no_shard_is_made_again_for_a_new_modality_or_a_failed_clip(one_process, tmp_path):
    clips = Collection(tmp_path, sizes=(4, 0, 0))
    manifest = clips.manifest()
    clips.file("clip00").rename(tmp_path / "late")
    clips.store(manifest=manifest)
    before = harm.values_in_use(clips.data)
    (clips.data / "dataset.json").unlink()
    clips.file("clip01").unlink()
    with pytest.raises(gb.JobError, match="put its file back"):
        clips.store(manifest=manifest, modalities=("rgb", "logmel"))
    (tmp_path / "late").rename(clips.file("clip00"))
    assert clips.store(manifest=manifest).counts["ok"] == 4
    assert before.items() <= harm.values_in_use(clips.data).items()


@pytest.mark.parametrize("lost", [["ledger.arrow"], ["ledger.arrow", "clips.arrow"]])
@pytest.mark.parametrize(("count", "failed"), [(4, 0), (6, 0), (6, 1)])
def test_a_shard_of_a_stopped_job_without_its_ledger_costs_no_clip(one_process, tmp_path, lost, count, failed):
    clips = Collection(tmp_path, sizes=(count, 0, 0))
    if failed:
        clips.file("clip01").write_bytes(b"no video")
    expected = read_clips(clips.store())
    for name in ("dataset.json", *(f"{SHARD}/{file}" for file in lost)):
        (clips.data / name).unlink()
    data = clips.store()
    assert read_clips(data) == expected
    assert data.counts["failed"] == failed


def test_a_shard_that_does_not_know_its_clips_is_not_erased_without_their_videos(clips):
    for name in ("dataset.json", f"{SHARD}/ledger.arrow", f"{SHARD}/clips.arrow"):
        (clips.data / name).unlink()
    refused(clips, f"{SHARD} is missing or damaged", erase_removed=True, max_error_rate=0.9)


@pytest.mark.parametrize("name", ["logmel.arrow", "clips.arrow"])
def test_a_kill_leaves_no_restored_file_with_the_former_checksum(one_process, tmp_path, monkeypatch, name):
    clips = Collection(tmp_path, modalities=("logmel",), sizes=(4, 0, 0))
    clips.store()
    file, document = clips.data / SHARD / name, clips.data / SHARD / "done.json"
    file.unlink()
    done = json.loads(document.read_text())
    done["checksums"][name] = "0" * 64  # As if another processor had rounded it differently.
    document.write_text(json.dumps(done))
    states, rename = [], os.replace

    def rename_and_copy(source, target):
        rename(source, target)
        if str(target).startswith(str(file.parent)):
            states.append(shutil.copytree(clips.data, tmp_path / f"killed{len(states)}"))

    with monkeypatch.context() as patch:
        patch.setattr(os, "replace", rename_and_copy)
        clips.store()
    assert len(states) >= 2
    for state in states:
        clips.store(state)
        stored = files_in(state / SHARD)
        assert json.loads(stored["done.json"])["checksums"][name] == hashlib.sha256(stored[name]).hexdigest()
        assert stored == files_in(clips.data / SHARD)


def test_a_shard_that_is_gone_is_not_replaced_by_failed_clips(clips):
    shutil.rmtree(clips.data / SHARD)
    refused(clips, f"{SHARD} is missing")


def test_features_are_read_again_and_their_column_stays(one_process, tmp_path):
    clips = Collection(tmp_path, has_videos=False)
    clips.add_column(clips.store())
    clips.store()
    before = files_in(clips.data)
    harm.cut(clips.data / SHARD / "pose.arrow")
    refused(clips, rf"{SHARD}/pose\.arrow")
    clips.store()
    assert files_in(clips.data) == before


@pytest.mark.slow
@pytest.mark.report
def test_a_run_and_its_report_need_no_other_modality(clips, tmp_path):
    lose_flow(clips)
    (clips.data / SHARD / "levels.arrow").unlink()
    harm.cut(clips.data / SHARD / "speech.arrow")
    for file in clips.data.glob("*/*/waveform.arrow"):
        harm.zero_values(file)
    gb.fit(
        clips.data,
        ON_FRAMES.with_settings({"modalities": ["rgb", "logmel"], "epochs": 1}),
        method="equal",
        out=tmp_path / "run",
        compute=HERE,
    )
    page = (tmp_path / "run/report.html").read_text()
    assert "Sample clips are shown without flow" in page
    assert "data:image/webp" in page


@pytest.mark.parametrize("name", MODALITIES)
@pytest.mark.parametrize("has_window", [False, True])
def test_zeros_on_a_disk_are_noticed_and_the_advice_cures_them(clips, name, has_window):
    def read():
        window = replace(ON_FRAMES.input, frames=3, mel_frames=40) if has_window else None
        return gb.ClipDataset(clips.data, split="train", modalities=[name], window=window)[0]["inputs"][name].tolist()

    expected = read()
    harm.zero_values(clips.data / SHARD / f"{name}.arrow")
    with pytest.raises(gb.InputError, match=f"{SHARD}/{name}.arrow is damaged") as error:
        read()
    assert "delete" not in str(error.value)
    assert harm.follow_advice(error.value)
    clips.store()
    assert read() == expected


@pytest.mark.parametrize("how", [harm.delete, harm.cut, lambda file: shutil.copy(file.with_stem("rgb"), file)])
def test_a_file_without_its_index_is_read_and_nothing_is_written(clips, how):
    expected = read_clips(clips.data)
    how(clips.data / SHARD / "logmel.index")
    before = files_in(clips.data)
    assert read_clips(clips.data) == expected
    assert files_in(clips.data) == before


@pytest.mark.parametrize("name", ["logmel", "logmel without its index", "size", "levels"])
def test_erasing_copies_no_damaged_byte(clips, name):
    file = clips.data / SHARD / f"{name.split()[0]}.arrow"
    harm.zero_values(file, row=2)
    if "index" in name:
        file.with_suffix(".index").unlink()
    clips.remove("clip01")
    with pytest.raises(gb.GblendError, match=f"{file} is damaged"):
        clips.store(erase_removed=True)
    assert file.exists()


@pytest.mark.slow
@pytest.mark.parametrize("memory_gib", [None, 0.0])
def test_training_and_scoring_notice_zeros_in_features(one_process, tmp_path, memory_gib):
    clips, compute = Collection(tmp_path, has_videos=False), replace(HERE, memory_gib=memory_gib)
    data, config = clips.store(), ON_FEATURES.with_settings({"epochs": 1})
    run = gb.fit(data, config, method="uni:pose", out=tmp_path / "run", compute=compute)
    harm.sync(clips.data, copy := tmp_path / "copy")
    harm.zero_values(copy / "test/00000/pose.arrow")
    with pytest.raises(gb.InputError, match=r"test/00000/pose\.arrow is damaged"):
        run.evaluate(copy, compute=compute)
    with pytest.raises(gb.InputError, match=r"test/00000/pose\.arrow is damaged"):
        gb.fit(copy, config, method="uni:pose", out=tmp_path / "other", compute=compute)
    assert any("1 file of pose is missing or damaged" in finding for finding in gb.Dataset(copy).summary().findings)
