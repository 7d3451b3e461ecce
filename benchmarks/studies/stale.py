r"""Compares the accuracy of ``online`` with exact loss weights, with weights one super-epoch old, and of equal weights.

    python -m benchmarks.stale DATA --out runs [--seeds 5] [--epochs 30] [--rate 0.01]

The recipe is that of `benchmarks.studies.study` with short super-epochs, so that there are many of them. Weights are
estimated with the rules of the paper and with `gblend.config.blend_config.ROBUST`. No setting is chosen by accuracy.
Stopped and started again, the script skips finished runs.

All probes train in this process. On a cluster, other workers can train them at the same time, with identical results.
The table shows how many epochs must follow one another, on the workers of the run alone and with ``spread`` probes:

    on the workers of the run    the run and all k + 1 probes of every super-epoch
    spread                       the run and one probe of every super-epoch
    spread, old weights          the run and one probe of the first super-epoch
"""

import argparse
import json
import statistics
import sys
import time
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import torch

from benchmarks.shared.intervals import Hits, gain, hits_of
from benchmarks.shared.table import table
from benchmarks.studies.study_runs import CPU_FILE, StudySet, Variant
from benchmarks.studies.study_tables import spread
from gblend.config import TrainConfig
from gblend.config.blend_config import PAPER, ROBUST
from gblend.data.run_data import load_run_data
from gblend.methods import RunSpec
from gblend.results.text_format import with_interval
from gblend.runs.finished_runs import read_run
from gblend.runs.runner import Runner
from gblend.schedule import super_epochs
from gblend.schemas.heads import FUSED
from gblend.schemas.run import RunResult, run_result
from gblend.storage.documents import read_json, read_lines

PREDICTORS = (FUSED, "stack")


@dataclass(frozen=True, kw_only=True, slots=True)
class Row:
    """A kind of loss weights and its row in the table."""

    name: str
    """Name in the table."""
    method: str
    """Training method."""
    blend: dict[str, Any]
    """Settings of ``blend`` that differ from the recipe."""
    against: str | None = None
    """Row with exact weights to compare with, if this one has old weights."""


ROWS = (
    Row(name="equal", method="equal", blend={}),
    Row(name="online", method="online", blend={}),
    Row(name="online, stale", method="online", blend={"staleness": 1}, against="online"),
    Row(name="online, robust", method="online", blend=ROBUST),
    Row(name="online, robust, stale", method="online", blend={**ROBUST, "staleness": 1}, against="online, robust"),
)


