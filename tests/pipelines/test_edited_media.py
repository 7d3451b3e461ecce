"""An edit is noticed even if it changes neither the size nor the time of a file."""

import os

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import gblend
from tests.support.media import write_media


def write(path, seconds):
    return write_media(path, waveform=np.random.default_rng(0).uniform(-0.3, 0.3, seconds * 16_000))


def edit(path):
    before, contents = path.stat(), bytearray(path.read_bytes())
    contents[len(contents) // 4] ^= 0x40
    path.write_bytes(contents)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


def kept_shards(path, out, **options):
    manifest = gblend.Manifest.from_table([{"path": path.name, "label": "a", "split": "train"}], videos=path.parent)
    return gblend.preprocess(manifest, out=out, modalities=["waveform"], **options).counts["kept_shards"]


@pytest.mark.parametrize(("name", "seconds"), [("a.wav", 5), ("a.wav", 40), ("a.mov", 40), ("a.mkv", 40)])
def test_edited_audio_is_decoded_again(tmp_path, name, seconds):
    path, out = write(tmp_path / "media" / name, seconds), tmp_path / "data"
    assert [kept_shards(path, out), kept_shards(path, out)] == [0, 1]
    edit(path)
    with pytest.raises(gblend.InputError, match="other files with the same names"):
        kept_shards(path, out)
    assert kept_shards(path, out, on_change="redo") == 0


def test_stored_digests_of_samples_still_hold_and_are_completed(tmp_path, caplog):
    path, out = write(tmp_path / "media/a.wav", 5), tmp_path / "data"
    kept_shards(path, out)
    (row,) = pq.read_table(out / "media.parquet").to_pylist()
    pq.write_table(pa.Table.from_pylist([row | {"digest": row["digest"][:16]}]), out / "media.parquet")
    assert kept_shards(path, out, on_change="redo") == 1
    assert "not compared" not in caplog.text
    edit(path)
    assert kept_shards(path, out, on_change="redo") == 0
