"""Gather the contents of the report on finished runs besides their scores: data, sample clips, notes and commands."""

from collections.abc import Sequence
from itertools import combinations

from gblend.config import InputConfig
from gblend.config.automatic_rules import STACK_SUM, UNTRAINED_START
from gblend.config.settings import differing_settings, with_settings
from gblend.config.versions import BASE_RECIPE, VERSION_KEY
from gblend.data.dataset_summary import summarize_dataset
from gblend.errors import InputError
from gblend.process.invocation import current_invocation
from gblend.report.commands import compute_of, next_commands, train_commands
from gblend.report.defaults import CLIPS_PER_SPLIT, TITLE
from gblend.report.model_report import ModelReport
from gblend.report.page import Page
from gblend.report.run_mistakes import load_mistakes
from gblend.report.run_report import render_report
from gblend.report.sample_clips import load_predictions, load_samples, predicting_run
from gblend.results.class_coverage import class_coverage_notes
from gblend.results.comparison import ComparisonResult
from gblend.results.run_notes import annotation_notes
from gblend.runs.finished_runs import FinishedRun
from gblend.runs.identity.dataset_location import find_dataset
from gblend.runs.identity.run_files import ANNOTATIONS, ANNOTATIONS_FILE, MEASURE_BY, PREDICT_BY
from gblend.runs.identity.same_work import CODE, CODE_KEYS, code_changes, stored_code
from gblend.runs.identity.starting_weights import WEIGHT_CHECKSUMS
from gblend.schemas.run import OUTPUTS_FILE
from gblend.storage.dataset_files import DamagedFileError
from gblend.storage.files import exists


def report_on(
    comparison: ComparisonResult,
    *,
    title: str = TITLE,
    data: str = "",
    clips_per_split: int = CLIPS_PER_SPLIT,
    notes: Sequence[str] = (),
    next_steps: Sequence[str] | None = None,
    model: ModelReport | None = None,
    checksum: str = "",
    unfinished: Sequence[str] = (),
) -> Page:
    """Find the data, sample clips and commands of a comparison, and return its page.

    `gblend.Comparison.write_report` explains most arguments. ``next_steps`` are the commands to continue with. None
    takes the commands of the recommended run. ``checksum`` is for `gblend.report.freshness`.
    """
    runs = comparison.runs
    samples = ()
    predictions = None
    summary = None
    coverage = [note for note in class_coverage_notes(runs, shows_all_metrics=True) if note not in comparison.notes]
    notes = [*notes, *comparison.notes, *coverage, *_difference_notes(runs)]
    path = data
    try:
        path = data or data_of(runs)
        # Clips are cut by the setting ``input`` of the runs, if all agree.
        cut, configs = runs[0].config.get("input"), [run.config for run in runs]
        config = with_settings(InputConfig(), cut) if cut and "input" not in differing_settings(configs) else None
        summary = summarize_dataset(path, with_texts=True)
        samples = load_samples(path, config=config, per_split=clips_per_split) if clips_per_split > 0 else ()
    except DamagedFileError as error:
        notes.append(f"Sample clips are left out: {error}.")
    except (ValueError, OSError) as error:
        if data:
            raise
        # Without the data, the page shows the runs and says what is missing.
        notes.append(f"Sample clips and the data section are left out: {error}.")
    if unread := sorted({name for sample in samples for name in sample.unread}):
        notes.append(f"Sample clips are shown without {' and '.join(unread)} where its files are missing or damaged.")
    best = comparison.run_of(comparison.advice.method)
    if next_steps is None:  # Without the data, no command could run.
        next_steps = [] if best is None or summary is None else _next_steps(best, path)
    asked = predicting_run(comparison)
    has_outputs, mistakes = asked is not None and exists(f"{asked.directory}/{OUTPUTS_FILE}"), []
    if samples and asked is not None and has_outputs:
        try:
            predictions = load_predictions(asked, path, samples)
        except (ValueError, OSError) as error:
            notes.append(f"The predictions for the sample clips are left out: {error}.")
    if summary is not None and has_outputs and len(runs) == 1 and comparison.table.clips:
        try:
            split = comparison.table.split
            evaluation = comparison.evaluations.get((runs[0].directory, split), "")
            mistakes = load_mistakes(runs[0], path, split=split, evaluation=evaluation)
        except (ValueError, OSError) as error:
            notes.append(f"The clips of the mistakes are left out: {error}.")
    return render_report(
        comparison,
        title=title,
        samples=samples,
        predictions=predictions,
        mistakes=mistakes,
        dataset_summary=summary,
        command="\n".join(filter(None, [*train_commands(runs), current_invocation().command])),
        notes=notes,
        next_steps=next_steps,
        model=model,
        checksum=checksum,
        unfinished=unfinished,
    )


def _next_steps(run: FinishedRun, data: str) -> list[str]:
    """Return the commands that train and use a model as in this run. They write beside its comparison."""
    comparison, runs, _ = run.directory.rpartition("/runs/")
    return next_commands(
        run,
        data=data or run.config.get("data", "data"),
        out=f"{comparison}/best" if runs else f"{run.directory}-best",
        compute=compute_of(run.result),
    )


def _difference_notes(runs: Sequence[FinishedRun]) -> list[str]:
    """Return a note if runs differ in more than method and seed, because their scores then do not compare methods.

    The main predictor does not count, because a table uses the same one for all runs.
    """
    corrected = bool(annotation_notes(runs))
    # Every fold has other clips to train on.
    of_data = {"data_fingerprint"} if corrected or any(run.result.fold for run in runs) else set()
    ignored = {
        "method",
        "seed",
        "blend",
        "fold",
        *CODE_KEYS,
        *([] if all(WEIGHT_CHECKSUMS in run.config for run in runs) else [WEIGHT_CHECKSUMS]),
        VERSION_KEY,
        BASE_RECIPE,
        PREDICT_BY,
        MEASURE_BY,
        ANNOTATIONS,
        ANNOTATIONS_FILE,
    } | of_data
    if len({run.config.get(STACK_SUM) for run in runs if run.result.predictions}) < 2:  # Other runs have no stack.
        ignored.add(STACK_SUM)
    if len({run.config.get(UNTRAINED_START) for run in runs if run.estimates}) < 2:
        ignored.add(UNTRAINED_START)
    differing = [name for name in differing_settings([run.config for run in runs]) if name not in ignored]
    if any(code_changes(*pair) for pair in combinations([stored_code(run.config) for run in runs], 2)):
        differing.append(CODE)
    folds: dict[str, set[str]] = {}
    for run in runs:
        folds.setdefault(run.result.method, set()).add(run.result.fold)
    if any(not (one <= other or other <= one) for one, other in combinations(folds.values(), 2)):
        differing.append("fold")
    if not differing:
        return []
    return [
        f"These runs differ in {', '.join(differing)}, not only in method and seed. So the differences between "
        "their scores are not due to the methods alone.",
    ]


def data_of(runs: Sequence[FinishedRun]) -> str:
    """Return the dataset of all runs. Raises `InputError` if their settings name none or several, or it is gone."""
    of_path = {run.config["data"]: run for run in runs if run.config.get("data")}
    datasets = sorted({find_dataset(run.directory, run.config) for run in of_path.values()})
    if len(datasets) != 1:
        raise InputError(
            f"the runs' settings name {len(datasets)} datasets ({', '.join(datasets)}); choose with --data"
        )
    return datasets[0]
