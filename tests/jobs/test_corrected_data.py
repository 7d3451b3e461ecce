"""What users are told about a finished run after the annotations of its clips were corrected."""

import pickle
import shutil

import numpy as np
import pandas as pd
import pytest

from gblend.api.search_request import open_search
from gblend.api.settings.resolve import resolve_config
from gblend.config import ComputeConfig
from gblend.data.run_data import load_run_data
from gblend.jobs.cli import main
from gblend.recipes import features
from gblend.results.comparison import compare_runs
from gblend.runs.finished_runs import read_run
from gblend.runs.identity.run_files import run_settings
from gblend.runs.plan import make_plan
from gblend.runs.trained_network import load_trained
from gblend.search.final_comparison import plan_rows
from gblend.search.trial_config import TrialConfig
from gblend.storage.documents import read_json, write_json
from tests.support.reports import write_report

pytestmark = pytest.mark.in_process


def make_data(root, table: pd.DataFrame) -> str:
    path, data = str(root / "clips.csv"), str(root / "data")
    table.to_csv(path, index=False)
    clips = str(root / "clips.parquet")
    assert main(["manifest", "csv", "--annotations", path, "--videos", path, "--out", clips, "--quiet"]) == 0
    assert main(["preprocess", "--manifest", clips, "--videos", path, "--out", data, "--quiet"]) == 0
    return data


def test_a_correction_does_not_reach_runs_that_are_planned(tmp_path):
    table = pd.DataFrame(
        {"id": [f"c{i}" for i in range(40)], "label": ["cat", "dog"] * 20, "x_0": range(40), "x_1": 1.0}
    )
    data = make_data(tmp_path, table.assign(split=["train"] * 30 + ["val"] * 10))
    config = resolve_config(features(), data=data, out=data)
    plan = make_plan(
        data, config, ["uni:x"], [0], compute=ComputeConfig(), directory_of=lambda run: f"{data}/{run.name}"
    )
    make_data(tmp_path, table.assign(split="train", label="eel"))
    assert load_run_data(data, config).classes == {"": 1}
    later = load_run_data(plan.data, plan.config)
    assert (later.classes, [*later.splits]) == ({"": 2}, ["val"])


def test_a_correction_does_not_reach_the_trials_of_a_search_that_has_begun(tmp_path):
    split = (["train"] * 6 + ["val", "test"]) * 10
    table = pd.DataFrame({f"{name}_{i}": range(80) for name in "xy" for i in range(2)}).assign(split=split)
    table = table.assign(id=[f"c{i}" for i in range(80)], label=["cat", "dog"] * 40)
    data, compute = make_data(tmp_path, table), ComputeConfig(workers=1)
    config = resolve_config(features(), data=data, out=data)
    search, *_ = open_search(data, str(tmp_path / "out"), config, compute, space="blends", seed=0)
    make_data(tmp_path, table.assign(label=["cat", "dog", "eel", "ant"] * 20))
    assert load_run_data(search.data, config).classes == {"": 4}
    assert load_run_data(search.data, search.recipe).classes == {"": 2}
    winner = TrialConfig(method="equal")
    rows = plan_rows(winner, search.recipe, (1,), data=data, out=search.out, compute=compute)
    assert {row.plan.config.annotations_file for row in rows} == {search.recipe.annotations_file}

    # An earlier release has stored this row with fewer settings, and so under another hash.
    plan, former = rows[0].plan, f"{search.out}/final/found-0123abcd/equal-s1"
    stored = run_settings(plan.runs[0].spec, plan.config, load_run_data(data, plan.config), data)
    del stored["patience"], stored["blend"]["holdout_max_clips"]
    write_json(f"{former}/config.json", stored)
    for trial, is_kept in ((winner, True), (TrialConfig(method="equal", settings={"epochs": 3}), False)):
        found, *_ = plan_rows(trial, search.recipe, (1,), data=data, out=search.out, compute=compute)
        assert (found.plan.runs[0].directory == former) == is_kept


