"""The recipes for Kinetics, AudioSet and EPIC-KITCHENS, against the flags that the guides of 0.15.0 gave."""

import json
import shlex

import pyarrow.parquet as pq
import pytest
import torch

import gblend as gb
from gblend.api.settings.resolve import resolve_config
from gblend.config.settings import settings_to_repeat
from gblend.jobs.cli import main
from gblend.methods.planning import default_methods
from gblend.recipes import RECIPES, recipe_to_tune
from gblend.runs.finished_runs import read_run
from gblend.schemas import Task
from tests.support.commands import assert_taken
from tests.support.recorded_steps import single_labels, write_timed_clips
from tests.support.trained_runs import parameters

NAMES = ("kinetics-r3d50", "audioset-r3d50", "epic-csn152")

NARROW = (
    "--in-process --epochs 2 --batch-size 3 --optim.warmup-epochs 1 --input.frames 2 --input.crop-px 14 "
    "--input.scale-px 16 --input.jitter-px 16 20 --model.visual-depth None --model.visual-layers 1 "
    "--model.visual-width 2 --model.audio-depth None --model.audio-layers 1 --model.audio-width 4 "
    "--model.fused-hidden 8 --blend.holdout-share 0.25 --precise-bn-iters 1 "
    "--model.visual-weights None --model.audio-weights None"
)
"""Six clips train, in two steps for each pass. No weights are downloaded."""

EPIC_FLAGS = (
    "--model.visual-block ip_csn --model.visual-depth 152 --input.frames 32 --model.visual-weights "
    "https://github.com/bjuncek/VMZ/releases/download/test_models/ipCSN_152_ig65m_from_scratch_f130601052.pth "
    "--model.audio-stem imagenet --model.audio-depth 152 "
    "--model.audio-weights https://download.pytorch.org/models/resnet152-394f9c45.pth "
    "--batch-size 32 --epochs 30 --optim.warmup-epochs 1 --optim.milestones 20 25 "
    "--optim.learning-rate 0.005 --optim.weight-decay 2e-4 --model.fused-dropout 0.5 --blend.holdout-by video"
)


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    return write_timed_clips(tmp_path_factory.mktemp("recipes") / "data", single_labels(8))


def train(recipe, data, out, flags=""):
    return main(shlex.split(f"train {recipe} --data {data} --out {out} {NARROW} {flags}"))


@pytest.mark.parametrize(
    ("name", "flags"),
    [
        ("kinetics-r3d50", "--epoch-passes 5 --blend.fixed-weights 0.630 0.014 0.356"),
        ("audioset-r3d50", "--blend.fixed-weights 0.384 0.239 0.377"),
        ("epic-csn152", f"{EPIC_FLAGS} --blend.fixed-weights 0.247 0.524 0.229 0.460 0.175 0.364"),
    ],
    ids=NAMES,
)
def test_a_recipe_is_that_of_the_paper_with_the_flags_of_its_guide(name, flags, monkeypatch, capsys):
    command = f"train paper-r3d50 --data data --out run --modalities rgb logmel {flags}"
    (taken,) = assert_taken([shlex.split(command)], monkeypatch, capsys)
    assert {*settings_to_repeat(taken["config"], RECIPES[name]())} <= {"name", "base_recipe"}
    assert "online" in default_methods(("rgb", "logmel"), RECIPES[name]())
    assert "online" not in default_methods(("rgb", "logmel"), taken["config"])


@pytest.mark.release
def test_five_passes_train_to_the_bits_of_as_many_steps(data, tmp_path):
    assert train("kinetics-r3d50", data, tmp_path / "passes", "--min-epoch-steps 3") == 0
    former = "--method online --modalities rgb logmel --min-epoch-steps 10"
    assert train("paper-r3d50", data, tmp_path / "steps", former) == 0
    passes, steps = (read_run(str(tmp_path / name)) for name in ("passes", "steps"))
    assert gb.load_run(tmp_path / "passes").method == "online"
    assert [each.weights for each in passes.estimates] == [each.weights for each in steps.estimates]
    torch.testing.assert_close(parameters(tmp_path / "passes"), parameters(tmp_path / "steps"), rtol=0, atol=0)


@pytest.mark.slow
def test_begun_work_and_a_run_as_the_recipe_keep_their_method(data, tmp_path):
    assert train("audioset-r3d50", data, tmp_path / "first", "--method naive") == 0
    assert train("audioset-r3d50", data, tmp_path / "first") == 0
    assert train(tmp_path / "first", data, tmp_path / "second") == 0
    assert train("audioset-r3d50", data, tmp_path / "audio", "--modalities logmel") == 0
    methods = [gb.load_run(tmp_path / name).method for name in ("first", "second", "audio")]
    assert methods == ["naive", "naive", "uni:logmel"]


