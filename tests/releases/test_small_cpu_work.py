"""Work of 0.8.0 keeps the model that ``small-cpu`` had then. See `add_small_cpu_work.py`."""

import shutil
from dataclasses import replace
from pathlib import Path

import pytest
import torch

import gblend as gb
from gblend.jobs.cli import main
from gblend.search.trial_config import write_schedule
from gblend.storage.documents import read_json
from tests.releases.add_small_cpu_work import ARCHIVE, COMPARE, FLAGS, TUNE
from tests.support.trained_runs import history_of, parameters

pytestmark = [pytest.mark.slow, pytest.mark.in_process]

FORMER_HEAD = [(64, 2 + 8), (64, 64), (2, 64)]
STOPPED = Path("comparison/runs/equal-s0")
AUDIO_RUN = Path("comparison/runs/uni-logmel-s0")
FORMER_FLAGS = "--model.audio-width 8 --model.fused-projection 0 --model.fused-layers 2 --model.fused-hidden 64"


@pytest.fixture(autouse=True)
def unpacked(tmp_path, monkeypatch):
    shutil.unpack_archive(ARCHIVE, tmp_path)
    monkeypatch.chdir(tmp_path)


def fused_layers(run):
    return [x.shape for name, x in parameters(Path(run)).items() if name.startswith("heads.fused") and x.ndim == 2]


def train(arguments):
    assert main(f"train {arguments} --epochs 1 --out run".split()) == 0
    return fused_layers("run")


def test_a_stopped_comparison_continues_and_gives_an_added_method_its_model():
    saved = history_of(STOPPED)[:5]
    assert main(COMPARE.replace("equal", "equal naive").split()) == 0
    assert history_of(STOPPED)[:5] == saved
    assert fused_layers(STOPPED) == fused_layers("comparison/runs/naive-s0") == FORMER_HEAD
    assert gb.load_run(STOPPED).scores == {"val": 1.0, "test": 1.0}


@pytest.mark.release
def test_a_stopped_search_continues_and_its_schedule_trains_the_same_model(ray_session):
    assert main(TUNE.split()) == 0
    runs = [file.parent for file in Path("search").rglob("checkpoint.pt")]
    assert len(runs) > 2
    assert all(fused_layers(run) == FORMER_HEAD for run in runs)
    assert train(f"{FLAGS} --schedule search") == FORMER_HEAD


@pytest.mark.parametrize(
    "arguments",
    [f"{FLAGS} --init {AUDIO_RUN}", f"{STOPPED}/config.json --data data", f"{FLAGS} {FORMER_FLAGS}"],
    ids=["init", "recipe", "flags"],
)
def test_a_new_run_gets_the_former_model_from_its_source_or_by_flags(arguments):
    assert train(arguments) == FORMER_HEAD


def test_a_former_schedule_brings_that_model_but_replaces_nothing_of_a_custom_recipe():
    write_schedule("best.json", gb.TrialConfig(method="equal"), about={"recipe": "small-cpu"}, version=6)
    Path("mine.json").write_text('{"base_recipe": "small-cpu", "model": {"fused_hidden": 5}}')
    assert train(f"{FLAGS.replace('small-cpu', 'mine.json')} --schedule best.json") == [(5, 2 + 8), (5, 5), (2, 5)]


@pytest.mark.parametrize("weights", [AUDIO_RUN, "copy.pt"], ids=str)
def test_audio_weights_bring_their_width_to_the_new_head(weights):
    shutil.copy(AUDIO_RUN / "checkpoint.pt", "copy.pt")
    arguments = f"{FLAGS} --model.audio-weights {weights} --model.encoders.trained none"
    assert train(arguments) == [(64, 2), (64, 8), (128, 128), (2, 128)]
    stem = "encoders.logmel.stem.0.weight"
    assert torch.equal(parameters(Path("run"))[stem], parameters(AUDIO_RUN)[stem])
    Path("copy.pt").unlink()
    train(arguments)  # Finished work does not need the file.


def test_begun_work_keeps_its_running_statistics_and_the_position_of_its_dropout(capsys):
    assert main([*COMPARE.split(), "--precise-bn-iters", "4"]) == 1
    assert "an earlier release began the work in --out with 0" in capsys.readouterr().err
    assert main(COMPARE.replace("equal", "dropout").split()) == 0
    added = "comparison/runs/dropout-s0"
    assert gb.load_run(added).config.precise_bn_iters == 0
    assert read_json(f"{added}/config.json")["model"]["fused_dropout_position"] == "before-projection"
    assert read_json(f"{added}/config.json")["stack_sum"] == "one"


def test_a_program_that_derives_its_settings_from_the_recipe_continues_and_adds_alike_runs():
    config = replace(gb.load_run(AUDIO_RUN).config, base_recipe="", precise_bn_iters=8)
    assert gb.fit("data", lambda: config, method="uni:logmel", out=AUDIO_RUN).config.precise_bn_iters == 0
    runner = gb.Runner(data=gb.load_run_data("data", config), config=config, data_path="data", group="comparison")
    runner.run(gb.RunSpec(method="uni:logmel", seed=1), "added")
    counter = "encoders.logmel.stem.1.num_batches_tracked"
    assert parameters(Path("added"))[counter] == parameters(AUDIO_RUN)[counter] > 8


@pytest.mark.release
@pytest.mark.parametrize("former", [f"{STOPPED}/config.json --data data", f"{FLAGS} --schedule best.json"])
def test_the_flag_adds_precise_batch_norm_to_a_former_run_or_schedule(former):
    write_schedule("best.json", gb.TrialConfig(method="equal"), about={"recipe": "small-cpu"}, version=7)
    train(f"{former} --precise-bn-iters 8")
    assert gb.load_run("run").config.precise_bn_iters == 8
