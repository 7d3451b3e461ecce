"""Commands that are shown to users can be run."""

import shlex
from dataclasses import replace
from pathlib import Path

import pytest

from gblend.config import ComputeConfig, TrainConfig
from gblend.config.settings import settings_to_repeat, with_settings
from gblend.jobs.cli import Flat, command_line, run
from gblend.methods import check_methods
from gblend.process.invocation import invoked_as
from gblend.recipes import RECIPES, paper_r3d50, small_cpu
from gblend.report.commands import final_settings, next_commands, train_commands, use_command
from gblend.runs.finished_runs import read_run
from gblend.schemas import FeatureSpec, TensorSpec
from gblend.storage.documents import write_json
from tests.support.commands import assert_taken
from tests.support.shards import gradient_clip, write_dataset
from tests.support.synthetic import result, write_run


def trained(folder: Path, method: str, seed: int, config: TrainConfig, **more):
    directory = folder / f"{method.replace(':', '-')}-s{seed}"
    settings = {**config.to_json(), "method": method, "seed": seed, "data": "s3://b/my data", **more}
    write_run(directory, result(method, seed, {"fused": 0.5}), config=settings)
    return read_run(str(directory))


def test_the_command_of_runs_gives_their_configuration_methods_and_seeds_back(tmp_path):
    base = paper_r3d50()
    config = replace(
        base,
        epochs=3,
        modalities=("rgb", "logmel"),
        input=replace(base.input, jitter_px=(), scale_px=None, crop_px=96),
        optim=replace(base.optim, learning_rate=1.25e-5, milestones=(1, 2), warmup_epochs=0.0, clip_norm=2.0),
        blend=replace(base.blend, smoothing=0.25),
    )
    runs = [trained(tmp_path, method, seed, config) for method in ("naive", "online") for seed in (0, 1)]
    (line,) = train_commands(runs)
    program, job, *arguments = shlex.split(line)
    seen = {}

    def compare(
        *, config: Flat[TrainConfig], data: str, out: str, methods: tuple[str, ...], seeds: tuple[int, ...]
    ) -> None:
        """As `gblend.jobs.compare`."""
        seen.update(config=config, data=data, out=out, methods=methods, seeds=seeds)

    assert (program, job) == ("gblend", "compare")
    assert run(compare, arguments, recipes=RECIPES) == 0
    assert seen == {
        "config": config,
        "data": "s3://b/my data",
        "out": "OUT",
        "methods": ("naive", "online"),
        "seeds": (0, 1),
    }


def test_runs_of_another_number_of_workers_have_a_line_that_says_so(tmp_path):
    base = paper_r3d50()
    one, eight = trained(tmp_path, "naive", 0, base), trained(tmp_path, "naive", 1, base)
    more = replace(eight, result=replace(eight.result, workers=8))
    same = replace(one, result=replace(one.result, workers=1))
    lines = train_commands([same, more])
    assert [line.endswith(" --workers 8") for line in lines] == [False, True]
    assert "--workers" not in lines[0]


def test_runs_of_other_settings_have_a_line_of_their_own_and_of_other_recipes_none(tmp_path):
    base = paper_r3d50()
    runs = [
        trained(tmp_path, "naive", 0, base),
        trained(tmp_path, "equal", 0, replace(base, epochs=2)),
        trained(tmp_path, "equal", 1, replace(base, name="my-recipe", base_recipe="")),
    ]
    first, second = train_commands(runs)
    assert "--methods naive --seeds 0" in first
    assert second.endswith("--methods equal --seeds 0 --epochs 2")


def test_the_command_that_is_running_is_named_without_how_it_was_to_speak(monkeypatch):
    monkeypatch.setattr("sys.argv", ["/bin/gblend", "train", "--quiet", "small-cpu", "--out", "a b", "--json"])
    assert command_line() == "gblend train small-cpu --out 'a b'"


