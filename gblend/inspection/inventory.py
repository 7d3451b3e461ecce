"""Counts what a dataset contains: clips per split and class, missing clips, file sizes, and differences between splits.

All clips are counted, but video and audio are measured on a sample (`gblend.inspection.media_statistics`). File
sizes come from the storage, and from the dataset's own documents only if it lists none.
"""

from collections.abc import Collection, Mapping
from dataclasses import asdict, dataclass, replace
from itertools import combinations
from typing import Any

import numpy as np
import pyarrow as pa

from gblend.data.clip_index import ClipIndex, resolve_modalities
from gblend.data.dataset_summary import DatasetCounts, MissingClips, leaked_labels, summarize_dataset
from gblend.data.dominant_clips import dominant_clip_notes
from gblend.data.shard_reader import ClipReader
from gblend.data.split import choose_clips, count_classes, left_out_notes, open_split
from gblend.data.wrong_color_notes import wrong_color_notes
from gblend.inspection.drift import Drift, class_drift, number_drift
from gblend.inspection.media_statistics import MediaStatistics, measure_media, summary_statistics
from gblend.pipelines.annotations.source_names import leak_notes
from gblend.pipelines.shards.found_shards import FoundShards, find_shards, former_note
from gblend.pipelines.shards.plan_restoring import lost_file_notes
from gblend.schemas import SPLITS, DatasetInfo, Task, feature_file
from gblend.schemas.heads import tasks_by_key
from gblend.schemas.layout import CLIPS_FILE, DONE_FILE, ShardDone
from gblend.storage.dataset_files import DamagedFileError, lost_files, read_dataset_info, read_done
from gblend.storage.files import Store
from gblend.storage.rows_in_use import count_removed, removed_note
from gblend.storage.shard_files import ShardFiles
from gblend.storage.store_errors import DeniedError
from gblend.storage.tensor_specs import with_columns_in_use


@dataclass(frozen=True, kw_only=True, slots=True)
class SplitCounts:
    """Counts of one split."""

    split: str
    ok: int
    """Clips in the shards."""
    failed: int
    """Clips of the manifest that could not be preprocessed."""
    skipped: int
    """Clips of the manifest that preprocessing did not try."""
    shards: int
    """Shards with clips."""
    groups: int
    """Different groups, for example source videos or participants."""
    seconds: float
    """Total duration of the clips."""
    duration_s: Mapping[str, float]
    """Minimum, median, mean and maximum duration of a clip. Empty without clips."""
    present: dict[str, int | None]
    """Clips that have each modality; None if only a missing or damaged file could tell."""
    silent: int
    """Clips whose audio is zero, or nearly zero, throughout."""
    still: int
    """Clips whose frames are all equal."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ClassCounts:
    """Counts of the clips of one task, by split.

    ``counts`` has the count of each class.
    """

    task: str
    kind: str
    """``single`` for one label per clip, ``multi`` for several."""
    classes: tuple[str, ...]
    counts: dict[str, tuple[int, ...]]
    unlabelled: dict[str, int]
    labelled: dict[str, int]
    without_class: dict[str, int]
    """Per split, the number of labelled clips that have none of the classes; 0 for one label per clip."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Storage:
    """Number and total size of the files of one kind."""

    name: str
    """A modality, ``clips`` for ids and labels, or ``other`` for all other files."""
    files: int
    bytes: int
    clips: int | None
    """Number of clips in these files. None for ``other``, and if it is not known."""

    @property
    def bytes_per_clip(self) -> float | None:
        """Mean size per clip."""
        return self.bytes / self.clips if self.clips else None


