"""Asks whether a search beats no search, and whether it recovers from a poor start.

    python -m benchmarks.search_worth DIGITS [OTHER_DIGITS] FEATURES --out DIR [--check]

DIGITS is a composition of `benchmarks.studies.digit_clips`, and FEATURES is a real dataset of feature vectors with val
and test. OTHER_DIGITS, a second composition in a folder with another name, adds three searches. Every search is
`gblend.tune` with its defaults and five final seeds. The same command continues after a stop.
"""

import argparse
import logging
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean
from typing import Any

import gblend as gb
from benchmarks.shared.table import table
from benchmarks.studies.digit_models import digit_dataset
from benchmarks.studies.digit_runs import recipe
from gblend.results.paired_interval import Interval
from gblend.results.text_format import with_interval
from gblend.search.final_comparison import UNSEARCHED, WINNER
from gblend.search.winner import read_about

SEEDS = (1, 2, 3, 4, 5)

RATES = {"sgd": 0.08, "adamw": 0.008}
"""The middle of `benchmarks.studies.digit_runs.RATES`."""

SEARCHES = (
    (0, "weak-audio", "sgd", "blends"),
    (0, "weak-audio", "adamw", "blends"),
    (0, "both", "sgd", "schedules"),
    (0, "both", "adamw", "schedules"),
    (1, "weak-audio", "sgd", "schedules"),
    (1, "weak-audio", "adamw", "blends"),
    (1, "both", "sgd", "blends"),
)
"""Composition, level of noise, optimizer and space."""

POOR_STARTS: dict[str, tuple[int, str, dict[str, Any]]] = {
    "a quarter of the rate": (0, "blends", {"optim.learning_rate": RATES["sgd"] / 4}),
    "one super-epoch": (0, "schedules", {"blend.first_epochs": 10}),
}
"""The position in `SEARCHES` of the search whose recipe is spoiled, the space, and the settings that spoil it."""

MAX_LOSS, MIN_GAIN, MIN_RECOVERED = 0.01, 0.01, 0.8


@dataclass(frozen=True, kw_only=True, slots=True)
class Outcome:
    """One search, with test scores by final seed."""

    space: str
    winner: str
    unsearched: list[float]
    gain: Interval
    branch_epochs: float
    """Of the trials and the race."""

    @property
    def loses(self) -> bool:
        """Whether the winner is more than `MAX_LOSS` below no search, beyond the 95 % interval."""
        return self.gain.mean + (self.gain.noise or 0.0) < -MAX_LOSS


def search(data: str, config: gb.TrainConfig, space: str, out: Path) -> Outcome:
    """Search one trial at a time, so that the result does not depend on the order in which trials end."""
    result = gb.tune(data, config, out=out, space=space, final_seeds=SEEDS, max_concurrent=1)
    print(out.name, *result.verdict, *result.notes, sep="\n  ", flush=True)
    rows = {row["method"]: row for row in result.to_json()["test"][0]["rows"]}
    gain = rows[WINNER]["differences"][UNSEARCHED]
    unsearched = rows[UNSEARCHED]["test"][rows[UNSEARCHED]["primary"]]["values"]
    about, costs = read_about(result.path), result.trials["branch_epochs"].to_pylist()
    race = sum(costs[int(number)] * (len(scores) - 1) for number, scores in about["race"]["scores"].items())
    winner = f"{about['trial']}, {result.best_method}"
    return Outcome(
        space=space,
        winner=winner,
        unsearched=list(unsearched),
        gain=Interval(mean=gain["mean"], noise=gain["noise"]),
        branch_epochs=sum(costs) + race,
    )


def outcomes_text(outcomes: Mapping[str, Outcome]) -> str:
    cells = [
        [
            name,
            each.space,
            each.winner,
            f"{fmean(each.unsearched):.3f}",
            with_interval(each.gain),
            round(each.branch_epochs),
        ]
        for name, each in outcomes.items()
    ]
    return table(["", "space", "winning trial", UNSEARCHED, "gain of the winner", "branch epochs"], cells)


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("digits", type=Path, help="folder with weak-audio and both")
    parser.add_argument("other_digits", type=Path, nargs="?", help="another such folder, for three more searches")
    parser.add_argument("features", type=Path, help="dataset of feature vectors")
    parser.add_argument("--out", type=Path, required=True, help="directory that keeps the searches")
    parser.add_argument("--check", action="store_true", help="exit with 1 if a search misses a limit")
    args = parser.parse_args()
    logging.getLogger("gblend").setLevel(logging.ERROR)
    outcomes, starts = dict[str, Outcome](), []
    for composition, level, optimizer, space in SEARCHES:
        folder, config = (args.digits, args.other_digits)[composition], recipe(optimizer, RATES[optimizer])
        if folder is None:
            continue
        data = digit_dataset(folder / level, out=args.out / folder.name / level / "data").path
        name = f"{folder.name}-{level}-{optimizer}"
        outcomes[name] = search(data, config, space, args.out / name)
        starts.append((data, config, fmean(outcomes[name].unsearched)))
    name = args.features.name
    outcomes[name] = search(str(args.features), gb.recipes.features(), "blends", args.out / name)
    gain = fmean(each.gain.mean for each in outcomes.values() if each.space == "blends")
    lines, has_missed = [f"mean gain with blends: {gain:+.3f}"], gain < MIN_GAIN
    for name, (position, space, settings) in POOR_STARTS.items():
        data, config, unspoiled = starts[position]
        poor = outcomes[name] = search(data, config.with_settings(settings), space, args.out / name.replace(" ", "-"))
        loss, recovered = unspoiled - fmean(poor.unsearched), poor.gain.mean
        lines.append(f"{name} loses {loss:.3f}, and the search gains {recovered:.3f}")
        has_missed |= recovered < MIN_RECOVERED * loss
    print(outcomes_text(outcomes), *lines, sep="\n")
    return int(args.check and (has_missed or any(each.loses for each in outcomes.values())))


if __name__ == "__main__":
    sys.exit(main())
