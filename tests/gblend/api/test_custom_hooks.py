"""What a custom hook gets and changes, and how its mistakes reach the user."""

import importlib
import inspect
import json
import logging
import sys
import textwrap
import traceback
from dataclasses import replace
from types import ModuleType

import numpy as np
import pytest
import torch

import gblend as gb
from gblend.config.overrides import check_overrides
from gblend.jobs.cli import main
from tests.support.edited_datasets import stop_after
from tests.support.feature_tables import CLASSES, noisy_vectors, write_features
from tests.support.trained_runs import assert_same_parameters, history_of, parameters

CONFIG = gb.recipes.features().with_settings(
    {
        "epochs": 2,
        "min_epoch_steps": 0,
        "batch_size": 20,
        "model.tensor_width": 16,
        "model.tensor_dropout": (0.0, 0.0),
        "model.fused_dropout": 0.0,
        "optim.name": "sgd",
        "optim.learning_rate": 0.05,
    }
)
HERE = gb.ComputeConfig(in_process=True)

METHOD = """
class Mine(gb.Method):
    def step_hooks(self, model, config, runs):
        return [Hook()]
"""


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    return write_features(tmp_path_factory.mktemp("data"), {name: noisy_vectors(8, seed=ord(name)) for name in "ab"})


@pytest.fixture
def lab(tmp_path, monkeypatch):
    """Writes a module into the current directory, and returns the name of its method."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)

    def write(source, *, name="my_lab", method=METHOD):
        (tmp_path / f"{name}.py").write_text(f"import torch, gblend as gb\n{textwrap.dedent(source)}{method}")
        importlib.invalidate_caches()
        return f"{name}:Mine"

    yield write
    for name in ("my_lab", "my_hooks", "my_constants"):
        sys.modules.pop(name, None)


FAILING = """
class Hook(gb.StepHook):
    def before_step(self, step):
        import numpy
        numpy.zeros(2) + numpy.zeros(3)
