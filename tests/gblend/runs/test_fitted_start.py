"""The model of epoch 0, layers and windows in runs with fitted heads or pre-trained encoders."""

import json
import math
import os
from dataclasses import replace

import pytest
import torch

import gblend as gb
from gblend.api.settings.resolve import resolve_config
from gblend.data.run_data import load_run_data
from gblend.methods import RunSpec
from gblend.networks.backbones.encoder import load_backbone, train_as_measured
from gblend.networks.make_model import make_model
from gblend.process.logs import redirect_log
from gblend.report.commands import final_settings, next_commands
from gblend.results.run_notes import was_still_improving
from gblend.runs.finished_runs import read_run
from gblend.runs.runner import Runner
from gblend.storage.documents import read_lines
from tests.support.encoder_kinds import write_still_videos
from tests.support.feature_tables import write_features
from tests.support.fitted_runs import FITTED, HERE, VECTORS, begin_as_earlier_release, both_encoders, result_of
from tests.support.image_models import write_dinov2
from tests.support.interrupted_runs import assert_same_files, assert_same_run, stop_before, stop_repeatedly
from tests.support.local_probes import LocalProbes
from tests.support.shards import gradient_clip, write_dataset
from tests.support.tiny import tiny_config, tiny_data
from tests.support.trained_runs import history_of, parameters

pytestmark = pytest.mark.slow

SPOILED = FITTED.with_settings({"optim.learning_rate": 3.0})


@pytest.fixture(scope="module")
def vectors(tmp_path_factory):
    return write_features(tmp_path_factory.mktemp("vectors"), VECTORS)


@pytest.fixture(scope="module")
def videos(tmp_path_factory):
    return write_still_videos(tmp_path_factory.mktemp("videos"))


@pytest.mark.parametrize(
    ("method", "settings", "epochs"),
    [
        ("equal", {}, 2),
        ("equal", {"patience": 1}, 1),
        pytest.param("early-stop", {}, 2, marks=pytest.mark.release),
        pytest.param("tracked", {"blend.refit_epochs": 1, "blend.first_epochs": 1}, 2, marks=pytest.mark.release),
    ],
)
def test_a_run_that_training_spoils_ends_with_the_model_of_epoch_0(vectors, tmp_path, method, settings, epochs):
    lines, config = [], SPOILED.with_settings(settings)
    with redirect_log(lines.append):
        run = gb.fit(vectors, config, method=method, out=tmp_path / "run", compute=HERE)
    first, *_, last = (record.heldout["fused"] for record in history_of(tmp_path / "run"))
    assert last.value < first.value - 0.1
    assert (result_of(tmp_path / "run").kept_epoch, result_of(tmp_path / "run").epochs) == (0, epochs)
    assert run.scores["val"] == first.value
    assert "epoch 0 of 2, holdout accuracy" in "\n".join(lines)
    assert "keeps the model of epoch 0" in "\n".join(lines)
    gb.fit(vectors, FITTED.with_settings(settings), method=method, out=tmp_path / "still", compute=HERE)
    for name, values in parameters(tmp_path / "still").items():
        torch.testing.assert_close(parameters(tmp_path / "run")[name], values)


@pytest.mark.parametrize(("patience", "kept_epochs"), [(0, [None]), (1, [1, 2])])
def test_the_return_to_epoch_0_can_be_turned_off(vectors, tmp_path, patience, kept_epochs):
    config = SPOILED.with_settings({"keep_epoch_0": "never", "patience": patience})
    run = gb.fit(vectors, config, out=tmp_path, compute=HERE)
    assert result_of(tmp_path).kept_epoch in kept_epochs
    assert run.scores["val"] < history_of(tmp_path)[0].heldout["fused"].value
    assert "epoch 0" not in str(run)