@dataclass(frozen=True, kw_only=True, slots=True)
class Inventory:
    """Everything that `gblend inspect` reports about a dataset."""

    summary: DatasetCounts
    """Directory, tasks, feature settings, and reasons for missing clips."""
    splits: tuple[SplitCounts, ...]
    classes: tuple[ClassCounts, ...]
    storage: tuple[Storage, ...]
    """File sizes: modalities first, then the other kinds."""
    media: dict[str, MediaStatistics]
    drifts: tuple[Drift, ...]
    """Differences between each two splits in every quantity."""
    shared_groups: dict[tuple[str, str], int]
    """For each two splits, the number of groups that have clips in both."""
    notes: tuple[str, ...]
    """Missing and damaged files, clips with wrong colors, contradictions between the dataset's documents, clips that
    training leaves out or that dominate a modality, names or features that suggest a leak, and what can be erased."""

    @property
    def missing(self) -> tuple[MissingClips, ...]:
        """Missing clips by reason."""
        return self.summary.missing

    def to_json(self) -> dict[str, Any]:
        """Return JSON values."""
        return {
            "data": self.summary.path,
            "splits": [asdict(split) for split in self.splits],
            "tasks": [asdict(classes) for classes in self.classes],
            "ledger": [asdict(missing) for missing in self.missing],
            "stored_with_notes": [asdict(noted) for noted in self.summary.noted],
            "storage": [{**asdict(kind), "bytes_per_clip": kind.bytes_per_clip} for kind in self.storage],
            "features": self.summary.features,
            "texts": [asdict(text) for text in self.summary.texts],
            "content": {
                split: {
                    "clips": media.clips,
                    "sizes": media.sizes,
                    "clips_with_repeated_frames": sum(fraction > 0 for fraction in media.repeated_fractions),
                    **{name: dict(summary_statistics(values)) for name, values in media.values.items()},
                }
                for split, media in self.media.items()
            },
            "drift": [{**asdict(drift), "beyond_chance": drift.beyond_chance} for drift in self.drifts],
            "shared_groups": [{"splits": list(pair), "groups": groups} for pair, groups in self.shared_groups.items()],
            "format_version": self.summary.format_version,
            "versions": self.summary.versions,
            "notes": list(self.notes),
        }


ClipColumns = Mapping[str, np.ndarray]
"""The columns ``duration_s``, ``silent`` and ``still`` of ``clips.arrow``, for all clips of a split."""


def take_inventory(data: str) -> Inventory:
    """Read the documents, every ``clips.arrow``, the sizes of all files, and a sample of the clips of every split."""
    info, summary = read_dataset_info(data), summarize_dataset(data, with_texts=True)
    filled = info.splits
    found = _list_shards(data, info)
    documents = _read_documents(data, info, found)
    lost = _find_lost_files(data, info, documents)
    former = [] if found is None else [name for name in found.former if name not in lost]
    intact = [name for name in info.columns if not any(feature_file(name) in files for files in lost.values())]
    modalities = tuple(name for name in info.stored_modalities if name in intact or name not in info.columns)
    indexes = {
        split: open_split(data, info, split, modalities, missing="keep", unlabelled="keep").clips for split in filled
    }
    columns = {split: _read_columns(data, index) for split, index in indexes.items()}
    reader = ClipReader(data, info, info.features.network_modalities)
    media = {split: measure_media(reader, index) for split, index in indexes.items()}
    for shard, name in reader.damaged:
        lost[shard].add(feature_file(name))
    classes = tuple(_count_classes(key, task, indexes) for key, task in tasks_by_key(info.tasks).items())
    pairs = list(combinations(filled, 2))
    splits = tuple(
        _count_split(split, info, indexes.get(split), columns.get(split, {}))
        for split in SPLITS
        if split in filled or split in info.counts
    )
    has_sizes = found is not None and not Store(data).is_web
    sizes = _listed_sizes(data) if has_sizes else _documented_sizes(documents, lost)
    return Inventory(
        summary=summary,
        splits=splits,
        classes=classes,
        storage=_measure_storage(info, indexes, sizes),
        media=media,
        drifts=tuple(drift for pair in pairs for drift in _compare_splits(pair, classes, columns, media)),
        shared_groups={pair: len(indexes[pair[0]].groups.shared_with(indexes[pair[1]].groups)) for pair in pairs},
        notes=(
            *lost_file_notes(data, {shard: (documents[shard], files) for shard, files in lost.items()}),
            *(note[0].lower() + note[1:-1] for note in wrong_color_notes(data, info, info.stored_modalities)),
            *_contradictions(info, summary, splits),
            *_clips_to_drop(info, indexes),
            *_dominant_clips(data, info, intact),
            *_name_leaks(indexes),
            *leaked_labels(data),
            *([removed_note(removed)] if (removed := count_removed(info)) else []),
            *([former_note(former)] if former else []),
        ),
    )


def _list_shards(data: str, info: DatasetInfo) -> FoundShards | None:
    """Return the shards that the store lists; None if it allows only reading, as a public bucket may."""
    try:
        return find_shards(Store(data), info)
    except DeniedError:
        return None


