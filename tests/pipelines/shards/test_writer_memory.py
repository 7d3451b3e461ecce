"""The memory of a writer does not grow with its shard."""

import weakref

import gblend as gb
from gblend.pipelines.shards.shard_writer import ShardWriter
from tests.support.media import ordinary_clip


def test_the_writer_keeps_no_features_of_written_clips(tmp_path, monkeypatch):
    add = ShardWriter.add
    batches = []
    alive = []

    def count(writer, clip):
        alive.append(sum(each() is not None for each in batches))
        batches.append(weakref.ref(clip.batches["rgb"]))
        add(writer, clip)

    monkeypatch.setattr(ShardWriter, "add", count)
    for at in range(6):
        ordinary_clip(tmp_path / f"videos/train/{'ab'[at % 2]}/{at}.mp4", hz=300 + at)
    gb.preprocess(gb.Manifest.from_folder(tmp_path / "videos"), out=tmp_path / "data", clips_per_shard=6, max_cpus=1)
    assert (len(alive), max(alive) <= 1) == (6, True)
