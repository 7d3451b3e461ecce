"""A job counts only what its workers can have: not its entrypoint's reservation, other GPUs, or CPUs over a limit."""

import json
import threading
from functools import partial
from unittest.mock import Mock

import numpy as np
import pytest
import ray
from ray.runtime_context import RuntimeContext

import gblend as gb
from gblend.api.settings.gpus import with_gpu_resources
from gblend.config import ComputeConfig, TrainConfig
from gblend.errors import InputError
from gblend.jobs.cli import main
from gblend.methods import RunSpec
from gblend.pipelines.ray_rows import actor_pool, count_cpus, cpu_nodes_only, take_results
from gblend.process.logs import handle_log
from gblend.process.machine_limits import count_cores, limit_cpus
from gblend.process.reservation import Reservation
from gblend.runs.plan import Plan, PlannedRun
from gblend.workers.actor_pool import find_gpu_places, spread_rows
from gblend.workers.resources import (
    cluster_nodes,
    count_runs_at_once,
    free_nodes,
    most_gpus,
    most_workers,
    require_room,
    wait_text,
)
from tests.support.media import ordinary_clip

NODES = {
    "a": {"CPU": 4.0, "GPU": 2.0, "accelerator_type:T4": 1.0},
    "b": {"CPU": 8.0, "GPU": 1.0, "accelerator_type:A100": 1.0},
}


@pytest.fixture
def hold(monkeypatch):
    """Let Ray describe `NODES`. The function makes the entrypoint hold some resources of the first."""
    free = {"CPU": 12.0, "GPU": 3.0}
    monkeypatch.setattr(ray, "is_initialized", lambda: True)
    monkeypatch.setattr(ray.util, "get_current_placement_group", lambda: None)
    monkeypatch.setenv("RAY_ADDRESS", "head:6379")
    monkeypatch.setattr(ray, "nodes", lambda: [{"NodeID": k, "Alive": True, "Resources": v} for k, v in NODES.items()])
    monkeypatch.setattr(ray, "cluster_resources", lambda: {"CPU": 12.0, "GPU": 3.0})
    monkeypatch.setattr(RuntimeContext, "get_node_id", lambda _: "a node whose memory is no limit")
    monkeypatch.setattr(ray, "available_resources", lambda: free)

    def hold(**amounts: float) -> None:
        free.update({name: free[name] - amount for name, amount in amounts.items()})
        monkeypatch.setattr("gblend.process.reservation._own", Reservation(node_id="a", amounts=amounts))

    return hold


def test_the_reservation_is_taken_once_and_from_its_own_node(hold):
    hold(CPU=3.0)
    assert [node["CPU"] for node in cluster_nodes()] == [node["CPU"] for node in free_nodes()] == [1.0, 8.0]
    assert count_cpus(0.0) == 9
    require_room(ComputeConfig(workers=9), spread=False)
    with pytest.raises(InputError, match=r"room for 9; .* entrypoint holds another 3 CPU \(--entrypoint-num-cpus\)$"):
        require_room(ComputeConfig(workers=10), spread=False)


def test_a_gpu_of_the_entrypoint_is_none_for_workers(hold):
    hold(GPU=1.0)
    with pytest.raises(InputError, match=r"needs 3 GPUs, and the cluster has 2; .*--entrypoint-num-gpus.*use --gpus 2"):
        with_gpu_resources(ComputeConfig(gpus=3, gpus_per_worker=1.0))


def test_ray_data_does_not_wait_if_the_entrypoint_holds_all_cpus(hold):
    hold(CPU=12.0)
    with pytest.raises(InputError, match=r"needs 1 CPU, and the cluster has 0 for workers; this job's entrypoint"):
        next(take_results(Mock(spec=ray.data.Dataset), steps=[("CPU", None)]))


def test_a_wait_for_workers_names_what_is_missing(hold):
    hold(CPU=1.0)
    assert "other jobs use the cluster (11 of 11 CPUs are free); this job's" in wait_text(ComputeConfig(workers=2))
    lost_node = wait_text(ComputeConfig(workers=2, gpus_per_worker=1.0, accelerator_type="A100"))
    assert "needs 2 with 1 CPU and 1 GPU (A100) each; the cluster has room for 1, so add a node" in lost_node
    assert wait_text(ComputeConfig(workers=4), 1, 2).startswith(
        "no workers yet for 1 of 3 parallel runs: a run needs 4 with 1 CPU each; the cluster has room for 11, so add"
    )


@pytest.fixture
def autoscaler(hold, monkeypatch, tmp_path):
    """Let the cluster be one of ``ray up`` that may grow to four nodes of one GPU."""
    types = {"head": {"resources": {}}, "gpu": {"resources": {"CPU": 8, "GPU": 1}, "max_workers": 4}}
    cluster = {"head_node_type": "head", "available_node_types": types}
    (tmp_path / "ray_bootstrap_config.yaml").write_text(json.dumps(cluster))
    monkeypatch.setenv("HOME", str(tmp_path))
    hold()