def test_the_commands_to_continue_with_train_the_same_method_and_use_the_new_network(tmp_path, monkeypatch, capsys):
    config = replace(small_cpu(), epochs=7, predict_by="fused")
    run = trained(tmp_path, "equal", 0, config, fold="3-fold=0", annotations_file="annotations-0a.parquet")
    compute = ComputeConfig(workers=2, gpus_per_worker=1.0)
    with invoked_as(example_file="a b.mp4"):
        lines = next_commands(run, data="my data", out="cmp/best", compute=compute)
    train, predict = assert_taken([shlex.split(line)[1:] for line in lines], monkeypatch, capsys)
    assert (train["method"], train["data"], train["out"], train["compute"]) == ("equal", "my data", "cmp/best", compute)
    assert train["config"] == config
    assert predict["run"] == "cmp/best"


FASTER = "9 optim.learning_rate 0.1"


@pytest.mark.parametrize(
    ("method", "changes", "kept"),
    [
        ("pretrain+equal", {"blend": {"probe_epochs": 3, "scale": "heads"}}, {"blend.scale": "heads"}),
        ("equal", {"blend": {"smoothing": 0.3}}, {}),
        ("offline", {"blend": {"shrinkage": 0.3}, "later": ("4 blend.shrinkage 0.5",)}, {"blend.shrinkage": 0.3}),
        # Loss weights are estimated after 0, 4 and 7 epochs, so the first change has no effect.
        ("online", {"later": ("8 blend.smoothing 0.3", FASTER)}, {"later": (FASTER,)}),
        ("uni:rgb", {"blend": {"weight_cap": 0.34}, "modality_dropout": 0.3}, {}),
        ("uni:rgb", {"later": ("4 optim.learning_rate 0.002",)}, {}),
        ("ensemble+naive", {"modality_dropout": 0.3}, {"modality_dropout": 0.3}),
    ],
)
def test_commands_for_one_method_of_a_comparison_leave_out_what_only_others_read(
    tmp_path, monkeypatch, capsys, method, changes, kept
):
    run = trained(tmp_path, method, 0, with_settings(small_cpu(), changes))
    on_fold = replace(run, config=run.config | {"fold": "3-fold=0"})
    train, _ = next_commands(on_fold, data="my data", out="best", compute=ComputeConfig())
    for line in (train, *train_commands([run])):
        (taken,) = assert_taken([shlex.split(line)[1:]], monkeypatch, capsys)
        assert settings_to_repeat(small_cpu(), replace(taken["config"], modalities=(), predict_by="stack")) == kept
        check_methods([method], ("rgb", "logmel"), taken["config"])


ENCODERS = {"look": {"encoder": "timm:a", "weights_sha256": "5f", "fps": 2.0}}


@pytest.mark.parametrize(
    ("encoders", "label", "use"),
    [
        ({}, "b", "gblend evaluate --run best --data data"),
        (ENCODERS, "b", "gblend predict --run best video.mp4"),
        (ENCODERS, "none", "gblend predict --run best video.mp4 --stride-s 0.5"),
    ],
    ids=["own features", "features of an encoder", "events"],
)
def test_a_network_is_used_as_its_features_and_classes_allow(tmp_path, encoders, label, use):
    run = trained(tmp_path, "equal", 0, small_cpu(), fold="3-fold=0")
    column = TensorSpec(shape=(2, 1), mean=(0.0,), sd=(1.0,), sha256="").to_json()
    task = {"name": "label", "kind": "single", "classes": ["a", label]}
    inputs = {"tasks": [task], "modalities": ["look"], "features": FeatureSpec().to_json(), "columns": {"look": column}}
    inputs["encoders"] = encoders
    write_json(f"{run.directory}/inputs.json", inputs)
    assert next_commands(run, data="data", out="best", compute=ComputeConfig())[-1] == use