def _read_documents(data: str, info: DatasetInfo, found: FoundShards | None) -> dict[str, ShardDone | None]:
    """Return ``done.json`` of the dataset's shards. A web server may send files that it does not list."""
    store, names = Store(data), [shard.name for shard in info.shards]
    listed = {} if found is None else found.present
    documents = ShardFiles(data).map(lambda name: listed.get(name) or read_done(store, name), names)
    return dict(zip(names, documents, strict=True))


def _find_lost_files(data: str, info: DatasetInfo, documents: Mapping[str, ShardDone | None]) -> dict[str, set[str]]:
    """Return the missing and damaged files of every shard. Files of tensors have no index, so local ones are read."""
    store, files = Store(data), ShardFiles(data)

    def of_shard(shard: str) -> set[str]:
        if (done := documents[shard]) is None:
            names = map(feature_file, info.stored_modalities)
            lost = {name for name in names if store.info(f"{shard}/{name}") is None}
            return lost | {DONE_FILE} if info.index else lost  # Readers need none, so other programs may write none.
        lost = set(lost_files(store, shard, done))
        for file in {*map(feature_file, info.columns)} - lost:
            try:
                files.require_intact(shard, file)
            except DamagedFileError:
                lost.add(file)
        return lost

    names = [shard.name for shard in info.shards]
    return dict(zip(names, files.map(of_shard, names), strict=True))


def _dominant_clips(data: str, info: DatasetInfo, names: Collection[str]) -> list[str]:
    if "train" not in info.splits:
        return []
    info = with_columns_in_use(data, info)
    columns = {name: spec for name, spec in info.columns.items() if name in names}
    return [note.removesuffix(".") for note in dominant_clip_notes(ShardFiles.by_checked_ranges(data), info, columns)]


def _read_columns(data: str, index: ClipIndex) -> ClipColumns:
    files, counts = ShardFiles(data), index.shards.counts()

    def read(shard: str, rows: np.ndarray) -> pa.Table:
        return files.read_table(shard, CLIPS_FILE).select(["duration_s", "silent", "still"]).take(rows)

    # The clips of an index are in the order of their shards.
    by_shard = zip(counts, np.split(index.rows, np.cumsum(list(counts.values()))[:-1]), strict=True)
    table = pa.concat_tables(files.map(lambda part: read(*part), by_shard))
    return {name: table[name].to_numpy() for name in table.column_names}


def _count_split(split: str, info: DatasetInfo, index: ClipIndex | None, columns: ClipColumns) -> SplitCounts:
    """Count the clips of a split. ``index`` is None if it has none, and ``columns`` is empty."""
    counts, durations_s = info.counts.get(split, {}), columns.get("duration_s", np.zeros(0))
    shards, groups, present = ((), (), {}) if index is None else (index.shards, index.groups, index.present)
    return SplitCounts(
        split=split,
        ok=len(shards),
        failed=counts.get("failed", 0),
        skipped=counts.get("skipped", 0),
        shards=len(set(shards)),
        groups=len(set(groups)),
        seconds=float(durations_s.sum()),
        duration_s=dict(summary_statistics(durations_s)) if len(durations_s) else {},
        present={name: _count_present(info, split, present, name) for name in info.stored_modalities},
        silent=int(np.sum(columns.get("silent", ()))),
        still=int(np.sum(columns.get("still", ()))),
    )


def _count_present(info: DatasetInfo, split: str, present: Mapping[str, np.ndarray], name: str) -> int | None:
    """Count the clips that have a modality. Without its files, that is the number in ``dataset.json``, if any."""
    if name in present:
        return int(present[name].sum())
    return info.present.get(split, {}).get(name) if split in info.splits else 0


def _count_classes(key: str, task: Task, indexes: Mapping[str, ClipIndex]) -> ClassCounts:
    labels = {split: index.labels[key] for split, index in indexes.items()}
    empty = {
        split: column.value_lengths().to_pylist().count(0) if task.kind == "multi" else 0
        for split, column in labels.items()
    }
    return ClassCounts(
        task=task.name,
        kind=task.kind,
        classes=task.classes,
        counts={split: tuple(count_classes(column, len(task.classes))) for split, column in labels.items()},
        unlabelled={split: column.null_count for split, column in labels.items()},
        labelled={split: len(column) - column.null_count for split, column in labels.items()},
        without_class=empty,
    )


def _listed_sizes(data: str) -> dict[str, int]:
    return {name: details["size"] for name, details in Store(data).find_details().items()}


