"""Compares the recipe `pretrained` with `gblend auto` and with its own frozen encoders, over the folds of a table.

    python -m benchmarks.pretrained TABLE --folds COLUMN --out DIR

TABLE has the columns path, label, split, group and COLUMN. Each fold is test once, and the next one val. The recipe
gets the encoders of `auto` and smaller windows (`SMALL`), so that a CPU can train it. Each core trains one run at a
time. The same command keeps the results of finished runs, so other settings need another DIR.

CPU time is that of one fold, without `preprocess`. For `auto`, it includes embedding all clips. For the recipe,
it includes what `benchmarks.studies.frozen_blocks` saves, so it stands for a run without that cache.

A second table separates the inputs from the training: one logistic regression reads the frozen features of a central
window as `small-cpu` cuts it, of the recipe's window, and of `auto`.
"""

import argparse
import json
import logging
import multiprocessing
import os
import shutil
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import fmean
from typing import Any

import numpy as np
import torch
from sklearn.linear_model import LogisticRegression
from sklearn.metrics import log_loss
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler

import gblend as gb
from benchmarks.shared.intervals import fold_gain_text
from benchmarks.shared.table import table
from benchmarks.studies.frozen_blocks import FrozenBlocks
from benchmarks.studies.presets import embed
from gblend.api.auto import MIN_EPOCH_STEPS
from gblend.data.annotations import read_folds
from gblend.embedding.presets import FAST
from gblend.methods.linear import STRENGTHS
from gblend.runs.finished_runs import read_run
from gblend.runs.source_run import start_model
from gblend.schemas.features import RgbSpec, WaveformSpec
from gblend.storage.dataset_files import read_dataset_info
from gblend.training.feature_pass import mean_features
from gblend.training.outputs import measure_features
from gblend.workers.cross_validation import all_clips

SIDE_PX, FRAMES, AUDIO_S = 112, 4, 5

SMALL = gb.recipes.pretrained().with_settings(
    {
        "model.encoders.rgb": FAST["visual"].encoder,
        "model.encoders.waveform": FAST["acoustic"].encoder,
        "model.encoders.size_px": SIDE_PX,
        "input": {"frames": FRAMES, "scale_px": SIDE_PX, "crop_px": SIDE_PX, "mel_frames": 100 * AUDIO_S},
    }
)
FROZEN = SMALL.with_settings({"model.encoders.trained": "none"})

ONE_WINDOW = FROZEN.with_settings(
    {"input": {"frame_sampling": "consecutive", "frame_step": 4, "mel_alignment": "stretch"}}
)
"""1.6 s at 10 frames per second, like a window of `small-cpu`."""

AUTO = gb.recipes.features().with_settings(
    {"modalities": tuple(FAST), "missing": "zero", "min_epoch_steps": MIN_EPOCH_STEPS, "blend.refit_on": "val"}
)

STORED = {
    "segments": (
        RgbSpec(fixed_size_px=(SIDE_PX, SIDE_PX), min_frames=2 * FRAMES, max_frames=2 * FRAMES),
        WaveformSpec(max_duration_s=AUDIO_S),
    ),
    "dense": (RgbSpec(fps=10.0, short_side_px=SIDE_PX), WaveformSpec()),
}

ROWS = {
    "auto": ("auto", AUTO, "linear+equal"),
    "frozen": ("segments", FROZEN, "equal"),
    "naive": ("segments", SMALL, "naive"),
    "equal": ("segments", SMALL, "equal"),
    "tracked": ("segments", SMALL, "tracked"),
}
"""The dataset, the settings and the method of each row."""

INPUTS = {"one window": ("dense", ONE_WINDOW), "whole clip": ("segments", FROZEN), "auto": ("auto", AUTO)}

CACHE = FrozenBlocks(last_blocks=SMALL.model.encoders.last_blocks)


