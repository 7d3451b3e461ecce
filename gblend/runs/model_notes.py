"""The notes on stored models, which every output with their scores takes from here. No run has stored them."""

from collections.abc import Iterable, Sequence
from dataclasses import replace

from gblend.runs.exposure import fitted_predictor_notes
from gblend.runs.finished_runs import FinishedRun
from gblend.runs.flow_notes import flow_notes
from gblend.runs.hardly_trained import LOW_SHARE
from gblend.runs.repeated_windows import repeated_window_notes
from gblend.runs.schedule_notes import schedule_notes
from gblend.runs.stack_notes import stack_notes
from gblend.runs.start_notes import start_notes
from gblend.schemas.heads import FUSED
from gblend.schemas.run import RunResult


def hardly_trained_notes(runs: Sequence[FinishedRun]) -> list[str]:
    """Return one note that names the runs in which ``stack`` has replaced a hardly trained fused head."""
    results = [run.result for run in runs if run.result.predict_by == FUSED]
    names = [f"{each.method} seed {each.seed}" for each in results if each.hardly_trained_fused == "replaced"]
    if not names:
        return []
    return [
        f"In {', '.join(dict.fromkeys(names))}, the fused head was hardly trained, with less than {LOW_SHARE:g} of the "
        "loss weights in every epoch, so stack predicts in its place; --predict-by fused turns that off, and "
        "--blend.fused-floor 0.2 trains the head."
    ]


def notes_on_model(runs: Sequence[FinishedRun], *, scored: Iterable[RunResult] = ()) -> list[str]:
    """Return the notes on how some runs were trained, and on the predictors of the results that are ``scored``."""
    of_training = [*repeated_window_notes(runs), *flow_notes(runs), *start_notes(runs), *schedule_notes(runs)]
    return [*of_training, *hardly_trained_notes(runs), *stack_notes(scored)]


def notes_on_predictions(run: FinishedRun, scored: RunResult) -> list[str]:
    """Return the notes on a model that is evaluated by the predictor of ``scored``, which may not be its own."""
    return [*notes_on_model([replace(run, result=scored)], scored=[scored]), *fitted_predictor_notes(run, scored)]
