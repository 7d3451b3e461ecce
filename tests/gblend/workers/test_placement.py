"""Clusters without room for probe groups are refused with the hint, and runs leave memory for their clips."""

import pytest

from gblend.config import ComputeConfig, TrainConfig
from gblend.methods import RunSpec
from gblend.runs.plan import Plan, PlannedRun
from gblend.workers.local_worker import worker_environment
from gblend.workers.placement import (
    DRIVER_NODE,
    clips_in_memory_text,
    fitting_runs,
    require_gpu_limit,
    require_group_beside,
    require_torch_ingest,
    runs_at_once,
    runs_on_added_nodes,
)


def test_probe_groups_are_refused_if_ray_data_reads_the_clips():
    require_torch_ingest(ComputeConfig())
    with pytest.raises(ValueError, match=r"--ingest ray .*; use --ingest torch, or --blend\.probes shared"):
        require_torch_ingest(ComputeConfig(ingest="ray"))


@pytest.mark.parametrize(
    ("nodes", "compute", "message"),
    [
        ([{"CPU": 4.0}], {"workers": 2}, None),
        ([{"CPU": 3.0}], {"workers": 2}, "a group of 2 workers .* room for 4 workers of 1 CPU; .* room for 3: use"),
        ([{"CPU": 0.8}] * 4, {"workers": 2}, r"room for 4 workers of 1 CPU; the cluster has room for 0"),
        ([{"CPU": 1.0}], {"workers": 5, "cpus_per_worker": 0.1}, None),
        (
            [{"CPU": 8.0, "GPU": 1.0}, {"CPU": 8.0}],
            {"workers": 1, "gpus_per_worker": 1.0},
            "1 CPU and 1 GPU; .* for 1:",
        ),
        ([{"CPU": 8.0, "GPU": 1.0}] * 2, {"workers": 1, "gpus_per_worker": 1.0}, None),
    ],
)
def test_probe_group_must_fit_beside_the_workers_of_the_run(nodes, compute, message):
    if message is None:
        require_group_beside(nodes, ComputeConfig(**compute))
    else:
        with pytest.raises(ValueError, match=message):
            require_group_beside(nodes, ComputeConfig(**compute))


def test_no_worker_gets_parts_of_two_gpus(monkeypatch):
    """Two GPUs have room for four workers of 0.4, although five times 0.4 is 2."""
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "3,7")
    compute = ComputeConfig(gpus_per_worker=0.4)
    assert fitting_runs([{"CPU": 8.0, "GPU": 2.0}], compute, memory_bytes=0) == 4
    gpus = [worker_environment(worker, compute)["CUDA_VISIBLE_DEVICES"] for worker in range(4)]
    assert gpus == ["3", "3", "7", "7"]


@pytest.mark.parametrize(
    ("clips_gib", "compute", "runs", "text"),
    [
        (0.0, {}, 8, None),
        (2.0, {}, 6, "the clips take up to 2.0 GiB of memory, which all runs share"),
        (5.0, {}, 8, "would take 5.0 GiB of memory, and the limit is 4.0: they are decoded again in every epoch"),
        (5.0, {"memory_gib": 5.0}, 3, "take up to 5.0 GiB"),
        (2.0, {"memory_gib": 0.0}, 8, None),
    ],
)
def test_runs_leave_memory_for_the_clips_that_they_share(clips_gib, compute, runs, text):
    node, config = {"CPU": 20.0, "memory": 8.0 * 2**30}, ComputeConfig(**compute)
    plan = Plan(
        data="",
        config=TrainConfig(name="test"),
        runs=tuple(PlannedRun(spec=RunSpec(method="equal", seed=seed), directory="") for seed in range(20)),
        memory_bytes=2**30,
        clips_bytes=int(clips_gib * 2**30),
    )
    assert runs_at_once([node], config, [plan])[0] == runs
    line = clips_in_memory_text([node], config, [plan])
    assert line is None if text is None else text in line


@pytest.mark.parametrize(
    ("compute", "memory_gb", "runs"),
    [
        ({"workers": 2}, 3.8, 1),  # A run takes 2 x 0.5 GB for its workers, and 0.94 GB for Ray Train.
        ({"workers": 2}, 3.9, 2),
        ({"workers": 2}, 64.0, 6),
        ({"workers": 2, "parallel_runs": 3}, 3.8, 3),
        ({}, 3.8, 7),
    ],
)
def test_the_processes_of_ray_train_count_for_each_run(compute, memory_gb, runs):
    planned = tuple(PlannedRun(spec=RunSpec(method="equal", seed=seed), directory="") for seed in range(20))
    plan = Plan(data="", config=TrainConfig(name="test"), runs=planned, memory_bytes=500_000_000)
    node = {"CPU": 12.0, "memory": memory_gb * 1e9, DRIVER_NODE: 1.0}
    assert runs_at_once([node], ComputeConfig(**compute), [plan])[0] == runs


def test_a_head_node_without_workers_keeps_no_clips():
    planned = tuple(PlannedRun(spec=RunSpec(method="equal", seed=seed), directory="") for seed in range(20))
    plan = Plan(data="", config=TrainConfig(name="test"), runs=planned, memory_bytes=0, clips_bytes=6 * 10**9)
    nodes = [{"CPU": 0.0, "memory": 5.6e9, DRIVER_NODE: 1.0}, {"CPU": 8.0, "memory": 90e9}]
    assert runs_at_once(nodes, ComputeConfig(workers=2, memory_gib=32.0), [plan])[0] == 4


EIGHT_GPUS = {"workers": 8, "gpus_per_worker": 1.0}


@pytest.mark.parametrize(
    ("nodes", "compute", "gpus", "runs"),
    [
        ([{"CPU": 0.0, "memory": 1e9}], {}, None, 4),
        ([{"CPU": 2.0, "memory": 8e9}], {}, 0.0, 4),
        ([{"CPU": 2.0, "memory": 3e9}], {}, None, 0),  # The second worker would land on this node.
        ([{"CPU": 2.0, "memory": 8e9}], {"parallel_runs": 1}, None, 0),
        ([], EIGHT_GPUS, None, 4),
        ([{"CPU": 0.0, "memory": 2e9, DRIVER_NODE: 1.0}], EIGHT_GPUS, None, 2),
        ([], EIGHT_GPUS, 20.0, 2),
        ([], {"gpus_per_worker": 0.5}, 1.0, 2),
    ],
)
def test_an_autoscaler_is_asked_for_the_runs_that_memory_and_its_limit_allow(nodes, compute, gpus, runs):
    plan = Plan(data="", config=TrainConfig(name="test"), runs=(), memory_bytes=2_000_000_000)
    assert runs_on_added_nodes(nodes, ComputeConfig(**compute), [plan], wanted=4, gpus=gpus) == runs


@pytest.mark.parametrize(
    ("compute", "gpus"),
    [(EIGHT_GPUS, 8.0), (EIGHT_GPUS, None), ({**EIGHT_GPUS, "min_workers": 4}, 4.0), ({"workers": 8}, 0.0)],
)
def test_the_limit_of_an_autoscaler_refuses_no_run_that_may_fit(compute, gpus):
    assert require_gpu_limit(gpus, ComputeConfig(**compute)) is None
