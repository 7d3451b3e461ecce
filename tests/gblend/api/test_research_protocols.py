"""What a table of published methods needs: settings for each, all training clips, and a record of the versions."""

import gc
import json
import weakref
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pytest
import torch

import gblend as gb
from gblend.jobs.cli import main
from gblend.runs.gpu_memory import using_gpu_memory
from tests.support.feature_tables import SPLITS, noisy_vectors, write_features
from tests.support.trained_runs import assert_same_parameters, history_of

pytestmark = pytest.mark.in_process

CONFIG = gb.recipes.features().with_settings({"epochs": 2, "min_epoch_steps": 12})
FEATURES = {name: noisy_vectors(8, seed=ord(name)) for name in "ab"}


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    return write_features(tmp_path_factory.mktemp("data"), FEATURES)


@pytest.fixture(scope="module")
def without_val(tmp_path_factory):
    return write_features(tmp_path_factory.mktemp("data"), FEATURES, splits=np.where(SPLITS == "val", "train", SPLITS))


def result_of(run):
    return json.loads(Path(run, "result.json").read_text())


def table_recipe():
    return CONFIG.with_settings({"blend.scale": "heads"})


@dataclass(frozen=True)
class Custom(gb.Method):
    alpha: float = 1.0


@pytest.mark.report
@pytest.mark.release
def test_every_method_has_settings_of_its_own(data, tmp_path):
    methods = ["naive", "offline(learning_rate=0.01)", "ogm-ge(alpha=0.8)", f"{__name__}:Custom(epochs=1, alpha=2)"]
    runs = {run.method: run for run in gb.compare(data, CONFIG, methods=methods, seeds=[0], out=tmp_path / "all").runs}
    for method, setting, value in (("offline", "optim.learning_rate", 0.01), ("ogm-ge", "blend.ogm_alpha", 0.8)):
        gb.fit(data, CONFIG.with_settings({setting: value}), method=method, out=tmp_path / method)
        assert_same_parameters(Path(runs[f"{method}({setting}={value})"].path), tmp_path / method)
    assert (runs[f"{__name__}:Custom(alpha=2,epochs=1)"].config.epochs, runs["naive"].config.epochs) == (1, 2)
    assert runs["uni:a(optim.learning_rate=0.01)"].load_model().modalities == ("a",)
    assert {run.method for run in gb.load_comparison(tmp_path / "all").runs} == runs.keys()


@pytest.mark.parametrize(
    ("method", "message"),
    [
        ("naive(alpha=0.8)", "blend.ogm_alpha is read by ogm-ge only"),
        ("naive(alpha=0.5)", "cannot have its own"),
        ("mmpareto(scale='one')", "cannot have its own"),
        ("naive(epochs=1.5)", "wrong type"),
        ("naive(lr=1)", "lr names no setting"),
        ("naive(width=1)", "several settings; write one of model.visual_width"),
        ("naive(frames=1)", "all methods share input.frames"),
        ("naive(learning_rate=-1)", "must be positive"),
        ("naive(learning_rate='x')", "wrong type"),
        ("naive(optim.name=sgd)", "text needs quotes"),
        ("naive(0.1", "cannot read method"),
        ("linear(learning_rate=1)", "no gradient steps"),
    ],
)
def test_a_wrong_setting_of_a_method_is_one_line(method, message, data, tmp_path):
    with pytest.raises(gb.InputError, match=message):
        gb.compare(data, CONFIG, methods=[method], out=tmp_path)


def test_a_recipe_may_have_settings_that_a_method_does_not_read_and_a_flag_may_not(data, tmp_path, capsys):
    command = f"train {__name__}:table_recipe --data {data.path} --out {tmp_path} --method naive".split()
    assert main([*command, "--blend.ogm-alpha", "0.9"]) == 1
    assert "blend.ogm_alpha is read by ogm-ge only" in capsys.readouterr().err
    assert main(command) == 0
    assert gb.fit(data, table_recipe, method="naive", out=tmp_path).scores["test"] > 0.6


@pytest.mark.report
@pytest.mark.release
def test_without_val_a_share_of_0_trains_on_all_clips(without_val, tmp_path):
    runs = gb.compare(without_val, CONFIG, methods=["naive", "equal"], seeds=[0], out=tmp_path).runs
    assert [(result_of(run)["train_clips"], result_of(run)["heldout_clips"]) for run in runs] == [(180, 0)] * 3
    assert min(run.scores["test"] for run in runs) > 0.6
    more = gb.compare(without_val, CONFIG, methods=["naive", "offline"], seeds=[0], out=tmp_path).runs
    clips = {run.method: result_of(run)["train_clips"] for run in more}
    assert [clips[f"{name}(blend.train_on='rest')"] for name in ("offline", "naive")] == [144, 144]
    assert clips["naive"] == 180
    assert result_of(gb.fit(without_val, runs[1].config, method="online", out=tmp_path / "new"))["train_clips"] == 144


@pytest.mark.parametrize("method", ["early-stop", "examples.methods.relearn:Relearn(every=1)"])
def test_a_method_that_needs_holdout_clips_gets_a_fifth_with_a_note(method, without_val, tmp_path, caplog):
    assert result_of(gb.fit(without_val, CONFIG, method=method, out=tmp_path))["train_clips"] == 144
    assert "36 of the 180 training clips are held out" in caplog.text


