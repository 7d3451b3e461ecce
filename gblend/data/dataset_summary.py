"""Summary of a dataset for reports: clips per split, missing and damaged clips, classes, and feature settings.

`noted_clips` and `leaked_labels` are warnings, which `gblend preprocess` prints, too.
"""

from collections import Counter, defaultdict
from dataclasses import dataclass
from typing import Any

import numpy as np
import pyarrow as pa

from gblend.data.annotations import current_ledger
from gblend.data.clip_texts import TextSummary, summarize_texts
from gblend.data.shard_reader import ClipReader
from gblend.data.split import open_split
from gblend.schemas import SPLITS, Task
from gblend.schemas.clip_notes import ClipNoteKind
from gblend.schemas.features import FORMAT_VERSION
from gblend.schemas.heads import tasks_by_key
from gblend.schemas.tables import pc
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.tensor_specs import with_columns_in_use
from gblend.storage.upgrades import notes_by_row

STATUSES = ("ok", "failed", "skipped")


@dataclass(frozen=True, kw_only=True, slots=True)
class MissingClips:
    """Clips of one split that are missing in the shards for the same reason."""

    split: str
    status: str
    """``failed`` or ``skipped``."""
    stage: str
    """Preprocessing step that rejected the clips."""
    reason: str
    """Short name of the reason."""
    clips: int
    clip_id: str
    """Id of the first clip."""
    example: str
    """Error message of the first clip."""


@dataclass(frozen=True, kw_only=True, slots=True)
class NotedClips:
    """Stored clips of one split with the same note in the ledger."""

    split: str
    kind: ClipNoteKind
    note: str
    """What is damaged, repaired or left out."""
    clips: int
    amount: float | None
    """Sum of the amounts in the notes, such as frames or seconds. None: the note has no amount."""
    unit: str
    """``s`` if the amount is in seconds."""
    clip_id: str
    """Id of the first clip."""


@dataclass(frozen=True, kw_only=True, slots=True)
class DatasetCounts:
    """Counts and settings of a dataset."""

    path: str
    """Dataset directory."""
    tasks: tuple[Task, ...]
    counts: dict[str, dict[str, int]]
    """Per split, number of clips by status: ok, failed, skipped."""
    missing: tuple[MissingClips, ...]
    """Missing clips by reason, the most frequent reason first."""
    features: dict[str, dict[str, Any]]
    """Settings of every stored modality."""
    shards: int
    versions: dict[str, str]
    """Versions of the libraries that the stored values depend on."""
    format_version: int = FORMAT_VERSION
    noted: tuple[NotedClips, ...] = ()
    """Notes on stored clips, the most frequent note first."""
    texts: tuple[TextSummary, ...] = ()

    @property
    def complete(self) -> bool:
        """Whether the shards hold every clip of the manifest."""
        return not any(counts["failed"] + counts["skipped"] for counts in self.counts.values())


def summarize_dataset(data: str, *, with_texts: bool = False) -> DatasetCounts:
    """Summarise ``dataset.json`` and the ledger, if there is one. ``with_texts`` reads every shard for its texts."""
    info = with_columns_in_use(data, read_dataset_info(data))
    specs = info.features.to_json()
    ledger = current_ledger(data, info)
    order = [*SPLITS, *sorted(set(info.counts) - set(SPLITS))]
    return DatasetCounts(
        path=data,
        tasks=info.tasks,
        counts={split: {s: info.counts[split].get(s, 0) for s in STATUSES} for split in order if split in info.counts},
        missing=() if ledger is None else _missing(ledger),
        features={
            **{name: specs[name] for name in info.features.modalities},
            **{name: {"shape": "x".join(map(str, spec.shape))} for name, spec in sorted(info.columns.items())},
        },
        shards=len(info.shards),
        versions=info.versions,
        format_version=info.format_version,
        noted=() if ledger is None else _noted(ledger),
        texts=summarize_texts(data, info) if with_texts else (),
    )


