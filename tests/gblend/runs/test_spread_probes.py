"""``spread`` probes give the same weights wherever they train and in whatever order they finish."""

import itertools
import json
from dataclasses import replace
from pathlib import Path

import pytest
import torch

from gblend.config import BlendConfig, ComputeConfig, TrainConfig
from gblend.data.run_data import RunData
from gblend.methods import RunSpec
from gblend.runs.runner import Runner
from tests.support.interrupted_runs import SAVED, assert_same_files, stop_before, stop_repeatedly
from tests.support.local_probes import LocalProbes
from tests.support.tiny import tiny_config, tiny_data

pytestmark = pytest.mark.slow

PROBES = ("shared", "sequential", "spread")
BLEND = BlendConfig(first_epochs=2, next_epochs=1, refit_epochs=0, probe_end="best-v")


def config_of(probes: str) -> TrainConfig:
    return tiny_config(blend=replace(BLEND, probes=probes))


def make_data() -> RunData:
    return replace(tiny_data(train=18, heldout=6), modalities=("rgb", "logmel"), probe_part=list(range(12)))


def train_run(directory: Path, probes: str, submit_probes: LocalProbes | None = None) -> None:
    data = make_data()
    runner = Runner(
        data=data,
        config=config_of(probes),
        data_path="memory",
        compute=ComputeConfig(checkpoint_every=1),
        elsewhere=submit_probes or LocalProbes(data=data),
        say=lambda line: None,
    )
    runner.run(RunSpec(method="online", seed=0), str(directory))


@pytest.fixture(scope="module")
def shared(tmp_path_factory) -> Path:
    directory = tmp_path_factory.mktemp("shared") / "run"
    train_run(directory, "shared")
    return directory


def test_spread_and_shared_probes_give_the_same_bits(tmp_path, shared):
    submit_probes = LocalProbes(data=make_data())
    train_run(tmp_path / "run", "spread", submit_probes)
    assert_same_files(tmp_path / "run", shared, but=("config.json",))
    assert [(task.name, task.branches) for task in submit_probes.tasks] == [
        ("online-s0 from epoch 0", ("rgb", "logmel", "fused")),
        ("online-s0 from epoch 2", ("rgb", "logmel", "fused")),
    ]


def test_spread_probes_keep_the_global_random_state(tmp_path):
    torch.manual_seed(3)
    before = torch.get_rng_state()
    train_run(tmp_path / "run", "spread")
    assert torch.equal(torch.get_rng_state(), before)


@pytest.mark.release
def test_stopped_run_may_resume_with_another_kind_of_probes(tmp_path, shared):
    """The run stops at every kind of moment: while probes train, after some of them, and between two of them."""
    probes = itertools.cycle(PROBES)
    stops = stop_repeatedly(lambda: train_run(tmp_path / "run", next(probes)))
    assert len(stops) > 20
    assert_same_files(tmp_path / "run", shared, but=("config.json",))


def test_resumed_run_requests_only_unfinished_probes(tmp_path, shared):
    submit_probes = LocalProbes(data=make_data())
    stop_before(lambda: train_run(tmp_path / "run", "spread", submit_probes), f"weights: {SAVED}", times=2)
    assert next((tmp_path / "run" / "state").glob("*/whole.json")).exists()
    train_run(tmp_path / "run", "spread", submit_probes)
    assert [task.branches for task in submit_probes.tasks[:2]] == [("rgb", "logmel", "fused"), ("rgb",)]
    assert_same_files(tmp_path / "run", shared, but=("config.json",))


def test_finished_run_is_read_back_with_another_kind_of_probes_and_the_earlier_name_of_the_setting(tmp_path):
    directory = tmp_path / "run"
    train_run(directory, "shared")
    settings = json.loads((directory / "config.json").read_text())
    settings["blend"]["probe_pass"] = settings["blend"].pop("probes")
    (directory / "config.json").write_text(json.dumps(settings))
    before = (directory / "result.json").stat().st_mtime_ns
    train_run(directory, "sequential")
    assert (directory / "result.json").stat().st_mtime_ns == before


def test_spread_probes_without_a_cluster_are_an_error(tmp_path):
    runner = Runner(data=make_data(), config=config_of("spread"), data_path="memory")
    with pytest.raises(ValueError, match=r"blend\.probes spread needs workers .*; use shared"):
        runner.run(RunSpec(method="online", seed=0), str(tmp_path / "run"))