@dataclass(frozen=True, kw_only=True, slots=True)
class Study:
    """Where the work is kept, and the folds as values of the setting ``fold``."""

    out: Path
    folds: tuple[str, ...]

    def train(self, row: str, number: int) -> dict[str, float]:
        """Return the test accuracy of each head in one fold, and the CPU time."""
        data, config, method = ROWS[row]
        out, config = self.out / "runs" / f"{row}-{number}", config.with_settings({"fold": self.folds[number]})
        shutil.rmtree(out, ignore_errors=True)  # A resumed run would count only a part of its CPU time.
        start_s = time.process_time() + CACHE.saved_s
        with CACHE.in_use():
            gb.fit(
                self.out / data, config, method=method, seed=number, out=out, compute=gb.ComputeConfig(in_process=True)
            )
        scores = read_run(str(out)).result.scores["test"]
        cost = {"cpu_s": time.process_time() + CACHE.saved_s - start_s, "loss": scores["fused"].loss_nats}
        return {head: score.value for head, score in scores.items()} | cost

    def regress(self, inputs: str) -> list[float]:
        """Return the test accuracy of a logistic regression on frozen features in each fold."""
        data, config = INPUTS[inputs]
        by_fold = [gb.load_run_data(str(self.out / data), config.with_settings({"fold": f})) for f in self.folds]
        clips = all_clips(by_fold[0])
        if config is AUTO:
            features = mean_features(clips)
        else:
            with CACHE.in_use():
                model = start_model(by_fold[0], config, seed=0).model
            features = torch.cat([*measure_features(model, clips, spec=by_fold[0].spec).features.values()], 1).numpy()
        labels = np.asarray(clips.index.labels[""])

        def of_fold(fold: Any) -> float:
            parts = (fold.train, fold.splits["val"], fold.splits["test"])
            rows = (clips.index.clip_ids.is_in(part.index.clip_ids) for part in parts)
            train, val, test = ((features[each], labels[each]) for each in rows)
            models = (make_pipeline(StandardScaler(), LogisticRegression(C=c, max_iter=500)) for c in STRENGTHS)
            best = min((each.fit(*train) for each in models), key=lambda m: log_loss(val[1], m.predict_proba(val[0])))
            return float(best.score(*test))

        return [*map(of_fold, by_fold)]


def remembered(path: Path, compute: Callable[[], Any]) -> Any:
    """Return the result in a JSON file, which is computed on one thread if the file is missing."""
    if not path.exists():
        torch.set_num_threads(1)
        logging.getLogger("gblend").setLevel(logging.ERROR)
        path.write_text(json.dumps(compute()))
    return json.loads(path.read_text())


def method_rows(results: dict[str, list[dict[str, float]]], *, embedding_s: float) -> list[list[object]]:
    """Return a row for each method, from its results in each fold."""
    fused = {row: [each["fused"] for each in folds] for row, folds in results.items()}
    return [
        [
            row,
            f"{fmean(fused[row]):.3f}",
            *(
                "" if other == row else fold_gain_text(fused[row], fused[other])
                for other in ("frozen", "auto", "equal")
            ),
            *(f"{fmean(each[n] for each in folds):.3f}" if n in folds[0] else "" for n in ("rgb", "waveform", "loss")),
            (fmean(each["cpu_s"] for each in folds) + embedding_s * (row == "auto")) / 60,
        ]
        for row, folds in results.items()
    ]


def main() -> None:
    """Print both tables."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("table", type=Path, help="table of clips")
    parser.add_argument("--folds", required=True, help="column with the folds")
    parser.add_argument("--out", type=Path, required=True, help="directory that keeps datasets and runs")
    args = parser.parse_args()
    annotations, out = args.table.resolve(), args.out.resolve()
    clips = gb.Manifest.from_table(annotations, videos=annotations.parent)
    embedding_s = sum(embed(annotations, FAST, out / "auto").values()) * len(clips.table)
    for name, (rgb, waveform) in STORED.items():
        data = gb.preprocess(clips, out=out / name, modalities=SMALL.modalities, rgb=rgb, waveform=waveform).path
    names = read_folds(data, read_dataset_info(data), args.folds).clips
    study = Study(out=out, folds=tuple(f"{args.folds}={name}" for name in names))

    with ProcessPoolExecutor(len(os.sched_getaffinity(0)), multiprocessing.get_context("spawn")) as pool:
        runs = {
            (row, at): pool.submit(remembered, out / f"{row}-{at}.json", partial(study.train, row, at))
            for at in range(len(names))
            for row in ROWS
        }
        fits = {n: pool.submit(remembered, out / f"inputs-{n}.json", partial(study.regress, n)) for n in INPUTS}
    results = {row: [runs[row, at].result() for at in range(len(names))] for row in ROWS}
    titles = ["", "accuracy", "minus frozen", "minus auto", "minus equal", "rgb", "waveform", "loss", "CPU min"]
    print(table(titles, method_rows(results, embedding_s=embedding_s)), end="\n\n")
    scores = {name: each.result() for name, each in fits.items()}
    rows = [[name, f"{fmean(each):.3f}", fold_gain_text(each, scores["auto"])] for name, each in scores.items()]
    print(table(["inputs", "accuracy", "minus auto"], rows))


if __name__ == "__main__":
    main()
