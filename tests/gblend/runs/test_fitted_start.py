"""The model of epoch 0, clips that lack a modality, and windows, in runs with fitted heads or pre-trained encoders."""

import json
import math
from dataclasses import replace

import numpy as np
import pytest
import torch

import gblend as gb
from gblend.api.settings import resolve_config
from gblend.config.settings import RULES, flatten_settings, nest_settings
from gblend.data.batches import Batch
from gblend.methods import RunSpec
from gblend.methods.ogm_ge import score_sums
from gblend.networks.backbones.encoder import load_backbone, train_as_measured
from gblend.networks.make_model import make_model
from gblend.process.logs import redirect_log
from gblend.report.commands import changed_flags, final_settings, next_commands
from gblend.results.run_notes import was_still_improving
from gblend.runs.finished_runs import read_run
from gblend.runs.runner import Runner
from gblend.storage.documents import read_lines
from tests.support.encoder_kinds import CLASSES, KINDS, write_still_videos
from tests.support.feature_tables import CLASSES as LABELS, SPLITS, noisy_vectors, write_features
from tests.support.image_models import write_dinov2
from tests.support.interrupted_runs import assert_same_files, assert_same_run, stop_before, stop_repeatedly
from tests.support.local_probes import LocalProbes
from tests.support.media import steady, write_media
from tests.support.shards import gradient_clip, write_dataset
from tests.support.small_classifiers import RED, image
from tests.support.tiny import tiny_config, tiny_data
from tests.support.trained_runs import history_of, parameters

pytestmark = pytest.mark.slow

HERE = gb.ComputeConfig(in_process=True)
FITTED = gb.recipes.features().with_settings(
    {"model.head_init": "regression", "epochs": 2, "min_epoch_steps": 0, "optim.learning_rate": 1e-12}
)
SPOILED = FITTED.with_settings({"optim.learning_rate": 3.0})
VECTORS = {"a": noisy_vectors(12, seed=0), "b": noisy_vectors(12, seed=1)}


@pytest.fixture(scope="module")
def vectors(tmp_path_factory):
    return write_features(tmp_path_factory.mktemp("vectors"), VECTORS)


@pytest.fixture(scope="module")
def videos(tmp_path_factory):
    return write_still_videos(tmp_path_factory.mktemp("videos"))


def result_of(directory):
    return read_run(str(directory)).result


def begin_as_earlier_release(train, directory, version=5):
    """Leave a directory as a run of an earlier release does that is stopped before its first checkpoint."""
    stop_before(train, "start: measure the run")
    stored = flatten_settings(json.loads((directory / "config.json").read_text()))
    settings = {name: value for name, value in stored.items() if name not in RULES} | {"settings_version": version}
    (directory / "config.json").write_text(json.dumps(nest_settings(settings)))


