"""A run starts from another one: with ``init``, or with the two settings for weights."""

import json
import shutil
from dataclasses import replace
from functools import partial
from pathlib import Path

import numpy as np
import pytest
import torch
import torchvision

import gblend as gb
from benchmarks.shared.media import write_two_classes
from gblend.api.settings.resolve import resolve_config
from gblend.data.run_data import load_run_data
from gblend.jobs.cli import main
from gblend.networks.transfer import copy_fitting
from gblend.report.commands import train_commands
from gblend.runs.finished_runs import read_run
from gblend.schemas import LogmelSpec, RgbSpec
from tests.support.feature_tables import CLASSES, SPLITS, noisy_vectors
from tests.support.image_models import write_dinov2
from tests.support.trained_runs import history_of, parameters

pytestmark = [pytest.mark.in_process, pytest.mark.slow]

PLAIN = gb.recipes.demo().with_settings({"epochs": 1, "blend.refit_epochs": 0})
SOURCE = PLAIN.with_settings(
    {"input.frames": 2, "input.mel_frames": 20, "model.visual_width": 4, "blend.holdout_seed": 3}
)
FEATURES = gb.recipes.features().with_settings({"epochs": 1, "min_epoch_steps": 20})
VECTORS = {name: noisy_vectors(8, seed=ord(name)) for name in "abc"}
STORED = {"modalities": ["rgb", "logmel"], "rgb": RgbSpec(fps=8, short_side_px=32)}


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    write_two_classes((root := tmp_path_factory.mktemp("init")) / "videos")
    return gb.preprocess(gb.Manifest.from_folder(root / "videos"), out=root / "data", **STORED).path


@pytest.fixture(scope="module")
def source(data):
    return gb.fit(data, SOURCE, out=Path(data).with_name("source"))


@pytest.fixture(autouse=True)
def here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def assert_continues(run, source):
    """Before its first step, every head of a run has the source's last losses."""
    first, last = history_of(Path(run))[0], history_of(Path(source))[-1]
    for head, score in first.heldout.items():
        assert score.loss_nats == pytest.approx(last.heldout[head].loss_nats, rel=1e-5)
    assert Path(run, "holdout.json").read_text() == Path(source, "holdout.json").read_text()


def changed(run, source):
    """The names of the parameters and buffers of encoders that differ."""
    new, old = parameters(Path(run)), parameters(Path(source))
    return {name for name in new if name.startswith(("encoders.", "ends.")) and not torch.equal(new[name], old[name])}


@pytest.mark.parametrize("fusion", ["concat", "mid", "se-gate", "nl-gate", "lmf", "tokens"])
def test_a_run_begins_where_its_source_has_ended(fusion, data, lines):
    source = gb.fit(data, SOURCE.with_settings({"model.fusion": fusion}), out="source")
    assert_continues(gb.fit(data, PLAIN, init=source, seed=1, out="run"), source)
    assert any("loaded encoders (rgb, logmel) and heads (rgb, logmel, fused); new: nothing" in line for line in lines)
    assert not any("trained on" in line for line in lines)
    last = ("ends", "0") if fusion == "mid" else ("encoders", "2")
    assert {tuple(name.split(".")[0:4:3]) for name in changed("run", source)} == {last}


@pytest.mark.slow
def test_a_fine_tuned_encoder_needs_none_of_its_original_files(data, tmp_path):
    name = f"transformers:{write_dinov2(tmp_path / 'dino')}"
    source = gb.fit(data, SOURCE.with_settings({"model.encoders.rgb": name}), out="source")
    shutil.rmtree("dino")
    assert_continues(gb.fit(data, PLAIN, init=source, out="run"), source)


def test_the_runs_that_a_method_builds_on_start_from_the_source_too(data, source):
    for run in gb.compare(data, PLAIN, init=source, methods=["offline"], seeds=[1], out="out").runs:
        assert_continues(run, source)


