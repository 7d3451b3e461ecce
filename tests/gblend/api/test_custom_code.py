"""Custom methods, fusions, extractors and search spaces: those of ``examples/``, and some with mistakes."""

import importlib
import json
import math
import shutil
import sys

import numpy as np
import pytest
import torch

import gblend as gb
from examples.custom_extractor import Pitch
from examples.custom_fusion import GatedUnit
from examples.custom_method import DynamicWeightAverage
from examples.custom_space import space
from gblend.jobs.cli import main
from gblend.methods import find_method, method_name
from tests.support import custom_code
from tests.support.interrupted_runs import assert_same_run, stop_repeatedly
from tests.support.paths import ROOT
from tests.support.tiny import tiny_config
from tests.support.tone_videos import PITCH_HZ, SETTINGS
from tests.support.trained_runs import history_of, train_run

DWA = "examples.custom_method:DynamicWeightAverage"
CONFIG = gb.recipes.small_cpu().with_settings(SETTINGS)


@pytest.fixture
def data(tone_data, tmp_path) -> gb.Dataset:
    return gb.Dataset(shutil.copytree(tone_data, tmp_path / "data"))


def test_every_example_has_at_most_60_lines():
    files = sorted((ROOT / "examples").glob("custom_*.py"))
    assert len(files) == 4
    assert max(len(file.read_text().splitlines()) for file in files) <= 60


def test_a_method_has_one_name_however_it_is_given():
    assert {*map(method_name, (DWA, DynamicWeightAverage, DynamicWeightAverage(), f"{DWA}(temperature=2.0)"))} == {DWA}
    name = method_name(DynamicWeightAverage(temperature=np.float64(0.5)))
    assert name == method_name(f"{DWA}( temperature = 0.50 )") == f"{DWA}(temperature=0.5)"
    assert find_method(name) == DynamicWeightAverage(temperature=0.5)
    assert method_name("gblend-offline") == "offline"


