"""Stale loss weights come from the checkpoint at the start of the previous super-epoch, wherever the probes train."""

import itertools
from dataclasses import replace
from pathlib import Path

import pytest

from gblend.config import BlendConfig, ComputeConfig, TrainConfig
from gblend.data.run_data import RunData
from gblend.methods import RunSpec, check_methods
from gblend.runs.runner import Runner
from gblend.schemas.run import EstimateRecord, RunResult, estimate_record
from gblend.storage.documents import read_json, to_json
from tests.support.interrupted_runs import assert_same_files, stop_repeatedly
from tests.support.local_probes import LocalProbes
from tests.support.tiny import MODALITIES, tiny_config, tiny_data
from tests.support.trained_runs import estimates_of, history_of, train_offline

pytestmark = pytest.mark.slow

BRANCHES = ("rgb", "logmel", "fused")
BLEND = BlendConfig(first_epochs=2, next_epochs=1, refit_epochs=0, staleness=1)


def config_of(probes: str = "shared", **blend) -> TrainConfig:
    """Return settings with super-epochs from epochs 0, 2, 3 and 4."""
    return tiny_config(epochs=5, blend=replace(BLEND, probes=probes, **blend))


def make_data() -> RunData:
    return replace(tiny_data(train=18, heldout=6), modalities=("rgb", "logmel"), probe_part=list(range(12)))


def train_run(
    directory: Path, config: TrainConfig, submit_probes: LocalProbes | None = None, *, every: int = 0
) -> RunResult:
    data = make_data()
    runner = Runner(
        data=data,
        config=config,
        data_path="memory",
        compute=ComputeConfig(checkpoint_every=every),
        elsewhere=submit_probes or LocalProbes(data=data),
        say=lambda line: None,
    )
    return runner.run(RunSpec(method="online", seed=0), str(directory))


@pytest.fixture(scope="module")
def stale(tmp_path_factory) -> Path:
    directory = tmp_path_factory.mktemp("stale") / "run"
    train_run(directory, config_of())
    return directory


def measured(estimate: EstimateRecord) -> tuple:
    return estimate.start_train, estimate.start_valid, estimate.end_train, estimate.end_valid, estimate.probe_epochs


def test_estimates_record_the_age_of_their_checkpoint(stale):
    ages = [(estimate.epoch, estimate.stale_epochs, estimate.probe_epochs) for estimate in estimates_of(stale)]
    assert ages == [(0, 0, 2), (2, 2, 2), (3, 1, 1), (4, 1, 1)]


def test_probes_start_from_the_start_of_the_previous_super_epoch(stale):
    history = history_of(stale)
    for estimate in estimates_of(stale):
        start = history[estimate.epoch - estimate.stale_epochs]
        assert estimate.start_valid == tuple(start.heldout[head].loss_nats for head in estimate.heads)


def test_stale_and_exact_runs_train_the_same_probes_until_their_weights_differ(tmp_path, stale):
    """Both runs are equal up to epoch 2. From there, the exact run uses new weights and the stale one does not."""
    train_run(tmp_path / "exact", config_of(staleness=0))
    exact_estimates, stale_estimates = estimates_of(tmp_path / "exact"), estimates_of(stale)
    assert measured(stale_estimates[0]) == measured(stale_estimates[1]) == measured(exact_estimates[0])
    assert measured(stale_estimates[2]) == measured(exact_estimates[1])
    assert measured(stale_estimates[3]) != measured(exact_estimates[2])
    assert stale_estimates[0].weights == stale_estimates[1].weights == exact_estimates[0].weights
    assert stale_estimates[2].weights == exact_estimates[1].weights


def test_super_epoch_trains_with_the_weights_of_its_estimate(stale):
    history = history_of(stale)
    for estimate in estimates_of(stale):
        assert tuple(history[estimate.epoch + 1].weights[head] for head in estimate.heads) == estimate.weights


def test_spread_probes_start_one_super_epoch_early_and_give_the_same_bits(tmp_path, stale):
    submit_probes = LocalProbes(data=make_data())
    train_run(tmp_path / "run", config_of("spread"), submit_probes)
    assert [(task.epoch_range.start_epoch, task.branches) for task in submit_probes.tasks] == [
        (0, BRANCHES),
        (2, BRANCHES),
        (3, BRANCHES),
    ]
    assert_same_files(tmp_path / "run", stale, but=("config.json",))


@pytest.mark.release
def test_stopped_run_may_resume_with_another_kind_of_probes(tmp_path, stale):
    probes = itertools.cycle(("spread", "shared", "sequential"))
    stops = stop_repeatedly(lambda: train_run(tmp_path / "run", config_of(next(probes)), every=1))
    assert "epochs: step" in stops
    assert_same_files(tmp_path / "run", stale, but=("config.json",))


def test_cost_counts_probes_that_two_super_epochs_share_once(stale):
    probe_share = 12 / 18
    assert read_json(str(stale / "result.json"))["branch_epochs"] == 5 + probe_share * 3 * (2 + 1 + 1)


def test_reuse_offline_replaces_only_the_first_estimate(tmp_path):
    config = config_of(reuse="offline")
    offline = train_offline(tmp_path, config)
    needed = {head: str(tmp_path / f"uni-{head}-s0") for head in MODALITIES} | {"fused": str(tmp_path / "naive-s0")}
    runner = Runner(data=tiny_data(), config=config, data_path="memory")
    result = runner.run(RunSpec(method="online", seed=0), str(tmp_path / "run"), needed)
    first, *others = estimates_of(tmp_path / "run")
    assert first == offline
    assert [(estimate.epoch, estimate.stale_epochs) for estimate in others] == [(2, 2), (3, 1), (4, 1)]
    assert result.branch_epochs - result.borrowed_epochs == 5 + 4 * (2 + 1 + 1)


def test_estimate_of_an_earlier_version_is_not_stale(stale):
    values = to_json(estimates_of(stale)[0])
    del values["stale_epochs"]
    assert estimate_record(values).stale_epochs == 0


def test_staleness_is_refused_if_no_method_reads_it():
    with pytest.raises(ValueError, match=r"blend\.staleness is read by online only, not by equal"):
        check_methods(["equal"], ("rgb", "logmel"), config_of())