@pytest.mark.parametrize(
    ("names", "use"),
    [
        (("a.PNG", "b.jpg"), "photo.jpg"),
        (("a.wav", "b.flac"), "audio.wav"),
        (("a.wav", "b.mp4"), "video.mp4 --stride-s 0.5"),
    ],
)
def test_the_file_to_predict_is_of_the_kind_that_the_dataset_was_made_of(tmp_path, names, use):
    run = trained(tmp_path, "equal", 0, small_cpu())
    task = {"name": "label", "kind": "single", "classes": ["a", "none"]}
    inputs = {"tasks": [task], "modalities": ["rgb"], "features": FeatureSpec().to_json(), "columns": {}}
    write_json(f"{run.directory}/inputs.json", inputs)
    clips = [replace(gradient_clip(name, length=2, height=4, width=4), uri=name) for name in names]
    data = write_dataset(tmp_path / "data", {"train": clips}, per_shard=2)
    assert use_command(run, directory="run", data=data).startswith(f"gblend predict --run run {use}")


def test_a_network_of_the_users_own_recipe_is_used_as_it_is(tmp_path):
    run = trained(tmp_path, "equal", 0, replace(small_cpu(), name="my-recipe", base_recipe=""))
    assert next_commands(run, data="data", out="best", compute=ComputeConfig()) == [
        f"gblend predict --run {run.directory} video.mp4"
    ]


@pytest.mark.parametrize(
    ("method", "changes", "is_repeat"),
    [
        ("online", {}, True),
        ("uni:rgb", {}, True),
        pytest.param("equal", {}, True, id="a smaller holdout set gains 3 %"),
        pytest.param("equal", {"blend.holdout_share": 0.2, "blend.holdout_max_clips": 25}, True, id="limited holdout"),
        ("equal", {"blend.holdout_share": 0.2}, False),
        ("online", {"fold": "3-fold=0"}, False),
    ],
)
def test_no_advice_repeats_a_finished_run(tmp_path, method, changes, is_repeat):
    run = trained(tmp_path, method, 1, paper_r3d50().with_settings(changes))
    clips = [gradient_clip(f"c{i}", length=2, height=4, width=4) for i in range(600)]
    data = write_dataset(tmp_path / "data", {"train": clips}, per_shard=600)
    commands = next_commands(run, data=data, out="best", compute=ComputeConfig())
    assert commands[-1] == f"gblend predict --run {run.directory if is_repeat else 'best'} video.mp4"
    assert len(commands) == 1 + (not is_repeat)


@pytest.mark.parametrize(
    ("method", "groups", "share"),
    [("equal", 60, 0.05), ("offline", 60, 0.2), ("equal", 2, 0.2)],
    ids=["smaller V", "weights need V", "groups too large"],
)
def test_the_new_network_learns_from_more_clips_if_its_method_and_the_data_allow_it(tmp_path, method, groups, share):
    run = trained(tmp_path, method, 0, small_cpu())
    clips = [gradient_clip(f"c{i}", group=str(i % groups), length=2, height=4, width=4) for i in range(600)]
    data = write_dataset(tmp_path / "data", {"train": clips}, per_shard=600)
    assert final_settings(run, data)["blend"]["holdout_share"] == share


@pytest.mark.parametrize(
    ("method", "splits", "changes", "epochs", "patience"),
    [
        ("equal", ("train", "val"), {}, 40, 8),
        ("equal", ("train",), {}, 10, 0),
        ("equal", ("train", "val"), {"epochs": 12}, 12, 0),
        ("offline", ("train", "val"), {}, 10, 0),
    ],
    ids=["val", "no val", "epochs of the user", "schedule of weights"],
)
def test_the_new_network_trains_until_val_stops_improving(tmp_path, method, splits, changes, epochs, patience):
    run = trained(tmp_path, method, 0, replace(small_cpu(), **changes))
    clips = [gradient_clip(f"c{i}", length=2, height=4, width=4) for i in range(4)]
    data = write_dataset(tmp_path / "data", dict.fromkeys(splits, clips), per_shard=4)
    settings = final_settings(run, data)
    assert (settings["epochs"], settings["patience"]) == (epochs, patience)
