"""``gblend demo --keypad`` with ``--gpus`` or ``--workers``, which checks a user's cluster."""

from collections.abc import Sequence
from dataclasses import asdict

from gblend.demo import keypad
from gblend.demo.check_jobs import CheckSize
from gblend.demo.check_verdict import (
    count_correct,
    evidence_text,
    find_failed_trials,
    find_faults,
    stored_hardware,
    training_loss_nats,
)
from gblend.demo.keypad_jobs import read_models, read_summary
from gblend.demo.ray_jobs import arguments, command_text
from gblend.errors import InputError, JobError
from gblend.inference.parquet.directory import SUCCESS_FILE, read_parts
from gblend.jobs.cli import call_job
from gblend.jobs.demo_steps import generate_keypad, stage
from gblend.jobs.terminal import Result, echo
from gblend.schemas.layout import DONE_FILE
from gblend.schemas.run import REPORT_FILE, RESULT_FILE
from gblend.search.trial_files import load_trials
from gblend.storage.files import Store
from gblend.storage.job_log import save_log
from gblend.storage.outputs import claim_output
from gblend.storage.paths import absolute
from gblend.workers.session import connect

NOTHING_CHECKED = "Nothing was checked now, because all jobs had finished before; to check again, give another --out."


def check_cluster(out: str, *, gpus: int | None, workers: int | None, seed: int) -> Result:
    """Run the four jobs on the cluster of this job, and raise `JobError` unless their results are right."""
    size = _size_of(gpus=gpus, workers=workers)
    root = f"{absolute(out)}/{size.directory}"
    commands = size.commands()
    steps = 1 + len(commands)
    # One connection for all jobs. Without a cluster, `preprocess` and `predict` would otherwise not use Ray.
    with claim_output(root), connect(uses_ray_data=True):
        finished_before = _finished_work(root)
        if not finished_before:  # Stored scores can be shown on any cluster.
            size.require_room()
        generate_keypad(root, seed=seed, steps=steps)
        save_log()  # Otherwise the log of all jobs would get the name that `predict` gives its own.
        for number, command in enumerate(commands, start=2):
            _, name, *words = arguments(command, root)
            with stage(number, name, steps=steps):
                echo(command_text(command))
                call_job(name, words)
            # The repeated trial may win, and `predict` would then refuse the predictions of the former winner.
            if name == "tune" and (faults := find_failed_trials(load_trials(f"{root}/search"))):
                raise JobError(_failure_text("check", faults, root=root))
        return report_check(root, has_run=_finished_work(root) != finished_before)


def _size_of(*, gpus: int | None, workers: int | None) -> CheckSize:
    if gpus is not None and workers is not None:
        raise InputError(
            f"--gpus {gpus} and --workers {workers} cannot be checked together; give --gpus for a worker on each GPU, "
            "or --workers for workers on CPUs"
        )
    return CheckSize(flag="workers", count=workers or 0) if gpus is None else CheckSize(flag="gpus", count=gpus)


def _finished_work(root: str) -> set[str]:
    """Return the files that mark a shard, a run or the predictions as finished."""
    marks = (DONE_FILE, RESULT_FILE, SUCCESS_FILE)
    return {name for name in Store(root).find_files() if name.rpartition("/")[2] in marks}


def _failure_text(check: str, faults: Sequence[str], *, root: str) -> str:
    return f"the {check} has failed: {'; '.join(faults)}. The logs and reports are in {root}."


def report_check(root: str, *, has_run: bool) -> Result:
    """Print the stored scores, and return the verdict or raise it. ``has_run`` tells whether any work was left."""
    paths = {name: f"{root}/{name}" for name in ("comparison", "search")}
    paths["predictions"] = f"{root}/predictions.parquet"
    summary = read_summary(root)
    runs = read_models(root, winner_trial=summary.winner_trial)
    hardware = stored_hardware(runs.values())
    losses_nats = {model: training_loss_nats(run) for model, run in runs.items()}
    counts = {"correct_clips": count_correct(read_parts(paths["predictions"])), "test_clips": keypad.CLIPS["test"]}
    echo(f"\n{summary.table()}\n\n{evidence_text(hardware, **counts)}")
    caveat = "" if has_run else f" {NOTHING_CHECKED}"
    check = "check" if has_run else "stored check"
    if faults := find_faults(summary.accuracies, losses_nats, **counts):
        raise JobError(_failure_text(check, faults, root=root) + caveat)
    return Result(
        path=f"{paths['search']}/{REPORT_FILE}",
        text=f"The {check} has passed: all models have learned, and the predictions match the winner's score.{caveat}",
        data={**asdict(summary), **paths, **counts, "hardware": [*map(asdict, hardware)], "has_run": has_run},
    )