def test_more_gpus_than_an_autoscaler_may_add_are_refused_before_it_starts_a_node(autoscaler):
    require_room(with_gpu_resources(ComputeConfig(gpus=4, workers=4, gpus_per_worker=1.0)), spread=False)
    too_many = ComputeConfig(gpus=8, workers=8, gpus_per_worker=1.0)
    for check in (with_gpu_resources, partial(require_room, spread=False)):
        with pytest.raises(
            InputError, match="needs 8 GPUs, and the autoscaler may grow the cluster to 4; use --gpus 4"
        ):
            check(too_many)


@pytest.mark.parametrize(
    ("compute", "most"),
    [
        ({"workers": 8, "min_workers": 2, "gpus_per_worker": 1.0}, 4),
        ({"workers": 8, "min_workers": 4, "gpus_per_worker": 1.0}, 4),
        ({"workers": 40, "min_workers": 2, "cpus_per_worker": 3.0}, 8),
        ({"workers": 4, "min_workers": 2, "gpus_per_worker": 1.0}, 4),
        ({"workers": 40, "cpus_per_worker": 3.0}, 40),
        ({"workers": 4, "min_workers": 2, "gpus_per_worker": 1.0, "accelerator_type": "T4"}, 2),  # They have joined.
    ],
)
def test_an_elastic_run_asks_for_no_more_workers_than_an_autoscaler_may_add(
    autoscaler, tmp_path, caplog, compute, most
):
    compute = ComputeConfig(**compute)
    require_room(compute, spread=False)
    assert most_workers(compute) == most
    assert (f"asks for {most} of its {compute.workers} workers" in caplog.text) == (most < compute.workers)
    (tmp_path / "ray_bootstrap_config.yaml").unlink()  # Nodes may join a fixed cluster at any time.
    assert most_workers(compute) == compute.workers


@pytest.mark.parametrize(
    ("resources", "most_nodes", "gpus"), [({"GPU": 4}, 20, 16), ({"GPU": 4}, 1, 4), ({"CPU": 8}, 20, 3), ({}, 20, None)]
)
def test_the_limit_of_gpus_is_known_only_if_all_node_types_have_resources(
    autoscaler, tmp_path, resources, most_nodes, gpus
):
    """Three GPUs have joined already."""
    types = {"head": {"resources": {}}, "node": {"resources": resources, "max_workers": 4}}
    cluster = {"head_node_type": "head", "available_node_types": types, "max_workers": most_nodes}
    (tmp_path / "ray_bootstrap_config.yaml").write_text(json.dumps(cluster))
    assert most_gpus() == gpus


@pytest.mark.parametrize(("requested", "growing", "fixed"), [(None, 3, 3), (1, 3, 3), (5, 5, 3), (9, 6, 3)])
def test_requested_runs_only_raise_the_number_of_parallel_runs(autoscaler, tmp_path, requested, growing, fixed):
    runs = tuple(PlannedRun(spec=RunSpec(method="equal", seed=seed), directory="") for seed in range(6))
    plans = [Plan(data="", config=TrainConfig(name="test"), runs=runs)]
    count = partial(count_runs_at_once, free_nodes(), ComputeConfig(workers=4), plans, requested_runs=requested)
    assert count()[0] == growing
    (tmp_path / "ray_bootstrap_config.yaml").unlink()
    assert count()[0] == fixed


@pytest.mark.parametrize(("kind", "cpus"), [(None, 2.0), ("T4", 2.0), ("A100", 8.0)])
def test_gpus_chooses_for_the_nodes_of_the_accelerator_type(hold, kind, cpus):
    compute = ComputeConfig(gpus=1, workers=1, gpus_per_worker=1.0, accelerator_type=kind)
    assert with_gpu_resources(compute).cpus_per_worker == cpus


def test_an_accelerator_type_that_the_cluster_lacks_is_refused(hold):
    unknown = ComputeConfig(gpus=1, gpus_per_worker=1.0, accelerator_type="a100")
    with pytest.raises(InputError, match=r"--accelerator-type a100: no node .*; use one of A100, T4"):
        with_gpu_resources(unknown)
    with pytest.raises(InputError, match="use one of A100, T4"):
        require_room(unknown, spread=False)
    with pytest.raises(InputError, match="needs 2 GPUs, and the cluster has 1 of type A100"):
        with_gpu_resources(ComputeConfig(gpus=2, gpus_per_worker=1.0, accelerator_type="A100"))


@pytest.mark.parametrize(
    ("flags", "error"),
    [("", "use it with gpus"), ("--gpus 1", "no node of a Ray cluster"), ("--gpus-per-worker 1", "no node of a Ray")],
)
def test_an_accelerator_type_is_never_ignored(flags, error, tmp_path, capsys):
    gb.Dataset.from_arrays({"a": np.eye(30)}, np.arange(30) % 2, out=tmp_path / "data")
    line = f"train features --data {tmp_path}/data --out {tmp_path}/run --accelerator-type L4 {flags}"
    assert main(line.split()) in (1, 2)
    assert error in " ".join(capsys.readouterr().err.split())


