"""Members of `Trainer` that only callbacks for earlier releases read."""

from gblend.runs.run_state import RunState
from gblend.runs.upgrades import has_no_epochs
from gblend.training.train_state import State


class FormerMembers(RunState):
    """Read-only properties that forward each former member to the part of the trainer that holds it now."""

    checkpoints = property(lambda run: run.saver.checkpoints)
    checkpoint_every = property(lambda run: run.saver.every_steps)
    unsaved_steps = property(lambda run: run.saver.unsaved_steps)
    log_every = property(lambda run: run.compute.log_every)
    reporter = property(lambda run: run.recorder and run.recorder.progress)
    after_record = property(lambda run: run.recorder and run.recorder.write)
    after_overflow = property(lambda run: run.divergence.after_overflow)
    has_fitted_start = property(lambda run: run._selection.has_fitted_start)
    keep_epoch_0 = property(lambda run: run._selection.keep_epoch_0)
    keeps_best_epoch = property(lambda run: run.config.patience > 0 or run.method.keeps_best_epoch)
    guards_start = property(lambda run: run._selection.rule == "first-or-last")
    may_return_to_start = property(lambda run: run._selection.is_candidate(0))

    def can_resume(self, state: State) -> bool:
        """Return whether a saved state can be resumed. One of `linear+equal` from 0.3.0 cannot."""
        return not has_no_epochs(state, self.method)
