"""Members that the `Trainer` of 0.5.0 had, which callbacks for that release read."""

from collections.abc import Callable

from gblend.config import ComputeConfig
from gblend.methods import Method
from gblend.runs.checkpoints import CheckpointManager
from gblend.runs.divergence import DivergenceCheck
from gblend.runs.progress import ProgressReporter
from gblend.runs.recorder import RunRecorder
from gblend.runs.saver import RunSaver
from gblend.runs.upgrades import has_no_epochs
from gblend.schemas.run import EpochRecord, EstimateRecord
from gblend.training.train_state import State


class FormerMembers:
    """Read-only properties that forward each former member to the part of the trainer that holds it now."""

    method: Method
    compute: ComputeConfig
    saver: RunSaver
    divergence: DivergenceCheck
    recorder: RunRecorder | None

    @property
    def checkpoints(self) -> CheckpointManager | None:
        """``saver.checkpoints``."""
        return self.saver.checkpoints

    @property
    def checkpoint_every(self) -> int:
        """``saver.every_steps``."""
        return self.saver.every_steps

    @property
    def unsaved_steps(self) -> int:
        """``saver.unsaved_steps``."""
        return self.saver.unsaved_steps

    @property
    def log_every(self) -> int:
        """``compute.log_every``."""
        return self.compute.log_every

    @property
    def reporter(self) -> ProgressReporter | None:
        """``recorder.progress``; on worker 0 only."""
        return self.recorder and self.recorder.progress

    @property
    def after_record(self) -> Callable[[EpochRecord | EstimateRecord], object] | None:
        """``recorder.write``; on worker 0 only."""
        return self.recorder and self.recorder.write

    @property
    def after_overflow(self) -> Callable[[], object]:
        """``divergence.after_overflow``."""
        return self.divergence.after_overflow

    def can_resume(self, state: State) -> bool:
        """Return whether a saved state can be resumed.

        A state of `linear+equal` from 0.3.0 cannot.
        """
        return not has_no_epochs(state, self.method)
