"""Videos whose classes differ in their brightness and their tone, and a dataset of them."""

from collections.abc import Collection
from pathlib import Path

import pyarrow as pa

from gblend.pipelines.settings import PreprocessConfig
from gblend.pipelines.shards.write_shard import write_shard
from gblend.schemas import DatasetInfo, FeatureSpec, ShardEntry, manifest_schema, shard_name
from tests.support.media import gray_level, steady, tone, write_media
from tests.support.noisy_dataset import ACTION


def write_tones(
    root: Path,
    features: FeatureSpec,
    *,
    train: int,
    short: Collection[str] = (),
    blind: Collection[str] = (),
    silent: Collection[str] = (),
) -> tuple[str, Path]:
    """Write ``data`` and ``videos`` below a folder and return both.

    Clips have names like ``train-0``, and last 0.9 s, or 0.3 s if they are ``short``. Those that are ``blind`` have no
    frame, and those that are ``silent`` no audio.
    """
    data, videos, entries = str(root / "data"), root / "videos", []
    job = PreprocessConfig(manifest="", out=data, videos=str(videos), features=features)
    for split, count in {"train": train, "val": 3, "test": 4}.items():
        rows = []
        for i in range(count):
            clip = f"{split}-{i}"
            seconds, name = 0.3 if clip in short else 0.9, f"{clip}.mkv"
            write_media(
                videos / name,
                pts_s=None if clip in blind else steady(seconds),
                image=lambda at, i=i: gray_level(40 + 60 * (i % 3) + 3 * at, height=24, width=32),
                waveform=None if clip in silent else tone(300.0 * (1 + i % 3), seconds=seconds),
            )
            rows.append({"clip_id": name, "uri": name, "split": split, "group": name, "label.action": i % 3})
        write_shard(shard_name(split, 0), pa.Table.from_pylist(rows, manifest_schema((ACTION,))), job)
        entries.append(ShardEntry(split=split, name=shard_name(split, 0), clips=count))
    info = DatasetInfo(tasks=(ACTION,), features=features, shards=tuple(entries), counts={}, present={}, versions={})
    (root / "data" / "dataset.json").write_text(info.dumps())
    return data, videos
