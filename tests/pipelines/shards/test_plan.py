import heapq
import io
from dataclasses import replace

import fsspec
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from gblend.pipelines.manifest import check_manifest, read_manifest
from gblend.pipelines.ray_writer import from_bytes, to_bytes
from gblend.pipelines.shards.finished_shards import rows_hash
from gblend.pipelines.shards.plan import balanced_bounds, clip_lengths_ms, largest_first, plan_shards
from gblend.schemas.tables import manifest_schema
from gblend.schemas.task import Task

TASKS = (Task(name="action", kind="single", classes=("x", "y")), Task(name="event", kind="multi", classes=("p", "q")))


def rows(n=7, **changes):
    base = [
        {
            "clip_id": f"c{i}",
            "uri": f"v{i}.mp4",
            "start_s": None,
            "end_s": None,
            "split": "val" if i % 3 == 2 else "train",
            "group": "g",
            "label.action": i % 2,
            "label.event": [0, 1] if i % 2 else None,
        }
        for i in range(n)
    ]
    base[-1].update(changes)
    return pa.Table.from_pylist(base, manifest_schema(TASKS))


def test_shards_follow_manifest_order_within_each_split():
    plans = plan_shards(check_manifest(rows(), what="m"), clips_per_shard=2)
    assert [(p.name, p.positions.tolist()) for p in plans] == [
        ("train/00000", [0, 1]),
        ("train/00001", [3, 4]),
        ("train/00002", [6]),
        ("val/00000", [2, 5]),
    ]


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"clip_id": "c0"}, "'c0' occurs 2 times"),
        ({"split": "dev"}, "unknown split 'dev'; allowed: train, val, test"),
        ({"label.action": 2}, r"label.action holds 2, allowed are 0\.\.1"),
        ({"label.event": [0, -1]}, "label.event holds -1"),
        ({"uri": "../x.mp4"}, "row 6 .*not a plain path below the video root"),
        ({"uri": "/x.mp4"}, "not a plain path"),
        ({"uri": "http://x/y.mp4"}, "not a plain path"),
        ({"start_s": 3.0, "end_s": 3.0}, r"span \[3.0, 3.0\)\) has a span that is empty"),
        ({"start_s": -1.0}, "begins before 0"),
    ],
)
def test_what_is_wrong_with_a_manifest_is_said_in_one_message(changes, message):
    with pytest.raises(ValueError, match=message):
        check_manifest(rows(**changes), what="clips.parquet")


def test_a_missing_column_is_named_with_the_hint():
    with pytest.raises(ValueError, match=r"column 'split' \(string\) is missing.*gblend manifest"):
        check_manifest(rows().drop_columns(["split"]), what="clips.parquet")


def test_a_file_that_is_not_parquet_or_not_there_says_so(tmp_path):
    (tmp_path / "m.parquet").write_text("path,label\n")
    with pytest.raises(ValueError, match="not a Parquet file"):
        read_manifest(str(tmp_path / "m.parquet"))
    with pytest.raises(FileNotFoundError, match="no manifest at"):
        read_manifest(str(tmp_path / "none.parquet"))


def test_the_hash_covers_rows_and_class_names_and_survives_the_trip():
    table = rows()
    assert rows_hash(from_bytes(to_bytes(table))) == rows_hash(table)
    assert rows_hash(rows(uri="other.mp4")) != rows_hash(table)
    renamed = (Task(name="action", kind="single", classes=("x", "z")), TASKS[1])
    assert rows_hash(table.cast(manifest_schema(renamed))) != rows_hash(table)


def test_every_row_is_planned_exactly_once():
    plans = plan_shards(check_manifest(rows(101), what="m"), clips_per_shard=8)
    assert sorted(np.concatenate([p.positions for p in plans]).tolist()) == list(range(101))


def test_a_manifest_may_lie_at_any_fsspec_url():
    pq.write_table(rows(), sink := io.BytesIO())
    fsspec.filesystem("memory").pipe_file("/m/clips.parquet", sink.getvalue())
    assert read_manifest("memory://m/clips.parquet").table.num_rows == 7
    with pytest.raises(FileNotFoundError, match="no manifest at"):
        read_manifest("memory://m/none.parquet")


def test_an_empty_cell_is_named_by_its_column():
    table = rows()
    nullable = pa.schema([f.with_nullable(True) for f in table.schema], metadata=table.schema.metadata)
    holed = pa.Table.from_pylist([{**row, "split": None} for row in table.to_pylist()], nullable)
    with pytest.raises(ValueError, match="column 'split' has empty cells"):
        check_manifest(holed, what="m")


def spread(sources: list[int], *, ends: list[float] | None = None):
    """A manifest of spans of numbered sources, in the order given."""
    table = rows(len(sources)).to_pylist()
    for i, (row, source) in enumerate(zip(table, sources, strict=True)):
        end_s = ends[i] if ends else float(i + 1)
        row.update(uri=f"v{source}.mp4", start_s=end_s - 0.5, end_s=end_s, split="train")
    return check_manifest(pa.Table.from_pylist(table, manifest_schema(TASKS)), what="m")


