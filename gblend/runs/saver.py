"""When a run saves its state, and when it stops on request."""

import logging
import time
from collections import defaultdict
from dataclasses import dataclass, field

from gblend.networks import distributed
from gblend.process.durations import duration_text
from gblend.process.phases import phase
from gblend.process.termination import RunStoppedError, is_stop_requested
from gblend.runs.checkpoints import CheckpointManager
from gblend.runs.run_state import RunState
from gblend.runs.save_rule import DEFAULT_STEPS, least_work_s, steps_between_occasions
from gblend.schemas.steps import StepStage

logger = logging.getLogger(__name__)

STEPS_BETWEEN_VOTES = 4
"""Several workers agree only this often on whether to stop, because a GPU must finish its queued work for that."""

WARNED_FRACTION = 0.2
WARNED_S = 2.0
"""An interval that the user has chosen gets a warning if saves have taken this part of the time, and this long."""


@dataclass(kw_only=True)
class RunSaver:
    """Saves the checkpoints of a run.

    On several workers, all of them call its methods together.
    """

    checkpoints: CheckpointManager | None = None
    """None if the run is not saved."""
    checkpoint_every: int | None = 0
    """As in `gblend.ComputeConfig`."""
    title: str = "the run"
    unsaved_steps: int = 0
    saves_s: dict[StepStage, list[float]] = field(default_factory=lambda: defaultdict(list))
    """Durations of this process's saves by stage. Those of probes have about three times the bytes."""
    _skipped_steps: int = 0
    """``unsaved_steps`` at the last occasion."""
    _saved_at_s: float = field(default_factory=lambda: time.perf_counter())
    _working_s: float = 0.0
    _saving_s: float = 0.0
    _logged_loss_s: float = 0.0
    _has_warned: bool = False

    @property
    def every_steps(self) -> int:
        """Steps between two occasions to save (`gblend.runs.save_rule`)."""
        return steps_between_occasions(self.checkpoint_every)

    def count_step(self) -> bool:
        """Count a step, and return whether it is an occasion to save."""
        self.unsaved_steps += 1
        may_stop = distributed.world_size() == 1 or self.unsaved_steps % STEPS_BETWEEN_VOTES == 0
        return 0 < self.every_steps <= self.unsaved_steps - self._skipped_steps or (may_stop and self._vote_on_stop())

    def save_if_worthwhile(self, run: RunState) -> None:
        """Take an occasion to save if the work since the last save outweighs another one, or if the run must stop."""
        work_s = time.perf_counter() - self._saved_at_s
        saves_s = self.saves_s[run.step_stage]
        least_s = least_work_s(self.checkpoint_every, saves_s)
        # The times of worker 0 decide, because it writes nearly all bytes.
        may_skip = (distributed.rank() > 0 or work_s < least_s) and not is_stop_requested()
        if self.checkpoints is None or not distributed.all_true(may_skip, device=self.checkpoints.device):
            is_by_interval = 0 < self.every_steps <= self.unsaved_steps
            self.save(run)
            if saves_s and self.checkpoint_every is not None and distributed.rank() == 0:
                self._warn_if_costly(saves_s[-1], is_by_interval=is_by_interval)
            return
        if distributed.rank() == 0 and not self._skipped_steps and least_s > 2 * self._logged_loss_s:
            self._logged_loss_s = least_s + work_s + saves_s[-1]
            logger.info(
                f"{self.title}: a checkpoint takes {duration_text(saves_s[-1])}, so fewer are saved, and a failure can "
                f"cost about {duration_text(self._logged_loss_s)} of work; --checkpoint-every sets a fixed interval"
            )
        self._skipped_steps = self.unsaved_steps

    def save(self, run: RunState) -> None:
        """Write a checkpoint. Then raise `RunStoppedError` if any worker is asked to stop."""
        self.unsaved_steps = self._skipped_steps = 0
        if self.checkpoints is None:
            return
        with run.monitor.timing("checkpoints"), phase("saving a checkpoint"):
            began_s = time.perf_counter()
            self.checkpoints.write(run.state_dict(), at=str(run.status))
        ended_s = time.perf_counter()
        self.saves_s[run.step_stage].append(ended_s - began_s)
        self._working_s += began_s - self._saved_at_s
        self._saved_at_s = ended_s
        if self._vote_on_stop():
            raise RunStoppedError(f"it was stopped and saved: {run.status}")

    def _warn_if_costly(self, save_s: float, *, is_by_interval: bool) -> None:
        """Count a save if another ``checkpoint_every`` would avoid it. No interval avoids those after probe epochs."""
        remedies = ["raise it"] if is_by_interval else []
        if least_work_s(None, [save_s]) or (is_by_interval and self.every_steps < DEFAULT_STEPS):
            remedies.append("leave it out")
        if not remedies:
            return
        self._saving_s += save_s
        total_s = self._working_s + self._saving_s
        if not self._has_warned and self._saving_s > max(WARNED_S, WARNED_FRACTION * total_s):
            self._has_warned = True
            logger.warning(
                f"warning: {self.title}: checkpoints take {100 * self._saving_s / total_s:.0f} % of the time with "
                f"--checkpoint-every {self.every_steps}; {', '.join(remedies)}, or use faster storage"
            )

    def _vote_on_stop(self) -> bool:
        if self.checkpoints is None or distributed.world_size() == 1:
            return self.checkpoints is not None and is_stop_requested()
        return not distributed.all_true(not is_stop_requested(), device=self.checkpoints.device)