@pytest.mark.parametrize(
    ("flags", "trained"),
    [
        ("--init RUN --model.encoders.trained none --method online", set()),
        ("--init RUN --model.encoders.applies-to named", {"stem", "stages"}),
        ("FILES --model.encoders.trained none", set()),
        ("FILES --model.encoders.trained last-blocks", {"stages"}),
        ("FILES", {"stem", "stages"}),
    ],
)
def test_frozen_layers_keep_their_parameters_and_statistics(flags, trained, data, source):
    files = "--model.visual-weights RUN --model.audio-weights RUN/checkpoint.pt --model.visual-width 4 --input.frames 2"
    flags = flags.replace("FILES", files).replace("RUN", source.path)
    for _ in range(2):
        assert main(f"train demo --data {data} --out run --epochs 1 --blend.refit-epochs 0 {flags}".split()) == 0
    assert {name.split(".")[2] for name in changed("run", source)} == trained


def test_loaded_encoders_have_their_own_learning_rate(data, source):
    """The first step of Adam moves a parameter by the learning rate."""
    one_step = PLAIN.with_settings({"batch_size": 64, "optim.weight_decay": 0.0, "model.encoders.trained": "all"})
    new, old = parameters(Path(gb.fit(data, one_step, init=source, out="run"))), parameters(Path(source))
    moved = [float((new[name] - old[name]).abs().max()) for name in ("encoders.rgb.stem.0.weight", "heads.rgb.weight")]
    assert moved == pytest.approx([3e-4, 3e-3], rel=0.01)


def test_weighted_rates_slow_the_layers_of_an_encoder_above_a_mid_fusion_too(data):
    """The first step of Adam moves a parameter by the learning rate."""
    one_step = SOURCE.with_settings({"batch_size": 64, "optim.weight_decay": 0.0, "model.fusion": "mid"})
    weighted = one_step.with_settings({"blend.encoder_rates": "weighted", "blend.fixed_weights": (0.5, 0.05, 0.45)})
    old, new = (
        parameters(Path(gb.fit(data, config, method="fixed", out=out)))
        for out, config in (("start", weighted.with_settings({"optim.learning_rate": 1e-12})), ("run", weighted))
    )
    for part, rate in (("ends.rgb", 3e-3), ("ends.logmel", 3e-4), ("encoders.logmel", 3e-4)):
        names = [name for name in new if name.startswith(part) and new[name].dim() > 1]
        assert max(float((new[name] - old[name]).abs().max()) for name in names) == pytest.approx(rate, rel=0.01)


def test_a_printed_command_keeps_what_overrides_the_source(data, source):
    flags = "--model.visual-width 8 --model.encoders.applies-to named"
    assert main(f"train demo --data {data} --out run --epochs 1 --init {source.path} {flags}".split()) == 0
    (command,) = train_commands([read_run("run")])
    assert all(flag.strip() in command for flag in flags.split("--"))


def test_a_method_for_encoders_refuses_frozen_ones(data, source):
    with pytest.raises(gb.InputError, match="which are frozen"):
        gb.fit(data, PLAIN.with_settings({"model.encoders.trained": "none"}), init=source, method="mmpareto", out="run")


def test_another_fusion_keeps_the_encoders_and_their_heads(data, source, lines):
    gb.fit(data, PLAIN.with_settings({"model.fusion": "mid"}), init=source, method="uni:rgb", out="run")
    assert_continues("run", source)
    assert any("new: heads (fused)" in line for line in lines)


def test_other_features_and_known_videos_are_named(data, source, lines):
    shutil.copytree(Path(data).with_name("videos"), "videos")
    known = {*load_run_data(data, SOURCE).train.index.uris}
    shutil.move(f"videos/{min(known)}", "videos/test/bright/renamed.mp4")
    other = gb.preprocess(
        gb.Manifest.from_folder("videos"), out="other", logmel=LogmelSpec(recipe="vggish-64"), **STORED
    )
    gb.fit(other, PLAIN, init=source, out="run")
    assert any("features differ (logmel." in line and "gblend-40 there, vggish-64 now" in line for line in lines)
    (note,) = json.loads(Path("run/result.json").read_text())["notes"]
    assert "holdout clips, 1 of the 9 test clips, so O and G are wrong and scores are too high" in note


