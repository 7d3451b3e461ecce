"""Whether the check of a cluster has passed, by the scores and the predictions that the keypad demo has stored."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass

import pyarrow as pa

from gblend.demo.keypad_jobs import Accuracies
from gblend.results.text_format import decimal
from gblend.runs.finished_runs import FinishedRun
from gblend.search.trial_results import Trial

LIMITS = Accuracies(frames=0.6, naive=0.45, equal=0.55, online=0.65, winner=0.65)
"""The test accuracy from which a model has learned: its lowest score in five draws of the videos, minus at least 0.2
(docs/guides/keypad.md). Guessing scores 0.1. The models' order is no condition, because one seed can change it."""

MAX_TRAINING_LOSS_NATS = 0.4
"""A model that has learned fits its training clips: on CPUs, its loss there is below 0.1. If one of two workers gets
wrong labels, it is above 0.8, although the test accuracies keep their limits."""

TOLERATED_CLIPS = 5
"""By so many correct clips, the written predictions may differ from the winner's score. On CPUs they differ by none,
but a GPU may round differently in batches of another size."""

NAMES = {
    "frames": "the model of the frames alone",
    "naive": "naive joint training",
    "equal": "the model with equal weights",
    "online": "online Gradient-Blending",
    "winner": "the search's winner",
}


@dataclass(frozen=True, kw_only=True, slots=True)
class Hardware:
    """What a run has stored of the way in which it was computed."""

    workers: int
    devices: tuple[str, ...]
    """PyTorch's name of each kind of GPU, or ``cpu`` with its instruction set."""
    precision: str
    batch_norm: str

    def __str__(self) -> str:
        workers = f"{self.workers} worker{'s' if self.workers > 1 else ''}"
        return f"{workers} on {' and '.join(self.devices)}, in {self.precision}, with {self.batch_norm} BatchNorm"


def stored_hardware(runs: Iterable[FinishedRun]) -> list[Hardware]:
    """Return the hardware of some runs, each kind once."""
    kinds = (
        Hardware(
            workers=run.result.workers,
            devices=tuple(sorted({environment["device"] for environment in run.result.environments})),
            precision=run.config["precision"],
            batch_norm=run.config["batch_norm"],
        )
        for run in runs
    )
    return [*dict.fromkeys(kinds)]


def training_loss_nats(run: FinishedRun) -> float:
    """Return the loss of the fused or only head on training clips, after the last epoch."""
    return run.history[-1].train[run.result.primary].loss_nats


def count_correct(predictions: pa.Table) -> int:
    """Count the rows whose label is the name of their video's folder. A row with an error has no label."""
    rows = predictions.select(["file", "label"]).to_pylist()
    return sum(row["label"] == row["file"].split("/")[-2] for row in rows)


def find_failed_trials(trials: Iterable[Trial]) -> list[str]:
    """Return a fault for each failed trial. A search goes on without it, but its cause may be the cluster."""
    return [
        f"trial {trial.number} has failed ({trial.reason}), and the same command tries it again"
        for trial in trials
        if trial.state == "failed"
    ]


def find_faults(
    accuracies: Accuracies,
    training_losses_nats: Mapping[str, float],
    *,
    correct_clips: int,
    test_clips: int,
) -> list[str]:
    """Return why a check has failed; nothing if it has passed. ``correct_clips`` counts the written predictions."""
    limits = asdict(LIMITS)
    faults = []
    for model, score in asdict(accuracies).items():
        loss_nats = training_losses_nats[model]
        # Negated, so that NaN fails.
        if not score >= limits[model]:
            faults.append(f"{NAMES[model]} has not learned (test accuracy {decimal(score)}, needs {limits[model]})")
        elif not loss_nats <= MAX_TRAINING_LOSS_NATS:
            faults.append(
                f"{NAMES[model]} has not learned its training clips (loss {loss_nats:.2f}, allowed "
                f"{MAX_TRAINING_LOSS_NATS})"
            )
    if abs(correct_clips - accuracies.winner * test_clips) > TOLERATED_CLIPS + 0.5:  # The product is rounded.
        faults.append(
            f"the written predictions are correct for {correct_clips} of {test_clips} clips, but the winner's score "
            f"stands for {accuracies.winner * test_clips:.0f} ({TOLERATED_CLIPS} more or fewer are allowed)"
        )
    return faults


def evidence_text(hardware: Sequence[Hardware], *, correct_clips: int, test_clips: int) -> str:
    """Return the lines that follow the demo's table."""
    return (
        f"The runs were trained by {'; and by '.join(map(str, hardware))}.\n"
        f"The written predictions are correct for {correct_clips} of {test_clips} test clips "
        f"({decimal(correct_clips / test_clips)})."
    )
