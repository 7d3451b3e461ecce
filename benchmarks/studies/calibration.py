"""Asks whether the verdict of `gblend compare` is right as often as it claims.

    python -m benchmarks.calibration [--trials N] [--real TABLE:MODALITY ...] [--check]

Simulated predictions (simulated_runs.py) go through the code of a comparison. ``--real`` also trains on two fifths of
the groups in a Parquet table of features. The other groups are the population, from which test sets of five groups are
drawn. The seeds stay the same there, so that checks only the part of the groups.
"""

import argparse
import logging
import math
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from statistics import fmean

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

import gblend as gb
from benchmarks.shared.intervals import clip_predictions
from benchmarks.shared.table import table
from benchmarks.studies.simulated_runs import Design, Predictions, simulate, table_of
from gblend.results.choice import best_method
from gblend.results.differences import Difference
from gblend.results.paired_interval import MIN_GROUPS
from gblend.results.table import BEST_SINGLE, EQUAL, NAIVE
from gblend.runs.finished_runs import read_run
from gblend.scoring.block_metrics import TaskScores

MAX_FALSE_CLAIMS, MIN_POWER, MIN_COVERAGE = 0.08, 0.5, 0.92

PEOPLE = Design(of_group=0.08, of_method_on_group=0.024, of_method_on_clip=0.4, of_run_on_clip=0.03, of_run=0.0001)
"""Effects of about the size that the people of ExtraSensory and RAVDESS have."""

EVENTS = Design(group_sizes=(1,) * 200, metric="mAP", class_frequencies=(0.2,) * 3)
RARE = Design(group_sizes=(1,) * 300, metric="balanced_accuracy", class_frequencies=(0.6, 0.3, 0.07, 0.02, 0.01))

MAIN = "700 clips"

KNOWN_MISS = "5,000 clips, two unstable seeds"
"""Two seeds often agree by luck. The manual reports that this design exceeds the limit, and ``--check`` allows it."""

DESIGNS = {
    MAIN: (Design(), 0.04),
    "700 clips, two seeds": (Design(seeds=2), 0.04),
    "700 clips, five seeds": (Design(seeds=5), 0.04),
    "700 clips, similar models": (Design(of_method_on_clip=0.01, of_run_on_clip=0.02, of_run=0.0001), 0.03),
    "30 clips": (Design(group_sizes=(1,) * 30), 0.2),
    "5,000 clips, unstable seeds": (Design(group_sizes=(1,) * 5000, of_run=0.003), 0.1),
    KNOWN_MISS: (Design(group_sizes=(1,) * 5000, of_run=0.003, seeds=2), 0.1),
    "5 groups of 60": (replace(PEOPLE, group_sizes=(60,) * 5), 0.1),
    "5 groups of 500": (replace(PEOPLE, group_sizes=(500,) * 5), 0.1),
    "30 groups of 300": (replace(PEOPLE, group_sizes=(300,) * 30), 0.04),
    "8 groups of 5 to 640": (replace(PEOPLE, group_sizes=tuple(5 * 2**power for power in range(8))), 0.1),
    "a group of 1,000 and 30 of 20": (replace(PEOPLE, group_sizes=(1000, *(20,) * 30)), 0.1),
    "two groups of 1,000 and 20 of 10": (replace(PEOPLE, group_sizes=(1000, 1000, *(10,) * 20)), 0.1),
    "5 folds of 140 clips, one seed each": (Design(folds=5, seeds=1), 0.06),
    "5 folds of 5 groups, one seed each": (replace(PEOPLE, group_sizes=(200,) * 25, folds=5, seeds=1), 0.06),
    "5 folds of 5 groups, five seeds each": (replace(PEOPLE, group_sizes=(200,) * 25, folds=5, seeds=5), 0.06),
    "mAP, 200 clips": (EVENTS, 0.2),
    "mAP, five seeds": (replace(EVENTS, seeds=5), 0.2),
    "mAP, rare classes": (replace(EVENTS, class_frequencies=(0.2, 0.05, 0.02, 0.01, 0.005)), 0.5),
    "balanced accuracy, rare classes": (RARE, 0.1),
    "balanced accuracy, 2 % positives": (replace(RARE, class_frequencies=(0.98, 0.02)), 0.1),
    "F1, rare classes": (replace(RARE, metric="f1"), 0.1),
}
"""Each with a true gain: in accuracy, or for mAP in d'."""

ACCURACIES = {"uni:rgb": 0.65, "uni:flow": 0.55, "uni:logmel": 0.5, NAIVE: 0.65, EQUAL: 0.69, "online": 0.69}

CHOICES = {
    "200 val clips": (Design(group_sizes=(1,) * 200), 0.7),
    "5 folds of 300 clips": (Design(group_sizes=(300,) * 5, of_group=0.1, folds=5), 0.95),
}
"""Each with the least fraction of right recommendations."""


