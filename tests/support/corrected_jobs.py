"""A dataset whose manifest is corrected: the clips before and afterwards, and what training then reads."""

from gblend.data.clip_index import read_index
from gblend.data.shard_reader import ClipReader
from gblend.pipelines.build_manifest import build_manifest
from gblend.pipelines.dataset import PreprocessConfig
from gblend.pipelines.manifest import write_manifest
from gblend.schemas.features import FeatureSpec, RgbSpec
from gblend.storage.dataset_files import read_dataset_info
from tests.support.text_tables import parse_table

FEATURES = FeatureSpec(rgb=RgbSpec(fps=5.0, fixed_size_px=(32, 48)), modalities=("rgb", "logmel"))
BEFORE = {
    "a": "train,cat,0",
    "b": "train,dog,0",
    "c": "train,cat,1",
    "d": "train,dog,1",
    "e": "val,cat,2",
    "f": "val,dog,2",
    "g": "test,cat,3",
}
AFTER = {
    "a": "train,dog,0",  # Another label.
    "b": "val,dog,0",  # Another split.
    "c": "train,bird,1",  # A new class, which comes first in the list of classes.
    "e": "val,cat,2",
    "f": "val,dog,9",  # Another group.
    "g": "test,cat,3",
    "h": "train,cat,4",  # A new clip, and d is left out.
}


def config(videos, folder, rows, **changes):
    """Write a manifest and return the settings of a job on it."""
    text = "path,split,label,group\n" + "".join(f"{name}.mp4,{row}\n" for name, row in rows.items())
    table = build_manifest(parse_table(text, what="x"), files=[f"{name}.mp4" for name in rows])[0]
    folder.mkdir(exist_ok=True)
    write_manifest(table, str(folder / "clips.parquet"))
    paths = {"manifest": str(folder / "clips.parquet"), "videos": str(videos), "out": str(folder / "data")}
    return PreprocessConfig(**paths, features=FEATURES, clips_per_shard=2, **changes)


def read(folder):
    """Return everything that training reads, by split and clip."""
    data = str(folder / "data")
    info = read_dataset_info(data)
    reader = ClipReader(data, info, info.modalities)
    clips = {}
    for split in info.splits:
        index = read_index(data, info, split, info.modalities)
        for i, clip_id in enumerate(index.clip_ids):
            stored = reader.read(index.shards[i], int(index.rows[i]))
            label = info.tasks[0].classes[index.labels[""][i].as_py()]
            present = {name: bool(mask[i]) for name, mask in index.present.items()}
            media = (b"".join(image.to_pybytes() for image in stored.rgb), stored.logmel.tobytes())
            clips[split, clip_id] = (label, index.groups[i], index.uris[i], present, media)
    return clips, info.counts, info.present


def files(folder):
    return {path: path.stat().st_mtime_ns for path in (folder / "data").glob("*/*/*")}
