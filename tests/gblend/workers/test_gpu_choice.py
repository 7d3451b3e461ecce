"""What ``--gpus`` chooses, that a flag wins, and that work keeps the choice."""

import json
import subprocess
import sys
from dataclasses import asdict

import pytest
import torch
import yaml

import gblend as gb
from gblend.api.settings.resolve import resolve_compute
from gblend.jobs.cli import main
from gblend.networks.make_model import make_model
from gblend.recipes import paper_r3d50
from gblend.runs.memory_count import count_memory
from gblend.workers.gpu_choice import choose_resources
from gblend.workers.train_runs import train_plans
from tests.support.feature_tables import noisy_vectors, write_features
from tests.support.gpu_memory import A10G, A4000, H100, T4, chosen, counted
from tests.support.growing_cluster import growing_cluster

AUDIO_VISUAL = ("rgb", "logmel")


def test_settings_consist_of_plain_values_that_users_can_store():
    stored = yaml.safe_load(yaml.safe_dump([asdict(paper_r3d50()), asdict(gb.ComputeConfig())]))
    assert (stored[0]["precision"], stored[1]["loader_processes"]) == ("fp32", 0)


def test_the_count_agrees_with_the_recipe():
    """A clip keeps about 1 GiB for the backward pass."""
    assert 0.8 < counted(AUDIO_VISUAL).training_bytes / 2**30 < 1.1


class ReadsValues(torch.nn.Linear):
    output_dim = 1000

    def __init__(self, channels):
        super().__init__(channels, 1000)

    def forward(self, values):
        return super().forward(values / max(1.0, values.max().item()))


def test_an_encoder_that_reads_values_is_counted_on_the_cpu():
    config = gb.recipes.features().with_settings({"model.encoders.other": {"a": f"{__name__}:ReadsValues"}})
    model = make_model(("a",), 3, config.model, seed=0, shapes={"a": (8,)})
    assert count_memory(model, {"a": torch.zeros(2, 8)}, config).measuring_bytes >= 4 * 1000


@pytest.mark.parametrize(
    ("gpus", "settings", "expected"),
    [
        ([H100] * 8, {}, ("bf16", 1, "local")),
        ([A10G] * 8, {}, ("bf16", 1, "local")),
        ([A4000] * 8, {}, ("bf16", 2, "local")),
        ([T4] * 8, {}, ("fp32", 4, "sync")),
        ([H100] * 7 + [A4000], {}, ("bf16", 2, "local")),
        ([A10G], {}, ("bf16", 8, "local")),
        ([H100] * 64, {}, ("bf16", 1, "sync")),
        ([A10G] * 8, {"precision": "fp32"}, ("fp32", 2, "local")),
        ([H100] * 8, {"micro_batches": 6}, ("bf16", 6, "sync")),
        ([T4] * 8, {"batch_norm": "local"}, ("fp32", 4, "local")),
    ],
)
def test_settings_follow_the_smallest_gpu_and_the_flags(gpus, settings, expected, lines):
    config, compute = paper_r3d50().with_settings(settings), gb.ComputeConfig(gpus=len(gpus), keep=tuple(settings))
    assert (chosen(config, compute, gpus, counted(AUDIO_VISUAL)), lines) == (expected, [])


def test_a_model_that_may_not_fit_gets_the_smallest_micro_batches_and_a_warning(lines):
    gpus, memory = [T4, *[H100] * 7], counted(("rgb", "flow", "logmel"))
    assert chosen(paper_r3d50(), gb.ComputeConfig(gpus=8), gpus, memory) == ("fp32", 12, "sync")
    assert "and has 15.0" in lines[0]


