"""The programs of docs/ray-programs.md, on a real Ray."""

import json
import math
import runpy

import pandas as pd
import psutil
import pytest
import ray.data
import ray.train.torch
from ray import tune

import gblend as gb
from gblend.storage.files import CLAIM
from gblend.workers.process_group import torch_config
from tests.support.feature_tables import ABOVE_CHANCE, SHORT, write_features
from tests.support.fitted_runs import VECTORS
from tests.support.paths import ROOT
from tests.support.small_classifiers import photo_model


def example(name):
    return runpy.run_path(str(ROOT / f"examples/ray_{name}.py"))


@pytest.fixture(scope="module")
def inputs(tmp_path_factory):
    """A folder with ``features/data``, and with photos in ``media`` and their ``run``. Ray would make them slowly."""
    root = tmp_path_factory.mktemp("ray-programs")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ray, "is_initialized", lambda: False)
        write_features(root / "features", VECTORS)
        photo_model(root).close()
    return root


@pytest.mark.parametrize("name", ["train", "tune", "data"])
def test_the_page_has_each_program(name):
    program = (ROOT / f"examples/ray_{name}.py").read_text()
    assert len(program.splitlines()) < 50
    assert program.partition("\n\n")[2] in (ROOT / "docs/ray-programs.md").read_text()


def test_all_ranks_of_a_trainer_learn_with_the_same_weights(ray_session, tmp_path):
    class KeepLastReport(ray.train.UserCallback):
        def after_report(self, run_context, metrics, checkpoint):
            (tmp_path / "report.json").write_text(json.dumps(metrics))

    ray.train.torch.TorchTrainer(
        example("train")["worker"],
        torch_config=torch_config(has_gpus=False),  # Ray's own listens on all interfaces.
        scaling_config=ray.train.ScalingConfig(num_workers=2),
        run_config=ray.train.RunConfig(storage_path=str(tmp_path), callbacks=[KeepLastReport()]),
    ).fit()
    first, second = json.loads((tmp_path / "report.json").read_text())
    assert first == second
    assert min(first["holdout_losses"]) < math.log(2)  # As if two of the four classes were ruled out.


@pytest.mark.release
def test_asha_stops_a_poor_trial_which_leaves_nothing_behind(ray_session, inputs, tmp_path):
    good, poor = (each.metrics for each in example("tune")["search"](inputs / "features/data", str(tmp_path), SHORT))
    assert (good["epoch"], poor["epoch"]) == (SHORT.epochs, 1)
    assert gb.load_run(tmp_path / "runs" / good["trial_id"]).scores["val"] == good["score"] > ABOVE_CHANCE
    trials = [each for each in psutil.process_iter() if each.pid == poor["pid"]]
    assert not psutil.wait_procs(trials, timeout=30)[1]
    assert not [*tmp_path.rglob(f"{CLAIM}*")]


@pytest.mark.release
def test_a_trial_names_the_remedy_for_workers_and_gpus_that_it_lacks(ray_session, inputs, tmp_path):
    def trial(_):
        options = {"data": inputs / "features/data", "config": SHORT, "out": tmp_path / "run"}
        with pytest.raises(gb.InputError, match="max_concurrent_trials"):
            gb.fit(**options, compute=gb.ComputeConfig(workers=2))
        with pytest.raises(gb.InputError, match="with_resources"):
            gb.fit(**options, compute=gb.ComputeConfig(gpus=1))
        return gb.fit(**options).scores

    (result,) = tune.Tuner(trial, run_config=tune.RunConfig(storage_path=str(tmp_path))).fit()
    assert result.metrics["val"] > ABOVE_CHANCE


def test_an_actor_returns_a_row_for_every_input_also_of_a_broken_batch(ray_session, inputs):
    rows = pd.DataFrame({"id": [*"abcd"], "path": ["gone.png", None, "red/0.png", "blue/0.png"]})
    options = {"fn_constructor_args": (inputs / "run", inputs / "media"), "compute": ray.data.ActorPoolStrategy(size=1)}
    clips = ray.data.from_pandas(rows)
    predicted = clips.map_batches(example("data")["Classify"], batch_size=2, batch_format="pyarrow", **options)
    outcomes = {row["clip_id"]: (row["label"], bool(row["error"])) for row in predicted.take_all()}
    assert outcomes == {"a": (None, True), "b": (None, True), "c": ("red", False), "d": ("blue", False)}


def test_a_dataset_of_ray_is_a_table(ray_session, inputs):
    rows = [{"path": f"{label}/0.png", "label": label, "split": "train"} for label in ("red", "green", "blue")]
    table = ray.data.from_items(rows).filter(lambda row: row["label"] != "green")
    assert gb.Manifest.from_table(table, videos=inputs / "media").table["uri"].to_pylist() == [
        "red/0.png",
        "blue/0.png",
    ]
    with gb.load_run(inputs / "run") as run:
        assert [each.label for each in run.predict(table, videos=inputs / "media")] == ["red", "blue"]
