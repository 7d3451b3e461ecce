"""Settings can change during a run, and a trial that continues another one equals a run from the start."""

from dataclasses import replace
from pathlib import Path

import pytest

from gblend.config import BlendConfig, OptimConfig, TrainConfig
from gblend.config.settings import config_at, parse_change
from gblend.methods import RunSpec, check_methods
from gblend.runs.runner import Runner
from gblend.search.trial_config import TrialConfig
from gblend.search.trial_files import begin_trial, load_trial, take_over, write_reached
from gblend.search.trial_results import TrialEpoch
from gblend.search.trial_task import PauseError
from gblend.storage.documents import read_json, read_lines
from tests.support.interrupted_runs import assert_same_run
from tests.support.tiny import tiny_config, tiny_data

pytestmark = pytest.mark.slow

MODALITIES = ("rgb", "logmel")
WEIGHTS = (0.2, 0.3, 0.5)


def config_of(method: str, *later: str) -> TrainConfig:
    fixed = {"fixed_weights": WEIGHTS} if method == "fixed" else {}
    blend = BlendConfig(first_epochs=1, next_epochs=2, refit_epochs=0, **fixed)
    return tiny_config(epochs=4, blend=blend, optim=OptimConfig(learning_rate=0.05), later=later)


def train_run(method: str, directory: Path, *later: str, until: int | None = None) -> None:
    def after_epoch(trainer) -> None:
        if trainer.train_state.epoch == until:
            raise PauseError

    data = replace(tiny_data(train=18, heldout=6), modalities=MODALITIES)
    config = config_of(method, *later)
    run = Runner(data=data, config=config, data_path="memory", after_epoch=after_epoch)
    run.run(RunSpec(method=method, seed=0), str(directory))


def test_a_change_applies_after_its_epoch_and_earlier_epochs_stay_the_same(tmp_path):
    train_run("fixed", tmp_path / "plain")
    train_run("fixed", tmp_path / "changed", "2 blend.fixed_weights [0.6, 0.3, 0.1]", "3 optim.learning_rate 0.01")
    plain, changed = (read_lines(str(tmp_path / name / "history.jsonl")) for name in ("plain", "changed"))
    assert changed[:3] == plain[:3]
    assert [list(record["weights"].values()) for record in changed[1:]] == [[*WEIGHTS]] * 2 + [[0.6, 0.3, 0.1]] * 2
    pairs = zip(plain[1:], changed[1:], strict=True)
    rates = [after["learning_rate"] / before["learning_rate"] for before, after in pairs]
    assert rates == pytest.approx([1.0, 1.0, 1.0, 0.2])


def test_a_changed_rule_applies_from_the_next_estimate(tmp_path):
    train_run("online", tmp_path / "plain")
    train_run("online", tmp_path / "changed", "2 blend.shrinkage 1.0")
    plain, changed = (read_lines(str(tmp_path / name / "weights.jsonl")) for name in ("plain", "changed"))
    assert [record["epoch"] for record in changed] == [0, 1, 3]
    assert changed[:2] == plain[:2]
    assert changed[2]["weights"] == pytest.approx([1 / 3] * 3)


@pytest.mark.parametrize("method", ["fixed", "online"])
@pytest.mark.parametrize("epoch", [1, 2])
def test_a_trial_that_continues_another_equals_a_run_from_the_start(tmp_path, method, epoch):
    """After one epoch, a super-epoch of ``online`` ends. After two epochs, one is half finished."""
    later = (f"{epoch} optim.learning_rate 0.02",)
    if method == "fixed":
        later = (*later, f"{epoch} blend.fixed_weights [0.6, 0.3, 0.1]")
    trial_config = TrialConfig(method=method, settings={"later": later})
    for number, name in enumerate(("worse", "better")):
        target = str(tmp_path / name)
        begin_trial(target, number=number, point={"at": number}, trial_config=TrialConfig(method=method), seed=0)
        reached = TrialEpoch(epoch=epoch, super_epoch=1, value=0.5 + number, branch_epochs=1.0, seconds=1.0)
        write_reached(target, "accuracy", [reached])
    with pytest.raises(PauseError):
        train_run(method, tmp_path / "better" / "run", until=epoch)
    for again in (True, False):
        target, source = str(tmp_path / "worse"), str(tmp_path / "better")
        assert take_over(target, source, epoch=epoch, point={"at": 5}, trial_config=trial_config) is again
    trial = load_trial(target)
    assert (trial.point, trial.trial_config, trial.objective, trial.state) == ({"at": 5}, trial_config, 1.5, "running")
    assert read_json(f"{target}/trial.json")["taken_over"] == [{"epoch": epoch, "trial": 1}]
    train_run(method, tmp_path / "worse" / "run", *later)
    train_run(method, tmp_path / "start", *later)
    assert_same_run(tmp_path / "worse" / "run", tmp_path / "start")