@pytest.mark.parametrize(
    ("nodes", "flags", "expected"),
    [
        ([{"GPU": 8, "CPU": 192}], {}, (11, 10)),
        ([{"GPU": 4, "CPU": 48}, {"GPU": 3, "CPU": 16}, {"GPU": 1, "CPU": 8}, {"CPU": 2}], {}, (5, 4)),
        ([{"GPU": 8, "CPU": 96, "memory": 32 * 2**30}], {}, (3, 2)),
        ([{"GPU": 8, "CPU": 4}], {}, (0.5, 0)),
        ([{"GPU": 8, "CPU": 96}], {"keep": ("loader_processes",)}, (1, 0)),
        ([{"GPU": 8, "CPU": 96}], {"cpus_per_worker": 3}, (3, 2)),
        ([{"GPU": 8, "CPU": 96}], {"ingest": "ray"}, (1, 0)),
    ],
)
def test_cores_and_loaders_follow_the_poorest_node_and_the_flags(nodes, flags, expected):
    nodes = [{name: float(amount) for name, amount in node.items()} for node in nodes]
    compute = choose_resources(resolve_compute(gb.ComputeConfig(gpus=8, **flags), "data"), nodes)
    assert (compute.workers, compute.gpus_per_worker, compute.cpus_per_worker, compute.loader_processes) == (
        8,
        1,
        *expected,
    )


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    return write_features(
        tmp_path_factory.mktemp("data"), {name: noisy_vectors(8, seed=ord(name)) for name in "ab"}
    ).path


@pytest.fixture
def gpus(monkeypatch):
    """The GPUs that the driver finds. Runs train on the CPU all the same."""
    found, here = [A10G], gb.ComputeConfig(in_process=True)
    monkeypatch.setattr("gblend.workers.gpu_nodes.local_gpus", lambda: found)
    monkeypatch.setattr("gblend.workers.gpu_nodes.this_machine", lambda: {"GPU": float(len(found)), "CPU": 4.0})
    monkeypatch.setattr("gblend.api.training.train_plans", lambda plans, _, **named: train_plans(plans, here, **named))
    return found


@pytest.mark.parametrize(("flags", "precision"), [("", "bf16"), ("--precision fp32", "fp32")])
def test_a_comparison_keeps_the_choice_on_other_gpus(flags, precision, data, gpus, tmp_path, capsys):
    command = f"compare features --data {data} --out {tmp_path} --epochs 1 --seeds 0 --gpus 1"
    assert main(f"{command} --methods naive {flags}".split()) == 0
    assert (
        "--gpus 1 stands for --workers 1 --gpus-per-worker 1 --cpus-per-worker 4 --loader-processes 3 "
        f"--precision {precision} --micro-batches 1 --batch-norm local"
    ) in "".join(capsys.readouterr())
    for gpus[:] in ([T4], []):  # Once all has finished, it needs none.
        assert main(f"{command} --methods naive equal".split()) == 0
    assert {json.loads(file.read_text())["precision"] for file in tmp_path.glob("runs/*/config.json")} == {precision}
    assert gb.load_run(tmp_path / "runs/equal-s0").scores["test"] > 0.6


@pytest.mark.parametrize("job", ["train", "tune"])
def test_too_few_gpus_are_one_line(job, data, gpus, tmp_path, capsys):
    assert main(f"{job} features --data {data} --out {tmp_path} --gpus 8".split()) == 1
    assert "--gpus 8 needs 8 GPUs, and PyTorch finds 1 on this machine; use --gpus 1" in capsys.readouterr().err


@pytest.mark.release
def test_an_autoscaler_adds_the_first_gpu_node_whose_device_is_then_read(data, tmp_path):
    """The simulated node has a GPU only for Ray, so this ends with the message for a missing driver."""
    if torch.cuda.is_available():
        pytest.skip("the simulated node would find the GPU of this machine")
    command = [sys.executable, "-m", "gblend", *f"train features --data {data} --out {tmp_path} --gpus 1".split()]
    command += ["--accelerator-type", "L4"]
    with growing_cluster() as cluster:
        done = subprocess.run(command, env=cluster.environment, capture_output=True, text=True, check=False)
        assert cluster.added() == [("gpu", 1)]
    assert "PyTorch finds no GPU on 1 of the 1 nodes" in done.stderr