def table(out, names="ab", labels=CLASSES, *, splits=SPLITS, offset=0):
    return gb.Dataset.from_arrays({name: VECTORS[name] + offset for name in names}, labels, splits=splits, out=out)


def test_heads_keep_the_rows_of_classes_with_the_same_name(lines):
    source = gb.fit(table("first", labels=np.array(["cat", "dog", "fox"])[CLASSES]), FEATURES, out="source")
    second = table("second", "ac", np.array(["ant", "cat", "fox"])[CLASSES], splits=SPLITS[::-1], offset=1)
    gb.fit(second, FEATURES.with_settings({"optim.learning_rate": 1e-12}), init=source, out="run")
    new, old = (parameters(Path(run))["heads.a.weight"] for run in ("run", "source"))
    torch.testing.assert_close(new[[1, 2]], old[[0, 2]])
    assert not torch.allclose(new[0], old[0])
    assert any("new: encoders (c) and heads (c, fused) and classes (1 of 3)" in line for line in lines)
    assert not any("trained on" in line for line in lines), "equal row numbers are not equal clips"
    gb.fit(table("third", splits=SPLITS[::-1]), FEATURES, init=source, out="leaky")
    assert any("60 of the 60 test clips" in line for line in lines)


@pytest.mark.release
@pytest.mark.parametrize("method", ["i2m2", "linear+equal", "linear", "uni:a"])
def test_any_kind_of_model_is_a_source(method):
    source = gb.fit(data := table("data"), FEATURES, method=method, out="source")
    run = gb.fit(data, FEATURES, init=source, method=method if method == "i2m2" else "equal", out="run")
    assert history_of(Path(run))[0].heldout["a" if method == "uni:a" else "fused"].value > 0.55
    if method == "i2m2":
        assert_continues(run, source)


def test_a_finished_run_outlives_its_source_and_refuses_another_one(capsys):
    narrow = FEATURES.with_settings({"model.tensor_width": 16})
    gb.fit(table("data"), narrow, out="source")
    command = ["train", "features", "--data", "data", "--out", "run", "--epochs", "1", "--init", "source"]
    assert main(command) == 0
    shutil.rmtree("source")
    assert main(command) == 0
    gb.fit("data", narrow, seed=1, out="source")
    assert main(command) == 1
    assert "source have changed" in capsys.readouterr().err
    with pytest.raises(gb.InputError, match="none of its encoders"):
        gb.fit(table("other", "c"), FEATURES, init="source", out="unrelated")


def test_loaded_encoders_keep_their_standardization_and_new_ones_get_that_of_the_dataset():
    source = gb.fit(table("first"), FEATURES, method="uni:a", out="source")
    second = table("second", offset=2)
    run = gb.fit(second, FEATURES.with_settings({"optim.learning_rate": 1e-12}), init=source, out="run")
    before = source.evaluate(second, split="val").to_json()["heads"]["a"]["loss_nats"]
    assert history_of(Path(run))[0].heldout["a"].loss_nats == pytest.approx(before, rel=1e-4)
    mean = json.loads(Path("run/inputs.json").read_text())["columns"]["b"]["mean"]
    assert mean == pytest.approx(VECTORS["b"][:120].mean(axis=0) + 2, abs=1e-4)


