"""Compares what `gblend compare features` recommends with scikit-learn's logistic regression.

    python -m benchmarks.baselines DATA [--embedded NAME=DATASET[:FOLDS] ...] [--methods NAME ...] [--out DIR]

DATA is a folder with the feature datasets of docs/results.md. ``--embedded`` adds datasets of `gblend embed`. gblend
runs with its default flags: three seeds, or one for each fold. The regression has the same clips and standardized
features, and its C is chosen on val. It reads sequences both as their mean over time and flattened; the table has the
better of the two *on test*, which favors it. ``--out`` keeps the runs, so that a second call only prints the table.
``--methods`` trains more methods, which cannot be recommended. The script takes 15 minutes without them.
"""

import argparse
import sys
import tempfile
import warnings
from pathlib import Path
from statistics import fmean

import numpy as np
from sklearn.exceptions import ConvergenceWarning
from sklearn.linear_model import LogisticRegression
from sklearn.preprocessing import StandardScaler

import gblend as gb
from benchmarks.shared.intervals import Hits, gain, hits_of, marked
from benchmarks.shared.table import table
from gblend.data.stored_clip_dataset import WindowDataset
from gblend.methods.planning import default_methods
from gblend.runs.finished_runs import read_run
from gblend.storage.dataset_files import read_dataset_info
from gblend.training.feature_pass import read_features

TABLES = {
    "UTD-MHAD": ("utd-mhad/clips.parquet", "utd-mhad/clips.parquet", ""),
    "RAVDESS": ("ravdess/clips.parquet", "ravdess/clips.parquet", "actor_fold"),
    "activities": ("extrasensory/extrasensory.parquet", "extrasensory/extrasensory.parquet", "person_fold"),
    "filling": ("corsmal-features/metadata.csv", "corsmal-features", "container_fold"),
}
"""Name of a dataset -> its annotations, its features, and its column of folds."""

STRENGTHS = (1e-4, 1e-3, 1e-2, 0.1, 1.0, 10.0)
MAX_FLAT_VALUES = 8192
"""Longer sequences are not flattened."""

GAIN = "its gain over scikit-learn"
MAX_LOSS, MIN_MEAN_GAIN = 0.01, 0.02


def arrays(clips: WindowDataset, modalities: tuple[str, ...], *, flat: bool) -> tuple[np.ndarray, np.ndarray]:
    """Return the features of all clips side by side, and their labels."""
    features, labels = [], []
    for batch in read_features(clips, range(len(clips)), modalities):
        parts = (x.flatten(1) if flat or x.ndim == 2 else x.mean(dim=2) for x in batch.arrays.values())
        features.append(np.hstack([part.numpy() for part in parts]))
        labels.append(batch.labels[""].numpy())
    return np.concatenate(features), np.concatenate(labels)


def regression(data: gb.RunData, *, flat: bool) -> float:
    """Return the test accuracy of the logistic regression that is best on val."""
    (x, y), *others = (
        arrays(clips, data.modalities, flat=flat)
        for clips in (data.train, *map(data.splits.__getitem__, ("val", "test")))
    )
    scaler, model = StandardScaler().fit(x), LogisticRegression(max_iter=300, warm_start=True)
    scores = []
    for strength in STRENGTHS:
        model.set_params(C=strength).fit(scaler.transform(x), y)
        scores.append([float(model.score(scaler.transform(features), labels)) for features, labels in others])
    return max(scores, key=lambda pair: pair[0])[1]


def measure(data: gb.Dataset, folds: str, out: Path, more: list[str]) -> dict[str, str]:
    """Return the cells of a dataset's column by the titles of their rows."""
    defaults = default_methods(sorted(read_dataset_info(data.path).columns), gb.recipes.features())
    runs = gb.compare(data, "features", methods=[*defaults, *more], folds=folds, out=out).runs
    comparison = gb.load_comparison(*(run for run in runs if run.method in defaults))
    assert comparison.recommended is not None
    test: dict[str, list[float]] = {}
    hits: dict[str, list[Hits]] = {}
    for run in sorted(runs, key=lambda run: run.seed):
        test.setdefault(run.method, []).append(run.scores["test"])
        hits.setdefault(run.method, []).append(hits_of(read_run(run.path)))
    scores: dict[bool, list[float]] = {}
    for config in {run.config.fold: run.config for run in comparison.runs}.values():
        run_data = gb.load_run_data(data.path, config)
        values = sum(int(np.prod(shape)) for shape in run_data.shapes.values())
        has_time = any(len(shape) > 1 for shape in run_data.shapes.values())
        for flat in (False, True) if has_time and values <= MAX_FLAT_VALUES else (False,):
            scores.setdefault(flat, []).append(regression(run_data, flat=flat))
    theirs, method = max(float(np.mean(each)) for each in scores.values()), comparison.recommended.method
    rows = {"best unimodal": comparison.to_json()["best_single"]}
    rows |= {name: name for name in test if not name.startswith("uni:")}
    return {
        "scikit-learn": f"{theirs:.3f}",
        **{title: marked(fmean(test[name]), gain(hits[name], hits["equal"])) for title, name in rows.items()},
        "recommended": method,
        GAIN: f"{np.mean(test[method]) - theirs:+z.3f}",
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("data", type=Path, help="folder with the datasets")
    parser.add_argument("--sets", nargs="*", default=list(TABLES), choices=TABLES, help="those of the folder to use")
    parser.add_argument("--embedded", nargs="*", default=[], help="more datasets, each as NAME=DATASET[:FOLDS]")
    parser.add_argument("--methods", nargs="*", default=[], help="methods besides the default ones")
    parser.add_argument("--out", type=Path, help="directory that keeps datasets and runs")
    parser.add_argument("--check", action="store_true", help="exit with 1 if the recommendation does not win")
    args = parser.parse_args()
    warnings.simplefilter("ignore", ConvergenceWarning)
    columns: dict[str, dict[str, str]] = {}
    with tempfile.TemporaryDirectory() as folder:
        out = args.out or Path(folder)
        for name in args.sets:
            annotations, features, folds = TABLES[name]
            clips = gb.Manifest.from_table(args.data / annotations, videos=args.data / features)
            data = gb.preprocess(clips, out=out / name / "data")
            columns[name] = measure(data, folds, out / name / "runs", args.methods)
        for name, _, place in (each.partition("=") for each in args.embedded):
            path, _, folds = place.partition(":")
            columns[name] = measure(gb.Dataset(path), folds, out / name / "runs", args.methods)
    titles = next(iter(columns.values()))
    print(table(["test accuracy", *columns], [[row, *(by[row] for by in columns.values())] for row in titles]))
    gains = [float(by[GAIN]) for by in columns.values()]
    print(f"least {min(gains):+.3f} (limit {-MAX_LOSS}), mean {np.mean(gains):+.3f} (limit {MIN_MEAN_GAIN})")
    return int(args.check and (min(gains) < -MAX_LOSS or np.mean(gains) < MIN_MEAN_GAIN))


if __name__ == "__main__":
    sys.exit(main())
