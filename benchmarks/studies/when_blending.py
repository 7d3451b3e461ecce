"""Asks when Gradient-Blending helps, and whether it finds good weights: written digits with weak or useful speech.

    python -m benchmarks.when_blending RECORDINGS --out DIR [--figure docs/when-blending.svg]

RECORDINGS is the folder ``recordings`` of the Free Spoken Digit Dataset, from which `benchmarks.studies.digit_clips`
composes ``DIR/clips``. Every method takes the learning rate that is best on val. A grid of fixed weights shares the
rate of equal weights, so that only the weights differ. The same command continues after a stop.
"""

import argparse
import logging
import statistics
from collections.abc import Mapping, Sequence
from itertools import product
from pathlib import Path

import matplotlib.figure
import numpy as np

from benchmarks.shared.intervals import gain
from benchmarks.shared.table import table
from benchmarks.studies.digit_clips import SNR_DB, compose
from benchmarks.studies.digit_models import digit_dataset
from benchmarks.studies.digit_runs import AUDIO, RATES, VIDEO, Row, Setup, fixed
from gblend.results.text_format import with_interval

METHODS = {"video alone": f"uni:{VIDEO}"} | {name: name for name in ("naive", "equal", "offline", "online")}
REVERSED = fixed(video=0.1, audio=0.8)
CONTROLS = {
    "offline, the paper's formula": "offline(probe_end='last', overfitting_floor='none', shrinkage=0.0)",
    "reversed": REVERSED,
}
"""Further methods for weak audio with SGD."""

GRID_STEPS = 5
"""Weights on the grid are multiples of one over this. The fused head predicts, so it never has 0."""


def rows_text(rows: Mapping[str, Row]) -> str:
    """Format the means over the seeds, and the paired differences to equal weights."""

    def mean(values: Sequence[float]) -> str:
        return f"{statistics.mean(values):.3f}" if values else ""

    cells = [
        [
            title,
            f"{row.rate:g}, of {row.rates_tried}",
            mean(row.accuracy),
            with_interval(gain(row.hits, rows["equal"].hits)),
            *map(mean, (row.without_audio, row.dead_units, row.stack, row.stack_without_audio)),
            with_interval(gain(row.stack_hits, rows["equal"].stack_hits)) if row.stack else "",
            *(mean([weights.get(head, 0.0) for weights in row.weights]) for head in (VIDEO, AUDIO)),
        ]
        for title, row in rows.items()
    ]
    scores = ["test", "minus equal", "without audio", "dead units", "stack", "without audio", "minus equal's"]
    return table(["", "rate", *scores, "video weight", "audio weight"], cells)


def write_figure(grid: Mapping[tuple[int, int], Row], marked: Mapping[str, Row], path: Path) -> None:
    """Draw the accuracy by the steps of the video's and the audio's weight, and mark the weights of each seed."""
    figure = matplotlib.figure.Figure(figsize=(6.4, 4.4), layout="constrained")
    axes, accuracy = figure.subplots(), np.full((GRID_STEPS, GRID_STEPS), np.nan)
    for (video, audio), row in grid.items():
        accuracy[audio, video] = statistics.mean(row.accuracy)
        axes.text(video / GRID_STEPS, audio / GRID_STEPS, f"{accuracy[audio, video]:.2f}", ha="center", va="center")
    ticks = np.arange(GRID_STEPS) / GRID_STEPS
    axes.pcolormesh(ticks, ticks, accuracy, cmap="Blues", alpha=0.6, edgecolors="white")
    for (title, row), style in zip(marked.items(), ("ks", "C3o", "C1^", "kX"), strict=True):
        points = ([weights[head] for weights in row.weights] for head in (VIDEO, AUDIO))
        axes.plot(*points, style, markeredgecolor="white", ms=8, label=f"{title}: {statistics.mean(row.accuracy):.2f}")
    axes.set(xlabel="loss weight of the video", ylabel="loss weight of the audio", xticks=[*ticks, 1], yticks=ticks)
    axes.set_title(f"Test accuracy with weak audio and SGD, at the rate {marked['equal'].rate:g}")
    axes.spines[["top", "right"]].set_visible(False)
    axes.legend(frameon=False, loc="upper right")
    with matplotlib.rc_context({"svg.fonttype": "none", "svg.hashsalt": "gblend"}):
        figure.savefig(path, metadata={"Date": None} if path.suffix == ".svg" else None)


def compare_weights(setup: Setup, rate: float, figure: Path) -> None:
    """Print and draw estimated and fixed weights, all at one learning rate."""
    methods = {"equal": "equal", "offline": "offline", "online": "online", "reversed": REVERSED}
    marked = {title: setup.at_rate(method, rate) for title, method in methods.items()}
    grid = {
        (video, audio): setup.at_rate(fixed(video=video / GRID_STEPS, audio=audio / GRID_STEPS), rate)
        for video in range(GRID_STEPS)
        for audio in range(GRID_STEPS - video)
    }
    rows = marked | {f"grid {video} {audio}": row for (video, audio), row in grid.items()}
    print(f"the same at one rate\n{rows_text(rows)}\n", flush=True)
    write_figure(grid, marked, figure)


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("recordings", type=Path, help="folder with the WAV files of the Free Spoken Digit Dataset")
    parser.add_argument("--out", type=Path, required=True, help="directory that keeps MNIST, clips and runs")
    parser.add_argument("--figure", type=Path, help="image file to write; default: weights.svg in --out")
    args = parser.parse_args()
    logging.getLogger("gblend").setLevel(logging.ERROR)  # Weak audio and high rates do not learn, as intended.
    compose(args.recordings, mnist=args.out / "mnist", out=args.out / "clips")
    for level, optimizer in product(SNR_DB, RATES):
        data = digit_dataset(args.out / "clips" / level, out=args.out / level / "data")
        setup = Setup(data=data.path, optimizer=optimizer, out=args.out / level / optimizer)
        has_controls = (level, optimizer) == ("weak-audio", "sgd")
        rows = {title: setup.tuned(method) for title, method in (METHODS | (CONTROLS if has_controls else {})).items()}
        rows["audio alone"] = setup.at_rate(f"uni:{AUDIO}", rows["offline"].rate)  # These are its probes.
        print(f"{level}, {optimizer}\n{rows_text(rows)}\n", flush=True)
        if has_controls:
            compare_weights(setup, rows["equal"].rate, args.figure or args.out / "weights.svg")


if __name__ == "__main__":
    main()
