"""A preprocessing job: what it writes, what it says before and afterwards, and when it fails."""

import json
from dataclasses import replace

import pyarrow.parquet as pq
import pytest

from gblend.pipelines import job_estimate as estimate_module
from gblend.pipelines.build_manifest import build_manifest
from gblend.pipelines.dataset import (
    ChangedDatasetError,
    PreprocessConfig,
    ShardError,
    TooManyFailuresError,
    preprocess,
    preview,
)
from gblend.pipelines.manifest import read_manifest, write_manifest
from gblend.pipelines.shards import shard_task
from gblend.pipelines.shards.plan import plan_shards
from gblend.pipelines.shards.write_shard import write_shard
from gblend.schemas.features import FeatureSpec, RgbSpec
from gblend.schemas.layout import DatasetInfo
from tests.support.small_jobs import FEATURES, GOOD, config, contents, run
from tests.support.text_tables import parse_table

pytestmark = pytest.mark.slow


@pytest.mark.guarantee("accounted")
def test_every_clip_is_accounted_for_in_one_process(one_process, videos, tmp_path):
    assert_bad_clips_cost_only_themselves(videos, tmp_path)


def test_every_clip_is_accounted_for_on_a_cluster(ray_session, videos, tmp_path):
    assert_bad_clips_cost_only_themselves(videos, tmp_path)


def assert_bad_clips_cost_only_themselves(videos, tmp_path):
    names = [*GOOD[:3], "corrupt.mp4", "mute.mkv", "missing.mp4", "sound.mkv", *GOOD[3:]]
    summary, _ = run(config(videos, tmp_path, names, max_error_rate=0.2))
    assert (summary.ok, summary.failed) == (len(names) - 2, 2)
    assert summary.reasons == {"unreadable": 1, "missing-file": 1}
    ledger = pq.read_table(tmp_path / "data" / "ledger.parquet").to_pylist()
    assert [row["uri"] for row in ledger] == names
    for row in ledger:
        assert (row["status"] == "ok") == (row["row"] is not None)
    info = DatasetInfo.loads((tmp_path / "data" / "dataset.json").read_text(), what="x")
    assert sum(shard.clips for shard in info.shards) == len(names) - 2
    assert sum(counts["failed"] for counts in info.counts.values()) == 2


def test_the_job_gives_the_bytes_that_one_process_gives(ray_session, videos, tmp_path):
    settings = config(videos, tmp_path, GOOD)
    run(settings)
    manifest = read_manifest(settings.manifest)
    alone = replace(settings, out=str(tmp_path / "alone"))
    for plan in plan_shards(manifest, clips_per_shard=2):
        write_shard(plan.name, manifest.table.take(plan.positions), alone)
    made = contents(tmp_path / "data")
    assert made.pop("ledger.parquet")
    assert made.pop("dataset.json")
    assert made.pop("index.parquet")
    assert made.pop(next(name for name in made if name.startswith("annotations-")))
    assert made == contents(tmp_path / "alone")


def test_other_settings_are_refused_with_the_difference_and_replaced_on_request(one_process, videos, tmp_path):
    settings = config(videos, tmp_path, GOOD)
    run(settings)
    before = contents(tmp_path / "data")
    other = FeatureSpec(rgb=RgbSpec(fps=5.0, fixed_size_px=(48, 64)))
    with pytest.raises(ChangedDatasetError, match=r"rgb\.fps: 10\.0 there, 5\.0 now.*--on-change redo"):
        run(config(videos, tmp_path, GOOD, features=other))
    assert contents(tmp_path / "data") == before
    run(config(videos, tmp_path, GOOD, features=other, on_change="redo"))
    info = json.loads((tmp_path / "data" / "dataset.json").read_text())
    assert info["features"]["rgb"]["fps"] == 5.0


def test_past_the_error_rate_the_job_fails_and_keeps_the_ledger(ray_session, videos, tmp_path):
    names = ["missing0.mp4", "missing1.mp4", "corrupt.mp4", *GOOD]
    with pytest.raises(TooManyFailuresError, match=r"of 11 clips failed .*--max-error-rate 0.05 .*ledger.parquet"):
        run(config(videos, tmp_path, names))
    ledger = pq.read_table(tmp_path / "data" / "ledger.parquet").to_pylist()
    assert [row["uri"] for row in ledger] == names
    assert {row["status"] for row in ledger} <= {"ok", "failed", "skipped"}
    assert all(row["reason"] == "error-rate" for row in ledger if row["status"] == "skipped")
    assert not (tmp_path / "data" / "dataset.json").exists()


