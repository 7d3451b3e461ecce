"""Asks what Gradient-Blending gains for its CPU time, with and without probes.

    python -m benchmarks.blending_worth DIGITS... --out DIR [--figure FILE] [--check]

Each of DIGITS is a composition of `benchmarks.studies.digit_clips`, which gives the four tasks of
`benchmarks.studies.when_blending`. The three main methods take the learning rate that is best on val, and each variant
that of its main method. The same command continues after a stop.
"""

import argparse
import logging
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import product
from pathlib import Path
from statistics import fmean

import matplotlib.figure
import numpy as np

from benchmarks.shared.intervals import gain, mean_hits
from benchmarks.shared.table import table
from benchmarks.studies.digit_clips import SNR_DB
from benchmarks.studies.digit_models import digit_dataset
from benchmarks.studies.digit_runs import RATES, Row, Setup
from gblend.results.paired_interval import Interval
from gblend.results.text_format import with_interval

EVERY_EPOCH = "first_epochs=1, next_epochs=1"
EQUAL, ONLINE, NO_PROBES = "equal", "online", "without probes"
MAIN = {
    EQUAL: EQUAL,
    ONLINE: ONLINE,
    NO_PROBES: f"tracked({EVERY_EPOCH}, track_since='start', encoder_rates='weighted')",
}
VARIANTS = {
    "tracked": ("tracked", EQUAL),
    "tracked, since the start": (f"tracked({EVERY_EPOCH}, track_since='start')", NO_PROBES),
    "tracked, weighted rates": (f"tracked({EVERY_EPOCH}, encoder_rates='weighted')", NO_PROBES),
    "online, weighted rates": ("online(encoder_rates='weighted')", ONLINE),
}
"""Each with the main method whose learning rate it takes."""

STACKED = "equal, stack"

MIN_GAIN, MAX_TIME = 0.8, 1.2
"""Without probes: the gain relative to that of ``online``, and the CPU time relative to that of ``equal``."""

TIMED_ROUNDS = 15
"""On a shared machine, five rounds of the same work differ by a fifth."""

Task = Mapping[str, Row]
"""Rows by their titles."""


def with_stack(rows: Task) -> Task:
    return {**rows, STACKED: replace(rows[EQUAL], accuracy=rows[EQUAL].stack, hits=rows[EQUAL].stack_hits)}


def digit_task(setup: Setup) -> Task:
    rows = {title: setup.tuned(method) for title, method in MAIN.items()}
    return with_stack(
        rows | {title: setup.at_rate(method, rows[main].rate) for title, (method, main) in VARIANTS.items()}
    )


def cpu_times(setup: Setup, rate: float) -> dict[str, float]:
    """Return the CPU time of whole runs over that of ``equal``, summed over rounds in which methods take turns."""
    methods = MAIN | {title: method for title, (method, _) in VARIANTS.items()}
    seconds = dict.fromkeys(methods, 0.0)
    with tempfile.TemporaryDirectory() as out:
        replace(setup, out=Path(out)).train(EQUAL, rate, [TIMED_ROUNDS])  # The first run imports modules.
        for seed, (title, method) in product(range(TIMED_ROUNDS), methods.items()):
            started_s = time.process_time()
            replace(setup, out=Path(out)).train(method, rate, [seed])
            seconds[title] += time.process_time() - started_s
    return {title: each / seconds[EQUAL] for title, each in seconds.items()} | {STACKED: 1.0}


def mean_by_seed(tasks: Sequence[Task], title: str) -> list[float]:
    return np.mean([task[title].accuracy for task in tasks], axis=0).tolist()


def mean_gain(tasks: Sequence[Task], title: str) -> Interval:
    return gain(mean_hits([task[title].hits for task in tasks]), mean_hits([task[EQUAL].hits for task in tasks]))


def gains_text(columns: Mapping[str, Sequence[Task]]) -> str:
    """Format the accuracy of equal weights and the paired differences to it. A column is a mean over its tasks."""

    def cell(tasks: Sequence[Task], title: str) -> str:
        equal = mean_by_seed(tasks, EQUAL)
        return f"{fmean(equal):.3f}" if title == EQUAL else with_interval(mean_gain(tasks, title))

    titles = next(iter(columns.values()))[0]
    return table(["", *columns], [[title, *(cell(tasks, title) for tasks in columns.values())] for title in titles])


def write_figure(compositions: Mapping[str, Sequence[Task]], times: Mapping[str, float], path: Path) -> None:
    """Draw the mean accuracy over the CPU time, with the 95 % interval of the difference to ``equal``."""
    styles = {
        STACKED: "k*",
        "online, weighted rates": "C1D",
        ONLINE: "C1^",
        NO_PROBES: "C0o",
        "tracked": "C0v",
        EQUAL: "ks",
    }
    figure = matplotlib.figure.Figure(figsize=(7.6, 3.8), layout="constrained")
    (panels,) = figure.subplots(1, len(compositions), sharey=True, squeeze=False)
    for axes, (name, tasks) in zip(panels, compositions.items(), strict=True):
        for title, style in styles.items():
            scores = mean_by_seed(tasks, title)
            error = mean_gain(tasks, title).noise
            axes.errorbar(times[title], fmean(scores), error, fmt=style, markersize=7, label=title)
        axes.set(title=name, xlabel="CPU time over that of equal", xlim=(0, 1.15 * max(times.values())))
        axes.spines[["top", "right"]].set_visible(False)
    panels[0].set_ylabel("test accuracy, mean of four tasks")
    figure.legend(*panels[0].get_legend_handles_labels(), frameon=False, loc="outside right center")
    with matplotlib.rc_context({"svg.fonttype": "none", "svg.hashsalt": "gblend"}):
        figure.savefig(path, metadata={"Date": None} if path.suffix == ".svg" else None)


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("digits", type=Path, nargs="+", help="folders with weak-audio and both")
    parser.add_argument("--out", type=Path, required=True, help="directory that keeps the runs")
    parser.add_argument("--figure", type=Path, help="image file to write; default: worth.svg in --out")
    parser.add_argument("--check", action="store_true", help="exit with 1 if the gain or the time misses its limit")
    args = parser.parse_args()
    logging.getLogger("gblend").setLevel(logging.ERROR)  # High rates do not learn, as intended.
    compositions = dict[str, list[Task]]()
    setups = list[Setup]()
    for folder in args.digits:
        tasks = {}
        for level, optimizer in product(SNR_DB, RATES):
            data = digit_dataset(folder / level, out=args.out / folder.name / level / "data")
            setup = Setup(data=data.path, optimizer=optimizer, out=Path(data.path).with_name(optimizer))
            tasks[f"{level}, {optimizer}"] = digit_task(setup)
            setups.append(setup)
        compositions[folder.name] = list(tasks.values())
        columns = {name: [task] for name, task in tasks.items()} | {"mean": compositions[folder.name]}
        print(f"{folder.name}\n{gains_text(columns)}\n", flush=True)
    every = [task for tasks in compositions.values() for task in tasks]
    times = cpu_times(setups[-1], every[-1][EQUAL].rate)
    gains = {title: fmean(mean_by_seed(every, title)) - fmean(mean_by_seed(every, EQUAL)) for title in times}
    cells = [[title, gains[title] / gains[ONLINE], times[title]] for title in times]
    print(table(["all digits", "gain over that of online", "CPU time over that of equal"], cells))
    write_figure(compositions, times, args.figure or args.out / "worth.svg")
    return int(args.check and (gains[NO_PROBES] < MIN_GAIN * gains[ONLINE] or times[NO_PROBES] > MAX_TIME))


if __name__ == "__main__":
    sys.exit(main())
