"""Compares the encoders of `gblend auto`: ``fast``, ``accurate`` without AST, and the latter with X-CLIP.

    python -m benchmarks.presets NAME=TABLE ... --out DIR

Each table has the columns path, label and split, and may have group. The model of `auto` is cross-validated in the same
five folds of train and val, which is the score to choose by. Then it is trained on both, and scored on test. X-CLIP
reads its own eight frames, and its embeddings are added to the dataset of ``accurate``. The same command resumes.

The table in docs/encoders.md takes 80 minutes on an AMD EPYC. No other settings were tried.
"""

import argparse
import json
import sys
import time
from dataclasses import asdict
from pathlib import Path
from typing import cast

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

import gblend as gb
from benchmarks.shared.intervals import fold_gain_text
from benchmarks.shared.table import table
from gblend.api.auto import MIN_EPOCH_STEPS
from gblend.api.settings.resolve import resolve_config
from gblend.data.folds import group_folds
from gblend.data.split import strata
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.embedding.presets import ACCURATE, FAST, FPS, Preset, choose_encoders, stored_features
from gblend.training.feature_pass import read_features
from gblend.workers.cross_validation import Fold, all_clips, predict_folds

FOLDS = 5
WITHOUT_AST = {name: by for name, by in ACCURATE.items() if name != "sounds"}
XCLIP = choose_encoders("accurate", visual="transformers:microsoft/xclip-base-patch32", audio=())["visual"]
DATASETS: dict[str, Preset] = {"fast": FAST, "accurate": WITHOUT_AST, "xclip": {"actions": XCLIP}}
ROWS = {
    "fast": ("fast", tuple(FAST)),
    "accurate": ("accurate", tuple(WITHOUT_AST)),
    "accurate+xclip": ("accurate", (*WITHOUT_AST, "actions")),
}
"""The dataset and the modalities of each row."""


def embed(annotations: Path, encoders: Preset, out: Path) -> dict[str, float]:
    """Write the dataset ``out``. Return the CPU seconds per clip of every encoder."""
    stored, clips = stored_features(encoders), gb.Manifest.from_table(annotations, videos=annotations.parent)
    dataset = gb.preprocess(
        clips, out=out, modalities=stored.modalities, rgb=stored.rgb, flow=stored.flow, waveform=stored.waveform
    )
    record = out.with_suffix(".json")
    times_s = json.loads(record.read_text()) if record.exists() else {}
    for name, by in encoders.items():
        if name not in times_s:
            start_s = time.process_time()
            dataset.embed(by.encoder, name=name, fps=FPS, device="cpu", **asdict(by.options))
            times_s[name] = (time.process_time() - start_s) / len(clips.table)
            record.write_text(json.dumps(times_s))
    return times_s


def copy_modality(name: str, source: Path, target: Path) -> None:
    """Add the embeddings of one dataset to another with the same clips."""
    splits = (gb.ClipDataset(source, split=split, modalities=[name]) for split in gb.Dataset(source).splits)
    rows = [{"clip_id": clip["clip_id"], name: clip["inputs"][name].tolist()} for clips in splits for clip in clips]
    pq.write_table(pa.Table.from_pylist(rows), source.with_suffix(".parquet"))
    gb.Dataset(target).add_column(source.with_suffix(".parquet"), name=name)


def accuracies(path: Path, modalities: tuple[str, ...], out: Path) -> list[float]:
    """Return the accuracy in each fold of train and val, and then that on test."""
    settings = {"modalities": modalities, "missing": "zero", "min_epoch_steps": MIN_EPOCH_STEPS}
    config = resolve_config(gb.recipes.features().with_settings(settings), data=str(path), out=str(out))
    data = gb.load_run_data(str(path), config)
    clips = all_clips(data)
    index = clips.index
    is_test = index.clip_ids.is_in(cast(StoredClipDataset, data.splits["test"]).index.clip_ids)
    by_id = np.argsort(list(index.clip_ids))  # The datasets may store the clips in different orders.
    known, numbers = by_id[~is_test[by_id]], np.full(len(clips), FOLDS)
    groups = np.unique(list(index.groups), return_inverse=True)[1]
    numbers[known] = group_folds(strata(index.take(known)), groups[known], FOLDS, seed=0)
    folds = [
        Fold(data=str(path), config=config, is_held_out=numbers == at, groups=groups, is_test=is_test, out=str(out))
        for at in range(FOLDS + 1)
    ]
    labels = np.concatenate([batch.labels[""] for batch in read_features(clips, range(len(clips)), modalities)])
    logits = predict_folds(folds, meanwhile=lambda: None)
    return [float(np.mean(heads[0].argmax(1) == labels[numbers == at])) for at, heads in enumerate(logits)]


def measure(annotations: Path, out: Path) -> list[list[object]]:
    """Return the rows of one table of clips."""
    times_s = {name: embed(annotations, encoders, out / name) for name, encoders in DATASETS.items()}
    copy_modality("actions", out / "xclip", out / "accurate")
    times_s["accurate"] |= times_s["xclip"]
    rows, above = [], list[float]()
    for row, (dataset, modalities) in ROWS.items():
        *folds, test = accuracies(out / dataset, modalities, out / f"folds-{row}")
        cost_s = sum(times_s[dataset][name] for name in modalities)
        rows.append(
            [row, f"{np.mean(folds):.3f}", fold_gain_text(folds, above) if above else "", f"{test:.3f}", cost_s]
        )
        above = folds
    return rows


def main() -> int:
    """Print a table for each table of clips."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("tables", nargs="+", help="tables of clips, each as NAME=TABLE")
    parser.add_argument("--out", type=Path, required=True, help="directory that keeps datasets and predictions")
    args = parser.parse_args()
    for name, _, annotations in (each.partition("=") for each in args.tables):
        rows = measure(Path(annotations).resolve(), args.out.resolve() / name)
        print(table([name, "folds", "minus the row above", "test", "CPU s per clip"], rows), end="\n\n", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
