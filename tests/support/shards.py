"""Dataset directories as preprocessing writes them, from given arrays, with only pyarrow and the codecs."""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path

import cv2
import numpy as np
import pyarrow as pa

from gblend.schemas import (
    DatasetInfo,
    FeatureSpec,
    ShardDone,
    ShardEntry,
    Task,
    TensorSpec,
    clips_schema,
    feature_file,
    feature_schema,
    shard_name,
    tensor_schema,
)
from gblend.storage.h264 import encode_h264
from tests.support.plain_flac import encode_flac

TASK = Task(name="action", kind="single", classes=("a", "b", "c"))


@dataclass(kw_only=True)
class Clip:
    name: str
    label: int | list[int] | None = 0
    labels: dict[str, int | list[int] | None] | None = None
    """Labels per task. They replace ``label`` if there are several tasks."""
    group: str | None = None
    frames: np.ndarray | None = None  # uint8 (time, height, width, 3)
    flow: np.ndarray | None = None  # uint8 (time, 2 height, width)
    logmel: np.ndarray | None = None  # float16 (time, mel)
    waveform: np.ndarray | None = None  # int16 (sample)
    uri: str | None = None


def gradient_clip(name: str, *, length: int = 6, height: int = 20, width: int = 24, seed: int = 0, **given) -> Clip:
    """Return a clip with smooth frames (which JPEG preserves), no motion and a log-mel ramp.

    Values differ between seeds.
    """
    y, x, t = np.mgrid[0:height, 0:width, 0:length]
    plane = (4 * x + 3 * y + 8 * t + 10 * seed).transpose(2, 0, 1) % 256
    frames = np.stack([plane, plane // 2, 255 - plane], axis=-1).astype(np.uint8)
    flow = np.full((length - 1, 2 * height, width), 128, dtype=np.uint8)
    mel = (np.arange(40)[None, :] * 0.1 + np.arange(30)[:, None] + seed).astype(np.float16)
    return Clip(name=name, **{"frames": frames, "flow": flow, "logmel": mel, **given})


def write_dataset(
    root: Path,
    clips: dict[str, list[Clip]],
    *,
    spec: FeatureSpec | None = None,
    tasks: tuple[Task, ...] = (TASK,),
    per_shard: int = 100,
) -> str:
    spec = spec or FeatureSpec()
    entries = []
    for split, members in clips.items():
        for number, at in enumerate(range(0, len(members), per_shard)):
            shard = shard_name(split, number)
            write_shard(root / shard, split, members[at : at + per_shard], spec, tasks)
            entries.append(ShardEntry(split=split, name=shard, clips=len(members[at : at + per_shard])))
    info = DatasetInfo(
        tasks=tasks,
        features=spec,
        shards=tuple(entries),
        counts={},
        present={},
        versions={},
        format_version=spec.directory_format,
    )
    (root / "dataset.json").write_text(info.dumps())
    return str(root)


def write_shard(directory: Path, split: str, clips: list[Clip], spec: FeatureSpec, tasks: tuple[Task, ...]) -> None:
    directory.mkdir(parents=True)
    rows = [
        {
            "clip_id": clip.name,
            "uri": clip.uri or f"{split}/{clip.name}.mp4",
            "split": split,
            "group": clip.group or clip.name,
            "duration_s": 1.0,
            "frames": 0 if clip.frames is None else len(clip.frames),
            "has_rgb": clip.frames is not None,
            "has_audio": clip.logmel is not None,
            "silent": False,
            "still": False,
            **{task.column: clip.labels[task.name] if clip.labels else clip.label for task in tasks},
        }
        for clip in clips
    ]
    table = pa.Table.from_pylist(rows, clips_schema(tasks))
    with pa.ipc.new_file(str(directory / "clips.arrow"), table.schema) as file:
        file.write_table(table)
    for modality in spec.modalities:
        schema = feature_schema(modality, spec)
        with pa.ipc.new_file(str(directory / feature_file(modality)), schema) as file:
            for clip in clips:
                values = {"clip_id": clip.name, **_values(clip, modality, spec)}
                columns = [pa.array([values.get(item.name)], type=item.type) for item in schema]
                file.write_batch(pa.record_batch(columns, schema=schema))


def write_column(root: Path, name: str, spec: TensorSpec, tensors: Mapping[str, np.ndarray]) -> None:
    """Add a custom modality as documented, with pyarrow alone. Clips that are not in ``tensors`` lack it."""
    info = DatasetInfo.loads((root / "dataset.json").read_text(), what="x")
    schema = tensor_schema(name, spec)
    for shard in info.shards:
        with pa.memory_map(str(root / shard.name / "clips.arrow")) as file:
            ids = pa.ipc.open_file(file).read_all()["clip_id"].to_pylist()
        with pa.ipc.new_file(str(root / shard.name / f"{name}.arrow"), schema) as file:
            for clip_id in ids:
                values = tensors[clip_id].reshape(-1).tolist() if clip_id in tensors else None
                row = {"clip_id": clip_id, f"has_{name}": clip_id in tensors, "values": values}
                file.write_batch(pa.RecordBatch.from_pylist([row], schema=schema))
    (root / "dataset.json").write_text(replace(info, columns={**info.columns, name: spec}).dumps())


def write_done(root: Path) -> None:
    """Write ``done.json`` for every shard, with the checksums and sizes of its current files."""
    for directory in {path.parent for path in root.rglob("*.arrow")}:
        files = {path.name: path.read_bytes() for path in directory.glob("*.arrow")}
        done = ShardDone(
            clips=0,
            failed=0,
            manifest="",
            present={},
            sampling={},
            fingerprints={},
            specs={},
            checksums={name: hashlib.sha256(data).hexdigest() for name, data in files.items()},
            sizes={name: len(data) for name, data in files.items()},
            limits={},
            versions={},
        )
        (directory / "done.json").write_text(done.dumps())


def _values(clip: Clip, modality: str, spec: FeatureSpec) -> dict:
    if modality == "logmel":
        if clip.logmel is None:
            return {}
        frames, mels = clip.logmel.shape
        audio = {"audio_start_s": 0.0, "audio_end_s": frames * spec.logmel.hop_s}
        return {"n_frames": frames, "n_mels": mels, **audio, "values": clip.logmel.reshape(-1)}
    if modality == "waveform":
        if clip.waveform is None:
            return {}
        rate_hz = spec.waveform.sample_rate_hz
        times = {"audio_start_s": 0.0, "audio_end_s": len(clip.waveform) / rate_hz}
        return {"sample_rate_hz": rate_hz, **times, "sound": encode_flac(clip.waveform, rate_hz)}
    images = clip.frames if modality == "rgb" else clip.flow
    if images is None:
        return {}
    height, width = images.shape[1] // (1 if modality == "rgb" else 2), images.shape[2]
    if modality == "flow":
        stored = [encode_flow(image, spec.flow.codec) for image in images]
    elif spec.rgb.codec == "h264":
        stored = encode_h264([image[..., ::-1] for image in images], crf=spec.rgb.h264_crf, settings=spec.h264)
    else:
        stored = [encode_rgb(image, spec.rgb.codec) for image in images]
    return {"height": height, "width": width, "pts_s": [0.0] * len(images), _column(modality): stored}


def _column(modality: str) -> str:
    return "frames" if modality == "rgb" else "fields"


def encode_rgb(image: np.ndarray, codec: str) -> bytes:
    if codec == "raw":
        return image.tobytes()
    return cv2.imencode(".jpg", image[..., ::-1], [cv2.IMWRITE_JPEG_QUALITY, 95])[1].tobytes()


def encode_flow(image: np.ndarray, codec: str) -> bytes:
    return image.tobytes() if codec == "raw" else cv2.imencode(".jpg", image)[1].tobytes()
