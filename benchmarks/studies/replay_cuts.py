"""Asks when a search may first stop trials: replays full trials through Ray Tune's schedulers.

    python -m benchmarks.replay_cuts DIGITS FEATURES... --out DIR [--check]

DIGITS is the folder of `benchmarks.studies.digit_clips`, and FEATURES are datasets of feature vectors with val and
test. The trials of each task and schedule run one after another, in many random orders. The loss is how far the final
score of the winner is below that of the winner without cuts, on val. The test split is not read.

The figures in docs/results.md are from six searches of 24 random, fully trained trials, replayed through six stopping
rules, each in 50 orders of the trials. Parallel trials may be cut differently.
"""

import argparse
import logging
import math
import statistics
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch

import gblend as gb
from benchmarks.shared.table import table
from benchmarks.studies.digit_models import digit_dataset
from benchmarks.studies.full_trials import SCHEDULES, full_trials, recipe
from gblend.search.cuts import default_first_cut
from gblend.search.schedulers import make_scheduler
from gblend.search.search_config import SchedulerName
from gblend.search.trial_relay import epoch_result

ORDERS = 50

DEFAULT = "asha, default"

RULES: dict[str, tuple[SchedulerName, Callable[[str, gb.TrainConfig, gb.TrainConfig], int]]] = {
    "asha, a ninth for all": ("asha", lambda _method, config, _recipe: math.ceil(config.epochs / 9)),
    "asha, earliest": ("asha", partial(default_first_cut, fraction=0)),
    "asha, a third": ("asha", partial(default_first_cut, fraction=1 / 3)),
    DEFAULT: ("asha", default_first_cut),
    "asha, two thirds": ("asha", partial(default_first_cut, fraction=2 / 3)),
    "median, default": ("median", default_first_cut),
}
"""Scheduler and first cut."""


@dataclass(frozen=True, kw_only=True)
class TuneTrial:
    """What a scheduler reads of a trial."""

    trial_id: str


def replay(
    name: SchedulerName,
    curves: Sequence[Sequence[float]],
    first_cuts: Sequence[int],
    rung_fraction: float | None = None,
    epochs: int = 0,
) -> list[int]:
    """Return the epochs that each trial trains, one after another, given its objective after every epoch.

    ``epochs`` is the length of all trials, if some curves end early.
    """
    scheduler: Any = make_scheduler(name)
    trained = []
    for number, (curve, cut) in enumerate(zip(curves, first_cuts, strict=True)):
        trial, epoch = TuneTrial(trial_id=str(number)), 0
        scheduler.on_trial_add(None, trial)
        for epoch, value in enumerate(curve, 1):
            rung = rung_fraction and rung_fraction * (epochs or len(curve))
            result = epoch_result(epoch, value, first_cut=cut if cut < len(curve) else cut + 1, rung_epochs=rung)
            if scheduler.on_trial_result(None, trial, result) == scheduler.STOP:
                break
        trained.append(epoch)
    return trained


def saved_and_lost(rule: str, study: dict[str, Any], config: gb.TrainConfig) -> tuple[float, float]:
    """Return the mean fraction of the epochs that a rule saves, and the mean score that it loses."""
    (name, first_cut), curves = RULES[rule], study["curves"]
    trials = map(gb.TrialConfig.from_json, study["trials"])
    cuts = [first_cut(trial.method, trial.config(config), config) for trial in trials]
    rung_fraction = first_cut("equal", config, config) / config.epochs
    best, saved, lost = max(curve[-1] for curve in curves if len(curve) == config.epochs), [], []
    for seed in range(ORDERS):
        order = np.random.default_rng(seed).permutation(len(curves))
        trained = replay(name, [curves[at] for at in order], [cuts[at] for at in order], rung_fraction, config.epochs)
        finished = [curves[at][-1] for at, epochs in zip(order, trained, strict=True) if epochs == config.epochs]
        saved.append(1 - sum(trained) / sum(map(len, curves)))
        lost.append(best - max(finished, default=0.0))
    return statistics.mean(saved), statistics.mean(lost)


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("digits", type=Path, help="folder with weak-audio")
    parser.add_argument("features", type=Path, nargs="*", help="datasets of feature vectors")
    parser.add_argument("--out", type=Path, required=True, help="directory that keeps the curves")
    parser.add_argument("--check", action="store_true", help="exit with 1 if the default loses more than a seed's sd")
    args = parser.parse_args()
    folders = ["digits", *(each.resolve().name for each in args.features)]
    if len(set(folders)) < len(folders):  # The curves of one dataset would be read for the other.
        parser.error(f"the datasets need folders with different names, got {', '.join(folders)}; rename one")
    torch.set_num_threads(1)
    logging.getLogger("gblend").setLevel(logging.ERROR)
    digits = Path(digit_dataset(args.digits / "weak-audio", out=args.out / "digits"))
    names, sds, results = [], [], {rule: list[tuple[float, float]]() for rule in RULES}
    for data in (digits, *(each.resolve() for each in args.features)):
        for schedule in SCHEDULES:
            config = recipe(str(data), schedule, is_digits=data == digits)
            study = full_trials(str(data), config, args.out / f"{data.name}-{schedule}.json")
            names.append(f"{data.name}, {schedule}")
            sds.append(statistics.stdev(study["seeds"]))
            for rule in RULES:
                results[rule].append(saved_and_lost(rule, study, config))

    def cells(values: Sequence[float]) -> list[str]:
        return [f"{value:.3f}" for value in (statistics.mean(values), *values)]

    rows = [
        [rule, f"{statistics.mean(saved for saved, _ in pairs):.0%}", *cells([lost for _, lost in pairs])]
        for rule, pairs in results.items()
    ]
    print(table(["first cut", "epochs saved", "score lost", *names], [*rows, ["sd of a seed", "", *cells(sds)]]))
    return int(args.check and any(lost > sd for (_, lost), sd in zip(results[DEFAULT], sds, strict=True)))


if __name__ == "__main__":
    sys.exit(main())