"""


def assert_names_the_line(error):
    assert "ValueError: operands could not be broadcast" in str(error)
    assert "my_lab.py, line 6" in str(error)
    assert "numpy.zeros(2) + numpy.zeros(3)" in "".join(traceback.format_exception(error))


def test_an_error_names_the_line_and_has_the_traceback_of_the_worker(data, lab, caplog):
    with pytest.raises(gb.JobError) as raised:
        gb.fit(data, CONFIG, out="run", method=lab(FAILING))
    assert_names_the_line(raised.value)
    assert "operands" not in caplog.text  # The user would read it twice.


@pytest.mark.release
@pytest.mark.parametrize("workers", [1, 2])
def test_so_it_does_on_ray(workers, data, ray_session, tmp_path):
    compute = gb.ComputeConfig(workers=workers, restarts=0)
    with pytest.raises(gb.JobError, match=r"KeyError: 'label' \(raised in .*custom_code.py, line \d+\)") as raised:
        gb.fit(data, CONFIG, out=tmp_path, method="tests.support.custom_code:WrongKey", compute=compute)
    assert 'batch.labels["label"]' in "".join(traceback.format_exception(raised.value))


def test_workers_of_a_private_cluster_listen_on_loopback_alone(data, ray_session, tmp_path):
    compute = gb.ComputeConfig(workers=2, restarts=0)
    config = CONFIG.with_settings({"epochs": 6, "optim.learning_rate": 0.2})
    run = gb.fit(data, config, out=tmp_path, method="tests.support.custom_code:OnlyLoopback", compute=compute)
    assert run.scores["test"] > 0.45


def test_prints_warnings_and_logs_reach_the_caller_with_their_levels(data, lab, capsys, caplog):
    method = lab("""
        import logging, warnings
        class Hook(gb.StepHook):
            def before_epoch(self, epoch):
                print("printed", epoch.number)
                warnings.warn("warned", RuntimeWarning)
                logging.getLogger("mine").error("logged")
                logging.warning("by the root logger")
                logging.getLogger("mine").debug("hidden")
        """)
    with pytest.warns(RuntimeWarning, match="warned"):
        gb.fit(data, CONFIG, out="run", method=method)
    printed = capsys.readouterr()
    assert "printed 0\nprinted 1\n" in printed.out
    assert ("root logger" in caplog.text, "root logger" in printed.err) == (True, False)
    assert {each[1:] for each in caplog.record_tuples if each[0] == "mine"} == {(logging.ERROR, "logged")}


def test_in_process_raises_the_error_itself_and_trains_the_same_model(data, lab):
    with pytest.raises(ValueError, match="operands") as raised:
        gb.fit(data, CONFIG, out="failed", method=lab(FAILING), compute=HERE)
    assert not isinstance(raised.value, gb.GblendError)
    threads, state = torch.get_num_threads(), torch.get_rng_state()
    here, there = gb.fit(data, CONFIG, out="here", compute=HERE), gb.fit(data, CONFIG, out="there")
    assert (torch.get_num_threads(), torch.get_rng_state().tolist()) == (threads, state.tolist())
    assert here.scores == there.scores


def test_a_class_of_a_notebook_trains_in_process_and_an_edit_is_noticed(data, tmp_path, monkeypatch):
    notebook = ModuleType("__main__")
    monkeypatch.setitem(sys.modules, "__main__", notebook)

    def fit(factor):
        cell = f"class Hook(gb.StepHook):\n    def after_forward(self, f): return {factor} * f.losses['a']\n"
        exec(f"import gblend as gb\n{cell}{METHOD}", vars(notebook))
        return gb.fit(data, CONFIG, out=tmp_path, method=notebook.Mine, compute=HERE)

    assert fit(1.0).scores == fit(1.0).scores
    with pytest.raises(gb.InputError, match="Mine was edited"):
        fit(2.0)
    with pytest.raises(gb.InputError, match="in_process=True"):
        gb.fit(data, CONFIG, out=tmp_path / "other", method=notebook.Mine)


def test_an_edit_of_an_imported_module_is_noticed_and_unused_code_is_not(data, lab, tmp_path):
    hook = "class Hook(gb.StepHook):\n    def after_forward(self, f):\n        from my_constants import K\n"
    lab(f"{hook}        return K * f.losses['a']\n", name="my_hooks", method="")
    lab("K = 1.0\n", name="my_constants", method="")
    method = lab("from my_hooks import Hook\n")
    gb.fit(data, CONFIG, out="run", method=method, compute=HERE)
    lab("K = 1.0  # a comment\nOTHER = 5\n", name="my_constants", method="")
    gb.fit(data, CONFIG, out="run", method=method, compute=HERE)
    lab("K = -1.0\n", name="my_constants", method="")
    with pytest.raises(gb.InputError, match="Mine was edited"):
        gb.fit(data, CONFIG, out="run", method=method, compute=HERE)
    # Release 0.2.0 stored the checksum of the first module alone.
    settings = json.loads((tmp_path / "run/config.json").read_text())
    ((_, checksum),) = settings.pop("code")
    (tmp_path / "run/config.json").write_text(json.dumps({**settings, "method_code": checksum[:12]}))
    assert gb.fit(data, CONFIG, out="run", method=method, compute=HERE).scores


def test_heads_in_turns_have_their_mean_weight_and_no_gradient_between(data, lab, tmp_path):
    method = lab("""
        class Hook(gb.StepHook):
            def before_step(self, step):
                self.turn = ("a", "b", "fused")[step.number % 3]
            def loss_weights(self, weights):
                return {head: float(head == self.turn) for head in weights}
            def after_backward(self, model, batch, noise):
                assert [name for name, head in model.heads.items() if next(head.parameters()).grad is not None] == [
                    self.turn
                ]
        """)
    run = gb.fit(data, CONFIG, out="run", method=method, compute=HERE)
    assert history_of(tmp_path / "run")[1].weights == pytest.approx(dict.fromkeys(["a", "b", "fused"], 1 / 3))
    assert run.to_json()["predict_by"] == "fused"


@pytest.mark.parametrize(
    "hook",
    [
        "def after_forward(self, f): return F.cross_entropy(f.features['a'], f.label) + f.losses['b']",
        "def before_backward(self, losses, *, is_last): return losses['a'] + self.features.square().mean()",
        "def before_backward(self, losses, *, is_last): return self.weight.square().sum() if is_last else 0.0",
    ],
)
def test_the_loss_of_a_hook_counts_once_with_micro_batches(hook, data, lab, tmp_path):
    method = lab(f"""
        import torch.nn.functional as F
        class Hook(gb.StepHook):
            def before_fusion(self, f):
                self.features, self.weight = f.features["a"], f.step.model.heads["a"].weight
                return f.features
            {hook}
        """)
    for count in (1, 3):
        gb.fit(data, CONFIG.with_settings({"micro_batches": count}), out=f"run{count}", method=method, compute=HERE)
    gb.fit(data, CONFIG, out="plain", method="equal", compute=HERE)
    torch.testing.assert_close(parameters(tmp_path / "run3"), parameters(tmp_path / "run1"), rtol=0, atol=1e-4)
    with pytest.raises(AssertionError):
        torch.testing.assert_close(parameters(tmp_path / "plain"), parameters(tmp_path / "run1"), rtol=0, atol=1e-2)


def test_an_epoch_has_the_clips_in_order_and_draws_them_by_their_weights(data, lab, tmp_path):
    method = lab("""
        drawn, labels = [], []
        class Hook(gb.StepHook):
            def before_epoch(self, epoch):
                clips = epoch.outputs("train")
                torch.testing.assert_close(epoch.model.heads["a"](clips.features["a"]), clips.logits["a"])
                labels[:] = clips.label.tolist()
                epoch.record({"seed": epoch.seed})
                if epoch.number == 0:
                    epoch.set_sample_weights(clips.label * 2)
            def before_step(self, step):
                drawn.extend((step.epoch, position) for position in step.batch.position.tolist())
                assert step.batch.labels[""].tolist() == [labels[at] for at in step.batch.position]
                step.record({"number": step.number})
        """)
    gb.fit(data, CONFIG, out="run", method=method, seed=7, compute=HERE)
    module = sys.modules["my_lab"]
    first, second = (np.bincount([at for epoch, at in module.drawn if epoch == number]) for number in range(2))
    assert sorted(module.labels) == sorted(CLASSES[:120])
    assert (first.tolist(), second.tolist()) == ([2 * label for label in module.labels], [1] * 120)
    lines = [json.loads(line) for line in (tmp_path / "run/history.jsonl").read_text().splitlines()]
    assert [line.get("values") for line in lines] == [None, {"seed": 7, "number": 5.5}, {"seed": 7, "number": 2.5}]


def test_a_hook_may_keep_the_model(data, lab, tmp_path):
    method = lab(
        """
        class Hook(gb.StepHook, torch.nn.Module):
            def __init__(self, model):
                super().__init__()
                self.model = model
        """,
        method=METHOD.replace("Hook()", "Hook(model)"),
    )
    gb.fit(data, CONFIG, out="run", method=method, compute=HERE)
    gb.fit(data, CONFIG, out="plain", method="equal", compute=HERE)
    assert_same_parameters(tmp_path / "run", tmp_path / "plain")


def test_solve_draws_by_the_seed(data, lab):
    method = lab("draws = []\nclass Mine(gb.Method):\n    def solve(self, *_): draws.append(torch.rand(()))", method="")
    for at, seed in enumerate((0, 1, 0)):
        gb.fit(data, CONFIG.with_settings({"epochs": 1}), out=f"run{at}", method=method, seed=seed, compute=HERE)
    first, other, again = sys.modules["my_lab"].draws
    assert first == again != other


@pytest.mark.parametrize(
    ("hook", "message"),
    [
        ("def after_backwards(self, *_): ...", "never calls Hook.after_backwards; rename it to after_backward"),
        ("def after_forward(self, model, batch): ...", r"after_forward must take the arguments \(self, forward\)"),
        ("loss_weights = {'a': 1.0}", r"loss_weights must take the arguments \(self, weights\)"),
        ("def before_fusion(self, f): f.features", "must return a dictionary with the features of a, b; got NoneType"),
        ("def after_forward(self, f): return f.logits['a'][:, 0]", r"mean loss of the clips; got shape \(20,\)"),
        ("def loss_weights(self, w): return {'a': 1.0}", "a weight for each of a, b, fused; got a"),
        ("def before_epoch(self, e): e.set_sample_weights([1.0])", "each of the 120 training clips"),
        ("def before_epoch(self, e): e.sample_weights.div_(120)", "where 1 draws a clip once"),
    ],
)
def test_a_mistake_in_a_hook_is_one_line(hook, message, data, lab):
    with pytest.raises(gb.InputError, match=message):
        gb.fit(data, CONFIG, out="run", method=lab(f"class Hook(gb.StepHook):\n    {hook}\n"), compute=HERE)


def test_a_callback_of_another_library_gets_a_warning(data, lab, caplog):
    method = lab("class Hook(gb.StepHook):\n    def on_epoch_end(self): ...\n")
    gb.fit(data, CONFIG, out="run", method=method, compute=HERE)
    assert "gblend never calls Hook.on_epoch_end" in caplog.text


def test_a_worker_has_real_streams_and_logging_and_quiet_prints_only_the_path(data, lab, tmp_path, capsys):
    method = lab("""
        import logging, sys
        class Hook(gb.StepHook):
            def __init__(self):
                sys.stdout.buffer.write("café\\n".encode(sys.stdout.encoding))
                logging.getLogger("mine").warning("no placeholder", 1)
                logging.basicConfig(filename="mine.log", level=logging.INFO)
                logging.getLogger("mine").info("into the file")
        """)
    assert main(f"train features --data {data.path} --out run --method {method} --epochs 1 --quiet".split()) == 0
    printed = capsys.readouterr()
    assert printed.out == f"{tmp_path}/run\n"
    assert "café\n--- Logging error ---" in printed.err
    assert (tmp_path / "mine.log").read_text() == "INFO:mine:into the file\n"


def test_a_wrong_signature_is_refused_beside_right_ones(data, lab):
    method = lab("""
        class Hook(gb.StepHook):
            def before_forward(self, model, batch): ...
            def before_epoch(self): ...
        """)
    with pytest.raises(gb.InputError, match=r"before_epoch must take the arguments \(self, epoch\); if it is a helper"):
        gb.fit(data, CONFIG, out="run", method=method, compute=HERE)


@pytest.mark.parametrize("base", [gb.StepHook, gb.Method])
@pytest.mark.parametrize("value", [None, 3, lambda: 0, staticmethod(lambda: 0), lambda self, *, other: 0])
def test_nothing_else_may_have_the_name_of_a_callback(base, value):
    names = [name for name, each in vars(base).items() if inspect.isfunction(each) and name[0] != "_"]
    for name in names:
        with_attribute = base()
        vars(with_attribute)[name] = value
        for code in (type("Mine", (base,), {name: value})(), with_attribute):
            with pytest.raises(gb.InputError, match=rf"\.{name} must take the arguments \(self"):
                check_overrides(code, base)
        check_overrides(type("Mine", (base,), {name: staticmethod(lambda *_, **__: 0)})(), base)


@pytest.mark.parametrize(
    "method",
    [
        "class Mine(gb.Method):\n    def needs_holdout(self): return False",
        "class Mine(gb.Method):\n    def prerequisites(self): return {}",
        "class First(gb.Method):\n    final_epochs = 2\n"
        "class Mine(gb.Method):\n    def prerequisites(self, modalities, config): return {'first': First()}",
    ],
)
def test_a_method_with_a_wrong_signature_is_refused_before_any_run(method, data, lab, tmp_path):
    with pytest.raises(gb.InputError, match="must take the arguments"):
        gb.compare(data, CONFIG, out="runs", methods=["equal", lab("", method=method)], seeds=[0], compute=HERE)
    assert not list(tmp_path.glob("runs/**/config.json"))


@pytest.mark.slow
def test_runs_with_code_that_is_now_refused_load_score_and_predict(data, lab, monkeypatch):
    method = lab("class Hook(gb.StepHook):\n    before_step = None\n", method=METHOD + "    memory_bytes = 3\n")
    compute = replace(HERE, checkpoint_every=1)
    with monkeypatch.context() as as_before:
        for module in ("config.overrides", "methods.planning"):
            as_before.setattr(f"gblend.{module}.require_signatures", lambda *_: None)
        as_before.setattr(importlib.import_module("my_lab").Mine, "memory_bytes", lambda *_: 0)
        scores = gb.fit(data, CONFIG, out="finished", method=method, compute=compute).scores
        with pytest.raises(KeyboardInterrupt):
            gb.fit(data, CONFIG, out="stopped", method=method, compute=compute, after_epoch=stop_after(2))
    assert gb.load_run("finished").scores == scores
    for name in ("finished", "stopped"):
        run = gb.load_run(name)
        run.evaluate(compute=HERE)
        clips = gb.ClipDataset(data, split="test")
        assert gb.load_network(run.path)(clips.collate([clips[0]])["inputs"]) is not None


def test_a_method_may_have_a_helper_with_nearly_the_name_of_a_callback(data, lab):
    method = METHOD.replace("[Hook()]", "[Hook()] * self.loss_weight()") + "    def loss_weight(self): return 1\n"
    hook = "calls = []\nclass Hook(gb.StepHook):\n    def before_step(self, step): calls.append(step)\n"
    gb.fit(data, CONFIG, out="run", method=lab(hook, method=method), compute=HERE)
    assert len(sys.modules["my_lab"].calls) == 12


def test_a_callback_is_called_whatever_names_the_others_mention(data, lab, caplog):
    method = lab("""
        calls = []
        class Hook(gb.StepHook):
            def after_forward(self, forward): calls.append("loss")
            def after_backward(self, model, batch, noise): calls.append("after_forward")
            def summarize(self): ...
        """)
    gb.fit(data, CONFIG, out="run", method=method, compute=HERE)
    assert sys.modules["my_lab"].calls == ["loss", "after_forward"] * 12
    assert "Hook." not in caplog.text
