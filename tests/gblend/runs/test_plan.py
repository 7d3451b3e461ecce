"""Planning finds errors and estimates memory before a worker group is needed. No test here starts Ray."""

from dataclasses import replace

import pytest
import torch
from torch import nn

from gblend.config import BlendConfig, ComputeConfig, EncodersConfig, ModelConfig
from gblend.data.run_data import load_run_data
from gblend.methods import RunSpec
from gblend.networks.make_model import make_model
from gblend.runs.checked_network import PARAMETER_COPIES, PROCESS_BYTES, estimate_memory_bytes
from gblend.runs.checkpoints import CheckpointManager
from gblend.runs.identity.run_files import identifying_settings, run_settings
from gblend.runs.plan import make_plan
from gblend.runs.runner import Runner
from tests.gblend.data.test_tensor_column import run_config, with_column
from tests.support.tiny import MEL_FRAMES, tiny_config, tiny_data


def plan(data: str, config, folder, methods=("naive",), *, workers: int = 1):
    return make_plan(
        data,
        config,
        methods,
        [0],
        compute=ComputeConfig(workers=workers),
        directory_of=lambda run: str(folder / run.name),
    )


def test_tensor_without_a_built_in_encoder_is_refused_with_the_hook(tmp_path):
    data = with_column(tmp_path / "data", shape=(2, 2, 3))
    with pytest.raises(ValueError, match=r"tensors of pose have 3 axes.*; set your own with --model.encoders"):
        plan(data, run_config(), tmp_path)


@pytest.mark.parametrize(
    ("changed", "message"),
    [
        ({"encoders": EncodersConfig(rgb="no_such_module:make")}, "no_such_module cannot be imported"),
        ({"encoders": EncodersConfig(flow="torch.nn:Identity")}, "model.encoders has a model for flow, and the run"),
        ({"visual_weights": "no-such-file.pt"}, "no-such-file.pt"),
    ],
)
def test_invalid_network_is_refused(tmp_path, changed, message):
    model: ModelConfig = replace(tiny_config().model, **changed)
    with pytest.raises((ValueError, FileNotFoundError), match=message) as caught:
        plan(with_column(tmp_path / "data"), run_config(model=model), tmp_path)
    assert "\n" not in str(caught.value)


def test_plan_contains_the_runs_that_a_method_builds_on(tmp_path):
    made = plan(with_column(tmp_path / "data"), run_config(), tmp_path, methods=("uni:pose", "pretrain"))
    assert [run.spec.method for run in made.runs] == ["uni:pose", "uni:rgb", "pretrain"]
    assert made.pending == 3


def test_unused_setting_is_refused_unless_a_later_method_reads_it(tmp_path):
    data, config = with_column(tmp_path / "data"), run_config(blend=BlendConfig(probe_fraction=0.5))
    with pytest.raises(ValueError, match=r"blend.probe_fraction is read by online only, not by naive; leave it out"):
        plan(data, config, tmp_path)
    shared = make_plan(
        data,
        config,
        ["naive"],
        [0],
        compute=ComputeConfig(workers=1),
        directory_of=lambda run: run.name,
        later_methods=["online"],
    )
    assert [run.spec.method for run in shared.runs] == ["naive"]


def test_stopped_run_is_refused_with_another_number_of_workers(tmp_path):
    data, config = with_column(tmp_path / "data"), run_config()
    settings = run_settings(RunSpec(method="naive", seed=0), config, load_run_data(data, config), data)
    directory = str(tmp_path / "naive-s0" / "state")
    CheckpointManager(directory=directory, settings=identifying_settings(settings)).write({}, at="somewhere")
    assert plan(data, config, tmp_path).pending == 1
    with pytest.raises(ValueError, match=r"naive-s0/state was saved by 1 workers, and this run has 2; .*"):
        plan(data, config, tmp_path, workers=2)


def test_checkpoints_beside_a_result_are_deleted(tmp_path):
    """A job that is killed after it wrote the result leaves them."""
    data, config = with_column(tmp_path / "data"), run_config()
    runner = Runner(data=load_run_data(data, config), config=config, data_path=data)
    runner.run(RunSpec(method="uni:pose", seed=0), str(tmp_path / "uni-pose-s0"))
    (tmp_path / "uni-pose-s0" / "state" / "000001").mkdir(parents=True)
    assert plan(data, config, tmp_path, methods=("uni:pose",)).pending == 0
    assert not (tmp_path / "uni-pose-s0" / "state").exists()


def test_mmpareto_is_planned_with_compiled_models(tmp_path):
    compiled = ComputeConfig(workers=1, compile="inductor")
    data, directory = with_column(tmp_path / "data"), str(tmp_path / "run")
    assert (
        make_plan(data, run_config(), ["mmpareto"], [0], compute=compiled, directory_of=lambda _: directory).pending
        == 1
    )


MELS = 40


class Scaled(nn.Module):
    """Keeps the log-mel and one product for the backward pass: two tensors of the same size."""

    def __init__(self):
        super().__init__()
        self.scale = nn.Parameter(torch.ones(1))

    def forward(self, inputs):
        return torch.sigmoid(inputs["logmel"] * self.scale)


def test_the_estimate_is_that_by_hand():
    clip_bytes = 2 * 4 * MEL_FRAMES * MELS
    config = tiny_config(batch_size=6, micro_batches=2)
    expected = int(PROCESS_BYTES) + 3 * clip_bytes + PARAMETER_COPIES * 4
    assert estimate_memory_bytes(Scaled(), tiny_data(), config, workers=1) == expected
    assert estimate_memory_bytes(Scaled(), tiny_data(), config, workers=3) == expected - 2 * clip_bytes


def test_a_real_network_needs_more_for_more_clips_and_leaves_the_random_state_alone():
    data, state = tiny_data(), torch.get_rng_state()
    sizes = []
    for batch_size in (6, 12, 18):
        config = tiny_config(batch_size=batch_size)
        network = make_model(data.modalities, data.classes, config.model, seed=0)
        sizes.append(estimate_memory_bytes(network, data, config, workers=1))
    assert sizes[2] - sizes[1] == sizes[1] - sizes[0] > 0
    assert torch.equal(torch.get_rng_state(), state)
