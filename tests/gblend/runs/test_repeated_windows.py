"""Runs whose epochs have several passes, and the notes on runs that see their windows again."""

import os
import shutil
import signal

import numpy as np
import pytest

import gblend as gb
from gblend.runs.checkpoints import saved_position
from tests.support.feature_tables import write_features
from tests.support.fitted_runs import HERE, begin_as_earlier_release
from tests.support.gloo_workers import run_on_workers
from tests.support.interrupted_runs import after_update, assert_same_run
from tests.support.recorded_steps import TINY, recording_steps, single_labels, write_timed_clips
from tests.support.trained_runs import assert_same_parameters

CONFIG = gb.recipes.small_cpu().with_settings(TINY | {"epochs": 1, "min_epoch_steps": 12, "blend.refit_epochs": 0})
"""Four passes of three steps."""


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    return write_timed_clips(tmp_path_factory.mktemp("data"), single_labels(15))


def train_until_killed(data, out, kill_after):
    loaded = gb.load_run_data(data, CONFIG)
    runner = gb.Runner(data=loaded, config=CONFIG, data_path=data, compute=gb.ComputeConfig(checkpoint_every=1))
    with after_update(kill_after, lambda _: os.kill(os.getpid(), signal.SIGKILL))[0]:
        runner.run(gb.RunSpec(method="equal", seed=0), str(out))


@pytest.mark.release
@pytest.mark.parametrize("workers", [1, 2])
def test_a_run_that_is_killed_within_its_third_pass_ends_with_the_same_bits(data, tmp_path, workers):
    assert run_on_workers(workers, train_until_killed, data, tmp_path / "undisturbed", None) == {0}
    assert -signal.SIGKILL in run_on_workers(workers, train_until_killed, data, tmp_path / "killed", 8)
    assert "7 steps" in saved_position(f"{tmp_path}/killed/state")
    assert run_on_workers(workers, train_until_killed, data, tmp_path / "killed", None) == {0}
    assert_same_run(tmp_path / "killed", tmp_path / "undisturbed")


def has_warning_and_other_bits(data, config, method, folder, caplog):
    """Train a run that 0.11.0 has begun, and a new one."""

    def train(name="former"):
        gb.fit(data, config, method=method, out=folder / name, compute=HERE)

    train("new")
    assert "in all passes" not in caplog.text
    begin_as_earlier_release(train, folder / "former", version=8)
    train()
    before_training = caplog.text.count("in all passes")
    train()
    assert caplog.text.count("in all passes") == 2 * before_training
    try:
        assert_same_parameters(folder / "former", folder / "new")
    except AssertionError:
        return before_training == 1, True
    return before_training == 1, False


WHOLE_AUDIO = {"input.mel_alignment": "clip"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "settings", "is_affected"),
    [
        ("naive", {}, True),
        ("uni:logmel", {**WHOLE_AUDIO, "input.time_masks": (1, 4)}, True),
        ("uni:logmel", WHOLE_AUDIO, False),
        ("naive", {"min_epoch_steps": 3}, False),
        ("naive", {"sampling": "balanced"}, False),
        ("naive", {"input.transforms.rgb": "torchvision.transforms.v2:RandomVerticalFlip(p=0.5)"}, False),
    ],
    ids=["passes", "masks", "whole audio", "one pass", "balanced", "transform"],
)
def test_former_work_gets_the_warning_only_if_the_rule_changes_it(
    data, tmp_path, caplog, method, settings, is_affected
):
    found = has_warning_and_other_bits(data, CONFIG.with_settings(settings), method, tmp_path, caplog)
    assert found == (is_affected, is_affected)


def test_former_work_on_features_has_the_same_bits_and_no_warning(tmp_path, caplog):
    sequences = {name: np.random.default_rng(0).normal(size=(30, 3, 4)) for name in "ab"}
    labels = {"label": ["x", "y"] * 15}
    dataset = write_features(tmp_path, sequences, labels, np.repeat(["train", "val"], [24, 6]))
    config = gb.recipes.features().with_settings({"epochs": 1, "min_epoch_steps": 6, "model.tensor_width": 4})
    assert has_warning_and_other_bits(dataset, config, "equal", tmp_path, caplog) == (False, False)


@pytest.mark.slow
def test_a_run_that_replays_the_batches_of_its_source_gets_a_note(data, tmp_path, caplog):
    def train(name, data=data, settings=(), **options):
        caplog.clear()
        config = CONFIG.with_settings({"min_epoch_steps": 0, **dict(settings)})
        with recording_steps() as steps:
            gb.fit(data, config, method="naive", out=tmp_path / name, compute=HERE, **options)
        return [(step.clips, step.windows) for step in steps], "give another --seed" in caplog.text

    source, _ = train("source")
    init = tmp_path / "source"
    assert train("same", init=init) == (source, True)
    assert train("moved", shutil.copytree(data, tmp_path / "copy"), init=init) == (source, True)
    other_data = write_timed_clips(tmp_path / "other", single_labels(18))
    for batches, has_note in (
        train("seed", init=init, seed=1),
        train("clips", settings={"blend.holdout_share": 0.4}, init=init),
        train("data", other_data, init=init),
    ):
        assert batches != source
        assert not has_note
