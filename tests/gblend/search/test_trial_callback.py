"""The driver's part in trials, without Ray."""

from types import SimpleNamespace
from typing import Any

import pytest

from gblend.errors import StoreError
from gblend.methods import RunSpec
from gblend.search import trial_callback as module
from gblend.search.trial_callback import TrialCallback
from gblend.search.trial_config import TrialConfig
from gblend.search.trial_files import begin_trial, load_trial, trial_directory
from gblend.search.trial_task import TrialTask
from tests.support.tiny_search import CONFIG, make_search


@pytest.mark.parametrize(
    ("reason", "state"),
    [
        (str(StoreError("s3://b/data cannot be used, 4 attempts failed: EndpointConnectionError")), "running"),
        ("needs naive seed 0, which failed: there is no space left at /out; make room and run again", "running"),
        (str(OSError(5, "Input/output error")), "running"),
        ("CUDA out of memory", "failed"),
    ],
)
def test_a_trial_that_a_store_or_disk_interrupts_has_not_ended(tmp_path, monkeypatch, reason, state):
    monkeypatch.setattr(module.ray, "get", lambda prediction: prediction)
    calls: list[tuple] = []
    relay: Any = SimpleNamespace(end=SimpleNamespace(remote=lambda *values: calls.append(values)))
    callback = TrialCallback(search=make_search(tmp_path), relay=relay, samples=1)
    directory, point = trial_directory(str(tmp_path), 0), {"method": "equal"}
    begin_trial(directory, number=0, point=point, trial_config=TrialConfig(method="equal"), seed=0)
    run: dict[str, Any] = {"run": RunSpec(method="equal", seed=0), "needed": {}, "pause_epoch": None}
    callback.queue.add(TrialTask(number=0, data="", config=CONFIG, directory=directory, relay=relay, **run))
    callback.fail(0, reason)
    assert calls == [(0, None, reason)]  # Tune ends the trial in any case.
    trial: Any = SimpleNamespace(config={"trial": {"number": 0}}, get_pickled_error=lambda: RuntimeError(reason))
    callback.on_trial_error(trial=trial)
    ended = load_trial(directory)
    assert ended is not None
    assert ended.state == state
