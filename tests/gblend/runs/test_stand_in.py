"""What predicts for a clip that lacks a modality: the fused head, or the other heads in its place."""

import json
from dataclasses import replace

import numpy as np
import pytest
import torch

import gblend as gb
from gblend.data.batches import Batch
from gblend.methods.ogm_ge import score_sums
from gblend.report.commands import changed_flags
from gblend.runs.finished_runs import read_run
from tests.support.encoder_kinds import CLASSES, write_still_videos
from tests.support.feature_tables import CLASSES as LABELS, SPLITS, write_features
from tests.support.fitted_runs import FITTED, HERE, VECTORS, begin_as_earlier_release, both_encoders, result_of
from tests.support.media import steady, write_media
from tests.support.small_classifiers import RED, image

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def vectors(tmp_path_factory):
    return write_features(tmp_path_factory.mktemp("vectors"), VECTORS)


@pytest.fixture(scope="module")
def videos(tmp_path_factory):
    return write_still_videos(tmp_path_factory.mktemp("videos"))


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


@pytest.mark.release
def test_stored_predictions_are_not_kept_for_the_same_weights_with_another_stand_in(videos, tmp_path):
    path = write_media(tmp_path / "silent.mkv", pts_s=steady(0.4), image=lambda _: image(RED))
    config = both_encoders(tmp_path, "siglip")
    for setting in ("always", "never"):
        gb.fit(videos, replace(config, stand_in=setting), out=tmp_path / setting, compute=HERE)
    with gb.load_run(tmp_path / "always") as run:
        run.write_predictions([path], out=tmp_path / "rows.parquet")
    with gb.load_run(tmp_path / "never") as run, pytest.raises(gb.InputError, match="another --stand-in"):
        run.write_predictions([path], out=tmp_path / "rows.parquet")
