"""Let `gblend.tune` train its trials in this process, one after another, so that a test needs no Ray cluster."""

import pytest

import gblend as gb
from gblend.data.run_data import without_test
from gblend.runs.identity.same_work import code_checksums
from gblend.search.search_file import write_search
from gblend.search.trial_files import (
    RUN_DIRECTORY,
    begin_trial,
    collect_trials,
    end_trial,
    load_trial,
    trial_directory,
    write_reached,
)
from gblend.search.trial_points import draw_points
from gblend.search.trial_results import TrialEpoch


def train_trials_here(monkeypatch: pytest.MonkeyPatch, *, seconds: float | None = None) -> None:
    """Replace Ray Tune. Everything before and after the trials stays as it is. Mark the test ``in_process``.

    Each trial records that it took these ``seconds``, if they are given.
    """

    def run_trials(prepared, _budget):
        search = prepared.search
        options = prepared.options
        write_search(search.out, prepared.identity, search.location)
        for number, sample in enumerate(draw_points(search, options)):
            if load_trial(directory := trial_directory(search.out, number)) is not None:
                continue
            trial, config = sample.output, search.config_of(sample.output)
            code = code_checksums(config, trial.method)
            begin_trial(directory, number=number, point=sample.point, trial_config=trial, seed=search.seed, code=code)
            data = without_test(gb.load_run_data(search.data, config), search.data)
            runner = gb.Runner(data=data, config=config, data_path=search.data)
            result = runner.run(gb.RunSpec(method=trial.method, seed=search.seed), f"{directory}/{RUN_DIRECTORY}")
            score = result.primary_score(search.split)
            last = TrialEpoch(
                epoch=config.epochs,
                super_epoch=1,
                value=score.value,
                branch_epochs=result.branch_epochs,
                seconds=seconds or result.seconds,
            )
            write_reached(directory, score.metric, [last], split=search.split)
            end_trial(directory, "finished")
        return collect_trials(search.out)

    monkeypatch.setattr("gblend.api.tuning.run_trials", run_trials)