@pytest.mark.release
@pytest.mark.parametrize("job", [gb.fit, partial(gb.compare, methods=["equal"], seeds=[0, 1])])
def test_stopped_work_resumes_without_its_source(job, monkeypatch):
    config = FEATURES.with_settings({"epochs": 2, "blend.refit_epochs": 1})
    gb.fit(table("first"), FEATURES, out="source")
    train = partial(job, table("second", splits=SPLITS[::-1], offset=1), config, init="source")
    train(out="whole")

    def stop(trainer):
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr("gblend.runs.trainer.Trainer._call_after_epoch", stop)
        with pytest.raises(KeyboardInterrupt):
            train(out="stopped")
    shutil.rmtree("source")
    for _ in range(2):
        train(out="stopped")
    for file in Path("whole").rglob("config.json"):
        whole, stopped = file.parent, Path("stopped", *file.parts[1:-1])
        assert (stopped / "config.json").read_text() == file.read_text()
        assert read_run(str(stopped)).result.notes == read_run(str(whole)).result.notes
        assert read_run(str(stopped)).result.scores == read_run(str(whole)).result.scores
    assert not Path("stopped/state").exists()


def test_augmentation_is_the_recipes_unless_the_run_has_begun_with_that_of_its_source(data, lines):
    gb.fit(data, SOURCE.with_settings({"input.flip": "horizontal", "input.band_masks": (1, 2)}), out="source")
    window = gb.fit(data, PLAIN, init="source", out="run").config.input
    assert (window.flip, window.band_masks, window.frames) == ("none", PLAIN.input.band_masks, 2)
    assert any("input.flip: horizontal there, none now" in line for line in lines)
    stored = json.loads((file := Path("run/config.json")).read_text())
    stored["input"] |= {"flip": "horizontal", "band_masks": [1, 2]}
    file.write_text(json.dumps(stored | {"settings_version": 4}))
    assert gb.fit(data, PLAIN, init="source", out="run").config.input.flip == "horizontal"


def test_the_scale_jitter_of_a_recipe_follows_the_crop_of_the_source(data, source):
    window = resolve_config(replace(gb.recipes.paper_r3d50(), init=source.path), data=data, out="run").input
    assert window.crop_px == SOURCE.input.crop_px
    assert [side / window.crop_px for side in window.jitter_px] == pytest.approx([256 / 224, 320 / 224], abs=0.02)


def test_an_encoder_from_other_weights_is_not_called_new(data, source, lines):
    gb.fit(data, PLAIN.with_settings({"model.audio_weights": source.path}), init=source, out="run")
    assert any("new: heads (logmel, fused); from other weights: encoders (logmel)" in line for line in lines)


def test_modules_that_check_the_version_of_their_state_are_loaded():
    new, old = (torchvision.models.MNASNet(0.35, num_classes=2) for _ in range(2))
    assert copy_fitting(new, old) == 1
    assert torch.equal(new.layers[0].weight, old.layers[0].weight)


@pytest.mark.release
def test_a_search_and_its_spread_probes_start_from_the_source(data, source, ray_session):
    search = gb.tune(data, PLAIN, init=source, num_samples=1, final_seeds=[1], out="search")
    assert_continues(gb.load_run(search), source)
    for probes in ("shared", "spread"):
        config = replace(PLAIN, blend=replace(PLAIN.blend, probes=probes))
        assert_continues(gb.fit(data, config, schedule=search, init=search, out=probes), gb.load_run(search))
    shared, spread = (json.loads(Path(run, "weights.jsonl").read_text()) for run in ("shared", "spread"))
    assert shared["overfitting"] == spread["overfitting"]


def test_a_width_that_equals_the_recipes_stays_in_begun_work_and_is_not_replaced_silently(data, lines):
    config = SOURCE.with_settings({"model.audio_width": 16})
    gb.fit(data, config.with_settings({"model.audio_width": 8}), out="narrow")
    config = config.with_settings({"init": "narrow"})
    assert resolve_config(config, data=data, out="new").model.audio_width == 8
    assert any("(model.audio_width=16)" in line for line in lines)
    assert gb.fit(data, config, method="equal(model.audio_width=16)", out="wide").config.model.audio_width == 16
    Path("begun").mkdir()
    Path("begun/config.json").write_text(json.dumps(config.to_json() | {"settings_version": 6}))
    assert resolve_config(config, data=data, out="begun").model.audio_width == 16
