"""Asks whether the paper's effect shows on features: does naive joint training lose to the best unimodal model?

    python -m benchmarks.paper_effect DATASET --out DIR [--epochs 40] [--seeds 5]     (11 minutes for UTD-MHAD)

DATASET has two modalities of features. Every model has the recipe ``features`` and is scored by its fused head, as in
the paper. Beside offline and online Gradient-Blending, a grid of fixed loss weights shows what any estimate could gain.
Val chooses from the grid, and only that choice is scored on test.
"""

import argparse
import statistics
from itertools import permutations
from pathlib import Path

import gblend as gb
from benchmarks.shared.table import table

METHODS = ("naive", "equal", "offline", "online")
GRID = sorted({*permutations((0.8, 0.1, 0.1)), *permutations((0.45, 0.45, 0.1))})
"""Weights of the two unimodal heads and of the fused head."""

Scores = dict[str, list[float]]
"""The score of each seed, by split."""


def scores_by_method(comparison: gb.Comparison) -> dict[str, Scores]:
    scores: dict[str, Scores] = {}
    for run in sorted(comparison.runs, key=lambda run: run.seed):
        for split, value in run.scores.items():
            scores.setdefault(run.method, {}).setdefault(split, []).append(value)
    return scores


def paired(values: list[float], baseline: list[float]) -> str:
    """Format the mean difference with its standard error.

    >>> paired([0.5, 0.7], [0.4, 0.4])
    '+0.200 ± 0.100'
    """
    differences = [value - other for value, other in zip(values, baseline, strict=True)]
    return f"{statistics.mean(differences):+.3f} ± {statistics.stdev(differences) / len(differences) ** 0.5:.3f}"


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("data", help="dataset with two modalities of features")
    parser.add_argument("--out", type=Path, required=True, help="directory that keeps the runs")
    parser.add_argument("--epochs", type=int, default=40, help="for UTD-MHAD, 40 epochs are 200 passes")
    parser.add_argument("--seeds", type=int, default=5)
    args = parser.parse_args()
    config, seeds = gb.recipes.features().with_settings({"epochs": args.epochs}), range(args.seeds)
    scores = scores_by_method(gb.compare(args.data, config, methods=METHODS, seeds=seeds, out=args.out / "methods"))
    grid = {}
    for weights in GRID:
        name, fixed = " ".join(map(str, weights)), config.with_settings({"blend.fixed_weights": weights})
        runs = gb.compare(args.data, fixed, methods=["fixed"], seeds=seeds, out=args.out / name.replace(" ", "-"))
        grid[name] = scores_by_method(runs)["fixed"]
    print(table(["fixed weights", "val"], [[name, f"{statistics.mean(by['val']):.3f}"] for name, by in grid.items()]))
    best = max(grid, key=lambda name: statistics.mean(grid[name]["val"]))
    scores[f"fixed {best}"] = grid[best]
    rows = [
        [
            name,
            *(f"{statistics.mean(by[split]):.3f}" for split in ("val", "test")),
            *(paired(by["test"], scores[baseline]["test"]) for baseline in ("naive", "equal")),
        ]
        for name, by in scores.items()
    ]
    print(table(["method", "val", "test", "minus naive", "minus equal"], rows))


if __name__ == "__main__":
    main()
