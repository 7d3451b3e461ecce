r"""Compares the accuracy of training methods on several datasets. gblend's defaults follow its results.

    python -m benchmarks.study digits/data games/data water:features:material_fold --out study [--processes 2]

Every run trains until its score on ``val`` has not improved for ``--patience`` epochs, and keeps its best epoch. With
``--patience 0``, all runs train the same small number of epochs, and some variants twice as many.

Each dataset is ``DATA[:RECIPE[:FOLDS]]``. The recipe is ``small-cpu`` (frames and log-mel), ``features``, both also
with the ending ``-sgd``, or ``fine-tuned`` (``small-cpu`` with a pre-trained encoder of frames). With a column of
folds, each repeat tests on the next fold, so with fewer folds than repeats some of them count twice.

On every dataset, the script first trains all variants with all learning rates and the first repeats. For each variant,
it chooses the rate with the best accuracy on ``val`` and trains the other repeats with this rate. The predictor that
reads a model is chosen on ``val`` too. Test accuracies are read for these choices only. The last row is the method
that `gblend compare` would recommend after these runs. A summary of all datasets ends the output.

Stopped and started again, the script keeps finished runs. So choose another ``--out`` after a change of code or recipe.
``--tables`` prints the tables without training.
"""

import argparse
import json
import multiprocessing
import sys
from collections.abc import Callable, Iterable
from concurrent.futures import ProcessPoolExecutor
from dataclasses import asdict
from pathlib import Path
from typing import Any

from benchmarks.studies.study_runs import Job, StudySet, Variant, all_variants, parse_set, train_runs
from benchmarks.studies.study_summary import missed, summary
from benchmarks.studies.study_tables import Cell, table_of
from gblend.data.run_data import resolve_modalities
from gblend.methods import RunSpec, needed_runs
from gblend.storage.dataset_files import read_dataset_info


def grid_jobs(cell: Cell) -> list[Job]:
    """Return all variants with all rates, for the first repeats."""
    variants = tuple(all_variants(cell.of, cell.modalities))
    return [
        Job(of=cell.of, out=cell.out, repeat=repeat, rate=rate, variants=variants)
        for repeat in range(cell.grid_repeats)
        for rate in cell.of.rates
    ]


def chosen_jobs(cell: Cell) -> list[Job]:
    """Return all variants with their chosen rates, and the runs that they need, for the other repeats."""
    variants = all_variants(cell.of, cell.modalities)
    jobs = []
    for rate in cell.of.rates:
        chosen = {name for name in variants if cell.rate(name) == rate}
        config = cell.of.config(Variant(method="naive"), rate=rate)
        for name in tuple(chosen):
            needed = needed_runs(RunSpec(method=variants[name].method, seed=0), cell.modalities, config)
            chosen |= {run.method for run in needed.values()}
        ordered = tuple(name for name in variants if name in chosen)
        jobs += [
            Job(of=cell.of, out=cell.out, repeat=repeat, rate=rate, variants=ordered)
            for repeat in range(cell.grid_repeats, cell.repeats)
        ]
    return jobs


def run_all(work: Callable[[Any], None], jobs: Iterable[Any], processes: int) -> None:
    """Do the work of every job in worker processes. The first error ends the study."""
    with ProcessPoolExecutor(processes, mp_context=multiprocessing.get_context("spawn")) as pool:
        for future in [pool.submit(work, job) for job in jobs]:
            future.result()


def make_cell(of: StudySet, args: argparse.Namespace) -> Cell:
    """Return the cell of a dataset."""
    chosen = of.config(Variant(method="naive"), rate=1e-3).modalities
    return Cell(
        of=of,
        out=args.out,
        modalities=resolve_modalities(read_dataset_info(of.data), chosen),
        repeats=args.repeats,
        grid_repeats=args.grid_repeats,
    )


def add_study_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that identify the runs of a study."""
    parser.add_argument("--out", required=True)
    parser.add_argument("--patience", type=int, default=8, help="epochs without a better score on val")
    parser.add_argument("--epochs", type=int, help="limit; default: 40, and for features 60 (patience 0: 8 and 10)")
    parser.add_argument("--repeats", type=int, default=5, help="number of seeds, each on the next fold")
    parser.add_argument("--rates", nargs="+", type=float, default=(), help="learning rates; default: two by recipe")
    parser.add_argument("--grid-repeats", type=int, default=2, help="repeats for the choice of learning rates")


def main() -> int:
    """Run the study and print its tables."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("data", nargs="+", help="datasets, each DATA[:RECIPE[:FOLDS]]")
    add_study_options(parser)
    parser.add_argument(
        "--methods", nargs="+", default=(), help="joint models besides naive and equal; default: all variants"
    )
    parser.add_argument("--processes", type=int, default=2)
    parser.add_argument("--tables", action="store_true", help="print the tables without training")
    args = parser.parse_args()
    chosen = {"methods": tuple(args.methods), "few_rates": tuple(args.rates)}
    sets = [parse_set(text, epochs=args.epochs, patience=args.patience, **chosen) for text in args.data]
    cells = [make_cell(of, args) for of in sets]
    for cell in [] if args.tables else cells:
        run_all(train_runs, grid_jobs(cell), args.processes)
        run_all(train_runs, chosen_jobs(cell), args.processes)
    rows_by_set = {cell.of.name: cell.rows() for cell in cells}
    for cell in cells:
        rows = rows_by_set[cell.of.name]
        values = [{name: value for name, value in asdict(row).items() if name != "hits"} for row in rows]
        (Path(args.out) / f"{cell.of.name}.json").write_text(json.dumps(values, indent=1))
        patience = f"patience {cell.of.patience}, at most " if cell.of.patience else ""
        print(f"\n{cell.of.name}, {patience}{cell.of.epochs} epochs\n\n{table_of(rows)}")
    if args.repeats > 1:
        print(f"\n{summary(rows_by_set)}\n")
        for name, rows in rows_by_set.items():
            better = ", ".join(f"{variant} (+{lead:.3f})" for variant, lead in missed(rows).items())
            print(f"{name}: better than the recommended method, at no higher cost: {better or 'none'}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