def claims(design: Design, *, gain: float, trials: int, seed: int = 0) -> float:
    """Return how often a gain is found or, without one, how often any difference is called clear."""
    rng = np.random.default_rng(seed)
    base = 1.2 if design.metric == "mAP" else 0.65
    count = 0
    for _ in range(trials):
        compared = table_of(simulate(design, {NAIVE: base, "online": base + gain}, rng), design.metric)
        difference = compared.rows[1].differences[NAIVE]
        count += difference.is_clear and (difference.mean > 0 or not gain)
    return count / trials


def right_choices(design: Design, *, trials: int, seed: int = 0) -> float:
    """Return how often one of the two best methods of `ACCURACIES` is recommended."""
    rng = np.random.default_rng(seed)
    chosen = [best_method(table_of(simulate(design, ACCURACIES, rng, splits=("val",)))) for _ in range(trials)]
    return fmean(method in (EQUAL, "online") for method in chosen)


def real_predictions(features: Path, modality: str, out: Path) -> Predictions:
    """Train one modality alone, ``naive`` and ``equal``, and return their predictions for the unseen groups."""
    clips = pq.read_table(features)
    group = np.unique(clips["group"].to_pylist(), return_inverse=True)[1]
    splits = np.select([group == 0, group % 5 < 2], ["val", "train"], "test")
    path = out / "clips.parquet"
    pq.write_table(clips.drop_columns("split").append_column("split", pa.array(splits)), path)
    data = gb.preprocess(gb.Manifest.from_table(path, videos=path), out=out / "data")
    methods = [f"uni:{modality}", NAIVE, EQUAL]
    config = gb.recipes.features().with_settings({"epochs": 6})
    runs = gb.compare(data, config, methods=methods, out=out / "runs", compute=gb.ComputeConfig(in_process=True)).runs
    return {(r.method, "", r.seed, "test"): clip_predictions(read_run(r.path)) for r in runs if r.method in methods}


def coverage(population: Predictions, *, trials: int) -> Iterator[tuple[str, float]]:
    """Yield how often the interval on a sample of the groups has the difference on all of them."""

    def differences(predictions: Predictions) -> dict[str, Difference]:
        single, naive, equal = table_of(predictions).rows
        return {f"naive - {single.method}": naive.differences[BEST_SINGLE], "equal - naive": equal.differences[NAIVE]}

    rng = np.random.default_rng(0)
    samples = [differences(_sample_groups(population, rng)) for _ in range(trials)]
    for name, true in differences(population).items():
        yield name, fmean(abs(sample[name].mean - true.mean) <= (sample[name].noise or 0.0) for sample in samples)


def _sample_groups(population: Predictions, rng: np.random.Generator) -> Predictions:
    groups = next(iter(population.values())).groups
    assert groups is not None
    members = [np.flatnonzero(groups == group) for group in rng.choice(np.unique(groups), MIN_GROUPS)]
    rows = np.concatenate(members)
    return {
        run: replace(
            clips,
            clip_ids=np.arange(len(rows)),
            groups=np.repeat(np.arange(MIN_GROUPS), [*map(len, members)]),
            counted=clips.counted[:, rows],
            tasks=[TaskScores(scores=task.scores[rows], labels=task.labels[rows]) for task in clips.tasks],
        )
        for run, clips in population.items()
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--trials", type=int, default=1000, help="for the errors; the other figures get a quarter")
    parser.add_argument("--real", nargs="*", default=[], metavar="TABLE:MODALITY", help="tables with a column group")
    parser.add_argument("--check", action="store_true", help="exit with 1 if a figure misses its limit")
    args = parser.parse_args()
    if args.trials < 1:
        parser.error(f"--trials must be at least 1, got {args.trials}")
    logging.getLogger("gblend").setLevel(logging.ERROR)
    rows = []
    has_missed = False
    for name, (design, gain) in DESIGNS.items():
        false = claims(design, gain=0.0, trials=args.trials)
        power = claims(design, gain=gain, trials=math.ceil(args.trials / 4))
        has_missed |= false > MAX_FALSE_CLAIMS and name != KNOWN_MISS
        has_missed |= name == MAIN and power < MIN_POWER
        rows.append([name, 100 * false, gain, 100 * power])
    for name, (design, limit) in CHOICES.items():
        right = right_choices(design, trials=math.ceil(args.trials / 4))
        has_missed |= right < limit
        rows.append([f"recommendation, {name}", "", ACCURACIES[EQUAL] - ACCURACIES[NAIVE], 100 * right])
    for path, _, modality in (each.rpartition(":") for each in args.real):
        with tempfile.TemporaryDirectory() as out:
            population = real_predictions(Path(path), modality, Path(out))
        for name, covered in coverage(population, trials=args.trials):
            has_missed |= covered < MIN_COVERAGE
            rows.append([f"{Path(path).parent.name}, {name}", 100 * (1 - covered), "", ""])
    print(table(["", "interval is wrong, %", "true gain", "found, %"], rows))
    return int(args.check and has_missed)


if __name__ == "__main__":
    sys.exit(main())
