"""Asks what ``--init`` gains for a new speaker with few clips.

    python -m benchmarks.fine_tuning DIGITS/both --out DIR

DIGITS comes from `benchmarks.studies.digit_clips`. Each seed leaves one speaker out of the pre-training. A tenth of
that speaker's clips then trains, three tenths choose the learning rate of each row, and the others are the test split.
"""

import argparse
import logging
from pathlib import Path
from statistics import fmean

import numpy as np

import gblend as gb
from benchmarks.shared.intervals import fold_gain_text
from benchmarks.shared.table import table
from benchmarks.studies.digit_clips import SPEAKERS
from benchmarks.studies.digit_models import digit_arrays
from benchmarks.studies.digit_runs import SEEDS, recipe, train_runs
from gblend.runs.finished_runs import FinishedRun

RATES, PRETRAINING_RATE = (0.0003, 0.003, 0.01), 0.003
TENTHS = np.array(["train", *["val"] * 3, *["test"] * 6])

SCRATCH, LOADED = "from scratch", {"model.encoders.applies_to": "loaded"}
ROWS = {
    SCRATCH: {"init": ""},
    "--init": LOADED,
    "--init, whole encoders at the full rate": {"model.encoders.applies_to": "named"},
    "--init, frozen encoders": {**LOADED, "model.encoders.trained": "none"},
}


def write_datasets(folder: Path, out: Path) -> None:
    """Write ``SEED/others`` and ``SEED/new``."""
    features, rows = digit_arrays(folder)
    labels, speakers = np.array([(row["label"], Path(row["path"]).name.split("_")[1]) for row in rows]).T
    for seed, speaker in zip(SEEDS, np.resize(np.unique(speakers), len(SEEDS)), strict=True):
        shuffled = np.random.default_rng(seed).permutation(np.flatnonzero(speakers == speaker))
        new, others = shuffled[np.argsort(labels[shuffled], kind="stable")], np.flatnonzero(speakers != speaker)
        for name, clips, pattern in (("others", others, ["val", *["train"] * 9]), ("new", new, TENTHS)):
            arrays, splits = {key: values[clips] for key, values in features.items()}, np.resize(pattern, len(clips))
            gb.Dataset.from_arrays(arrays, labels[clips], splits=splits, out=out / str(seed) / name)


def accuracy(run: FinishedRun, split: str) -> float:
    return run.result.scores[split]["fused"].value


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("digits", type=Path, help="folder with manifest.csv")
    parser.add_argument("--out", type=Path, required=True, help="directory that keeps the runs")
    args = parser.parse_args()
    logging.getLogger("gblend").setLevel(logging.ERROR)
    out = args.out.absolute()
    if not (out / f"{SEEDS[-1]}/new/dataset.json").exists():
        write_datasets(args.digits, out)

    def train(seed: int, data: str, config: gb.TrainConfig, name: str) -> FinishedRun:
        return train_runs(f"{out}/{seed}/{data}", config, "equal", [seed], out / str(seed) / name)[0]

    sources = [train(seed, "others", recipe("adamw", PRETRAINING_RATE), "source").directory for seed in SEEDS]
    scores, rates = dict[str, list[float]](), dict[str, str]()
    for number, (title, settings) in enumerate(ROWS.items()):
        runs = {rate: list[FinishedRun]() for rate in RATES}
        for rate in RATES:
            for seed, source in zip(SEEDS, sources, strict=True):
                config = recipe("adamw", rate).with_settings({"epochs": 4, "init": source, **settings})
                runs[rate].append(train(seed, "new", config, f"row{number}-{rate}"))
        best = max(RATES, key=lambda rate, runs=runs: fmean(accuracy(run, "val") for run in runs[rate]))
        scores[title], rates[title] = [accuracy(run, "test") for run in runs[best]], f"{best:g}"
    scores["the source run, not fine-tuned"] = [
        gb.load_run(source)
        .evaluate(f"{out}/{seed}/new", views=1, compute=gb.ComputeConfig(in_process=True))
        .to_json()["heads"]["fused"]["metrics"]["accuracy"]
        for seed, source in zip(SEEDS, sources, strict=True)
    ]
    speakers = np.resize(sorted(SPEAKERS), len(SEEDS)).tolist()
    rows = [
        [title, rates.get(title, ""), f"{fmean(each):.3f}", fold_gain_text(each, scores["--init"], folds=speakers)]
        for title, each in scores.items()
    ]
    print(table(["", "learning rate", "test accuracy", "difference to --init"], rows))


if __name__ == "__main__":
    main()