def settings(row: Row, data: str, *, epochs: int, rate: float) -> TrainConfig:
    """Return the recipe of the study with a first super-epoch of a fifth and further ones of a tenth of the epochs."""
    variant = Variant(method=row.method, blend={**PAPER, **row.blend})
    config = StudySet(data=data, epochs=epochs).config(variant, rate=rate)
    short = {"first_epochs": max(1, epochs // 5), "next_epochs": max(1, epochs // 10)}
    return replace(config, name="stale", blend=replace(config.blend, **short))


def train_run(row: Row, seed: int, args: argparse.Namespace) -> None:
    """Train a run unless it is finished."""
    directory = run_directory(row, seed, args)
    if (directory / CPU_FILE).exists():
        return
    config = settings(row, args.data, epochs=args.epochs, rate=args.rate)
    run_data = load_run_data(args.data, config)
    started_s = time.process_time()
    Runner(data=run_data, config=config, data_path=args.data).run(RunSpec(method=row.method, seed=seed), str(directory))
    (directory / CPU_FILE).write_text(json.dumps(time.process_time() - started_s))
    print(f"{row.name} seed {seed}: done", flush=True)


def run_directory(row: Row, seed: int, args: argparse.Namespace) -> Path:
    """Return the directory of a run."""
    return Path(args.out) / f"{row.name.replace(', ', '-')}-s{seed}"


def epochs_in_sequence(row: Row, branches: int, config: TrainConfig) -> tuple[int, int]:
    """Return how many epochs must follow one another: without other workers, and with spread probes."""
    blend, epochs = config.blend, config.epochs
    if row.method == "equal":
        return epochs, epochs
    lengths = super_epochs(epochs, blend.first_epochs, blend.next_epochs)
    stale = blend.staleness == 1 and len(lengths) > 1
    probed = [lengths[0], *(lengths[1:-1] if stale else lengths[1:])]
    return epochs + branches * sum(probed), epochs + (lengths[0] if stale else sum(probed))


def accuracies(row: Row, predictor: str, args: argparse.Namespace) -> list[float]:
    """Return the test accuracy of a predictor for every seed."""
    values: list[float] = []
    for seed in range(args.seeds):
        score = result(row, seed, args).predictions
        assert score is not None
        values.append(score.scores["test"][predictor].value if predictor != FUSED else fused(row, seed, args))
    return values


def fused(row: Row, seed: int, args: argparse.Namespace) -> float:
    return result(row, seed, args).scores["test"][FUSED].value


def result(row: Row, seed: int, args: argparse.Namespace) -> RunResult:
    return run_result(read_json(str(run_directory(row, seed, args) / "result.json")))


def gain_text(row: Row, other: Row | None, predictor: str, args: argparse.Namespace) -> str:
    """Format the difference in test accuracy from another row."""

    def hits(row: Row) -> list[Hits]:
        return [hits_of(read_run(str(run_directory(row, seed, args))), predictor) for seed in range(args.seeds)]

    return "" if other is None else with_interval(gain(hits(row), hits(other)))


def share_moved(row: Row, other: Row, args: argparse.Namespace) -> float:
    """Return the share of the weight that the rows give to different heads, mean over super-epochs and seeds."""
    shares = []
    for seed in range(args.seeds):
        records = [read_lines(str(run_directory(either, seed, args) / "weights.jsonl")) for either in (row, other)]
        for one, two in zip(*records, strict=True):
            shares.append(0.5 * sum(abs(a - b) for a, b in zip(one["weights"], two["weights"], strict=True)))
    return statistics.mean(shares)


def format_table(args: argparse.Namespace) -> str:
    """Return the table."""
    by_name = {row.name: row for row in ROWS}
    table_rows = []
    for row in ROWS:
        config = settings(row, args.data, epochs=args.epochs, rate=args.rate)
        exact = None if row.against is None else by_name[row.against]
        epochs_alone, epochs_spread = epochs_in_sequence(row, len(result(row, 0, args).heads), config)
        cpu_s = [json.loads((run_directory(row, seed, args) / CPU_FILE).read_text()) for seed in range(args.seeds)]
        for predictor in PREDICTORS:
            table_rows.append(
                [
                    row.name,
                    predictor,
                    spread(accuracies(row, predictor, args)),
                    gain_text(row, None if row.method == "equal" else by_name["equal"], predictor, args),
                    gain_text(row, exact, predictor, args),
                    "" if exact is None else f"{share_moved(row, exact, args):.2f}",
                    epochs_alone,
                    epochs_spread,
                    round(statistics.mean(cpu_s)),
                ]
            )
    headers = [
        "weights",
        "predictor",
        "test",
        "- equal",
        "- exact",
        "moved",
        "epochs in sequence",
        "with spread",
        "cpu_s",
    ]
    return table(headers, table_rows)


def main() -> int:
    """Run the study and print its table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("data", help="dataset directory with frames and log-mel")
    parser.add_argument("--out", required=True)
    parser.add_argument("--seeds", type=int, default=5)
    parser.add_argument("--epochs", type=int, default=30)
    parser.add_argument("--rate", type=float, default=0.01)
    args = parser.parse_args()
    torch.set_num_threads(1)
    for seed in range(args.seeds):
        for row in ROWS:
            train_run(row, seed, args)
    print(format_table(args))
    return 0


if __name__ == "__main__":
    sys.exit(main())
