"""Makes a dataset of millions of videos in seconds, by repeating the clips of a small one.

Shards of one size are hard links to each other. Only the tables beside the shards have a row of their own for every
clip: its id, file, digest and labels. That is all that training and scoring read of them.
"""

import base64
import hashlib
import io
import json
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from gblend.pipelines.shards.media_digests import MEDIA_FILE
from gblend.pipelines.shards.plan import balanced_bounds
from gblend.schemas import Task
from gblend.schemas.indexes import DATASET_INDEX_FILE, DATASET_INDEX_SCHEMA, range_index_file
from gblend.schemas.layout import CLIPS_FILE, DATASET_FILE, DONE_FILE, SHARD_LEDGER_FILE, shard_name
from gblend.schemas.tables import annotations_schema
from gblend.storage.range_index import make_range_index

CLIP_MS = 10_000

TABLES = (CLIPS_FILE, SHARD_LEDGER_FILE)


def planned_shards(clips: Mapping[str, int]) -> dict[str, int]:
    """Return the number of shards that `preprocess` plans for each split, given its videos of 10 s."""
    counts = clips.values()
    bounds = balanced_bounds([np.arange(count) for count in counts], [np.full(count, CLIP_MS) for count in counts])
    return dict(zip(clips, map(len, bounds), strict=True))


def youtube_ids(count: int) -> list[str]:
    """Return random ids, which are the same in every call."""
    letters = base64.urlsafe_b64encode(np.random.default_rng(0).bytes(9 * count)).decode()
    return [letters[start : start + 11] for start in range(0, len(letters), 12)]


def repeat_dataset(
    template: Path, out: Path, *, clips: Mapping[str, int], shards: Mapping[str, int], task: Task, labels: pa.Array
) -> None:
    """Write a dataset with these numbers of clips and shards by split. ``labels`` are those of all clips, in order."""
    entries = [
        {"name": shard_name(split, number), "split": split, "clips": len(rows)}
        for split, count in clips.items()
        for number, rows in enumerate(np.array_split(np.arange(count), shards[split]))
    ]
    info = json.loads((template / DATASET_FILE).read_text())
    info["index"] = _write_shards([template / shard["name"] for shard in info["shards"]], out, entries)
    info["annotations"] = _write_annotations(out, entries, task, labels)
    modalities = info["present"]["train"]
    info |= {
        "tasks": [{"name": task.name, "kind": task.kind, "classes": task.classes}],
        "shards": entries,
        "counts": {split: {"ok": count, "failed": 0, "skipped": 0} for split, count in clips.items()},
        "present": {split: dict.fromkeys(modalities, count) for split, count in clips.items()},
    }
    (out / DATASET_FILE).write_text(json.dumps(info))


def _write_shards(sources: Sequence[Path], out: Path, entries: Sequence[Mapping[str, Any]]) -> str:
    """Write the shards and ``index.parquet``, and return the checksum of that."""
    by_size: dict[int, tuple[Path, dict[str, Any]]] = {}
    index = []
    for entry in entries:
        folder, size = out / entry["name"], entry["clips"]
        folder.mkdir(parents=True)
        if size in by_size:
            for file in by_size[size][0].iterdir():
                os.link(file, folder / file.name)
        else:
            by_size[size] = folder, _write_shard(sources, folder, size)
        done = by_size[size][1]
        index += [
            {"shard": entry["name"], "file": file, "bytes": done["sizes"][file], "sha256": sha256, "missing": []}
            for file, sha256 in done["checksums"].items()
            if file != SHARD_LEDGER_FILE
        ]
    pq.write_table(pa.Table.from_pylist(index, DATASET_INDEX_SCHEMA), out / DATASET_INDEX_FILE)
    return hashlib.sha256((out / DATASET_INDEX_FILE).read_bytes()).hexdigest()


def _write_shard(sources: Sequence[Path], folder: Path, size: int) -> dict[str, Any]:
    """Fill a shard with the clips of some others in turn, and return its ``done.json``."""
    done = json.loads((sources[0] / DONE_FILE).read_text())
    for file in done["checksums"]:
        stored = pa.concat_tables(pa.ipc.open_file(source / file).read_all() for source in sources)
        rows = [stored.take([row]) for row in range(len(stored))]
        table = pa.concat_tables(rows[at % len(rows)] for at in range(size))
        with pa.ipc.new_file(folder / file, table.schema) as writer:
            writer.write_table(table.combine_chunks() if file in TABLES else table)
        contents = (folder / file).read_bytes()
        done["checksums"][file], done["sizes"][file] = hashlib.sha256(contents).hexdigest(), len(contents)
        if file not in TABLES:
            (folder / range_index_file(file)).write_bytes(make_range_index(io.BytesIO(contents))[0])
    done |= {"clips": size, "present": dict.fromkeys(done["present"], size)}
    (folder / DONE_FILE).write_text(json.dumps(done))
    return done


def _write_annotations(out: Path, entries: Sequence[Mapping[str, Any]], task: Task, labels: pa.Array) -> str:
    """Write the annotations and the digests, and return the name of the first."""
    sizes = [entry["clips"] for entry in entries]
    videos, shard_of_clip = youtube_ids(sum(sizes)), np.repeat(np.arange(len(sizes)), sizes)
    uris = pa.array([f"{video}_000030_000040.mp4" for video in videos])
    columns = {
        "clip_id": [f"{video}_000030_000040" for video in videos],
        "uri": uris,
        "group": videos,
        "split": pa.array([entry["split"] for entry in entries]).take(shard_of_clip),
        task.column: labels,
        "ledger.status": pa.repeat("ok", len(videos)),
        "ledger.shard": pa.array([entry["name"] for entry in entries]).take(shard_of_clip),
        "ledger.row": np.concatenate([np.arange(size, dtype=np.int32) for size in sizes]),
    }
    schema, sink = annotations_schema((task,)), pa.BufferOutputStream()
    arrays = [columns.get(field.name, pa.nulls(len(videos), field.type)) for field in schema]
    pq.write_table(pa.table(arrays, schema=schema), sink)
    contents = sink.getvalue().to_pybytes()
    name = f"annotations-{hashlib.sha256(contents).hexdigest()[:16]}.parquet"
    (out / name).write_bytes(contents)
    digests = np.random.default_rng(1).bytes(8 * len(videos)).hex(" ", 8).split()
    pq.write_table(pa.table({"uri": uris, "digest": digests}), out / MEDIA_FILE)
    return name
