r"""Measures how certain the estimated loss weights are, for several rules and lengths of the probes.

    python -m benchmarks.study_weights sets/games/data --out study [--repeats 5]

The script trains nothing. It reads finished runs of `benchmarks.studies.study`, with the learning rate that the study
chose for ``offline``, and uses their first n epochs as a probe of length n. Such a probe differs from that of an
``online`` run only in its random numbers.

The table has the mean and standard deviation of the weights over the seeds. Three more columns are shares of the total
weight: how far the mean weights are from equal weights, how much another V would move (from a bootstrap), and how much
another seed moves (half the sum of absolute differences, mean over pairs of seeds).
"""

import argparse
import itertools
import statistics
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from benchmarks.shared.table import table
from benchmarks.studies.study import add_study_options, make_cell
from benchmarks.studies.study_runs import StudySet, parse_set, run_directory
from gblend.config.blend_config import ROBUST, BlendConfig
from gblend.estimation.estimate_weights import estimate, probe_losses
from gblend.schemas.heads import FUSED
from gblend.schemas.run import LOSSES_FILE
from gblend.training.snapshots import LossSnapshot, load_snapshots

HEADS = {"rgb": "uni:rgb", "logmel": "uni:logmel", FUSED: "naive"}
"""Variant whose run serves as the probe, by head."""

RULES: dict[str, dict[str, Any]] = {
    "paper": {},
    "best-v": {"probe_end": "best-v"},
    "accuracy": {"measure": "accuracy"},
    "floor": {"overfitting_floor": "standard-error"},
    "shrinkage": {"shrinkage": "noise"},
    "floor and shrinkage": {"overfitting_floor": "standard-error", "shrinkage": "noise"},
    "robust": ROBUST,
}
"""Settings of ``blend`` by rule: the formula of the paper, single changes to it, and combinations."""


@dataclass(frozen=True, kw_only=True, slots=True)
class WeightEstimates:
    """Weights from one rule and length of the probes, for all seeds."""

    weights: np.ndarray
    """Weights, (seeds, heads)."""
    moved: float
    """Share of the weight that another sample of V and T' would move, mean over the seeds."""

    @property
    def between_seeds(self) -> float:
        """Share of the weight that another seed gives to other heads, mean over pairs of seeds.

        >>> WeightEstimates(weights=np.array([[1.0, 0.0], [0.5, 0.5]]), moved=0.0).between_seeds
        0.5
        """
        pairs = list(itertools.combinations(self.weights, 2))
        return statistics.mean(0.5 * float(np.abs(one - other).sum()) for one, other in pairs) if pairs else np.nan

    @property
    def from_equal(self) -> float:
        """Share of the weight by which the mean weights differ from equal weights."""
        mean = self.weights.mean(axis=0)
        return 0.5 * float(np.abs(mean - 1 / mean.size).sum())


def estimate_weights(
    probes: Sequence[dict[str, list[LossSnapshot]]], length: int, settings: dict[str, Any]
) -> WeightEstimates:
    """Estimate the weights of every seed from the first ``length`` epochs of its probes."""
    config = BlendConfig(**settings)
    records = [
        estimate(
            {head: probe_losses(seed_probes[head][: length + 1], head, config) for head in HEADS},
            config,
            epoch=0,
            probe_epochs=length,
        )
        for seed_probes in probes
    ]
    return WeightEstimates(
        weights=np.array([record.weights for record in records]),
        moved=statistics.mean(record.weights_moved for record in records),
    )


def load_probes(out: str, of: StudySet, rate: float, seed: int) -> dict[str, list[LossSnapshot]]:
    """Return the losses after every epoch of the runs of one seed, by head."""
    return {
        head: load_snapshots(str(run_directory(out, of, variant, rate, seed) / LOSSES_FILE))
        for head, variant in HEADS.items()
    }


def main() -> int:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("data", help="dataset directory")
    add_study_options(parser)
    args = parser.parse_args()
    of = parse_set(args.data, epochs=args.epochs, patience=args.patience, few_rates=tuple(args.rates))
    rate = make_cell(of, args).rate("offline")  # All its probes were trained in every repeat.
    probes = [load_probes(args.out, of, rate, seed) for seed in range(args.repeats)]
    longest = min(len(snapshots) for of_seed in probes for snapshots in of_seed.values()) - 1
    lengths = [length for length in (1, 2, 5, 10, 20, 30) if length < longest] + [longest]
    lines = []
    for length in lengths:
        for rule, settings in RULES.items():
            estimates = estimate_weights(probes, length, settings)
            deviations = estimates.weights.std(axis=0, ddof=1) if args.repeats > 1 else np.full(len(HEADS), np.nan)
            cells = [
                f"{mean:.2f}+-{deviation:.2f}"
                for mean, deviation in zip(estimates.weights.mean(axis=0), deviations, strict=True)
            ]
            shares = (estimates.from_equal, estimates.moved, estimates.between_seeds)
            lines.append([length, rule, *cells, *(f"{share:.2f}" for share in shares)])
    print(f"{of.name}, rate {rate:g}, {args.repeats} seeds\n")
    print(table(["probe epochs", "rule", *HEADS, "from equal", "moved by V", "moved by the seed"], lines))
    return 0


if __name__ == "__main__":
    sys.exit(main())
