"""The command that adds untried remedies to a comparison in which joint training hurts.

Its recipe is one of the finished runs. So it has their settings, whether these came from flags, a schedule or Python.
"""

import shlex
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from gblend.config import ComputeConfig
from gblend.config.settings import flatten_settings, to_flags, with_defaults
from gblend.data.annotations import is_usable_table
from gblend.methods import RunSpec, Tracked
from gblend.methods.gradient_blending import PROBE_FREE, ProbeFree
from gblend.methods.names import base_name
from gblend.methods.own_settings import join_settings, own_names, own_settings
from gblend.report.commands import compute_flags, compute_of
from gblend.results.answers import has_unrecovered_loss
from gblend.results.comparison import ComparisonResult
from gblend.results.table import BEST_SINGLE, NAIVE
from gblend.runs.finished_runs import FinishedRun
from gblend.runs.identity.dataset_location import read_location
from gblend.runs.identity.run_files import ANNOTATIONS_FILE
from gblend.storage.dataset_files import find_dataset_info
from gblend.storage.paths import absolute

PROJECTION = "model.fused_projection"


def with_next_comparison(
    result: ComparisonResult, *, out: str, data: str = "", compute: ComputeConfig | None = None
) -> ComparisonResult:
    """Add the command to the advice, if there is one. Its paths are spelled like ``out`` and ``data``."""
    table = result.table
    naive = result.run_of(table.controls.get(NAIVE))
    if naive is None or result.advice.headline or not has_unrecovered_loss(table):
        return result
    is_one_comparison = all(absolute(_directory(run, out)) == run.directory for run in result.runs)
    if not is_one_comparison or not (untried := _untried_methods(naive, result.runs)):
        return result
    seeds_of = {row.method: set(row.seeds) for row in table.rows}
    seeds = seeds_of[table.controls[NAIVE]] & seeds_of[table.controls[BEST_SINGLE]]
    # A command cannot import the methods of a script.
    finished = [name for name in seeds_of if seeds <= seeds_of[name] and not name.startswith("__main__:")]
    data = data or read_location(naive.directory, naive.config).path
    words = ["gblend", "compare", _directory(naive, out), "--data", data, "--out", out]
    words += ["--methods", *finished, *untried]
    words += ["--seeds", *map(str, sorted({seed // max(table.folds, 1) for seed in seeds}))]
    if table.folds > 1:
        words += ["--folds", naive.result.fold.partition("=")[0], "--fold", ""]
    if file := _former_annotations(naive, data):
        words += ["--annotations-file", file]
    words += to_flags(_shared_values(naive, result.runs))
    words += compute_flags(compute or compute_of(naive.result))
    return replace(result, advice=replace(result.advice, next_comparison=shlex.join(words)))


def _untried_methods(naive: FinishedRun, runs: Sequence[FinishedRun]) -> list[str]:
    """Return ``probe-free`` and the variants with the plain head that no run has had, with the settings of naive."""
    own = own_settings(naive.result.method)
    heads = {True: own, False: own | {PROJECTION: 0}} if _has_projection(naive) else {False: own}
    methods = [NAIVE, ProbeFree().name] if _settings(naive)["epochs"] > 1 else [NAIVE]
    tried = {(_method_of(run), _has_projection(run)) for run in runs}
    return [
        join_settings(method, settings)
        for has_projection, settings in heads.items()
        for method in methods
        if (method, has_projection) not in tried
    ]


def _method_of(run: FinishedRun) -> str:
    """Return the name of a run's method without settings. ``tracked`` may be ``probe-free``, spelled out."""
    name = base_name(run.result.method)
    return ProbeFree().name if name == Tracked().name and PROBE_FREE.items() <= _settings(run).items() else name


def _has_projection(run: FinishedRun) -> bool:
    settings = _settings(run)
    return bool(settings["model.fused_layers"] and settings[PROJECTION])


def _shared_values(naive: FinishedRun, runs: Sequence[FinishedRun]) -> dict[str, Any]:
    """Return what the other methods have in place of the settings in the name of naive."""
    values = {}
    for run in runs:
        named = own_names(run.result.method)
        values |= {name: _settings(run)[name] for name in own_settings(naive.result.method) if name not in named}
    return values


def _former_annotations(run: FinishedRun, data: str) -> str:
    """Return the table of labels of a run, if the dataset has another one by now, and has kept this one."""
    file = run.config.get(ANNOTATIONS_FILE, "")
    info = find_dataset_info(absolute(data))
    return file if file and info and file != info.annotations and is_usable_table(absolute(data), file) else ""


def _settings(run: FinishedRun) -> dict[str, Any]:
    return flatten_settings(with_defaults(run.config))


def _directory(run: FinishedRun, out: str) -> str:
    """Return where `gblend.compare` looks for a run."""
    return f"{out.rstrip('/')}/runs/{RunSpec(method=run.result.method, seed=run.result.seed).name}"
