"""Collections of labelled clips on a disk or in a bucket, and the notes of every way to score a model on them."""

import json
import shutil
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from PIL import Image

import gblend as gb
from gblend.schemas import RgbSpec
from tests.support.local_search import train_trials_here

TRAIN, VAL, TEST = range(6), range(6, 8), range(8, 12)
"""The positions of a collection's clips in each split. The class of a clip is its position modulo 2."""

SPLITS = ["train"] * len(TRAIN) + ["val"] * len(VAL) + ["test"] * len(TEST)

FRAME_RATE = 2.0


@dataclass(frozen=True)
class Clip:
    name: str
    contents: int
    """The seed of its pixels or features."""


@dataclass(frozen=True)
class Collection:
    """Twelve clips as files or rows, with their table and their dataset."""

    kind: str
    root: str
    table: str
    events: str
    data: str

    @property
    def options(self) -> dict[str, Any]:
        return {"frame_rate": FRAME_RATE} if self.kind == "frames" else {}

    @property
    def method(self) -> str:
        return "equal" if self.kind == "features" else "uni:rgb"

    @property
    def config(self) -> gb.TrainConfig:
        short = {"epochs": 1, "batch_size": 6, "min_epoch_steps": 0, "blend.holdout_share": 0.0}
        if self.kind == "features":
            return gb.recipes.features().with_settings(short | {"model.tensor_width": 4})
        return gb.recipes.demo().with_settings(short | {"input.frames": 1})


def write_collection(folder: Path, clips: list[Clip], *, kind: str, upload: Callable[[Path], str] = str) -> Collection:
    """Write photos, folders of frames or a table of features, and preprocess them.

    All photos and frames have the same number of bytes. ``upload`` moves a folder, and returns its path or URL.
    """
    media = folder / "media"
    media.mkdir(parents=True)
    columns = {"split": SPLITS, "label": [f"class{position % 2}" for position in range(len(clips))]}
    table, events = folder / "table.parquet", folder / "events.csv"
    if kind == "features":
        vectors = np.array([np.random.default_rng(clip.contents).normal(size=(2, 4)) for clip in clips], np.float32)
        columns |= {"look": vectors[:, 0].tolist(), "tone": vectors[:, 1].tolist()}
        pq.write_table(pa.table({"id": [clip.name for clip in clips], **columns}), table)
        root = str(table)
    else:
        paths = [_write_clip(media, f"{folder.name}/{clip.name}", clip.contents, kind) for clip in clips]
        pq.write_table(pa.table({"path": paths, **columns}), table)
        rows = [f"{path},0,1,{label},{split}" for path, split, label in zip(paths, *columns.values(), strict=True)]
        events.write_text("\n".join(["file,start,end,label,split", *rows, ""]))
        root = upload(media)
    collection = Collection(kind=kind, root=root, table=str(table), events=str(events), data=str(folder / "data"))
    stored = {} if kind == "features" else {"modalities": ["rgb"], "rgb": RgbSpec(fps=FRAME_RATE, short_side_px=32)}
    gb.preprocess(gb.Manifest.from_table(table, videos=root, **collection.options), out=collection.data, **stored)
    return collection


def _write_clip(root: Path, name: str, seed: int, kind: str) -> str:
    paths = [f"{name}.png"] if kind == "photos" else [f"{name}/{number:03}.png" for number in (1, 2)]
    rng = np.random.default_rng(seed)
    for path in paths:
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        Image.fromarray(rng.integers(256, size=(32, 32, 3), dtype=np.uint8)).save(root / path, compress_level=0)
    return paths[0] if kind == "photos" else name


def uploader(client: Any, bucket: str) -> Callable[[Path], str]:
    """Return an ``upload`` for `write_collection` that moves the files into a bucket."""

    def upload(folder: Path) -> str:
        for path in filter(Path.is_file, folder.rglob("*")):
            key = f"{folder.parent.name}/{path.relative_to(folder)}"
            client.put_object(Bucket=bucket, Key=key, Body=path.read_bytes())
        shutil.rmtree(folder)
        return f"s3://{bucket}/{folder.parent.name}"

    return upload


def fit(clips: Collection, out: Path, **options: Any) -> gb.Run:
    return gb.fit(clips.data, clips.config, out=out, **options)


def stored_notes(path: str | Path) -> list[str]:
    return json.loads(Path(path).read_text())["notes"]


# Each of the following functions scores the test split of some clips with a run, or with a model that builds on the
# run. It returns the notes that stay with the result.


def evaluate_dataset(run: gb.Run, clips: Collection, out: Path) -> list[str]:
    return stored_notes(run.evaluate(clips.data, views=1, out=out / "scores.json").path)


def evaluate_files(run: gb.Run, clips: Collection, out: Path) -> list[str]:
    made = run.evaluate(clips.table, videos=clips.root, views=1, images=False, out=out / "scores.json", **clips.options)
    (score,) = json.loads(Path(made.path).read_text())["expected"]
    kinds = [warning["kind"] for warning in score["warnings"]]
    assert any(made.clips["trained_on"].to_pylist()) == ("trained-on" in kinds)
    return [warning["text"] for warning in score["warnings"]]


def evaluate_comparison(run: gb.Run, clips: Collection, out: Path) -> list[str]:
    """Its files go into the run, so it gets a copy."""
    comparison = gb.load_comparison(shutil.copytree(run.path, out / "run"))
    return comparison.evaluate(clips.table, videos=clips.root, views=1, **clips.options).to_json()["notes"]


def evaluate_events(run: gb.Run, clips: Collection, out: Path) -> list[str]:
    scores = run.evaluate_events(clips.events, videos=clips.root, threshold=0.5, out=out / "all.json", **clips.options)
    assert all(note in str(scores) for note in stored_notes(scores.path))
    return stored_notes(scores.path)


def train(run: gb.Run, clips: Collection, out: Path) -> list[str]:
    return stored_notes(f"{fit(clips, out, init=run).path}/result.json")


def train_with_runner(run: gb.Run, clips: Collection, out: Path) -> list[str]:
    config = clips.config.with_settings({"init": run.path})
    runner = gb.Runner(data=gb.load_run_data(clips.data, config), config=config, data_path=clips.data)
    return list(runner.run(gb.RunSpec(method=clips.method, seed=0), str(out)).notes)


def train_on_embeddings(run: gb.Run, clips: Collection, out: Path) -> list[str]:
    data = gb.Dataset(shutil.copytree(clips.data, out / "data"))
    data.embed(run.path, name="look")
    config = gb.recipes.features().with_settings({"epochs": 1, "min_epoch_steps": 0, "modalities": ("look",)})
    return stored_notes(f"{gb.fit(data, config, out=out / 'run').path}/result.json")


def evaluate_fine_tuned(run: gb.Run, clips: Collection, out: Path) -> list[str]:
    notes = evaluate_files(fit(clips, out / "run", init=run), clips, out)
    assert all(f"source run {run.path}" in note for note in notes if "trained on" in note)
    return notes


def compare(run: gb.Run, clips: Collection, out: Path) -> list[str]:
    gb.compare(clips.data, clips.config, init=run, methods=[clips.method], seeds=[0], out=out)
    return stored_notes(out / "table.json")


def tune(run: gb.Run | None, clips: Collection, out: Path) -> list[str]:
    with pytest.MonkeyPatch.context() as patch:
        train_trials_here(patch)
        search = gb.tune(clips.data, clips.config, init=run, space="weights", num_samples=1, final_seeds=[1], out=out)
    return search.to_json()["notes"]
