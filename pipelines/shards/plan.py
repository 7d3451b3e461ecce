"""Decides which manifest rows go into which shard.

The plan depends only on the manifest, ``clips_per_shard`` and the clips that the dataset has already, so a job gives
the same shards on any cluster.

A shard is planned for one split; corrected annotations may later move its clips to others. Clips of the same source
file are in the same shard, if they fit, so that the file is opened and decoded once. Source files keep the order in
which they first appear in the manifest.

Unless the user chooses their size, shards keep all cores busy until the end of a job, whatever their number. Cores take
one shard after another, and at the end they wait for those that still work. So shards shrink from the first to the
last: each holds a fixed share of the work that is left. That takes half as many shards as equal sizes, for the same
wait. Jobs start the largest shards first. The sizes follow from the clips alone. They suit any cluster that has at most
one core for 50 clips of 10 s.
"""

import itertools
import math
import re
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Literal

import numpy as np
import pyarrow as pa
from jaxtyping import Int

from gblend.errors import InputError
from gblend.pipelines.manifest import CheckedManifest, repeated_rows
from gblend.pipelines.shards.finished_shards import FinishedShard, stored_modalities
from gblend.schemas.features import FeatureSpec, StoredModality
from gblend.schemas.layout import ShardDone, feature_file, shard_name
from gblend.schemas.shard_specs import COPY_KEY
from gblend.schemas.tables import SPLITS, pc