@pytest.mark.parametrize(
    ("method", "settings", "epochs"),
    [
        ("equal", {}, 2),
        ("equal", {"patience": 1}, 1),
        ("early-stop", {}, 2),
        ("tracked", {"blend.refit_epochs": 1, "blend.first_epochs": 1}, 2),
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


def far_from_zero(lacking=()):
    """Return features that vary little around their mean. Those of b are better, and some training clips lack them."""
    rng, signs = np.random.default_rng(0), np.eye(3)[LABELS]
    a, b = (np.tile(signs, 3) * step + rng.normal(size=(len(LABELS), 9)) for step in (1.5, 6.0))
    b = [None if at in lacking else row for at, row in enumerate(b.astype(np.float32))]
    return {"a": a.astype(np.float32), "b": b}


WITH_ZEROS = FITTED.with_settings({"missing": "zero", "stand_in": "always"})


@pytest.mark.parametrize("settings", [{}, {"model.head_init": "random", "optim.learning_rate": 0.01}])
def test_the_head_of_the_remaining_modality_predicts_if_hardly_any_training_clip_lacks_the_other(tmp_path, settings):
    data = write_features(tmp_path, far_from_zero(lacking={0, *np.flatnonzero(SPLITS == "test")}))
    run = gb.fit(data, WITH_ZEROS.with_settings(settings), out=tmp_path / "run", compute=HERE)
    result = result_of(tmp_path / "run")
    assert result.needed_modalities == ("a", "b")
    assert result.scores["test"]["fused"] == result.scores["test"]["a"]
    assert result.without["a"]["val"]["fused"] == result.scores["val"]["b"]
    assert result.scores["val"]["fused"] not in (result.scores["val"]["a"], result.scores["val"]["b"])
    assert run.scores["test"] > 0.7
    run.evaluate(compute=HERE)
    (evaluation,) = tmp_path.glob("run/evaluation/test-*.json")
    heads = json.loads(evaluation.read_text())["heads"]
    assert heads["fused"] == heads["a"]


@pytest.fixture(scope="module")
def exclusive_or(tmp_path_factory):
    """The class needs a and b together. c is noise, which 5 % of the clips lack."""
    rng = np.random.default_rng(0)
    bits = rng.integers(2, size=(2, len(SPLITS)))
    a, b = (rng.normal(0, 0.1, (len(SPLITS), 4)) + each[:, None] for each in bits)
    c = [None if at % 20 == 0 else row for at, row in enumerate(rng.normal(size=(len(SPLITS), 2)))]
    labels = {"label": [f"class{each}" for each in bits[0] ^ bits[1]]}
    return write_features(tmp_path_factory.mktemp("exclusive-or"), {"a": a, "b": b, "c": c}, labels)


INTERACTION = gb.recipes.features().with_settings({"missing": "zero", "epochs": 2, "model.fused_layers": 2})


def test_no_head_stands_in_for_a_fused_head_that_is_better_on_the_holdout_clips(exclusive_or, tmp_path):
    with gb.fit(exclusive_or, INTERACTION, out=tmp_path, compute=HERE) as run:
        (prediction,) = run.predict({"a": np.ones((1, 4), np.float32), "b": np.zeros((1, 4), np.float32)})
    assert result_of(tmp_path).without["c"]["test"]["fused"].value > 0.95
    assert (prediction.label, prediction.note_kinds) == ("class1", ())
    assert "--stand-in" not in str(run.evaluate(compute=HERE).to_json()["notes"])


def test_work_of_release_0_8_0_keeps_its_stand_in_and_refuses_another(exclusive_or, tmp_path):
    def compare(config=INTERACTION):
        return gb.compare(exclusive_or, config, methods=["equal"], seeds=[0, 1], out=tmp_path, compute=HERE)

    begin_as_earlier_release(compare, tmp_path / "runs" / "equal-s0", version=6)
    comparison = compare()
    assert "In 2 runs (equal), other heads stood in" in " ".join(str(comparison).split())
    for run in comparison.runs:
        assert result_of(run.path).without["c"]["test"]["fused"].value < 0.85
        assert "--stand-in always" in " ".join(changed_flags(read_run(run.path).config))
    assert comparison.runs[0].config.stand_in == "if-better"  # New work with its settings gets today's rule.
    with pytest.raises(gb.InputError, match=r"stand_in is never, and an earlier release .* with always"):
        compare(INTERACTION.with_settings({"stand_in": "never"}))


@pytest.mark.parametrize(("setting", "stands_in"), [("if-better", True), ("never", False)])
def test_other_heads_stand_in_for_a_fused_head_that_is_worse_unless_that_is_turned_off(tmp_path, setting, stands_in):
    """b measures the noise in a, so a fused head that subtracts it is overconfident without b."""
    rng = np.random.default_rng(0)
    noise = rng.normal(size=(len(LABELS), 3))
    a = np.hstack([np.eye(3)[LABELS] + 2 * noise, 2.5 * np.eye(3)[LABELS] + rng.normal(size=noise.shape)])
    b = [None if split == "test" else row for split, row in zip(SPLITS, noise, strict=True)]
    config = WITH_ZEROS.with_settings({"stand_in": setting, "model.tensor_encoder": "none"})
    run = gb.fit(write_features(tmp_path, {"a": a, "b": b}), config, out=tmp_path / "run", compute=HERE)
    scores = result_of(run.path).scores["test"]
    assert scores["fused"] == scores["a"] if stands_in else scores["fused"].loss_nats > scores["a"].loss_nats
    assert ("On the 60 clips without b" in str(run.evaluate(compute=HERE).to_json()["notes"])) == stands_in


def test_it_also_predicts_for_a_refitted_head(tmp_path):
    features = far_from_zero(lacking=np.flatnonzero(SPLITS == "test"))
    config = WITH_ZEROS.with_settings({"blend.refit_epochs": 1})
    gb.fit(write_features(tmp_path, features), config, out=tmp_path / "run", compute=HERE)
    result = result_of(tmp_path / "run")
    assert result.predictions.scores["test"]["refit"].loss_nats == result.scores["test"]["a"].loss_nats
    inputs = {"a": features["a"][:2], "b": np.zeros((2, 9), np.float32)}
    outputs = gb.load_network(tmp_path / "run")(inputs, {"a": torch.ones(2) > 0, "b": torch.tensor([False, True])})
    assert [torch.equal(*pair) for pair in zip(outputs["refit"], outputs["a"], strict=True)] == [True, False]


@pytest.mark.parametrize(("method", "kinds"), [("naive", ("needs-modality",)), ("equal", ())])
def test_a_clip_without_a_column_gets_a_note_unless_another_head_stands_in(vectors, tmp_path, method, kinds):
    row = np.ones(12, np.float32)
    with gb.fit(vectors, WITH_ZEROS, method=method, out=tmp_path, compute=HERE) as run:
        whole, lacking = run.predict({"a": [row, row], "b": [row, None]})
    assert (whole.note_kinds, lacking.note_kinds) == ((), kinds)
    assert lacking.note.endswith("trained without b") == bool(kinds)


@pytest.mark.parametrize(("lacking", "settings"), [(range(0, 120, 4), {}), ((), {"modality_dropout": 0.3})])
def test_a_fused_head_that_has_trained_without_a_modality_predicts_itself(tmp_path, lacking, settings):
    data = write_features(tmp_path, far_from_zero(lacking))
    compute = replace(HERE, log_every=1)
    gb.fit(data, WITH_ZEROS.with_settings(settings), out=tmp_path / "run", compute=compute)
    result = result_of(tmp_path / "run")
    assert "b" not in result.needed_modalities
    assert result.without["b"]["val"]["fused"].loss_nats != result.scores["val"]["a"].loss_nats
    assert result.without["b"]["val"]["fused"].value > 0.7


@pytest.mark.parametrize("fusion", ["concat", "se-gate", "nl-gate", "lmf"])
def test_with_fitted_heads_a_fusion_reads_the_mean_features_of_a_missing_modality(vectors, tmp_path, fusion):
    gb.fit(vectors, WITH_ZEROS.with_settings({"model.fusion": fusion}), method="naive", out=tmp_path, compute=HERE)
    model = gb.load_network(tmp_path).network
    train = gb.load_run_data(vectors.path, gb.load_run(tmp_path).config).train
    inputs = {name: torch.tensor(np.stack([train[at, None]["arrays"][name] for at in range(120)])) for name in VECTORS}
    with torch.no_grad():
        a, b = (model.encoders[name](inputs[name]) for name in VECTORS)
        expected = model.heads["fused"](model.fusion([a, b.mean(dim=0).expand_as(b)]))
        logits = model(inputs, {"a": torch.ones(120) > 0, "b": torch.zeros(120) > 0})["fused"]
    torch.testing.assert_close(logits, expected, atol=1e-3, rtol=1e-3)


def test_with_fitted_heads_the_zeros_of_published_methods_stay_zeros(vectors, tmp_path):
    gb.fit(vectors, FITTED.with_settings({"model.fused_layers": 0}), method="naive", out=tmp_path, compute=HERE)
    model, label = gb.load_network(tmp_path).network, torch.arange(3)
    assert model.fusion.feature_means.any()
    inputs, present = dict.fromkeys(VECTORS, torch.randn(3, 12)), dict.fromkeys(VECTORS, torch.ones(3) > 0)
    features = {name: model.encoders[name](inputs[name]) for name in VECTORS}
    weight, bias = model.heads["fused"].parameters()
    alone = [x @ part.T for x, part in zip(features.values(), weight.chunk(2, dim=1), strict=True)]

    sums = score_sums(
        model,
        features,
        Batch(arrays=inputs, labels={"": label}, present=present, position=label, enlarged=torch.ones(3)),
    )
    torch.testing.assert_close(sums[:, 0, 0], torch.stack([(x + bias / 2).softmax(dim=1).trace() for x in alone]))
    dropped = model(inputs, present, None, lambda given: {**given, "b": given["b"] * 0})
    torch.testing.assert_close(dropped["fused"], alone[0] + bias, atol=1e-4, rtol=1e-4)


def both_encoders(folder, visual="xclip", **changes):
    audio = KINDS["ast"].config(folder / "ear").model.encoders.waveform
    changes = {"modalities": ["rgb", "waveform"], "model.encoders.waveform": audio, **changes}
    return KINDS[visual].config(folder / "eye").with_settings(changes)


def test_a_video_without_audio_gets_the_head_of_rgb_or_else_a_note(videos, tmp_path):
    path = write_media(tmp_path / "silent.mkv", pts_s=steady(0.4), image=lambda _: image(RED))
    config, predictions = both_encoders(tmp_path, "siglip", stand_in="always"), {}
    for method in ("equal", "naive"):
        with gb.fit(videos, config, method=method, out=tmp_path / method, compute=HERE) as run:
            (predictions[method],) = run.predict([path])
        assert result_of(tmp_path / method).without["waveform"]["val"]["fused"].value == 1
    assert predictions["equal"].top(len(CLASSES)) == predictions["equal"].top(len(CLASSES), by="rgb")
    assert predictions["equal"].note_kinds == ("without-audio",)
    assert "hardly been trained without waveform" in predictions["naive"].note


def test_stored_predictions_are_not_kept_for_the_same_weights_with_another_stand_in(videos, tmp_path):
    path = write_media(tmp_path / "silent.mkv", pts_s=steady(0.4), image=lambda _: image(RED))
    config = both_encoders(tmp_path, "siglip")
    for setting in ("always", "never"):
        gb.fit(videos, replace(config, stand_in=setting), out=tmp_path / setting, compute=HERE)
    with gb.load_run(tmp_path / "always") as run:
        run.write_predictions([path], out=tmp_path / "rows.parquet")
    with gb.load_run(tmp_path / "never") as run, pytest.raises(gb.InputError, match="another --stand-in"):
        run.write_predictions([path], out=tmp_path / "rows.parquet")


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