@pytest.mark.parametrize("patience", [0, 1])
def test_the_model_of_epoch_0_can_be_asked_for(vectors, tmp_path, patience):
    spoiled = gb.fit(vectors, SPOILED, out=tmp_path / "spoiled", compute=HERE)
    assert "--keep-epoch-0" in str(spoiled.evaluate(compute=HERE).to_json()["notes"])
    config = FITTED.with_settings({"keep_epoch_0": "always", "optim.learning_rate": 1e-5, "patience": patience})
    gb.fit(vectors, config, out=tmp_path / "asked", compute=HERE)
    torch.testing.assert_close(parameters(tmp_path / "asked"), parameters(tmp_path / "spoiled"), rtol=0, atol=0)
    commands = next_commands(read_run(spoiled.path), data=vectors.path, out="final", compute=HERE)
    assert "linear+equal" not in " ".join(commands)  # It refuses fitted heads.


@pytest.mark.parametrize(("name", "value"), [("keep_epoch_0", "always"), ("stand_in", "never")])
def test_a_rule_that_cannot_apply_gets_a_warning(vectors, tmp_path, caplog, name, value):
    gb.fit(vectors, FITTED.with_settings({"model.head_init": "random", name: value}), out=tmp_path, compute=HERE)
    assert f"--{name.replace('_', '-')} has no effect without" in caplog.text


def test_random_heads_are_never_kept_and_neither_are_fitted_ones_that_training_matches(vectors, tmp_path):
    gb.fit(
        vectors, SPOILED.with_settings({"model.head_init": "random", "patience": 1}), out=tmp_path / "a", compute=HERE
    )
    assert result_of(tmp_path / "a").kept_epoch > 0
    gb.fit(vectors, FITTED, out=tmp_path / "b", compute=HERE)
    assert result_of(tmp_path / "b").kept_epoch is None


@pytest.mark.release
@pytest.mark.parametrize("patience", [0, 1])
def test_a_run_that_keeps_epoch_0_resumes_to_the_bit(vectors, tmp_path, patience):
    config = SPOILED.with_settings({"patience": patience, "batch_size": 60, "missing": "zero"})
    data = gb.load_run_data(vectors.path, resolve_config(config, data=vectors.path, out=str(tmp_path)))

    def train(name):
        runner = Runner(data=data, config=config, data_path=vectors.path, compute=gb.ComputeConfig(checkpoint_every=1))
        return runner.run(RunSpec(method="equal", seed=0), str(tmp_path / name))

    assert train("whole").kept_epoch == 0
    assert "epochs: step" in stop_repeatedly(lambda: train("stopped"), others=False)
    assert_same_run(tmp_path / "stopped", tmp_path / "whole")


@pytest.mark.release
@pytest.mark.report
def test_comparisons_reports_trackers_and_evaluate_take_the_model_of_epoch_0(vectors, tmp_path):
    compute = replace(HERE, log=("tensorboard",))
    comparison = gb.compare(vectors, SPOILED, methods=["naive", "equal"], seeds=[0], out=tmp_path, compute=compute)
    comparison.evaluate(split="val", compute=HERE)
    run = tmp_path / "runs" / "equal-s0"
    (evaluation,) = run.glob("evaluation/val-*.json")
    assert json.loads(evaluation.read_text())["heads"]["fused"]["metrics"]["accuracy"] == history_of(run)[0].val.value
    assert (tmp_path / "report.html").exists()
    gb.fit(vectors, SPOILED, out=tmp_path / "alone", compute=HERE)
    assert "The model is that of epoch 0." in (tmp_path / "alone" / "report.html").read_text()


def test_a_run_that_is_stopped_before_its_first_step_gives_its_fitted_heads(vectors, tmp_path):
    stop_before(lambda: gb.fit(vectors, SPOILED, out=tmp_path, compute=HERE), "epochs: step")
    run = gb.load_run(tmp_path, unfinished=True)
    assert run.path == str(tmp_path / "epochs" / "0")
    run.evaluate(split="val", compute=HERE)
    (evaluation,) = tmp_path.glob("epochs/0/evaluation/val-*.json")
    assert json.loads(evaluation.read_text())["heads"]["fused"]["metrics"]["accuracy"] > 0.7