def test_changes_do_not_apply_to_single_modality_and_naive_runs(tmp_path):
    train_run("naive", tmp_path / "plain")
    train_run("naive", tmp_path / "changed", "2 optim.learning_rate 0.01")
    plain, changed = (read_lines(str(tmp_path / name / "history.jsonl")) for name in ("plain", "changed"))
    assert plain == changed


def test_a_later_change_of_one_setting_replaces_an_earlier_one():
    config = config_of("online", "3 blend.smoothing 0.5", "1 blend.smoothing 0.2", "2 blend.scale heads")
    settings = [(config_at(config, epoch).blend.smoothing, config_at(config, epoch).blend.scale) for epoch in range(4)]
    assert settings == [(0.0, "one"), (0.2, "one"), (0.2, "heads"), (0.5, "heads")]


@pytest.mark.parametrize(
    ("later", "message"),
    [
        (["optim.learning_rate 0.1"], r"later must be of the form 'EPOCH NAME VALUE', got 'optim.learning_rate 0.1'"),
        (["2 blend.smoothing"], r"of the form 'EPOCH NAME VALUE'"),
        (["2 epochs 3"], r"later can change optim.learning_rate, .*, got epochs"),
        (["4 blend.smoothing 0.5"], r"after epoch 4; in a run of 4 epochs, the epoch must be from 1 to 3"),
        (["2 blend.smoothing 2"], r"blend.smoothing must be in \[0, 1\), got 2"),
        (["2 blend.smoothing 0.1", "2 blend.smoothing 0.2"], r"changes a setting twice after the same epoch"),
        (["2 blend.fixed_weights [1, 1, 1]"], r"blend.fixed_weights is read by fixed only"),
        (["2 blend.weight_cap 0.2"], r"blend.weight_cap \(0.2\) must be at least 1 / 3 for 3 heads"),
        (["2 blend.smoothing 0,2"], r"later cannot set blend.smoothing to '0,2': .* it must be a number"),
    ],
)
def test_a_change_that_cannot_be_made_is_refused(later, message):
    with pytest.raises(ValueError, match=message):
        check_methods(["online"], MODALITIES, config_of("online", *later))


def test_weights_that_are_decided_once_do_not_change_later():
    with pytest.raises(ValueError, match=r"blend.scale is read by tracked, probe-free, online only, not by equal"):
        check_methods(["equal"], MODALITIES, config_of("equal", "2 blend.scale heads"))


def test_changed_fixed_weights_need_one_value_per_head():
    with pytest.raises(ValueError, match=r"got \[0.5, 0.5\]"):
        check_methods(["fixed"], MODALITIES, config_of("fixed", "2 blend.fixed_weights [0.5, 0.5]"))


def test_a_change_survives_a_round_trip_through_text():
    change = parse_change('3 blend.shrinkage "noise"')
    assert change == parse_change("3 blend.shrinkage noise") == parse_change(str(change))


def test_a_callback_reads_the_estimates_and_losses_so_far(tmp_path):
    seen = []

    def after_epoch(trainer):
        seen.append((len(trainer.estimates), len(trainer.snapshots)))

    data = replace(tiny_data(train=18, heldout=6), modalities=MODALITIES)
    run = Runner(data=data, config=config_of("tracked"), data_path="memory", after_epoch=after_epoch)
    run.run(RunSpec(method="tracked", seed=0), str(tmp_path))
    assert seen == [(0, 2), (1, 3), (1, 4), (2, 5)]  # Super-epochs of 1, 2 and 1 epochs; the first has equal weights.
