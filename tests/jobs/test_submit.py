"""The README's way onto a cluster: `ray start` of a head and of a second node, and `ray job submit`, each a process of
its own.
"""

import json
import re
import sys
from pathlib import Path

import pytest

from gblend.jobs.manifest import manifest
from gblend.pipelines.sources.build import ManifestPaths
from tests.support.media import ordinary_clip

WHERE = """
import json, os, runpy, sys, time, urllib.request, ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy
from gblend.workers.session import connect

dashboard = sys.argv.pop(1)

def where():
    from gblend import schemas
    return [os.getcwd(), schemas.__file__]

with connect():
    while len(nodes := [node["NodeID"] for node in ray.nodes() if node["Alive"]]) < 2:
        time.sleep(0.2)
    on = [NodeAffinitySchedulingStrategy(node, soft=False) for node in nodes]
    print(json.dumps([where(), *ray.get([ray.remote(where).options(scheduling_strategy=s).remote() for s in on])]))
    try:
        runpy.run_module("gblend.jobs.preprocess", run_name="__main__")
    finally:
        # Ray sends the steps to the dashboard in the background: those of a job that ends at once can be lost.
        steps, deadline = [], time.monotonic() + 60
        while "write_shard" not in str(steps) and time.monotonic() < deadline:
            time.sleep(0.2)
            request = urllib.request.Request(dashboard + ray.get_runtime_context().get_job_id())
            request.add_header("Authorization", f"Bearer {os.environ['RAY_AUTH_TOKEN']}")
            with urllib.request.urlopen(request, timeout=60) as response:
                # A step has this key from its registration on, but "name" only after the first update of its metrics.
                steps = [step["operator"] for each in json.load(response)["datasets"] for step in each["operators"]]
        print("steps:", json.dumps(steps))
"""
"""Prints the working directory and where `schemas` comes from, of the driver and of a task on each of two nodes. Then
it is `python -m jobs.preprocess`, and prints the steps that the dashboard shows of it.
"""


@pytest.fixture(scope="module")
def root(tmp_path_factory) -> Path:
    return tmp_path_factory.mktemp("submitted")


@pytest.fixture(scope="module")
def preprocessed(job_server, root) -> str:
    """What a submitted job prints that makes a dataset."""
    for split, count in (("train", 6), ("val", 1), ("test", 1)):
        for label in ("a", "b"):
            for number in range(count):
                # Equal files would be one group, which leaves no holdout set.
                ordinary_clip(root / "videos" / split / label / f"{number}.mp4", hz=440.0 + 50 * number)
    clips = manifest["folder"](flags=ManifestPaths(videos=str(root / "videos"), out=str(root / "clips.parquet"))).path
    line = f"--manifest {clips} --videos {root}/videos --out {root}/data --modalities rgb logmel --rgb.short-side-px 36"
    ended = job_server.ended("-c", WHERE, f"{job_server.address}/api/data/datasets/", *line.split())
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


@pytest.mark.slow
def test_driver_and_workers_of_both_nodes_import_the_packages_that_were_uploaded(preprocessed):
    # The packages are also installed in the interpreter that runs the job, so that it works proves nothing.
    places = json.loads(next(line for line in preprocessed.splitlines() if line.startswith("[[")))
    assert len(places) == 3
    for directory, file in places:
        assert "working_dir_files" in directory
        assert Path(file) == Path(directory) / "gblend" / "schemas" / "__init__.py"


@pytest.mark.slow
def test_the_dashboard_shows_the_step_that_wrote_the_shards(preprocessed):
    shown = next(line for line in preprocessed.splitlines() if line.startswith("steps: "))
    assert "write_shard" in shown


@pytest.mark.slow
def test_a_relative_output_of_a_submitted_job_is_refused(job_server, preprocessed, root):
    line = f"-m gblend preprocess --manifest {root}/clips.parquet --videos {root}/videos --out data --modalities logmel"
    ended = job_server.ended(*line.split())
    assert ended.returncode == 1
    assert "is in Ray's temporary copy of the working directory" in ended.stdout


@pytest.mark.release
def test_a_job_does_not_wait_for_the_cpu_that_its_entrypoint_holds(job_server, preprocessed, root):
    line = f"-m gblend train demo --data {root}/data --out {root}/run --modalities logmel --workers 2"
    ended = job_server.as_typed("--entrypoint-num-cpus=1", "--working-dir=.", "--", sys.executable, *line.split())
    assert ended.returncode == 1
    assert re.search(r"error: 2 workers .* room for 1; .* entrypoint holds another 1 CPU", ended.stdout)


CONTROLLER = """
import sys, time, ray, ray.train.torch
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy
from gblend.workers.placement import DRIVER_NODE
from gblend.workers.resources import cluster_nodes

def drive(storage):
    ray.train.torch.TorchTrainer(lambda: None, run_config=ray.train.RunConfig(storage_path=storage)).fit()
    job = ray.get_runtime_context().get_job_id()
    actors = [actor for actor in ray._private.state.actors().values() if actor["JobID"] == job]
    (controller,) = [actor["Address"]["NodeID"] for actor in actors if actor["ActorClassName"] == "TrainController"]
    (is_head,) = ["node:__internal_head__" in node for node in cluster_nodes() if DRIVER_NODE in node]
    return controller, is_head

ray.init()
is_second = lambda node: node["Alive"] and "node:__internal_head__" not in node["Resources"]
while not (others := [node["NodeID"] for node in ray.nodes() if is_second(node)]):
    time.sleep(0.2)
there = NodeAffinitySchedulingStrategy(others[0], soft=False)
controller, is_head = ray.get(ray.remote(drive).options(num_cpus=0, scheduling_strategy=there).remote(sys.argv[1]))
print("controller on the second node:", controller == others[0], "head charged:", is_head)
"""
"""A task stands for a driver on the second node, because every driver on one machine connects to the head."""


@pytest.mark.release
def test_the_controllers_memory_is_charged_to_the_worker_node_that_has_the_driver(job_server, tmp_path):
    ended = job_server.ended("-c", CONTROLLER, str(tmp_path))
    assert "controller on the second node: True head charged: False" in ended.stdout, ended.stdout + ended.stderr


LAB_WITH_A_FILE = """
import pathlib, torch
FACTOR = float(pathlib.Path("factor.txt").read_text())
def loss(logits, labels): return FACTOR * torch.nn.functional.cross_entropy(logits, labels, reduction="none")
"""

FIT_ELSEWHERE = """
import os, sys, numpy as np, gblend as gb, lab
os.chdir(sys.argv[1])  # The nodes have this directory too, without the uploaded files.
data = gb.Dataset.from_arrays({"a": np.eye(30)}, np.arange(30) % 2, out="data")
config = gb.recipes.features().with_settings({"epochs": 1, "min_epoch_steps": 0, "loss.callable": lab.loss})
gb.fit(data, config, out="run", compute=gb.ComputeConfig(workers=int(sys.argv[2])))
"""


@pytest.mark.release
@pytest.mark.parametrize("workers", [1, 2])
def test_workers_stay_in_the_uploaded_directory(job_server, tmp_path, workers):
    project = tmp_path / "project"
    project.mkdir()
    (project / "factor.txt").write_text("2")
    (project / "lab.py").write_text(LAB_WITH_A_FILE)
    (project / "main.py").write_text(FIT_ELSEWHERE)
    ended = job_server.ended("main.py", str(tmp_path), str(workers), cwd=project)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert (tmp_path / "run" / "result.json").exists()