@dataclass(frozen=True, kw_only=True, slots=True)
class ShardCopy:
    """How a shard is made from another one (`gblend.pipelines.shards.copy_shard`). Rows are those of its ledger."""

    source: str
    rows: Sequence[int]
    """The rows that stay."""
    unused: Sequence[int]
    """Those of them whose clips were removed from the manifest."""
    decoded: Sequence[int]
    """Those of them that are made again."""
    outdated: Sequence[int]
    """Those of these whose files have changed. The others are made again because the settings have."""
    key: str
    """Checksum of all that decides the copy, by which a job knows the copy of a stopped one."""
    lost: Sequence[str] = ()
    """Missing and damaged files of the source. With any, all rows are made again."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ShardPlan:
    """A shard of the dataset, finished or to be written."""

    name: str
    """Directory of the shard, relative to the dataset."""
    split: str
    positions: np.ndarray
    """Positions of its rows in the manifest, in the order of the shard's ledger. -1 in a finished shard: the dataset no
    longer has this clip, or another shard holds it."""
    work: Literal["write", "repeat", "extend", "repair", "keep"] = "write"
    """What the job does with it. It repeats a finished shard of an unfinished dataset if a failed clip may succeed now,
    and a shard with other settings whose files have changed too. It extends a finished shard that lacks modalities
    or files, and repairs one that only has clips with wrong colors."""
    finished: FinishedShard | None = None
    """The shard to extend, repair or keep, as it is before the job."""
    wrong_color_rows: tuple[int, ...] = ()
    """Rows of the finished shard to repair, also if it is extended (`gblend.pipelines.shards.color_repair`)."""
    copy: ShardCopy | None = None
    """If the shard replaces `finished`, whose ledger then has only the rows that stay. `work` follows the copying."""
    restores: tuple[str, ...] = ()
    """Lost files of the finished shard that are made again (`gblend.pipelines.shards.plan_restoring`)."""

    @property
    def stays(self) -> bool:
        """Whether the job leaves the shard as it is."""
        return self.work == "keep" and self.copy is None

    @property
    def decodes_all_modalities(self) -> bool:
        """Whether some clips are made from the start."""
        return self.finished is None or (self.copy is not None and bool(self.copy.decoded))

    def computed_modalities(self, features: FeatureSpec) -> set[StoredModality]:
        """Return the modalities that the job computes for some of its clips, besides a repair of colors."""
        if self.finished is None or self.decodes_all_modalities:
            return set(features.modalities)
        kept = [m for m in stored_modalities(self.finished.done, features) if feature_file(m) not in self.restores]
        return set(features.modalities).difference(kept)

    @property
    def positions_to_decode(self) -> Int[np.ndarray, " clips"]:
        """The manifest positions of the clips whose files the job reads."""
        if self.work not in ("keep", "repair"):
            return self.positions[self.positions >= 0]
        repaired = self.positions_of(self.wrong_color_rows) if self.wrong_color_rows else np.zeros(0, np.int64)
        if self.copy is None:
            return repaired
        return np.union1d(repaired, self.positions[np.isin(self.copy.rows, self.copy.decoded)])

    def positions_of(self, rows: Sequence[int]) -> Int[np.ndarray, " clips"]:
        """Return the manifest positions of those clips in some rows of the finished shard that the dataset uses."""
        if self.finished is None:
            return np.zeros(0, np.int64)
        is_listed = pc.is_in(self.finished.ledger["row"], value_set=pa.array(rows, pa.int32())).to_numpy()
        return self.positions[is_listed & (self.positions >= 0)]


def plan_shards(
    manifest: CheckedManifest,
    *,
    clips_per_shard: int | None = None,
    held: np.ndarray | None = None,
    taken: Collection[str] = (),
) -> list[ShardPlan]:
    """Return the shards to write for the clips that no shard holds, in order.

    A new dataset has no clips, so this returns all of its shards. A shard of that plan stays as it is if none of its
    clips is held, because a job that was stopped then continues with the same shards. The other missing clips go to
    additional shards.

    ``held`` is the mask of the manifest rows that finished shards hold, and ``taken`` has the names of existing shards.
    Without ``clips_per_shard``, the sizes follow from the manifest.
    """
    if clips_per_shard is not None and clips_per_shard < 1:
        raise InputError(f"clips_per_shard must be at least 1, got {clips_per_shard}")
    table = manifest.table
    # Each row gets the position of the first row with the same source file, so that sorting keeps the manifest's order.
    repeats, firsts = repeated_rows(table["uri"])
    sources = np.arange(table.num_rows)
    sources[repeats] = firsts
    ends_s = pc.fill_null(table["end_s"], np.inf).to_numpy()
    starts_s = pc.fill_null(table["start_s"], 0.0).to_numpy()
    lengths_ms = clip_lengths_ms(table)

    def divide(rows: list[np.ndarray]) -> list[list[np.ndarray]]:
        """Return the rows of each shard, for each split."""
        if clips_per_shard is None:
            bounds = balanced_bounds([sources[each] for each in rows], [lengths_ms[each] for each in rows])
        else:
            bounds = [_shard_bounds(sources[each], clips_per_shard) for each in rows]
        return [[each[first:last] for first, last in shards] for each, shards in zip(rows, bounds, strict=True)]

    missing = np.ones(table.num_rows, dtype=bool) if held is None else ~held
    names, plans = set(taken), {split: list[ShardPlan]() for split in SPLITS}
    additional = missing.copy()
    rows = [np.flatnonzero(pc.equal(table["split"], split).to_numpy()) for split in SPLITS]
    # Clips of a source are sorted by their end, the order in which decoding completes them.
    rows = [each[np.lexsort((each, starts_s[each], ends_s[each], sources[each]))] for each in rows]
    for split, shards in zip(SPLITS, divide(rows), strict=True):
        for index, positions in enumerate(shards):
            if missing[positions].all() and shard_name(split, index) not in names:
                plans[split].append(ShardPlan(name=shard_name(split, index), split=split, positions=positions))
                additional[positions] = False
    names.update(plan.name for shards in plans.values() for plan in shards)
    for split, shards in zip(SPLITS, divide([each[additional[each]] for each in rows]), strict=True):
        next_index = 1 + max((shard_index(name) for name in names if name.startswith(f"{split}/")), default=-1)
        for index, positions in enumerate(shards, next_index):
            plans[split].append(ShardPlan(name=shard_name(split, index), split=split, positions=positions))
    return [plan for split in SPLITS for plan in plans[split]]


def largest_first(plans: Collection[ShardPlan], manifest: CheckedManifest) -> list[ShardPlan]:
    """Sort shards by the length of their clips, so that jobs start the largest first."""
    lengths_ms = clip_lengths_ms(manifest.table)
    return sorted(plans, key=lambda plan: -int(lengths_ms[plan.positions[plan.positions >= 0]].sum()))


def group_by_source(plans: Iterable[ShardPlan], manifest: CheckedManifest) -> dict[str, list[ShardPlan]]:
    """Group shards by their first source file, the groups with the longest clips first.

    A source that is divided over shards is the first of each, so a group can share one download. Joining all shards
    that have any source in common would chain whole splits together, and leave the work to one core.
    """
    groups: dict[str, list[ShardPlan]] = {}
    uris, lengths_ms, work_ms = manifest.table["uri"], clip_lengths_ms(manifest.table), Counter[str]()
    for plan in plans:
        positions = plan.positions[plan.positions >= 0]
        source = uris[int(positions[0])].as_py() if len(positions) else ""
        groups.setdefault(source, []).append(plan)
        work_ms[source] += int(lengths_ms[positions].sum())
    return {source: groups[source] for source, _ in work_ms.most_common()}


def _shard_bounds(sources: np.ndarray, clips_per_shard: int) -> list[tuple[int, int]]:
    """Return the first and last (exclusive) row of each shard. Only a source with more clips than a shard is split.

    >>> _shard_bounds(np.array([0, 0, 1, 1, 2, 3, 3, 3, 3, 3]), 3)
    [(0, 2), (2, 5), (5, 8), (8, 10)]
    """
    ends = np.append(np.flatnonzero(np.diff(sources)) + 1, len(sources)).tolist()
    bounds, first, last = [], 0, 0
    for end in ends if len(sources) else []:
        if end - first > clips_per_shard and last > first:
            bounds.append((first, last))
            first = last
        while end - first > clips_per_shard:
            bounds.append((first, first + clips_per_shard))
            first += clips_per_shard
        last = end
    return [*bounds, (first, last)] if last > first else bounds


def is_shard_name(name: str) -> bool:
    """Whether a path relative to the dataset is the directory of a shard.

    >>> is_shard_name("train/00012"), is_shard_name("train/notes")
    (True, False)
    """
    return re.fullmatch(rf"({'|'.join(SPLITS)})/\d{{5,}}", name) is not None


def shard_index(name: str) -> int:
    """Return the number of a shard in its split.

    >>> shard_index("train/00012")
    12
    """
    return int(name.rpartition("/")[2])


def place_of(name: str, done: ShardDone | None) -> int:
    """Return the number by which a shard is sorted. A copy has the place of its source, so that no clip moves."""
    return shard_index(name) if done is None else done.specs.get(COPY_KEY, {}).get("place", shard_index(name))


TYPICAL_CLIP_MS = 10_000
"""Length of a clip if the manifest has no end for any."""

MAX_CLIP_MS = 1e8
"""A clip cannot be longer than a day. Whoever writes such an end means the end of the file."""

CLIPS_PER_CORE = 50
"""A core that has fewer clips of typical length to do may wait longer at the end."""

MAX_CORES = 1000
"""Large datasets are divided for so many cores, which takes about 5000 shards. More shards would slow down readers."""

WORKSTATION_CORES = 16
"""The first shards of a small dataset are made for so many cores, if each gets eight clips."""

FIRST_SHARD = 1.5
"""A shard holds the work that is left, divided by this number and by the number of cores."""

LAST_SHARD = 12.0
"""The smallest shard holds all work, divided by this number and by the number of cores: four clips, if they are few."""

LONGEST_SOURCE = 8.0
"""A source with more than all work, divided by this number and by the number of cores, is split over several shards."""

SHORT_SOURCE_MS = 60_000
"""A source with less is never split, because each of its shards has to open the file, and to download a remote one."""


def clip_lengths_ms(rows: pa.Table) -> Int[np.ndarray, " rows"]:
    """Return the length of each clip of a manifest. Clips without an end count as the median of the others.

    Whole numbers, so that their sums are the same on every processor.

    >>> clip_lengths_ms(pa.table({"start_s": [None, 1.0, 2.0], "end_s": [None, 3.0, 6.0]})).tolist()
    [3000, 2000, 4000]
    """
    lengths_s = pc.subtract(rows["end_s"].cast(pa.float64()), pc.fill_null(rows["start_s"].cast(pa.float64()), 0.0))
    lengths_ms = np.ceil(pc.fill_null(lengths_s, np.inf).to_numpy() * 1000)
    known = lengths_ms < MAX_CLIP_MS
    typical_ms = np.median(lengths_ms[known]) if known.any() else TYPICAL_CLIP_MS
    return np.where(known, lengths_ms, typical_ms).astype(np.int64)


def busy_cores(clips: int, total_ms: int) -> float:
    """Return the largest number of cores that the shards of a job should keep busy to the end.

    >>> [busy_cores(clips, clips * 10_000) for clips in (25, 5000, 2_000_000)], busy_cores(200, 200 * 600_000)
    ([0.5, 100.0, 1000.0], 240.0)
    """
    return min(max(clips, total_ms / TYPICAL_CLIP_MS) / CLIPS_PER_CORE, float(MAX_CORES))


def balanced_bounds(sources: list[np.ndarray], lengths_ms: list[np.ndarray]) -> list[list[tuple[int, int]]]:
    """Return the first and last (exclusive) clip of each shard, for each split.

    ``sources`` has the number of the source file of each clip, whose clips are neighbours.

    >>> balanced_bounds([np.arange(24), np.arange(2)], [np.full(24, 9000), np.full(2, 9000)])
    [[(0, 5), (5, 9), (9, 13), (13, 17), (17, 21), (21, 24)], [(0, 2)]]
    >>> video, others = [0] * 4, [1, 2]
    >>> balanced_bounds([np.array([*video, *others])], [np.array([50_000] * 4 + [9000] * 2)])
    [[(0, 1), (1, 2), (2, 3), (3, 4), (4, 6)]]
    """
    clips, left_ms = sum(map(len, lengths_ms)), sum(int(lengths.sum()) for lengths in lengths_ms)
    if not left_ms:
        return [[] for _ in sources]
    cores = busy_cores(clips, left_ms)
    smallest_ms = left_ms / (LAST_SHARD * cores)
    longest_ms = max(left_ms / (LONGEST_SOURCE * cores), SHORT_SOURCE_MS)
    first_cores = max(cores, min(WORKSTATION_CORES, clips / 8))
    bounds: list[list[tuple[int, int]]] = []
    for files, lengths in zip(sources, lengths_ms, strict=True):
        sums_ms = np.concatenate([[0], np.cumsum(lengths)])
        starts = np.flatnonzero(np.diff(files, prepend=-1))
        edges = np.append(starts, len(files))  # Source i has the clips from edges[i] to edges[i + 1].
        edges_ms = sums_ms[edges]
        long = np.append(np.flatnonzero(np.diff(edges_ms) > longest_ms), len(starts))
        shards, source = [], 0
        while source < len(starts):
            first, next_long = int(edges[source]), int(long[np.searchsorted(long, source)])
            if source == next_long:
                end = source + 1
                cuts = _cut(sums_ms[first : edges[end] + 1], longest_ms=longest_ms)
                shards += [(first + start, first + stop) for start, stop in cuts]
            else:
                size_ms = int(max(smallest_ms, left_ms / (FIRST_SHARD * first_cores)))
                fitting = int(np.searchsorted(edges_ms, edges_ms[source] + size_ms, side="right")) - 1
                end = min(max(fitting, source + 1), next_long)
                shards.append((first, int(edges[end])))
            left_ms -= int(edges_ms[end] - edges_ms[source])
            source = end
        bounds.append(shards)
    return bounds


def _cut(sums_ms: Int[np.ndarray, " edges"], *, longest_ms: float) -> list[tuple[int, int]]:
    """Divide the clips of a source into parts of about the same work.

    >>> _cut(np.array([0, 5, 10, 15, 20]), longest_ms=12.0)
    [(0, 2), (2, 4)]
    """
    work_ms = int(sums_ms[-1] - sums_ms[0])
    parts = math.ceil(work_ms / longest_ms)
    goals_ms = sums_ms[0] + work_ms * np.arange(1, parts) / parts
    cuts = np.unique([0, *np.searchsorted(sums_ms, goals_ms), len(sums_ms) - 1]).tolist()
    return list(itertools.pairwise(cuts))