def test_the_limit_of_cpus_holds_on_this_machine_and_on_a_cluster(hold, monkeypatch):
    monkeypatch.setattr("gblend.pipelines.ray_rows._skip_restart_warning", lambda: None)
    with limit_cpus(1):
        assert count_cores() == 1
    with limit_cpus(5):
        pool = actor_pool(12, most=100)
        assert (count_cpus(0.0), pool.initial_size, pool.max_size) == (5, 5, 5)
    assert count_cpus(0.0) == 12
    with pytest.raises(InputError, match="max_cpus must be a whole number of at least 1, got 0"), limit_cpus(0):
        pass


@pytest.mark.release
def test_preprocess_leaves_the_cpus_above_its_limit_free(ray_session, tmp_path):
    for name in "abcdef":
        ordinary_clip(tmp_path / "videos" / "train" / name / f"{name}.mp4")
    clips, done, free = gb.Manifest.from_folder(tmp_path / "videos", val=0.0), threading.Event(), set()

    def watch() -> None:
        while not done.wait(0.01):
            free.add(ray.available_resources().get("CPU", 0.0))

    (watcher := threading.Thread(target=watch)).start()
    try:
        gb.preprocess(clips, out=tmp_path / "data", modalities=["rgb"], clips_per_shard=1, max_cpus=1)
    finally:
        done.set()
        watcher.join()
    assert min(free) == 1.0


@pytest.mark.parametrize(
    ("version", "kind", "grows", "warnings"),
    [("2.60.0", "T4", True, 1), ("2.61.0", "T4", True, 0), ("2.60.0", None, True, 0), ("2.60.0", "T4", False, 0)],
)
def test_a_ray_that_may_start_other_gpus_gets_a_warning(hold, monkeypatch, lines, version, kind, grows, warnings):
    monkeypatch.setattr(ray, "__version__", version)
    monkeypatch.setenv("KUBERAY_GEN_RAY_START_CMD", "ray start --head --no-monitor" if grows else "")
    find_gpu_places({"GPU": 1.0}, kind, most=9, is_required=True)
    assert ["other GPUs than --accelerator-type T4" in line for line in lines] == [True] * warnings


@pytest.mark.parametrize(("amounts", "flag"), [({"GPU": 2.0}, "gpus"), ({"CPU": 4.0}, "cpus")])
def test_an_actor_without_room_beside_the_entrypoint_names_its_flag(hold, amounts, flag):
    hold(**amounts)
    with pytest.raises(InputError, match=rf"left for a worker; .*--entrypoint-num-{flag}\); reserve less"):
        find_gpu_places({"GPU": 1.0, "CPU": 1.0}, "T4", most=9, is_required=True)


def test_actors_that_use_cpus_because_the_entrypoint_holds_all_gpus_warn(ray_session, monkeypatch, lines):
    class Copy:
        def __call__(self, row):
            return row

    monkeypatch.setattr("gblend.process.reservation._own", Reservation(amounts={"GPU": 1.0}))
    assert [row["at"] for row in spread_rows([{"at": 7}], Copy, lambda *_: (), device="auto")] == [7]
    assert "so they use CPUs; this job's entrypoint holds another 1 GPU (--entrypoint-num-gpus)" in lines[0]


def label_as_gpu_nodes(monkeypatch, names: str) -> None:
    nodes = [{**node, "Labels": {"gblend-gpu": "yes"} if node["NodeID"] in names else {}} for node in ray.nodes()]
    monkeypatch.setattr(ray, "nodes", lambda: nodes)


def test_gpu_nodes_take_cpu_tasks_if_the_entrypoint_holds_all_other_cpus(hold, monkeypatch):
    label_as_gpu_nodes(monkeypatch, "b")
    assert cpu_nodes_only() == {"gblend-gpu": "!yes"}
    hold(CPU=4.0)
    assert cpu_nodes_only() == {}


def test_a_wait_on_kubernetes_beside_free_cpus_of_gpu_nodes_names_their_label(hold, monkeypatch):
    label_as_gpu_nodes(monkeypatch, "ab")
    monkeypatch.setenv("KUBERAY_GEN_RAY_START_CMD", "ray start --head --no-monitor")
    monkeypatch.setattr("gblend.pipelines.ray_rows.FIRST_LINE_S", 0.0)
    logged = threading.Event()
    lines = []

    def wait(**_):
        assert logged.wait(10)
        yield from ()

    dataset = Mock(spec=ray.data.Dataset, iter_batches=wait)
    with handle_log(lambda record: (lines.append(record.getMessage()), logged.set())):
        list(take_results(dataset, steps=[("CPU", None)], cpu_selector=cpu_nodes_only()))
    assert lines[0].startswith("waiting for a CPU on a node without the label gblend-gpu: the cluster has none")
    assert "needs a worker group without that label" in lines[0]
