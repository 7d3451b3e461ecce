"""Asks whether a search of blends beats equal weights whose learning rate got a search of the same cost.

    python -m benchmarks.search_worth DIGITS --out DIR

The task is that of `benchmarks.studies.when_blending` with weak audio and SGD. Both searches choose on val. Their
winners train with five new seeds, and only these runs are read on test.
"""

import argparse
import logging
import math
import statistics
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import gblend as gb
from benchmarks.shared.table import paired, table
from benchmarks.studies.digit_models import digit_dataset
from benchmarks.studies.digit_runs import RATES, recipe
from gblend.search.final_comparison import WINNER
from gblend.search.trial_files import final_runs

SEEDS = (1, 2, 3, 4, 5)


def equal_rates(draw: gb.Draw, config: gb.TrainConfig, heads: Sequence[str]) -> gb.TrialConfig:
    """Draw only the learning rate, in a range so wide that it also covers larger sums of the weights."""
    rate = draw.real("optim.learning_rate", RATES["sgd"][0], RATES["sgd"][-1], scale="log")
    return gb.TrialConfig(method="equal", settings={"optim.learning_rate": rate})


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("digits", type=Path, help="folder with weak-audio")
    parser.add_argument("--out", type=Path, required=True, help="directory that keeps the searches")
    args = parser.parse_args()
    logging.getLogger("gblend").setLevel(logging.ERROR)
    data, config = digit_dataset(args.digits / "weak-audio", out=args.out / "digits"), recipe("sgd", 0.08)
    tune = partial(gb.tune, data, config, final_seeds=SEEDS, compute=gb.ComputeConfig(parallel_runs=1))
    blends = tune(out=args.out / "blends")
    samples = math.ceil(sum(blends.trials["branch_epochs"].to_pylist()) / config.epochs)
    space = "benchmarks.studies.search_worth:equal_rates"
    rates = tune(out=args.out / "rates", space=space, num_samples=samples, scheduler="none")
    for search in (blends, rates):
        cost = sum(search.trials["branch_epochs"].to_pylist())
        print(f"{len(search.trials)} trials, {cost:g} branch epochs: {search.best_method}", *search.notes)
    control = "equal, own search"
    directories = {**final_runs(blends.path, None), control: final_runs(rates.path, None)[WINNER]}
    runs = {row: [*map(gb.load_run, of_row)] for row, of_row in directories.items()}
    scores = {row: [run.scores["test"] for run in of_row] for row, of_row in runs.items()}
    cells = [
        [
            row,
            f"{runs[row][0].config.optim.learning_rate:.3f}",
            f"{statistics.mean(test):.3f}",
            paired(test, scores[control]),
        ]
        for row, test in scores.items()
    ]
    print(table(["", "rate", "test", f"minus {control}"], cells))


if __name__ == "__main__":
    main()
