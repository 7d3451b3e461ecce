"""What the check of a node notices, and what it lets pass. Here, the files change between the driver and the node."""

import shutil
import socket
import sys
from types import SimpleNamespace

import numpy as np
import pytest

import gblend as gb
from gblend.data.choose_window import Views
from gblend.pipelines.node_expectations import expect_packages
from gblend.process.node_check import find_mismatch
from gblend.workers.evaluate_run import EvaluationTask
from gblend.workers.process_group import interface_of
from gblend.workers.task_expectations import expect_dataset, expect_inputs, expect_models
from gblend.workers.task_inputs import TaskInputs

CODE = "def make(channels):\n    return 1\n\nraise SystemExit('the check must not run this')\n"


def write_data(root, *, seed=0):
    shutil.rmtree(root / "data", ignore_errors=True)
    features = {"a": np.random.default_rng(seed).normal(size=(30, 4)), "unread": np.ones((30, 4))}
    gb.Dataset.from_arrays(features, np.arange(30) % 2, out=root / "data")


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (write_data, None),
        (lambda root: (root / "data/train/00000/unread.arrow").unlink(), None),
        (lambda root: (root / "on_node.py").write_text(f"# A comment.\n{CODE}UNUSED = 1\n"), None),
        (lambda root: write_data(root, seed=1), "differs from the driver in the dataset"),
        (lambda root: (root / "data/train/00000/a.arrow").write_bytes(b"half"), "in the dataset"),
        (lambda root: (root / "data/dataset.json").unlink(), "does not find the dataset"),
        (lambda root: (root / "weights.pt").unlink(), "does not find the weights"),
        (lambda root: (root / "weights.pt").write_bytes(b"old"), "in the weights"),
        (lambda root: (root / "on_node.py").write_text(CODE.replace("1", "2")), "in the code of on_node:make"),
        (lambda root: (root / "on_node.py").unlink(), "does not find the code"),
    ],
)
@pytest.mark.guarantee("same-nodes")
def test_a_node_must_have_what_a_run_reads(change, expected, tmp_path, monkeypatch):
    monkeypatch.setattr("gblend.process.node_check._met", set())  # As in a new worker.
    write_data(tmp_path)
    (tmp_path / "weights.pt").write_bytes(b"new")
    (tmp_path / "on_node.py").write_text(CODE)
    monkeypatch.syspath_prepend(tmp_path)
    model = {"model.visual_weights": f"{tmp_path}/weights.pt", "model.encoders.other": {"a": "on_node:make"}}
    config = gb.recipes.features().with_settings({"modalities": ["a"], **model})
    expectations = expect_inputs(TaskInputs(data=f"{tmp_path}/data", config=config), {})
    change(tmp_path)
    mismatch = find_mismatch(expectations)
    assert mismatch is None if expected is None else expected in mismatch and socket.gethostname() in mismatch


def test_a_dataset_that_changes_for_all_nodes_during_a_job_is_no_mismatch(tmp_path):
    known = {}
    for seed in range(2):
        write_data(tmp_path, seed=seed)
        expectations = expect_dataset(f"{tmp_path}/data", (), known)
    assert find_mismatch(expectations) is None


def test_a_package_may_be_another_build_of_the_same_version(tmp_path, monkeypatch):
    (tmp_path / "needed.py").touch()
    (metadata := tmp_path / "needed-0.dist-info/METADATA").parent.mkdir()
    monkeypatch.syspath_prepend(tmp_path)
    metadata.write_text("Name: needed\nVersion: 2.1+cpu\n")
    expectations = expect_packages(["needed"])
    metadata.write_text("Name: needed\nVersion: 2.0+cpu\n")
    assert "the package needed: it has version 2.0, and the driver version 2.1" in find_mismatch(expectations)
    metadata.write_text("Name: needed\nVersion: 2.1+cu130\n")
    assert find_mismatch(expectations) is None


def test_gloo_gets_an_interface_only_if_one_has_the_address():
    assert (interface_of("127.0.0.1"), interface_of("203.0.113.77")) == (socket.if_indextoname(1), None)


@pytest.mark.in_process
def test_an_evaluation_needs_the_method_of_its_run_and_no_unread_modality(tmp_path, monkeypatch):
    write_data(tmp_path)
    (module := tmp_path / "scored_lab.py").write_text(
        "import gblend\nclass Mine(gblend.Method):\n    min_modalities = 1\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    config = gb.recipes.features().with_settings({"modalities": ["a"], "epochs": 1, "min_epoch_steps": 0})
    run = gb.fit(tmp_path / "data", config, method="scored_lab:Mine", out=tmp_path / "run")
    expectations = expect_inputs(
        EvaluationTask(run=run.path, data=f"{tmp_path}/data", split="train", views=Views()).inputs, {}
    )
    (tmp_path / "data/train/00000/unread.arrow").unlink()
    module.write_text(f"{module.read_text()}    heads = 'fused'\n")
    assert "in the code of scored_lab:Mine" in find_mismatch(expectations)


def test_a_helper_package_may_be_a_checkout_for_the_driver_and_installed_on_the_node(tmp_path, monkeypatch):
    (tmp_path / "uses_helper.py").write_text("from node_helper import WIDTH\ndef make(channels):\n    return WIDTH\n")
    (tmp_path / "node_helper.py").write_text("WIDTH = 1\n")
    monkeypatch.syspath_prepend(tmp_path)
    expectations = expect_models(["uses_helper:make"])
    assert "node_helper" not in sys.modules  # As in a new worker.
    (installed := tmp_path / "site-packages/node_helper.py").parent.mkdir()
    installed.write_text("WIDTH = 2\n")
    monkeypatch.syspath_prepend(installed.parent)
    assert "in the code of uses_helper:make" in find_mismatch(expectations)
    installed.write_text("WIDTH = 1\n")
    assert find_mismatch(expectations) is None


def test_gloo_gets_no_interface_whose_first_address_is_another(monkeypatch):
    own = [SimpleNamespace(family=socket.AF_INET, address=each) for each in ("127.0.0.1", "127.0.0.5")]
    monkeypatch.setattr("psutil.net_if_addrs", lambda: {"lo": own})
    assert (interface_of("127.0.0.1"), interface_of("127.0.0.5")) == ("lo", None)