@pytest.mark.slow
def test_the_authors_weights_go_to_their_heads_in_any_order_of_the_modalities(data, tmp_path):
    assert train("kinetics-r3d50", data, tmp_path, "--method fixed --epoch-passes 1 --modalities logmel rgb") == 0
    weights = {row["head"]: row["weight"] for row in gb.load_run(tmp_path).history.to_pylist() if row["weight"]}
    assert weights == pytest.approx({"rgb": 0.630, "logmel": 0.014, "fused": 0.356})


def test_other_tasks_need_weights_of_the_user(data, tmp_path, capsys):
    tasks = tuple(Task(name=name, kind="single", classes=("a", "b")) for name in ("tool", "action"))
    two = write_timed_clips(tmp_path / "two", [{"tool": at % 2, "action": at // 4} for at in range(8)], tasks)
    for recipe, dataset in (("audioset-r3d50", data), ("kinetics-r3d50", two), ("epic-csn152", two)):
        assert train(recipe, dataset, tmp_path / "run", "--method fixed") == 1
        assert "--blend.fixed-weights" in capsys.readouterr().err


@pytest.mark.parametrize(("modality", "unused"), [("rgb", "audio"), ("logmel", "visual")])
def test_one_modality_needs_no_weights_of_the_other(modality, unused, data, tmp_path, monkeypatch):
    local = {f"model.{kind}_weights": None for kind in ("visual", "audio")} | {f"model.{unused}_weights": "absent.pth"}
    recipe = gb.recipes.epic_csn152().with_settings(local)
    monkeypatch.setitem(RECIPES, "epic-csn152", lambda: recipe)
    flags = NARROW.partition(" --model.visual-weights")[0].replace("--epochs 2", "--epochs 1")
    assert main(shlex.split(f"train epic-csn152 --data {data} --out {tmp_path} {flags} --modalities {modality}")) == 0
    assert getattr(gb.load_run(tmp_path).config.model, f"{unused}_weights") is None


@pytest.mark.parametrize("name", NAMES)
def test_a_users_name_does_not_stand_for_the_recipe(name, data, tmp_path):
    own = gb.recipes.paper_r3d50().with_settings({"name": name, "input.crop_px": 14, "input.scale_px": 16})
    assert recipe_to_tune(own) == RECIPES[name]()  # As with the name of any other recipe.
    stored = {key: value for key, value in own.to_json().items() if key not in ("base_recipe", "epoch_passes")}
    (file := tmp_path / "settings.json").write_text(json.dumps(stored))
    for recipe in (own, file):
        config = resolve_config(recipe, data=data, out=str(tmp_path / "run"))
        assert (config.epoch_passes, config.blend.fixed_weights, config.epochs) == (1, (), 45)
        assert "online" not in default_methods(("rgb", "logmel"), config)


@pytest.mark.release
def test_the_cost_of_a_search_counts_the_passes(data, tmp_path, capsys):
    costs = []
    for passes in (1, 5):
        flags = f"--space schedules --num-samples 2 --no-retrain --dry-run --epoch-passes {passes}"
        sizes = "--input.crop-px 14 --input.scale-px 16 --blend.holdout-share 0.25"
        assert main(shlex.split(f"tune kinetics-r3d50 --data {data} --out {tmp_path} {flags} {sizes}")) == 0
        printed = "".join(capsys.readouterr())
        costs.append(float(printed.partition("in all: ")[2].split()[0].replace(",", "")))
    assert costs[1] == pytest.approx(5 * costs[0], abs=5)  # They are rounded to whole numbers.


@pytest.mark.release
def test_a_schedule_keeps_the_passes_of_its_search_and_says_so(data, tmp_path, capsys):
    flags = f"{NARROW.removeprefix('--in-process')} --space schedules --num-samples 1 --no-retrain --epoch-passes 2"
    assert main(shlex.split(f"tune kinetics-r3d50 --data {data} --out {tmp_path}/search {flags}")) == 0
    (trial,) = pq.read_table(tmp_path / "search/trials.parquet").to_pylist()
    assert trial["branch_epochs"] - trial["estimation_epochs"] == 2 * 2
    for passes, more in ((2, ""), (5, "--epoch-passes 5")):
        capsys.readouterr()
        out = tmp_path / f"run-{passes}"
        assert train("kinetics-r3d50", data, out, f"--schedule {tmp_path}/search/best.json {more}") == 0
        assert gb.load_run(out).config.epoch_passes == passes
        assert ("add --epoch-passes 5" in "".join(capsys.readouterr())) == (passes == 2)
