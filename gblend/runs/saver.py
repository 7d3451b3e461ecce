"""When a run saves its state, and when it stops on request."""

from dataclasses import dataclass

from gblend.networks import distributed
from gblend.process.phases import phase
from gblend.process.termination import RunStoppedError, is_stop_requested
from gblend.runs.checkpoints import CheckpointManager
from gblend.runs.run_state import RunState

STEPS_BETWEEN_VOTES = 4
"""Several workers agree only this often on whether to stop, because a GPU must finish its queued work for that."""


@dataclass(kw_only=True)
class RunSaver:
    """Saves the checkpoints of a run.

    On several workers, all of them call its methods together.
    """

    checkpoints: CheckpointManager | None = None
    """None if the run is not saved."""
    every_steps: int = 0
    """Largest number of steps between two saves; 0 saves only at the ends of epochs."""
    unsaved_steps: int = 0

    def count_step(self) -> bool:
        """Count a step, and return whether the run should be saved now."""
        self.unsaved_steps += 1
        may_stop = distributed.world_size() == 1 or self.unsaved_steps % STEPS_BETWEEN_VOTES == 0
        return 0 < self.every_steps <= self.unsaved_steps or (may_stop and self._vote_on_stop())

    def save(self, run: RunState) -> None:
        """Write a checkpoint. Then raise `RunStoppedError` if any worker is asked to stop."""
        self.unsaved_steps = 0
        if self.checkpoints is not None:
            with run.monitor.timing("checkpoints"), phase("saving a checkpoint"):
                self.checkpoints.write(run.state_dict(), at=str(run.status))
            if self._vote_on_stop():
                raise RunStoppedError(f"it was stopped and saved: {run.status}")

    def _vote_on_stop(self) -> bool:
        if self.checkpoints is None or distributed.world_size() == 1:
            return self.checkpoints is not None and is_stop_requested()
        return not distributed.all_true(not is_stop_requested(), device=self.checkpoints.device)
