"""`load_comparison`: the comparison of runs that any jobs have finished."""

from collections.abc import Sequence
from functools import partial

from gblend.api.comparison import Comparison, read_stored_table
from gblend.api.dataset_comparisons import DatasetComparisons
from gblend.api.evaluation import require_predictor
from gblend.errors import InputError
from gblend.methods import MethodLike
from gblend.report.next_comparison import with_next_comparison
from gblend.results.baseline import find_baseline
from gblend.results.comparison import SEARCH_NOTES, compare_runs
from gblend.results.datasets import runs_by_dataset
from gblend.results.run_notes import name_by_settings
from gblend.runs.finished_runs import FinishedRun, read_runs, run_names, unfinished_runs
from gblend.storage.paths import PathLike, absolute


def load_comparison(
    *paths: PathLike, predict_by: str | None = None, measure_by: str | None = None, baseline: MethodLike | None = None
) -> Comparison:
    """Compare the finished runs of one or more comparison directories and run directories.

    Runs on different datasets get a verdict and a table for each dataset. The table then has a column ``data``.

    Args:
        paths: The directories.
        predict_by: Predictor of models with several heads: fused, best-head, mean or stack. Default: that of the runs.
        measure_by: Metric, if clips have one label: accuracy, balanced-accuracy or f1. Default: that of the runs.
        baseline: The method to which the table shows paired differences. Default: ``naive``.
    """
    if not paths:
        raise InputError("no run given; name at least one run directory or comparison directory")
    require_predictor(predict_by or None)
    found = [(directory, read_runs(directory, predict_by, measure_by)) for directory in map(absolute, paths)]
    are_runs = not any(run_names(directory) for directory, _ in found)
    parts = {}
    for data, runs in runs_by_dataset([run for _, its in found for run in its], joins_same_clips=are_runs).items():
        own = {run.directory for run in runs}
        directories = [directory for directory, its in found if any(run.directory in own for run in its)]
        parts[data] = _comparison_of(runs, directories, baseline)
    if len(parts) == 1:
        return next(iter(parts.values()))
    return DatasetComparisons(parts)


def _comparison_of(runs: Sequence[FinishedRun], directories: Sequence[str], baseline: MethodLike | None) -> Comparison:
    runs = name_by_settings(runs)
    unfinished = [name for directory in directories for name in unfinished_runs(directory)]
    notes = [note for directory in directories for note in read_stored_table(directory).get(SEARCH_NOTES, ())]
    row = find_baseline(baseline, [run.result.method for run in runs])
    result = compare_runs(runs, baseline=row, search_notes=[*dict.fromkeys(notes)])
    if unfinished:  # The next step is to finish them.
        return Comparison(result, path=directories[0], unfinished=unfinished)
    return Comparison(result, path=directories[0], advise=partial(with_next_comparison, out=directories[0]))
