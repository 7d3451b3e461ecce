"""Compares the model of `gblend auto` with `linear` and with scikit-learn, over rotations of the folds.

    python -m benchmarks.final_model DATA --out DIR [--embedded NAME=DATASET:FOLDS ...]

DATA is a folder with the feature datasets of docs/results.md. Each fold is test once, and the next one val. `linear`
trains on the other folds. ``linear+equal`` and scikit-learn's regression choose on val, and then train on val too. The
regression reads sequences as their mean over time or flattened, whichever is better *on test*, which favors it.
"""

import argparse
import sys
import warnings
from pathlib import Path

import numpy as np
from sklearn.exceptions import ConvergenceWarning
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler

import gblend as gb
from benchmarks.shared.intervals import fold_gain_text
from benchmarks.shared.table import table
from benchmarks.studies.baselines import MAX_FLAT_VALUES, STRENGTHS, TABLES, arrays
from gblend.api.auto import MIN_EPOCH_STEPS
from gblend.data.annotations import read_folds
from gblend.storage.dataset_files import read_dataset_info


def refitted_regression(data: gb.RunData, *, flat: bool) -> float:
    """Return the test accuracy of the regression that is best on val, after a fit on train and val."""
    train, val, test = (
        arrays(clips, data.modalities, flat=flat) for clips in (data.train, data.splits["val"], data.splits["test"])
    )
    models = [make_pipeline(StandardScaler(), LogisticRegression(C=strength, max_iter=300)) for strength in STRENGTHS]
    best = max(models, key=lambda model: model.fit(*train).score(*val))
    return float(best.fit(*map(np.concatenate, zip(train, val, strict=True))).score(*test))


def measure(data: gb.Dataset, column: str, out: Path, *, min_epoch_steps: int) -> dict[str, str]:
    """Return the cells of a dataset's column by the titles of their rows."""
    scores: dict[str, list[tuple[float, float]]] = {"linear": [], "linear+equal": []}
    theirs: dict[bool, list[float]] = {}
    for seed, fold in enumerate(read_folds(data.path, read_dataset_info(data.path), column).clips):
        for method, values in scores.items():
            refit_on = "none" if method == "linear" else "val"
            config = gb.recipes.features().with_settings({"fold": f"{column}={fold}", "blend.refit_on": refit_on})
            config = config.with_settings({"min_epoch_steps": min_epoch_steps} if method != "linear" else {})
            here = gb.ComputeConfig(in_process=True)
            run = gb.fit(data, config, method=method, seed=seed, out=out / f"{method}-{seed}", compute=here)
            values.append((run.scores["test"], run.to_json()["scores"]["test"]["loss_nats"]))
        clips = gb.load_run_data(data.path, run.config)
        is_short = sum(int(np.prod(shape)) for shape in clips.shapes.values()) <= MAX_FLAT_VALUES
        for flat in {False, is_short and any(len(shape) > 1 for shape in clips.shapes.values())}:
            theirs.setdefault(flat, []).append(refitted_regression(clips, flat=flat))
    linear, ours = (np.array(values) for values in scores.values())

    def gain(others: np.ndarray) -> str:
        return fold_gain_text(ours[:, 0].tolist(), others.tolist())

    best = np.array(max(theirs.values(), key=np.mean))
    return {
        "folds": str(len(ours)),
        "`linear`": f"{linear[:, 0].mean():.3f}",
        "scikit-learn, with val": f"{best.mean():.3f}",
        "`linear+equal`, with val": f"{ours[:, 0].mean():.3f}",
        "minus `linear`": gain(linear[:, 0]),
        "minus scikit-learn": gain(best),
        "log loss of `linear`": f"{linear[:, 1].mean():.2f}",
        "log loss of `linear+equal`": f"{ours[:, 1].mean():.2f}",
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("data", type=Path, help="folder with the datasets")
    parser.add_argument("--out", type=Path, required=True, help="directory that keeps datasets and runs")
    parser.add_argument("--sets", nargs="*", default=list(TABLES), choices=TABLES, help="those of the folder to use")
    parser.add_argument("--embedded", nargs="*", default=[], help="more datasets, each as NAME=DATASET:FOLDS")
    parser.add_argument("--min-epoch-steps", type=int, default=MIN_EPOCH_STEPS, help="default: as in `auto`")
    args = parser.parse_args()
    warnings.simplefilter("ignore", ConvergenceWarning)
    columns, steps = {}, {"min_epoch_steps": args.min_epoch_steps}
    for name in args.sets:
        annotations, features, folds = TABLES[name]
        clips = gb.Manifest.from_table(args.data / annotations, videos=args.data / features)
        columns[name] = measure(
            gb.preprocess(clips, out=args.out / name / "data"), folds or "group", args.out / name, **steps
        )
    for name, _, place in (each.partition("=") for each in args.embedded):
        path, _, folds = place.partition(":")
        columns[name] = measure(gb.Dataset(path), folds, args.out / name, **steps)
    titles = next(iter(columns.values()))
    print(table(["", *columns], [[row, *(by[row] for by in columns.values())] for row in titles]))
    return 0


if __name__ == "__main__":
    sys.exit(main())
