"""A flag has the default of the argument of the Python API that it stands for."""

import importlib
import inspect

import pytest

import gblend as gb

FUNCTIONS = {
    "auto": [gb.auto],
    "preprocess": [gb.preprocess],
    "embed": [gb.Dataset.embed],
    "transcribe": [gb.Dataset.transcribe],
    "column": [gb.Dataset.add_column],
    "train": [gb.fit],
    "compare": [gb.compare],
    "tune": [gb.tune],
    "evaluate": [gb.Run.evaluate, gb.Run.evaluate_events, gb.Comparison.evaluate],
    "predict": [gb.Run.iter_predictions, gb.Run.write_predictions],
}

ARGUMENTS = {"clips": "views", "every": "stride_s", "shortest": "min_duration_s"}


def defaults_of(function):
    """A flag that is not given is empty where an argument is None."""
    parameters = inspect.signature(function).parameters.items()
    defaults = {name: each.default for name, each in parameters if each.default is not each.empty}
    return {ARGUMENTS.get(name, name): None if value in ("", ()) else value for name, value in defaults.items()}


@pytest.mark.parametrize("job", FUNCTIONS)
def test_the_command_line_has_the_defaults_of_the_api(job):
    flags = defaults_of(getattr(importlib.import_module(f"gblend.jobs.{job}"), job))
    for function in FUNCTIONS[job]:
        arguments = defaults_of(function)
        # Without a dataclass of settings, the API makes the default one.
        shared = (flags.keys() & arguments.keys()) - {"compute", "limits"}
        if job == "preprocess":  # None leaves these to the recipe, and without one stands for the flags' defaults.
            shared -= {"modalities", "rgb", "flow", "logmel", "waveform"}
        assert shared
        assert {name: flags[name] for name in shared} == {name: arguments[name] for name in shared}
