"""What ``after_epoch`` of `gblend.fit` gets, and when."""

from collections.abc import Callable
from dataclasses import dataclass, replace

from gblend.data.randomness import preserve_random_state
from gblend.runs.finished_runs import FinishedRun
from gblend.runs.tracking.curves import epoch_values
from gblend.runs.trainer import Trainer
from gblend.schemas.run import EpochRecord, HeadScore

AfterEpoch = Callable[[dict[str, float]], object]


@dataclass(frozen=True, kw_only=True, slots=True)
class EpochCallback:
    """Reports the epochs of one method, and not those of the runs that it builds on.

    The last epoch is reported once the run is written, because a scheduler may end the process at any report.
    """

    method: str
    report: AfterEpoch

    def after_epoch(self, trainer: Trainer) -> None:
        """Report an epoch, unless it is the last."""
        if trainer.spec.method == self.method and not trainer.is_trained:
            with preserve_random_state():
                score = trainer.score_main_predictor("val") if "val" in trainer.data.splits else None
                self._report(trainer.train_state.epoch, trainer.history[-1], score)

    def after_run(self, run: FinishedRun) -> None:
        """Report the last epoch, with the score of the stored model."""
        score = run.result.primary_score("val") if "val" in run.result.scores else None
        self._report(run.result.epochs, run.history[-1] if run.history else None, score)

    def _report(self, epoch: int, record: EpochRecord | None, score: HeadScore | None) -> None:
        # Tune's schedulers count training_iteration, which would begin at 1 again in a restored trial.
        metrics: dict[str, float] = {"epoch": epoch, "training_iteration": epoch}
        if score is not None:
            metrics["score"] = score.value
        if record is not None:
            metrics |= epoch_values(replace(record, val=score))
        self.report(metrics)