class Probed(gb.Method):
    def loss_weights(self, super_epoch):
        return super_epoch.estimator.from_probes()


class OnAllClips(gb.Method):
    def needs_holdout(self, config):
        return False


class ProbedOnAllClips(OnAllClips, Probed):
    pass


class Undeclared(gb.Method):
    pass


@pytest.mark.parametrize(
    ("method", "predictor", "held_out"),
    [(Probed, "fused", 36), (Undeclared, "fused", 36), (OnAllClips, "fused", 0), (OnAllClips, "stack", 36)],
)
def test_a_custom_method_has_holdout_clips_unless_it_needs_none(method, predictor, held_out, without_val, tmp_path):
    run = gb.fit(without_val, CONFIG.with_settings({"predict_by": predictor}), method=method, out=tmp_path)
    assert result_of(run)["heldout_clips"] == held_out
    assert run.scores["test"] > 0.6


def test_weights_are_never_estimated_on_training_clips(without_val, tmp_path):
    with pytest.raises(gb.InputError, match="estimated on holdout clips, and this run trains on all clips"):
        gb.fit(without_val, CONFIG, method=ProbedOnAllClips, out=tmp_path)


def test_a_custom_method_that_began_on_all_clips_keeps_them(without_val, tmp_path, monkeypatch):
    with monkeypatch.context() as as_in_0_4_0:
        as_in_0_4_0.setattr(gb.Method, "needs_holdout", lambda self, config: False)
        gb.compare(without_val, CONFIG, methods=[Undeclared], seeds=[0], out=tmp_path)
    runs = gb.compare(without_val, CONFIG, methods=[Undeclared], seeds=[0, 1], out=tmp_path).runs
    assert [result_of(run)["train_clips"] for run in runs if run.method != "linear"] == [180, 180]


def test_a_run_that_0_3_0_has_started_keeps_its_clips_and_its_mmpareto(without_val, tmp_path):
    gb.fit(without_val, CONFIG, method="mmpareto", out=tmp_path / "new")
    stored = json.loads((tmp_path / "new/config.json").read_text()) | {"settings_version": 3}
    for name in ("rivals", "train_on", "ogm_noise", "ogm_last_epoch"):
        del stored["blend"][name]
    (tmp_path / "old").mkdir()
    (tmp_path / "old/config.json").write_text(json.dumps(stored))
    assert result_of(gb.fit(without_val, CONFIG, out=tmp_path / "old"))["train_clips"] == 144
    assert [history_of(tmp_path / run)[1].weights["a"] for run in ("new", "old")] == [1, 1 / 3]


def test_a_comparison_of_0_3_0_gets_the_published_rivals_and_joins_new_seeds(data, tmp_path):
    for run in gb.compare(data, CONFIG, methods=["naive"], seeds=[0], out=tmp_path).runs:
        stored = json.loads(Path(run, "config.json").read_text()) | {"settings_version": 3}
        del stored["blend"]["rivals"]
        Path(run, "config.json").write_text(json.dumps(stored))
    gb.compare(data, CONFIG, methods=["naive", "ogm-ge"], seeds=[1], out=tmp_path)
    assert gb.load_run(tmp_path / "runs/ogm-ge-s1").config.blend.rivals == "published"
    assert gb.load_comparison(tmp_path).table["method"].to_pylist() == ["linear", "naive", "ogm-ge"]


@pytest.mark.report
def test_the_report_has_the_versions_that_trained_the_run(data, tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(gb, "__version__", "0.0.7")
        (environment,) = result_of(gb.fit(data, CONFIG, method="naive", out=tmp_path))["environments"]
    assert environment["torch"] == torch.__version__
    gb.fit(data, CONFIG, out=tmp_path)
    assert f"gblend 0.0.7, torch {torch.__version__}" in (tmp_path / "report.html").read_text()


class SmallGpu(gb.Method):
    """From the second epoch on, it has room for 16 clips."""

    def step_hooks(self, model, config, runs):
        MODELS.append(weakref.ref(model))
        return [MemoryLimit()]


class MemoryLimit(gb.StepHook):
    def after_forward(self, forward):
        if forward.step.epoch and len(forward.label) > 16:
            raise torch.OutOfMemoryError("CUDA out of memory")


MODELS = []


def test_a_run_that_is_out_of_memory_continues_with_more_micro_batches_and_frees_its_model(data, tmp_path, lines):
    with pytest.raises(gb.JobError, match=r"--micro-batches 2, and it continues; .* --precision bf16"):
        gb.fit(data, CONFIG, method=SmallGpu, out=tmp_path)
    gc.disable()
    try:
        run = gb.fit(data, CONFIG.with_settings({"micro_batches": 2}), method=SmallGpu, out=tmp_path)
        assert MODELS[-1]() is None
    finally:
        gc.enable()
    assert any("goes on: 1 of 2 epochs" in line for line in lines)
    assert run.scores["test"] > 0.6


@pytest.mark.parametrize(
    ("status", "message"), [("ALLOC_FAILED", "--micro-batches 2"), ("EXECUTION_FAILED", "^CUDA error")]
)
def test_cublas_out_of_memory_gets_the_same_advice_and_its_other_errors_do_not(status, message):
    with pytest.raises(RuntimeError, match=message), using_gpu_memory(torch.device("cpu"), CONFIG, clips=120):
        raise RuntimeError(f"CUDA error: CUBLAS_STATUS_{status} when calling `cublasCreate(handle)`")