def _documented_sizes(documents: Mapping[str, ShardDone | None], lost: Mapping[str, Collection[str]]) -> dict[str, int]:
    """Return the sizes of the intact files of shards, for a store that lists no files or no sizes."""
    return {
        f"{shard}/{file}": size
        for shard, done in documents.items()
        for file, size in ({} if done is None else done.sizes).items()
        if file not in lost[shard]
    }


def _measure_storage(
    info: DatasetInfo, indexes: Mapping[str, ClipIndex], files: Mapping[str, int]
) -> tuple[Storage, ...]:
    """Add up the sizes of some files. Those of shards that ``dataset.json`` lacks are ``other``."""
    kinds = {feature_file(name): name for name in info.stored_modalities} | {CLIPS_FILE: "clips"}
    shards = {shard.name for shard in info.shards}
    sizes: dict[str, list[int]] = {name: [] for name in (*info.stored_modalities, "clips", "other")}
    for path, size in files.items():
        shard, _, file = path.rpartition("/")
        sizes[kinds.get(file, "other") if shard in shards else "other"].append(size)
    clips: dict[str, int | None] = {}
    for name in info.stored_modalities:
        counts = [_count_present(info, split, index.present, name) for split, index in indexes.items()]
        clips[name] = None if None in counts else sum(filter(None, counts))
    clips["clips"] = sum(map(len, indexes.values()))
    return tuple(
        Storage(name=name, files=len(of_kind), bytes=sum(of_kind), clips=clips.get(name))
        for name, of_kind in sizes.items()
    )


def _compare_splits(
    pair: tuple[str, str],
    classes: tuple[ClassCounts, ...],
    columns: Mapping[str, ClipColumns],
    media: Mapping[str, MediaStatistics],
) -> list[Drift]:
    drifts = []
    for task in classes:
        counts = [np.array([*task.counts[split], task.without_class[split]]) for split in pair]
        if all(count.sum() for count in counts):
            drifts.append(class_drift(f"classes of {task.task}", pair, *counts))
    drifts.append(number_drift("duration_s", pair, *(columns[split]["duration_s"] for split in pair)))
    first, second = (media[split].values for split in pair)
    names = [name for name in first if name in second and name != "clipped_flow"]  # It follows the motion.
    return drifts + [number_drift(name, pair, first[name], second[name]) for name in names]


def _contradictions(info: DatasetInfo, summary: DatasetCounts, splits: tuple[SplitCounts, ...]) -> list[str]:
    """Compare the counts of the shards, of ``dataset.json`` and of the ledger, which should be equal."""
    notes = []
    for split in splits:
        expected = info.counts.get(split.split, {}).get("ok")
        if expected is not None and expected != split.ok:
            notes.append(f"{split.split}: shards hold {split.ok} clips, dataset.json says {expected}")
        for status, clips in (("failed", split.failed), ("skipped", split.skipped)):
            listed = sum(
                missing.clips for missing in summary.missing if (missing.split, missing.status) == (split.split, status)
            )
            if listed != clips:
                notes.append(f"{split.split}: the ledger has {listed} {status} clips, dataset.json says {clips}")
    return notes


def _clips_to_drop(info: DatasetInfo, indexes: Mapping[str, ClipIndex]) -> tuple[str, ...]:
    """Report which clips training leaves out by default for a missing modality, and whether that costs a class."""
    splits = {}
    for split, index in indexes.items():
        read = replace(
            index, present={name: index.present[name] for name in resolve_modalities(info, ()) if name in index.present}
        )
        splits[split] = choose_clips(read, missing="drop", unlabelled="keep")
    notes = left_out_notes(splits, tasks_by_key(info.tasks), lead="Training leaves out")
    return tuple(note[0].lower() + note[1:].removesuffix(".") for note in notes)


def _name_leaks(indexes: Mapping[str, ClipIndex]) -> list[str]:
    """Return a note on clips of one source video in several splits, if only their file names reveal the leak.

    Groups in several splits are a finding of their own, so their clips are left out.
    """
    uris, splits = [], []
    for split, index in indexes.items():
        is_shared = np.zeros(len(index), dtype=bool)
        for other in (other for name, other in indexes.items() if name != split):
            is_shared |= index.groups.is_in(other.groups)
        uris += index.uris.take(np.flatnonzero(~is_shared))
        splits += [split] * (len(uris) - len(splits))
    return leak_notes(uris, splits)
