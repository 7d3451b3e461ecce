r"""Train one network with one method.

ray job submit --working-dir . -- \
    gblend train small-cpu --data s3://b/data --out s3://b/run --workers 8
"""

import sys
from collections.abc import Sequence

from gblend.cluster.train_runs import can_train_here, result_text, train_here, train_on_cluster
from gblend.config import ComputeConfig, TrainConfig
from gblend.config.methods import ENSEMBLES
from gblend.data.clip_index import resolve_modalities
from gblend.jobs.cli import Flat, JobError, main
from gblend.jobs.commands import as_typed_here, command_line, use_command
from gblend.jobs.paths import absolute, with_cache
from gblend.jobs.progress import progress
from gblend.jobs.recipes import asks_for_online, with_begun_holdout, with_features
from gblend.jobs.report import report_on
from gblend.jobs.session import connect
from gblend.jobs.terminal import Result, say, say_aside
from gblend.results.advice import PREFERRED
from gblend.results.comparison import compare_runs
from gblend.results.run_notes import require_useful
from gblend.runs.finished_runs import keep_choices, load_run
from gblend.runs.plan import Plan, make_plan
from gblend.runs.progress import BRANCH_EPOCH
from gblend.runs.run_files import CONFIG_FILE, delete_ray_directories
from gblend.schedule import last_estimate, late_changes
from gblend.scoring.records import RunResult
from gblend.search.trial_config import read_schedule
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.documents import read_json, to_json
from gblend.storage.files import exists

COMPUTE = ComputeConfig()


def train(
    *,
    config: Flat[TrainConfig],
    data: str,
    out: str,
    method: str | None = None,
    seed: int = 0,
    schedule: str = "",
    compute: Flat[ComputeConfig] = COMPUTE,
) -> Result:
    """Train one network and write its run directory.

    Args:
        config: The recipe. Every field is a flag.
        data: Dataset directory, written by `gblend preprocess`.
        out: Run directory. Runs that the method needs go to OUT/probes. If there are several nodes, they must share
            this storage.
        method: uni:<modality>, naive, dropout, early-stop, pretrain, umt, ogm-ge, i2m2, equal, pretrain+equal,
            mmpareto, detached, fixed, uncertainty, tracked, offline, online, ensemble or ensemble+naive. Default: the
            method of the schedule or of the run that has begun in OUT, or pretrain+equal. Flags that only estimated
            weights need choose online.
        seed: Seed of the initialisation, batches, windows and dropout.
        schedule: `best.json` of a search. Its settings replace those of the recipe, and flags replace both.
        compute: Workers and their resources.
    """
    typed = {"directory": out, "data": data}
    data, out = absolute(data), absolute(out)
    compute = with_cache(compute, data)
    config = with_begun_holdout(with_features(config, data), data, out)
    if schedule:  # `gblend.jobs.cli` has applied its settings to ``config``, below those of flags.
        method = method or read_schedule(schedule).method
    method = method or default_method(out, config, resolve_modalities(read_dataset_info(data), config.modalities))
    plan = make_plan(
        data,
        config,
        [method],
        [seed],
        compute=compute,
        directory_of=lambda run: out if run.method == method else f"{out}/probes/{run.name}",
    )
    if not exists(f"{out}/{CONFIG_FILE}"):
        note_late_changes(config, schedule)
    run_plans([plan], compute, storage=out)
    finished = load_run(out, config.predict_by, config.measure_by)
    if not plan.pending:  # Otherwise the workers have printed it.
        keep_choices(finished, config.measure_by)
        say(result_text(finished.result))
    comparison, page = compare_runs([finished]), f"{out}/report.html"
    report_on(comparison, out=page, title=f"{method} on {data}", data=data, command=command_line(), next_steps=[])
    require_useful(finished)
    for note in comparison.notes:
        if not plan.pending or note not in plan.notes:
            say(note)
    if method not in ENSEMBLES:
        say(f"to use it: {as_typed_here(use_command(finished, **typed))}")
    return Result(path=out, data={"report": page, **numbers_of(finished.result)})


def default_method(out: str, config: TrainConfig, modalities: Sequence[str] = ()) -> str:
    """Return the method to train if the user names none: that of the run in ``out``, or the one to prefer.

    A single modality has only one method. Settings that matter to estimated weights only choose ``online``, the default
    of earlier versions.
    """
    stored = read_json(f"{out}/{CONFIG_FILE}") if exists(f"{out}/{CONFIG_FILE}") else None
    if isinstance(stored, dict) and "method" in stored:
        return str(stored["method"])
    if len(modalities) == 1:
        return f"uni:{modalities[0]}"
    return "online" if asks_for_online(config, PREFERRED[:1]) else PREFERRED[0]


def note_late_changes(config: TrainConfig, schedule: str) -> None:
    """Report if the user changes a rule of the loss weights after they are estimated for the last time.

    What a search has written into a schedule needs no note.
    """
    scheduled = read_schedule(schedule).settings.get("later", ()) if schedule else ()
    last = last_estimate(config)
    for change in late_changes(config):
        if str(change) not in scheduled:
            why = f"last estimated after epoch {last}" if last else "estimated once, at the start"
            say_aside(f"note: --later {str(change)!r} changes nothing, because loss weights are {why}")


def numbers_of(result: RunResult) -> dict[str, object]:
    """Return the main scores and the cost of a run, for ``--json``. ``result.json`` has the scores of every head."""
    scores = {split: score for split in result.scores if (score := result.primary_score(split)) is not None}
    return {
        "method": result.method,
        "seed": result.seed,
        "predict_by": result.primary,
        "scores": {split: to_json(score) for split, score in scores.items()},
        "branch_epochs": result.branch_epochs,
        "seconds": result.seconds,
    }


def run_plans(plans: Sequence[Plan], compute: ComputeConfig, *, storage: str) -> None:
    """Train the unfinished runs of several plans. Without any, no process is started."""
    delete_ray_directories(storage)  # A driver that was killed may have left some.
    plans = [plan for plan in plans if plan.pending]
    if not plans:
        return
    for note in dict.fromkeys(note for plan in plans for note in plan.notes):
        say(note)
    pending = sum(each.pending for each in plans)
    runs = "1 run" if pending == 1 else f"{pending} runs"
    cost = sum(each.branch_epochs for each in plans)
    limit = "up to " if any(plan.config.patience for plan in plans) else ""
    say(f"to train: {runs}, {limit}{cost:.4g} branch epochs ({BRANCH_EPOCH})")
    with progress("train", "branch epochs", total=cost) as shown:
        try:
            if can_train_here(plans, compute):
                train_here(plans, compute, say=say, report=shown.report)
            else:
                with connect():
                    train_on_cluster(plans, compute, storage=storage, say=say, report=shown.report)
        except RuntimeError as error:
            raise JobError(f"training failed: {error}") from error


if __name__ == "__main__":
    sys.exit(main(["train", *sys.argv[1:]]))