@pytest.mark.parametrize("clips_per_shard", [1, 3, 7, 50])
def test_a_source_lies_in_as_few_shards_as_it_can(clips_per_shard):
    sources = np.random.default_rng(0).integers(0, 12, 60).tolist()
    plans = plan_shards(spread(sources), clips_per_shard=clips_per_shard)
    assert sorted(np.concatenate([p.positions for p in plans]).tolist()) == list(range(60))
    for source in set(sources):
        shards = [[p for p in plan.positions.tolist() if sources[p] == source] for plan in plans]
        used = sum(bool(clips) for clips in shards)
        assert used <= -(-sources.count(source) // clips_per_shard) + (sources.count(source) > clips_per_shard)
        indices = [i for i, clips in enumerate(shards) if clips]
        assert indices == list(range(indices[0], indices[0] + used))
    assert all(len(plan.positions) <= clips_per_shard for plan in plans)


def test_clips_of_a_source_are_in_the_order_in_which_they_end():
    (plan,) = plan_shards(spread([5, 3, 5, 5], ends=[9.0, 1.0, 2.0, 4.0]), clips_per_shard=8)
    assert plan.positions.tolist() == [2, 3, 0, 1]


def test_a_job_starts_with_the_shards_that_have_most_to_decode():
    manifest = spread([0, 1, 2, 2], ends=[1.0, 1.0, 1.0, 2.0])
    plans = plan_shards(manifest, clips_per_shard=2)
    plans = largest_first([replace(plans[0], positions=np.array([0])), *plans[1:]], manifest)
    assert [plan.positions.tolist() for plan in plans] == [[2, 3], [0]]


@pytest.mark.parametrize("end_s", [float("inf"), float("nan"), 1e300])
def test_an_end_beyond_every_video_counts_as_the_end_of_the_file(end_s):
    table = check_manifest(rows(3, start_s=0.0, end_s=end_s), what="m").table
    assert clip_lengths_ms(table).tolist() == [10_000] * 3
    assert sum(len(plan.positions) for plan in plan_shards(check_manifest(table, what="m"))) == 3


SPLITS = (0.8, 0.1, 0.1)


def plan(clips: int, *, per_source: int = 1, lengths_ms: np.ndarray | None = None) -> list[np.ndarray]:
    """The clips of each shard, the largest first, as the job starts them."""
    lengths_ms = np.full(clips, 10_000) if lengths_ms is None else lengths_ms
    rows = np.split(np.arange(clips), (clips * np.cumsum(SPLITS)[:-1]).astype(int))
    bounds = balanced_bounds([each // per_source for each in rows], [lengths_ms[each] for each in rows])
    shards = [each[first:last] for each, split in zip(rows, bounds, strict=True) for first, last in split]
    assert np.concatenate(shards).tolist() == list(range(clips))
    return sorted(shards, key=lambda shard: -int(lengths_ms[shard].sum()))


def busy_share(shards: list[np.ndarray], cost_s: np.ndarray, cores: int) -> float:
    """Share of the time that cores have work, if each takes the next shard when it is free."""
    free_s = [0.0] * cores
    for shard in shards:
        heapq.heappush(free_s, heapq.heappop(free_s) + float(cost_s[shard].sum()))
    return float(cost_s.sum()) / cores / max(free_s)


@pytest.mark.parametrize("clips", [691, 2000, 20_000, 50_000])
@pytest.mark.parametrize("per_source", [1, 3, 20, 400])
def test_cores_are_busy_nine_tenths_of_the_time_with_fifty_clips_each(clips, per_source):
    cost_s = np.random.default_rng(0).gamma(10.0, 0.03, clips)  # Clips differ by a third, which no manifest tells.
    shards = plan(clips, per_source=per_source)
    for cores in {2, clips // 400, clips // 100, clips // 50}:
        assert busy_share(shards, cost_s, max(cores, 1)) >= 0.9, cores


def test_a_few_long_videos_among_short_clips_are_not_what_a_job_ends_with():
    lengths_ms = np.random.default_rng(1).permutation([5000] * 3000 + [300_000] * 60)
    assert busy_share(plan(3060, lengths_ms=lengths_ms), lengths_ms / 30_000, 60) >= 0.9


def test_small_datasets_get_small_shards_and_the_largest_some_thousands():
    assert 50 < len(plan(691)) < 100
    assert max(map(len, plan(40))) <= 5
    assert 3000 < len(plan(2_000_000)) < 6000


def test_short_clips_of_a_source_stay_together():
    shards = plan(1000, per_source=5)
    assert all(len({*(shard // 5)}) == len(shard) / 5 for shard in shards)