@pytest.mark.parametrize("name", ["os:mkdir(path='made')", f"{DWA}(temperature=__import__('os').mkdir('made'))"])
def test_a_name_calls_nothing_but_a_method_with_literals(name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(gb.InputError, match=r"subclass of gblend.Method|cannot create"):
        find_method(name)
    assert not list(tmp_path.iterdir())


def test_the_weights_of_the_example_follow_the_formula_of_its_paper(tmp_path):
    train_run(tmp_path, f"{DWA}(temperature=0.5)")
    _, first, second, third = history_of(tmp_path)
    assert {*first.weights.values(), *second.weights.values()} == {0.25}
    powers = {head: math.exp(2 * second.train[head].loss_nats / first.train[head].loss_nats) for head in third.weights}
    expected = {head: power / sum(powers.values()) for head, power in powers.items()}
    assert third.weights == pytest.approx(expected, rel=1e-5)


@pytest.mark.parametrize("method", [DWA, "tests.support.custom_code:Normalized"])
def test_a_custom_method_that_is_stopped_at_every_moment_ends_with_the_same_files(method, tmp_path):
    config = tiny_config(batch_size=12).with_settings({"blend.refit_epochs": 0})
    train_run(tmp_path / "whole", method, config=config)
    stops = stop_repeatedly(lambda: train_run(tmp_path / "stopped", method, config=config), others=False)
    assert len(stops) > config.epochs
    assert_same_run(tmp_path / "stopped", tmp_path / "whole")


@pytest.mark.report
@pytest.mark.slow
def test_a_custom_method_and_fusion_are_compared_reported_and_used(tone_data, tone_videos, tmp_path):
    config = CONFIG.with_settings({"model.fusion": GatedUnit})
    methods = ["equal", DynamicWeightAverage, DynamicWeightAverage(temperature=0.5)]
    comparison = gb.compare(tone_data, config, methods=methods, seeds=[0], out=tmp_path)
    assert comparison.to_pandas()["method"].tolist() == ["equal", DWA, f"{DWA}(temperature=0.5)"]
    assert "DWA(temperature=0.5)" in (tmp_path / "report.html").read_text()
    run = gb.load_run(comparison.runs[-1].path)
    assert run.config.model.fusion == "examples.custom_fusion:GatedUnit"
    assert "fusion.gates.weight" in torch.load(f"{run.path}/checkpoint.pt")
    assert run.predict(tone_videos / "test" / "low")[0].label in PITCH_HZ


def test_runs_of_edited_code_are_not_reused_and_can_be_compared_without_it(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    module, source = tmp_path / "edited_lab.py", "import gblend\nclass Mine(gblend.Method):\n    label = {!r}\n"
    module.write_text(source.format("first"))
    train_run(tmp_path / "run", "edited_lab:Mine", config=tiny_config(epochs=1))
    module.write_text(source.format("the second"))
    importlib.reload(sys.modules["edited_lab"])
    with pytest.raises(gb.InputError, match=r"other settings \(edited_lab:Mine was edited"):
        train_run(tmp_path / "run", "edited_lab:Mine", config=tiny_config(epochs=1))
    module.unlink()
    del sys.modules["edited_lab"]
    assert gb.load_comparison(tmp_path / "run").table["method"].to_pylist() == ["edited_lab:Mine"]
    with pytest.raises(gb.InputError, match="edited_lab cannot be imported"):
        gb.load_run(tmp_path / "run").load_model()


def test_mistakes_in_a_method_are_one_line(tone_data, tmp_path):
    class Local(gb.Method):
        pass

    for method, message in [
        (Local, "workers cannot import .*Local; define it at the top level of a module"),
        (type("InNotebook", (gb.Method,), {"__module__": "__main__"}), "from the running script or notebook"),
        (custom_code.TooShort, r"lengths whose sum is 3, got \[1\]"),
        ("tests.support.custom_code:Brightness", "must be a subclass of gblend.Method"),
        (f"{DWA}(heat=1)", "unexpected keyword argument 'heat'"),
    ]:
        with pytest.raises(gb.InputError, match=message):
            gb.fit(tone_data, CONFIG, method=method, out=tmp_path / "run")
    assert not list(tmp_path.glob("run/*"))
    with pytest.raises(gb.InputError, match="a finite weight of at least 0 for each of rgb, flow, logmel, fused"):
        train_run(tmp_path / "run", method_name(custom_code.ForgetsAHead))


def test_an_extractor_gives_a_modality_to_train_on_and_is_called_again_for_new_files(data, tone_videos, tmp_path):
    data = data.extract(Pitch, name="pitch").extract(custom_code.Brightness(), name="light")
    assert (data.modalities[-2:], len(data)) == (("light", "pitch"), 20)
    config = CONFIG.with_settings({"modalities": ["pitch", "light"], "epochs": 6})
    run = gb.fit(data, config, method="equal", out=tmp_path / "run")
    stored = gb.load_outputs(f"{run.path}/predictions.npz")["test"]
    predictions = run.predict(tone_videos / "test", views=1)
    assert [each.label for each in predictions] == ["high", "high", "low", "low"]
    for at, head in enumerate(stored.heads):
        new = np.sort([each.outputs[head] for each in predictions], axis=0)
        np.testing.assert_allclose(new, np.sort(np.exp(stored.log_probs[at]), axis=0), atol=1e-5)
    (detection,) = run.detect_events(next((tone_videos / "test" / "high").iterdir()), stride_s=0.3)
    assert [event.label for event in detection.events] == ["high"]


def test_an_extractor_resumes_and_other_arguments_make_another_modality(data, capsys):
    flags = ["embed", "--data", data.path, "--name", "light", "--encoder", "tests.support.custom_code:Brightness"]
    assert main([*flags, "--json"]) == 0
    first = json.loads(capsys.readouterr().out)
    again = data.extract(custom_code.Brightness, name="light").counts
    assert (first["kept_shards"], again["kept_shards"], again["channels"]) == (0, first["shards"], 3)
    with pytest.raises(gb.InputError, match="choose another --name, or replace it"):
        data.extract(custom_code.Brightness(offset=1.0), name="light")
    assert main([*flags, "--fps", "4"]) == 1
    assert "gets whole clips" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("extractor", "message"),
    [
        (custom_code.NotFinite, r"clip \S+: extractor \S+ must return finite numbers"),
        (custom_code.ChannelsFirst, "only time, the first axis, may differ"),
        ("tests.support.custom_code:three_epochs", "must be a subclass of gblend.Extractor"),
        (Pitch(window_s=5.0), "returns None for every clip"),
    ],
)
def test_a_mistake_in_an_extractor_leaves_the_dataset_as_it_was(data, extractor, message):
    with pytest.raises(gb.InputError, match=message):
        data.extract(extractor, name="mine")
    assert "mine" not in data.modalities


@pytest.mark.release
def test_on_ray_data_an_extractor_runs_and_its_values_can_be_read(data, ray_session):
    rows = data.extract(Pitch, name="pitch").to_ray("train").take_all()
    assert len(rows) == 12
    assert [row["has_pitch"] for row in rows].count(False) == 1
    for row in rows:
        hz = PITCH_HZ[data.tasks[0].classes[row["label"]]]
        assert row["rgb"].shape[1:] == (16, 16, 3)
        assert (len(row["waveform"]) > 0) == row["has_waveform"] == row["has_pitch"]
        assert np.all(row["pitch"][:, 0] == hz)  # Windows of 0.05 s have a bin every 20 Hz.
    brightness = data.to_ray("test", modalities=["rgb"]).map_batches(
        lambda batch: {"mean": np.array([clip.mean() for clip in batch["rgb"]]), "label": batch["label"]}
    )
    assert all((row["mean"] > 130) == (row["label"] == 0) for row in brightness.take_all())


@pytest.mark.release
def test_a_custom_space_tunes_a_custom_method_whose_winner_can_be_trained(tone_data, tmp_path, ray_session):
    search = gb.tune(tone_data, CONFIG, space=space, num_samples=2, final_seeds=[1], out=tmp_path / "search")
    assert search.best_method.startswith(DWA)
    assert search.best_score == max(search.to_pandas()["objective"])
    assert DWA in (tmp_path / "search" / "report.html").read_text()
    best = json.loads((tmp_path / "search" / "best.json").read_text())
    assert search.best_config == gb.recipes.small_cpu().with_settings(best["settings"])
    assert "is best: " in repr(search)