@pytest.mark.guarantee("present-inputs")
def test_one_refusal_names_all_runs_that_were_trained_on_other_data(tmp_path):
    """`train` has the runs that a run builds on inside its directory, and `compare` all runs side by side."""
    label = np.arange(40) % 2
    table = pd.DataFrame({"id": [f"c{i}" for i in range(40)], "x_0": label, "x_1": 1.0, "y_0": label, "y_1": 2.0})
    table = table.assign(split=["train"] * 30 + ["val"] * 10, label=np.array(["cat", "dog"])[label])
    data, out = make_data(tmp_path, table), str(tmp_path / "out")
    config = resolve_config(features(), data=data, out=data)

    def plan(directory_of):
        return make_plan(data, config, ["pretrain+equal"], [0], compute=ComputeConfig(), directory_of=directory_of)

    def nested(run):
        return f"{out}/run" if run.method == "pretrain+equal" else f"{out}/run/probes/{run.name}"

    def flat(run):
        return f"{out}/runs/{run.name}"

    loaded = load_run_data(data, config)
    for run in (*plan(nested).runs, *plan(flat).runs):
        write_json(f"{run.directory}/config.json", run_settings(run.spec, config, loaded, data))
    make_data(tmp_path, table.assign(label="eel"))
    why = (
        r"with other settings \(the clips, annotations or features of the dataset have changed\); choose another --out"
    )
    with pytest.raises(ValueError, match=rf"{out}/run holds an unfinished run, and the 2 that it builds on, {why}"):
        plan(nested)
    with pytest.raises(
        ValueError, match=rf"{out}/runs/{{uni-x-s0,uni-y-s0,pretrain-equal-s0}} hold runs {why}"
    ) as error:
        plan(flat)
    assert str(pickle.loads(pickle.dumps(error.value))) == str(error.value)
    shutil.rmtree(f"{out}/run")
    assert plan(nested).pending == 3


@pytest.fixture(scope="module")
def corrected(tmp_path_factory):
    """A run on 40 training clips of cat, dog and eel. Then eel became ant, and 20 of the clips moved to test."""
    root = tmp_path_factory.mktemp("corrected")
    label, split = np.arange(60) % 3, np.repeat(["train", "val", "test"], [40, 10, 10])
    values = np.random.default_rng(0).normal(size=(60, 4)) + 2 * np.eye(3, 4)[label]
    table = pd.DataFrame({f"look_{i}": values[:, i] for i in range(4)} | {f"touch_{i}": values[:, i] for i in range(2)})
    table = table.assign(id=[f"c{i:02}" for i in range(60)], split=split, label=np.array(["cat", "dog", "eel"])[label])
    data, run = make_data(root, table), str(root / "run")
    train = ["train", "features", "--data", data, "--out", run, "--method", "equal", "--epochs", "1"]
    assert main(train) == 0
    assert main([*train, "--predict-by", "mean", "--quiet"]) == 0
    table.loc[:19, "split"] = "test"
    make_data(root, table.replace("eel", "ant"))
    return data, run


def test_the_report_names_the_classes_that_the_run_was_trained_on(corrected, tmp_path):
    run = read_run(corrected[1])
    write_report(compare_runs([run]), out=str(tmp_path / "report.html"), title="x")
    text = (tmp_path / "report.html").read_text()
    assert ">eel<" in text
    assert ">ant<" not in text


def test_clips_that_were_training_clips_are_counted(corrected, capsys):
    assert main(["evaluate", "--run", corrected[1], "--split", "test"]) == 0
    assert "14 of these 20 clips were in train when the run was trained" in capsys.readouterr().err


def test_only_a_run_of_an_earlier_release_needs_the_former_annotations_to_count_them(corrected, tmp_path, capsys):
    data = shutil.copytree(corrected[0], tmp_path / "data")
    former = read_json(f"{corrected[1]}/config.json")["annotations_file"]
    (data / former).unlink()
    assert main(["evaluate", "--run", corrected[1], "--data", str(data), "--split", "test"]) == 0
    assert "14 of these 20 clips were in train" in capsys.readouterr().err
    run = shutil.copytree(corrected[1], tmp_path / "run", ignore=shutil.ignore_patterns("seen_clips.parquet"))
    assert main(["evaluate", "--run", str(run), "--data", str(data), "--split", "test"]) == 0
    assert "annotations that the run was trained on are gone" in capsys.readouterr().err


def test_a_finished_run_predictions_by_the_predictor_that_was_asked_for_last(corrected):
    assert load_trained(corrected[1]).result.primary == "mean"
