"""A table of clips with their files, which tests edit, and custom code that reveals what a job has read."""

import io
import os
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

import gblend as gb
from gblend.schemas import RgbSpec
from tests.support.media import gray_level, steady, tone, write_media

RGB = RgbSpec(fps=10.0, short_side_px=16)
HERE = gb.ComputeConfig(in_process=True)
LEVELS, WORDS = "tests.support.edited_datasets:Levels", "tests.support.edited_datasets:words"
CLASSES = ("day", "night")

TINY = {
    "epochs": 4,
    "batch_size": 4,
    "input.frames": 2,
    "input.frame_step": 1,
    "input.crop_px": 16,
    "input.scale_px": 16,
    "input.mel_frames": 8,
    "model.visual_layers": (1,),
    "model.visual_width": 4,
    "model.visual_grid": 1,
    "model.audio_layers": (1,),
    "model.audio_width": 4,
    "optim.learning_rate": 0.03,
    "blend.refit_epochs": 0,
}
ON_FRAMES = gb.recipes.small_cpu().with_settings(TINY)
ON_FEATURES = gb.recipes.features().with_settings(
    {"epochs": 4, "min_epoch_steps": 5, "model.tensor_width": 8, "optim.learning_rate": 0.03}
)


class Levels(gb.Extractor):
    """The mean color of every frame: a sequence as long as the clip. A clip of one frame gives no number."""

    reads = "rgb"

    def __call__(self, clip):
        levels = np.asarray(clip.rgb, np.float32).reshape(len(clip.rgb), 3, -1).mean(axis=2)
        return levels if len(levels) > 1 else levels * np.nan


def words(samples, rate_hz):
    """A recognizer that writes down the pitch."""
    pitch_hz = np.abs(np.fft.rfft(samples)).argmax() * rate_hz / len(samples)
    return [(0.0, 0.1, f"a tone of {round(pitch_hz, -1):.0f} Hz")]


def letter_counts(texts):
    """An encoder of text."""
    return np.float32([[len(text), sum(map(ord, text))] for text in texts])


class Collection:
    """Clips whose class shows in their brightness and pitch, or in their features. Each file has its own values."""

    def __init__(self, root, *, has_videos=True, sizes=(8, 2, 4), modalities=("rgb",)):
        self.root, self.has_videos, self.modalities = Path(root), has_videos, modalities
        self.media, self.data = self.root / "media", self.root / "data"
        self.media.mkdir(parents=True)
        self.rows, self.rgb, self.written = {}, RGB, 0
        for split, size in zip(("train", "val", "test"), sizes, strict=True):
            for _ in range(size):
                self.add(split)

    def add(self, split="train", *, label=None, length_s=0.4, **arrays):
        """Add a clip with a new file, and return its id."""
        clip = f"clip{self.written:02}"
        label = label or CLASSES[self.written % 2]
        path = f"file{self.written:02}.{'mkv' if self.has_videos else 'npz'}"
        span = {"start": None, "end": None} if self.has_videos else {}
        self.rows[clip] = {"id": clip, "path": path, "split": split, "label": label, **span}
        self.write(clip, length_s=length_s, **arrays)
        return clip

    def write(self, clip, *, length_s=0.4, **arrays):
        """Give the file of a clip new contents, and an old time, as ``rsync -a`` does."""
        number, is_day = self.written, self.rows[clip]["label"] == "day"
        self.written += 1
        if self.has_videos:
            write_media(
                self.file(clip),
                pts_s=steady(length_s, fps=10.0),
                image=lambda i: gray_level(20 + 130 * is_day + number % 60 + i % 20, height=16, width=16),
                waveform=tone(300 + 1500 * is_day + 20 * number, seconds=length_s),
            )
        else:
            pose = np.random.default_rng(number).normal(3 * is_day, 1, (round(10 * length_s), 3))
            np.savez(self.file(clip), pose=np.float32(pose), **arrays)
        os.utime(self.file(clip), (1e9, 1e9))

    def file(self, clip):
        return self.media / self.rows[clip]["path"]

    def remove(self, clip, *, with_file=False):
        if with_file:
            self.file(clip).unlink()
        return self.rows.pop(clip)

    def manifest(self):
        return gb.Manifest.from_table(list(self.rows.values()), videos=self.media)

    def store(self, out=None, manifest=None, **options):
        """Run `preprocess`, with several clips in a shard."""
        if self.has_videos:
            options = {"modalities": self.modalities, "rgb": self.rgb, **options}
        options = {"clips_per_shard": 4, "max_error_rate": 0.3, **options}
        return gb.preprocess(manifest or self.manifest(), out=out or self.data, **options)

    def add_column(self, data, *, name="size", **options):
        """Add the number in each clip's id as a modality."""
        values = {"clip_id": list(self.rows), name: [[float(clip[4:]), 1.0] for clip in self.rows]}
        pq.write_table(pa.table(values), self.root / "values.parquet")
        return data.add_column(self.root / "values.parquet", name=name, **options)


def read_clips(data):
    """Return the split, the class name and the tensors of every clip, as `gblend.ClipDataset` has them."""
    data, clips = gb.Dataset(data), {}
    for split in data.splits:
        dataset = gb.ClipDataset(data, split=split, missing="zero")
        for clip in map(dataset.__getitem__, range(len(dataset))):
            tensors = {name: each.numpy().tolist() for name, each in clip["inputs"].items() if clip["present"][name]}
            clips[clip["clip_id"]] = {"split": split, "label": dataset.classes[clip["label"]], **tensors}
    return clips


def decoded_files(files):
    """Return the bytes of some files by name, each followed by its decoded cells if it is a table."""
    decoded = {}
    for name, data in files.items():
        table = None
        if name.endswith(".parquet"):
            table = pq.read_table(io.BytesIO(data))
        elif name.endswith((".arrow", ".index")):
            table = pa.ipc.open_file(data[:-32] if name.endswith(".index") else data).read_all()
        decoded[name] = data + (b"" if table is None else repr((table.to_pylist(), table.schema.metadata)).encode())
    return decoded


def files_in(folder):
    return {str(path.relative_to(folder)): path.read_bytes() for path in Path(folder).rglob("*") if path.is_file()}


def stop_after(epochs):
    def stop(progress):
        if progress["epoch"] == epochs:
            raise KeyboardInterrupt

    return stop