def test_a_split_of_which_nothing_is_left_is_an_error(one_process, videos, tmp_path):
    names = [GOOD[0], GOOD[1], "corrupt.mp4", GOOD[2]]
    with pytest.raises(ValueError, match="none of the 1 clips of split 'val' could be stored"):
        run(config(videos, tmp_path, names, max_error_rate=1.0))


def test_a_place_that_cannot_be_written_to_is_said_in_one_line(ray_session, videos, tmp_path):
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "train").write_text("in the way")
    with pytest.raises(ShardError, match=r"could not be written: .*(exists|directory).*train") as caught:
        run(config(videos, tmp_path, GOOD[:2]))
    assert "\n" not in str(caught.value)


def test_a_missing_video_root_is_said_before_anything_starts(tmp_path):
    with pytest.raises(FileNotFoundError, match="no video root"):
        run(config(tmp_path / "nowhere", tmp_path, GOOD))
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize(("name", "value"), [("max_error_rate", 1.5), ("clips_per_shard", 0)])
def test_settings_out_of_range_are_refused(name, value):
    with pytest.raises(ValueError, match=name):
        PreprocessConfig(manifest="m", videos="v", out="o", **{name: value})


def test_a_preview_tells_what_will_be_stored_and_writes_nothing(one_process, videos, tmp_path):
    settings = config(videos, tmp_path, [*GOOD, "missing.mp4"], max_error_rate=0.5)
    estimate, cores = preview(settings)
    assert not (tmp_path / "data").exists()
    assert cores >= 1
    assert (estimate.clips, estimate.tried) == (9, 8)
    run(settings)
    stored = sum(path.stat().st_size for path in (tmp_path / "data").rglob("*/*.arrow"))
    assert estimate.size_bytes.low * 0.5 < stored < estimate.size_bytes.high * 1.5
    assert preview(settings)[0] is None


def test_a_long_job_says_what_it_will_take_before_it_starts(one_process, videos, tmp_path, monkeypatch):
    monkeypatch.setattr(estimate_module, "WORTH_TRYING", len(GOOD))
    told: list[str] = []
    preprocess(config(videos, tmp_path, GOOD), say=told.append, step=lambda done, *_: told.append(f"{done} done"))
    (estimate,) = [i for i, line in enumerate(told) if " on 1 CPU cores and " in line]
    assert [line for line in told if line.endswith(" done")] == told[estimate + 1 :]
    assert told[-1] == f"{len(GOOD)} done"


def test_whatever_a_shard_raises_names_it(one_process, monkeypatch, videos, tmp_path):
    def broken(*_):
        raise ValueError("no such column")

    monkeypatch.setattr(shard_task, "write_shard", broken)
    with pytest.raises(ShardError, match=r"^shard train/00000 could not be written: ValueError: no such column$"):
        run(config(videos, tmp_path, GOOD))


def test_a_job_with_too_many_failures_leaves_a_finished_dataset_as_it_was(one_process, videos, tmp_path):
    run(config(videos, tmp_path, GOOD))
    before = (tmp_path / "data/dataset.json").read_bytes()
    with pytest.raises(TooManyFailuresError):
        run(config(videos, tmp_path, [*GOOD, "corrupt.mp4"], max_error_rate=0.0))
    assert (tmp_path / "data/dataset.json").read_bytes() == before


def test_a_modality_that_no_clip_has_is_said(one_process, videos, tmp_path):
    _, lines = run(config(videos, tmp_path, ["mute.mkv"] * 1, clips_per_shard=1))
    assert "preprocess: warning: not one clip has logmel" in lines


def test_spans_of_one_source_share_a_shard_whatever_their_order_in_the_manifest(one_process, videos, tmp_path):
    text = "path,start,end,split,label\n" + "".join(
        f"{GOOD[i % 2]},{i * 0.04},{i * 0.04 + 0.1},train,a\n" for i in range(6)
    )
    table, _ = build_manifest(parse_table(text, what="x"), files=GOOD)
    write_manifest(table, str(tmp_path / "clips.parquet"))
    settings = PreprocessConfig(
        manifest=str(tmp_path / "clips.parquet"),
        videos=str(videos),
        out=str(tmp_path / "data"),
        features=FEATURES,
        clips_per_shard=4,
    )
    run(settings)
    ledger = pq.read_table(tmp_path / "data/ledger.parquet").to_pylist()
    assert [row["clip_id"] for row in ledger] == table["clip_id"].to_pylist()
    assert {(row["uri"], row["shard"]) for row in ledger} == {(GOOD[0], "train/00000"), (GOOD[1], "train/00001")}