@pytest.mark.parametrize("patience", [0, 5])
def test_the_advice_after_a_run_that_keeps_epoch_0_is_not_to_train_more(vectors, tmp_path, patience):
    gb.fit(vectors, SPOILED.with_settings({"patience": patience}), out=tmp_path / "run", compute=HERE)
    run = read_run(str(tmp_path / "run"))
    assert not was_still_improving(run)
    assert final_settings(run, vectors.path)["optim"]["learning_rate"] == 3.0
    without_val = write_dataset(tmp_path / "data", {"train": [gradient_clip("only")]})
    settings = final_settings(run, without_val)
    assert (settings["epochs"], settings["patience"], settings["keep_epoch_0"]) == (1, 0, "always")


def test_layers_with_dropout_of_their_own_train_on_the_features_of_eval_mode():
    attention = torch.nn.TransformerEncoderLayer(8, 2, dim_feedforward=8, dropout=0.5)
    encoder, inputs = torch.nn.Sequential(attention, torch.nn.GRU(8, 8, 2, dropout=0.5)), torch.randn(4, 2, 8)
    measured = encoder.eval()(inputs)
    train_as_measured(encoder.train())
    torch.testing.assert_close(encoder(inputs), measured)
    assert encoder[1].training  # cuDNN needs that for a backward pass.


def test_built_in_encoders_get_the_statistics_of_their_batches_before_their_heads_are_fitted(tmp_path):
    """With all clips in one batch, the first step has the features of eval mode, but for the noise of its windows."""
    settings = {"model.head_init": "regression", "model.fused_dropout": 0.0, "optim.learning_rate": 1e-12}
    config = tiny_config(epochs=1, batch_size=24).with_settings(settings)
    runner = Runner(data=tiny_data(), config=config, data_path="memory", compute=gb.ComputeConfig(log_every=1))
    runner.run(RunSpec(method="uni:rgb", seed=0), str(tmp_path))
    first, last = (record.heldout["rgb"].value for record in history_of(tmp_path))
    assert first == last == 1
    assert read_lines(f"{tmp_path}/steps.jsonl")[0]["loss"]["rgb"] < math.log(3) / 2


def test_windows_suit_the_encoders_unless_the_user_chooses_them(videos, tmp_path):
    config, lines = both_encoders(tmp_path, "videomae"), []
    window = resolve_config(config, data=videos, out=str(tmp_path / "run")).input
    assert (window.frames, window.mel_frames) == (12, 40)
    mvit = config.with_settings({"model.encoders.rgb": "torchvision:mvit_v2_s"})
    assert resolve_config(mvit, data=videos, out=str(tmp_path / "run")).input.frames == 16
    with redirect_log(lines.append):
        run = gb.fit(videos, config.with_settings({"input.frames": 6}), out=tmp_path / "six", compute=HERE)
    assert run.config.input.frames == 6
    assert "reads 12 frames, so the 6 of a window are repeated" in "\n".join(lines)
    (tmp_path / "ear").rename(tmp_path / "gone")
    again = gb.fit(videos, config.with_settings({"input.frames": 6}), out=tmp_path / "six", compute=HERE)
    assert again.config.input.mel_frames == 40


def test_a_search_checks_the_dataset_with_the_users_settings(videos, tmp_path):
    config = both_encoders(tmp_path, "siglip", epochs=3)
    assert gb.tune(videos, config, out=tmp_path / "search", num_samples=2, dry_run=True)
    with pytest.raises(gb.InputError, match="reads rgb of 224 px"):
        gb.tune(videos, "pretrained", out=tmp_path / "search", num_samples=2, dry_run=True)


@pytest.mark.release
@pytest.mark.parametrize("visual", ["xclip", "timm-resnet"])
def test_spread_probes_train_what_the_run_trains(videos, tmp_path, visual):
    config = both_encoders(tmp_path, visual, **{"optim.learning_rate": 1e-3})
    config = resolve_config(config, data=videos, out=str(tmp_path / "shared"))
    data = gb.load_run_data(videos, config)
    for probes, elsewhere in (("shared", None), ("spread", LocalProbes(data=data))):
        own = config.with_settings({"blend.probes": probes})
        runner = Runner(data=data, config=own, data_path=videos, elsewhere=elsewhere)
        runner.run(RunSpec(method="online", seed=0), str(tmp_path / probes))
    assert_same_files(tmp_path / "spread", tmp_path / "shared", but=("config.json",))