def _noted(ledger: pa.Table) -> tuple[NotedClips, ...]:
    groups: dict[tuple[str, str], NotedClips] = {}
    noted = ledger.filter(pc.and_(pc.equal(ledger["status"], "ok"), ledger["message"].is_valid()))
    notes = notes_by_row(noted)
    for at, row in enumerate(noted.select(["clip_id", "split"]).to_pylist()):
        for note in notes[at]:
            key = (row["split"], note.what)
            before = groups.get(key)
            groups[key] = NotedClips(
                split=row["split"],
                kind=note.kind,
                note=note.what,
                clips=1 if before is None else before.clips + 1,
                amount=note.amount if before is None or before.amount is None else before.amount + (note.amount or 0.0),
                unit=note.unit,
                clip_id=row["clip_id"] if before is None else before.clip_id,
            )
    return tuple(sorted(groups.values(), key=lambda noted: (-noted.clips, noted.split, noted.note)))


def _missing(ledger: pa.Table) -> tuple[MissingClips, ...]:
    counts: Counter[tuple[str, str, str, str]] = Counter()
    examples: dict[tuple[str, str, str, str], tuple[str, str]] = {}
    missing = ledger.filter(pc.not_equal(ledger["status"], "ok"))
    for row in missing.select(["clip_id", "split", "status", "stage", "reason", "message"]).to_pylist():
        key = (row["split"], row["status"], row["stage"] or "", row["reason"] or "")
        counts[key] += 1
        examples.setdefault(key, (row["clip_id"], row["message"] or ""))
    missing_clips = []
    for key, clips in sorted(counts.items(), key=lambda item: (-item[1], item[0])):
        (split, status, stage, reason), (clip_id, example) = key, examples[key]
        missing_clips.append(
            MissingClips(
                split=split, status=status, stage=stage, reason=reason, clips=clips, clip_id=clip_id, example=example
            )
        )
    return tuple(missing_clips)


EXPECTED: tuple[ClipNoteKind, ...] = ("other-tracks", "no-stream")
"""Notes on stored clips that are no problem, or that the counts of the modalities show."""

SAMPLE = 256
"""Number of clips whose features are compared."""

MOST_UNEXPLAINED = 0.1
"""Features leak the label if they leave at most this share of the labels open that guessing gets wrong."""


def noted_clips(summary: DatasetCounts) -> list[str]:
    """Return what is damaged, repaired or left out, with the number of clips."""
    clips: Counter[str] = Counter()
    for noted in summary.noted:
        if noted.kind not in EXPECTED:
            clips[noted.note] += noted.clips
    return [f"{note} in {count} clip{'s' * (count != 1)}" for note, count in clips.most_common()]


def leaked_labels(data: str, *, seed: int = 0) -> list[str]:
    """Return the custom modalities whose few values tell the class. A model that reads them knows the label.

    Clips without such features are not looked at: nobody writes labels into a video.
    """
    info = read_dataset_info(data)
    if not info.columns or not info.splits:
        return []
    names = tuple(info.columns)
    clips = open_split(data, info, info.splits[0], (), missing="keep", unlabelled="keep").clips
    clips = clips.take(np.sort(np.random.default_rng(seed).permutation(len(clips))[:SAMPLE]))
    reader = ClipReader(data, info, names, hashes_tensors=False)
    stored = [
        reader.read_intact(shard, row).columns for shard, row in zip(clips.shards, clips.rows.tolist(), strict=True)
    ]
    sentences = []
    for name in names:
        for key, task in tasks_by_key(info.tasks).items():
            labels: dict[bytes, Counter[str]] = defaultdict(Counter)
            for label, columns in zip(clips.labels[key].to_pylist(), stored, strict=True):
                if label is not None and name in columns:
                    labels[_without_repeated_steps(columns[name]).tobytes()][str(label)] += 1
            total = sum(labels.values(), Counter[str]())
            # A few labels may have been corrected since the features were saved.
            unexplained = total.total() - sum(max(each.values()) for each in labels.values())
            guessed_wrong = total.total() - max(total.values(), default=0)
            if guessed_wrong and 2 * len(labels) <= total.total() and unexplained <= MOST_UNEXPLAINED * guessed_wrong:
                sentences.append(
                    f"{name} has {len(labels)} values in {total.total()} clips, which tell the class of {task.name}: "
                    "models can read the label"
                )
    return sentences


def _without_repeated_steps(tensor: np.ndarray) -> np.ndarray:
    """Return the first step of a tensor whose steps are all equal, as those of a label for each step are."""
    return tensor[:1] if (tensor == tensor[:1]).all() else tensor
