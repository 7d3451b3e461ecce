"""The notes on stored models, which every output with their scores takes from here. No run has stored them."""

from collections.abc import Iterable, Sequence

from gblend.runs.finished_runs import FinishedRun
from gblend.runs.flow_notes import flow_notes
from gblend.runs.repeated_windows import repeated_window_notes
from gblend.runs.schedule_notes import schedule_notes
from gblend.runs.stack_notes import stack_notes
from gblend.runs.start_notes import start_notes
from gblend.schemas.run import RunResult


def notes_on_model(runs: Sequence[FinishedRun], *, scored: Iterable[RunResult] = ()) -> list[str]:
    """Return the notes on how some runs were trained, and on the predictors of the results that are ``scored``."""
    of_training = [*repeated_window_notes(runs), *flow_notes(runs), *start_notes(runs), *schedule_notes(runs)]
    return [*of_training, *stack_notes(scored)]