def test_a_run_of_an_earlier_release_continues_with_its_layers_and_its_last_epoch(videos, tmp_path):
    config = both_encoders(tmp_path, **{"input.mel_frames": 40, "optim.learning_rate": 1.0, "epochs": 2})

    def train():
        return gb.fit(videos, config, out=tmp_path / "run", compute=HERE)

    begin_as_earlier_release(train, tmp_path / "run")
    stop_before(train, "epochs: step", times=2)
    train()
    result, stored = result_of(tmp_path / "run"), parameters(tmp_path / "run")
    assert (result.kept_epoch, result.stand_in_without) == (None, ())
    assert result.scores["val"]["fused"].value < history_of(tmp_path / "run")[0].heldout["fused"].value
    start = make_model(config.modalities, 3, config.model, seed=0).state_dict()
    first_norm = "encoders.rgb.network.model.vision_model.pre_layernorm.weight"
    assert not torch.equal(stored[first_norm], start[first_norm])
    assert start.keys() - stored.keys() == {"fusion.feature_means"}


def test_new_runs_of_a_comparison_that_an_earlier_release_began_train_like_its_others(vectors, tmp_path):
    def compare():
        return gb.compare(vectors, SPOILED, methods=["equal"], seeds=[0, 1], out=tmp_path, compute=HERE)

    begin_as_earlier_release(compare, tmp_path / "runs" / "equal-s0")
    compare()
    assert [result_of(tmp_path / "runs" / f"equal-s{seed}").kept_epoch for seed in (0, 1)] == [None, None]


@pytest.mark.parametrize(("version", "kept_epoch"), [(5, None), (7, 0)])
def test_a_runner_adds_runs_that_train_like_those_of_their_group(vectors, tmp_path, version, kept_epoch):
    begun = tmp_path / "runs/equal-s0"
    begin_as_earlier_release(lambda: gb.fit(vectors, SPOILED, out=begun, compute=HERE), begun, version)
    config = SPOILED.with_settings({"modalities": ["a", "b"]})
    data = os.fspath(vectors)
    runner = gb.Runner(data=load_run_data(data, config), config=config, data_path=data, group=str(tmp_path))
    for _ in ("train", "read"):
        assert runner.run(gb.RunSpec(method="equal", seed=1), f"{tmp_path}/runs/equal-s1").kept_epoch == kept_epoch


def test_a_run_that_an_earlier_release_stopped_in_its_first_needed_run_keeps_its_rules(vectors, tmp_path):
    def train():
        return gb.fit(vectors, FITTED, method="pretrain+equal", out=tmp_path, compute=HERE)

    begin_as_earlier_release(train, tmp_path / "probes" / "uni-a-s0")
    train()
    configs = [read_run(str(file.parent)).config for file in tmp_path.rglob("config.json")]
    assert [config["model"]["fitted_features"] for config in configs] == ["train"] * 3


def test_the_last_block_of_a_loaded_custom_encoder_is_the_one_that_runs_last(vectors, tmp_path):
    config = FITTED.with_settings({"model.head_init": "random", "optim.learning_rate": 0.01, "modalities": ["a"]})
    config = config.with_settings({"model.encoders.other": {"a": "tests.support.backwards_encoder:Backwards"}})
    gb.fit(vectors, config, out=tmp_path / "source", compute=HERE)
    gb.fit(vectors, config, init=tmp_path / "source", out=tmp_path / "tuned", compute=HERE)
    before, after = (parameters(tmp_path / name) for name in ("source", "tuned"))
    changed = {name for name in before if "encoders" in name and not torch.equal(before[name], after[name])}
    assert changed == {f"encoders.a.network.blocks.0.{name}" for name in ("weight", "bias")}


@pytest.mark.parametrize("mode", [torch.no_grad, torch.inference_mode])
def test_a_model_without_a_classifier_loads_where_gradients_are_off(tmp_path, mode):
    folder = write_dinov2(tmp_path)
    with mode():
        assert load_backbone(f"transformers:{folder}").output_dim == 32
