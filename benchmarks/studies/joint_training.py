"""Draws whether joint training hurts, and whether estimated loss weights help, on generated and on real videos.

    python -m benchmarks.joint_training [--figure docs/joint-training.svg]

It trains nothing. ``joint_training.csv`` has the paired differences of test accuracy that `gblend compare` has printed,
each with half the width of its 95 % interval. docs/results.md has the commands.
"""

import argparse
import csv
from collections.abc import Sequence
from pathlib import Path

import matplotlib.figure

RESULTS = Path(__file__).with_suffix(".csv")

PANELS = {
    "Joint training hurts if this is below 0:\nnaive minus the best modality": ("naive_minus_best", "naive_margin"),
    "Estimated weights help if this is above 0:\nonline minus equal": ("online_minus_equal", "online_margin"),
}
"""The columns of the difference and of its margin, by the title of their panel."""

STYLES = {"generated": {"color": "#b3541e", "marker": "s"}, "real": {"color": "#17609c", "marker": "o"}}


def read_results() -> list[dict[str, str]]:
    """Return a row for each dataset."""
    with RESULTS.open(encoding="utf-8", newline="") as file:
        return list(csv.DictReader(file))


def draw(rows: Sequence[dict[str, str]]) -> matplotlib.figure.Figure:
    """Draw each difference with its interval, on the same scale in both panels."""
    figure = matplotlib.figure.Figure(figsize=(8.6, 3.3), layout="constrained")
    panels = figure.subplots(1, len(PANELS), sharex=True, sharey=True)
    for axes, (title, (difference, margin)) in zip(panels, PANELS.items(), strict=True):
        axes.axvline(0, color="#52606d", linewidth=0.8)
        for videos, style in STYLES.items():
            chosen = {at: row for at, row in enumerate(rows) if row["videos"] == videos}
            means, margins = ([float(row[name]) for row in chosen.values()] for name in (difference, margin))
            axes.errorbar(means, [*chosen], xerr=margins, linestyle="", capsize=3, label=f"{videos} videos", **style)
        axes.set_title(title, fontsize="medium")
        axes.set_xlabel("difference of test accuracy, 95 % interval")
        axes.locator_params(axis="x", nbins=4)
        axes.spines[["top", "right"]].set_visible(False)
    panels[0].set_yticks(range(len(rows)), [row["dataset"] for row in rows])
    panels[0].invert_yaxis()
    figure.legend(*panels[0].get_legend_handles_labels(), loc="outside lower center", ncols=len(STYLES), frameon=False)
    return figure


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--figure", type=Path, default=Path("docs/joint-training.svg"), help="image file to write")
    path = parser.parse_args().figure
    with matplotlib.rc_context({"svg.fonttype": "none", "svg.hashsalt": "gblend"}):
        draw(read_results()).savefig(path, metadata={"Date": None} if path.suffix == ".svg" else None)


if __name__ == "__main__":
    main()
