"""`ComparisonEvaluation`: all runs of a comparison without a modality, on another dataset, or on labelled files."""

from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from functools import cached_property, partial
from typing import Any

import pyarrow as pa

from gblend.api.evaluation import (
    LabelledFiles,
    device_for_files,
    ensembles_among,
    evaluate_dataset,
    evaluate_each,
    resources_by_dataset,
)
from gblend.api.settings.gpus import require_device
from gblend.api.tabular import Tabular
from gblend.config import ComputeConfig
from gblend.data.clip_index import read_index
from gblend.errors import InputError
from gblend.results.ablation import Ablation, AblationResult, compare_ablated
from gblend.results.comparison import ComparisonResult
from gblend.results.export import flat_table, write_csv
from gblend.runs.evaluation_files import DIRECTORY, evaluation_path
from gblend.runs.finished_runs import FinishedRun, read_run
from gblend.runs.identity.dataset_location import find_dataset, modalities_of_run
from gblend.runs.noisy_weights import noise_rule_notes
from gblend.runs.trained_network import stored_inputs
from gblend.schemas.features import fingerprint_of
from gblend.schemas.heads import FUSED, branches_of
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.documents import write_json
from gblend.storage.outputs import require_writable_file
from gblend.training.mixed_precision import Precision
from gblend.workers.evaluate_run import EvaluationTask, Evaluator


class ComparisonEvaluation(Tabular):
    """The methods of a comparison without a modality, or on other data. ``print`` shows their table."""

    def __init__(self, result: AblationResult, *, path: str) -> None:
        self.path = path
        """The JSON file, which has the keys of ``table.json``."""
        self.csv_path = f"{path.removesuffix('.json')}.csv"
        """The file with `table`."""
        self._result = result

    @cached_property
    def table(self) -> pa.Table:
        """A row per method, with the columns of `Comparison.table`. Those of the other split are empty."""
        return flat_table(self._result.tables, self._result.runs)

    def to_arrow(self) -> pa.Table:
        """Return `table`."""
        return self.table

    def to_json(self) -> dict[str, Any]:
        """Return the contents of the JSON file."""
        return self._result.to_json()

    def to_text(self, *, columns: int | None = None) -> str:
        """Return the table and its notes, wrapped at a width."""
        return self._result.to_text(columns=columns)

    def __repr__(self) -> str:
        return self.to_text(columns=120)


def evaluate_ablation(
    comparison: ComparisonResult,
    ablation: Ablation,
    *,
    out: str,
    data: str,
    files: LabelledFiles | None,
    baseline: str,
    precision: Precision,
    compute: ComputeConfig | None,
    predict_by: str | None,
) -> ComparisonEvaluation:
    """Score every run that can predict, and write the table into ``evaluation/`` of the directory ``out``.

    The clips are ``files``, or those of the dataset ``data``, or else of the runs' own.
    """
    runs = [read_run(run.directory, predict_by) for run in comparison.runs]  # With the names of their own.
    members = ensembles_among(runs)
    read = {run.directory: _modalities(run, data) for run in runs if run.directory not in members}
    known = dict.fromkeys(name for names in read.values() for name in names)
    if not set(ablation.without) < known.keys():
        raise InputError(f"--without takes some of {', '.join(known)}, but not all; got {' '.join(ablation.without)}")
    blind = {run for run, names in read.items() if set(names) <= set(ablation.without)}
    members = {run: {name: each for name, each in of.items() if each not in blind} for run, of in members.items()}
    blind |= {run for run, of_run in members.items() if not of_run}
    runs = [run for run in runs if run.directory not in blind]

    # Datasets in different directories may have one name.
    name = (
        ablation.data
        and f"{ablation.data.rpartition('/')[2]}-{fingerprint_of([ablation.data, files and files.key])[:6]}"
    )
    path_in = partial(
        evaluation_path, split=ablation.split, views=ablation.views, dataset=name, without=ablation.without
    )
    paths = {run.directory: path_in(run.directory) for run in runs}
    path = f"{out}/{DIRECTORY}/table-{path_in(out).rpartition('/')[2]}"
    require_writable_file(path)
    if files is None:
        task = EvaluationTask(
            run="", data=data, split=ablation.split, views=ablation.views, precision=precision, predict_by=predict_by
        )
        _score_dataset(
            runs, replace(task, without=ablation.without), read=read, paths=paths, members=members, compute=compute
        )
        groups = groups_of(runs[0], data)
    else:
        from gblend.api.file_scores import file_scorer  # Not at the top, so that other jobs start sooner.

        device = device_for_files(compute, missing="auto", without=ablation.without)
        require_device(device, may_be_remote=False)
        score = file_scorer(files, runs, ablation, device=device, precision=precision, predict_by=predict_by)
        evaluate_each(runs, score, paths=paths, members=members)
        groups = dict(zip(*(files.manifest.table[key].to_pylist() for key in ("clip_id", "group")), strict=True))

    scored = [run for run in comparison.runs if run.directory not in blind]
    unscored = dict.fromkeys(run.result.method for run in comparison.runs if run.directory in blind)
    notes = [f"{method} has no row, because it reads only what is hidden." for method in unscored]
    notes += [*comparison.search_notes, *noise_rule_notes(scored)]
    baseline = "" if baseline in unscored else baseline
    result = compare_ablated(scored, ablation, files=paths, groups=groups, baseline=baseline, notes=notes)
    evaluation = ComparisonEvaluation(result, path=path)
    write_csv(evaluation.csv_path, evaluation.table)
    write_json(path, evaluation.to_json())
    return evaluation


def _score_dataset(
    runs: Sequence[FinishedRun],
    task: EvaluationTask,
    *,
    read: Mapping[str, Sequence[str]],
    paths: Mapping[str, str],
    members: Mapping[str, Mapping[str, str]],
    compute: ComputeConfig | None,
) -> None:
    """``read`` has the modalities of each model, by run directory."""
    resources = resources_by_dataset(compute)
    with closing(Evaluator()) as evaluator:

        def score(run: FinishedRun, out: str) -> None:
            without = tuple(name for name in task.without if name in read[run.directory])
            evaluate_dataset(run, replace(task, run=run.directory, without=without), resources, evaluator, out=out)

        evaluate_each(runs, score, paths=paths, members=members)


def _modalities(run: FinishedRun, data: str) -> tuple[str, ...]:
    """Return what a run's model reads. Runs of early releases have stored no inputs."""
    branches = branches_of(run.result.heads)
    if FUSED not in branches:
        return tuple(branches)
    if (inputs := stored_inputs(run.directory)) is not None:
        return inputs.modalities
    info = read_dataset_info(data or find_dataset(run.directory, run.config))
    return modalities_of_run(run.directory, run.config, info)


def groups_of(run: FinishedRun, data: str) -> dict[str, str]:
    """Return the group of every clip of a dataset, or else of the run's, by id. The folds of runs cross its splits."""
    data = data or find_dataset(run.directory, run.config)
    info = read_dataset_info(data)
    indexes = [read_index(data, info, split, ()) for split in info.splits]
    return {clip: group for index in indexes for clip, group in zip(index.clip_ids, index.groups, strict=True)}
