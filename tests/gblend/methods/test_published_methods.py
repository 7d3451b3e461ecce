"""The five methods of ``examples/methods``, which use the hooks as a researcher would."""

import ast
import subprocess
import sys
from pathlib import Path

import pytest
import torch

import gblend as gb
from examples.methods.mla import Turns
from tests.support.example_methods import CONFIG, EXACT, KILLED, METHODS, train
from tests.support.feature_tables import noisy_vectors, write_features
from tests.support.interrupted_runs import assert_same_run
from tests.support.paths import ROOT
from tests.support.trained_runs import history_of, parameters

FILES = sorted((ROOT / "examples" / "methods").glob("*.py"))


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    """Three classes. The modality b is weaker."""
    noise = torch.randn(240, 8, generator=torch.Generator().manual_seed(0)).numpy()
    features = {"a": noisy_vectors(8, seed=0), "b": noisy_vectors(8, seed=1) + 8 * noise}
    return write_features(tmp_path_factory.mktemp("features"), features).path


@pytest.fixture(scope="module")
def alone(data, tmp_path_factory):
    out = tmp_path_factory.mktemp("alone")
    for name in METHODS:
        train(name, data, out)
    return out


def assert_equal_but_for_rounding(run, expected):
    """About 60 steps each add a relative error of some 1e-7, and training may magnify it a hundred times."""
    torch.testing.assert_close(parameters(run), parameters(expected), rtol=0, atol=1e-3)


@pytest.mark.parametrize("file", FILES, ids=lambda file: file.stem)
def test_each_is_short_and_uses_documented_names(file):
    assert len(FILES) == len(METHODS)
    assert len(file.read_text().splitlines()) <= 65
    nodes = list(ast.walk(ast.parse(file.read_text())))
    assert not any(isinstance(node, ast.ImportFrom) and node.module.startswith("gblend") for node in nodes)
    attributes = [node for node in nodes if isinstance(node, ast.Attribute)]
    assert {node.attr for node in attributes if getattr(node.value, "id", "") == "gb"} <= set(gb.__all__)
    assert not [node.attr for node in attributes if node.attr.startswith("_") and node.attr != "__init__"]


@pytest.mark.release
def test_each_learns_in_a_comparison_and_has_the_same_bits_after_a_kill(data, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    compute = gb.ComputeConfig(checkpoint_every=3)
    killed = gb.compare(data, CONFIG, methods=KILLED, seeds=[0], out="killed", compute=compute)
    assert len(list(tmp_path.glob("*.killed"))) == len(METHODS)
    whole = gb.compare(data, CONFIG, methods=KILLED, seeds=[0], out="whole", compute=compute)
    for run, expected in zip(killed.runs, whole.runs, strict=True):
        assert_same_run(Path(run.path), Path(expected.path))
        assert run.scores["test"] > 0.5, run.method  # Guessing has 0.33, and logistic regression 0.75.
    first_figure = str(whole).partition("guessing")[0]
    assert all(type(method).__name__ in first_figure for method in KILLED)


@pytest.mark.release
def test_two_workers_give_the_same_parameters(data, alone, tmp_path):
    command = [sys.executable, "-m", "tests.support.example_methods"]
    workers = [subprocess.Popen([*command, str(rank), data, tmp_path], cwd=ROOT) for rank in range(2)]
    try:
        assert [worker.wait(600) for worker in workers] == [0, 0]
    finally:
        for worker in workers:
            worker.kill()
    for name in METHODS:
        assert_equal_but_for_rounding(tmp_path / name, alone / name)


@pytest.mark.parametrize("name", METHODS)
def test_micro_batches_give_the_same_parameters_or_are_refused(name, data, alone, tmp_path):
    config = EXACT.with_settings({"micro_batches": 3})
    if name in ("Pmr", "Mla", "Opm"):
        with pytest.raises(gb.InputError, match=r"mean over the whole batch .* set micro_batches to 1"):
            train(name, data, tmp_path, config)
    else:
        train(name, data, tmp_path, config)
        assert_equal_but_for_rounding(tmp_path / name, alone / name)


def test_each_acts_on_the_modality_that_its_paper_says(alone):
    last = {name: history_of(alone / name)[-1] for name in METHODS}
    assert last["Pmr"].values["prototype_weight/b"] > 0.1 > last["Pmr"].values["prototype_weight/a"]
    assert last["Opm"].values["drop_rate/a"] > 0.4 > last["Opm"].values["drop_rate/b"]
    assert last["Resample"].values["contribution/a"] > last["Resample"].values["contribution/b"]
    assert 0 < last["Relearn"].values["strength/b"] < 1
    assert last["Relearn"].weights == {"fused": 1.0}
    assert last["Mla"].weights == {"a": 0.5, "b": 0.5, "fused": 0.0}


def test_mla_predicts_by_entropy_with_one_head_after_loading(alone):
    run = gb.load_run(alone / "Mla")
    assert run.to_json()["predict_by"] == "fused"
    stored = parameters(alone / "Mla")
    assert torch.equal(stored["heads.a.weight"], stored["heads.b.weight"])
    outputs = gb.load_network(run.path).network({"a": torch.randn(5, 8), "b": torch.randn(5, 8)})
    weights = torch.stack([-torch.distributions.Categorical(logits=outputs[m]).entropy() for m in "ab"]).softmax(dim=0)
    torch.testing.assert_close(
        outputs["fused"], weights[0, :, None] * outputs["a"] + weights[1, :, None] * outputs["b"]
    )


def test_the_shared_head_of_mla_keeps_the_length_of_its_gradient():
    hook, generator = Turns(("a", "b"), torch.nn.Linear(4, 3)), torch.Generator().manual_seed(0)
    for _ in range(200):
        hook.head.weight.grad, hook.mean = torch.ones(3, 4), torch.randn(4, generator=generator)
        hook.after_backward(None, None, None)
    assert hook.head.weight.grad.norm() == pytest.approx(12**0.5, rel=1e-5)


@pytest.mark.in_process
def test_opm_and_pmr_are_naive_training_outside_their_batches_and_epochs(data, tmp_path):
    gb.fit(data, EXACT, method="naive", out=tmp_path / "naive")
    for at, method in enumerate(["opm:Opm(warmup_epochs=0,batch_fraction=0)", "pmr:Pmr(last_epoch=-1)"]):
        gb.fit(data, EXACT, method=f"examples.methods.{method}", out=tmp_path / str(at))
        assert_equal_but_for_rounding(tmp_path / str(at), tmp_path / "naive")
