"""The table of a paper: any baseline, the ablations and the files have the numbers of the stored predictions."""

import json
import re
import shutil
from pathlib import Path
from xml.etree import ElementTree

import numpy as np
import pandas as pd
import pytest
import torch
from scipy import stats

import gblend as gb
from gblend.jobs.cli import main
from tests.support.feature_tables import ABOVE_CHANCE, CLASSES, SHORT, SPLITS, noisy_vectors, write_features

pytestmark = [pytest.mark.slow, pytest.mark.in_process]

FEATURES = {"a": noisy_vectors(8, seed=0), "b": noisy_vectors(8, seed=1)}
NOISY = FEATURES | {"b": FEATURES["b"] + FEATURES["b"].std(axis=0) * np.random.default_rng(0).normal(size=(240, 8))}
CONFIG = SHORT.with_settings({"predict_by": "stack"})
FOLDS = 3


class Rising(gb.Method):
    def super_epochs(self, config):
        return [1] * config.epochs

    def loss_weights(self, super_epoch):
        return {head: 0.2 * len(super_epoch.history) if head == "fused" else 0.3 for head in super_epoch.heads}


RISING = f"{__name__}:Rising"
METHODS = ["naive", "online", "ensemble", Rising]


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    root = tmp_path_factory.mktemp("paper")
    data = write_features(root / "clean", FEATURES)
    write_features(root / "noisy", NOISY)
    gb.compare(data, CONFIG, out=root / "comparison", methods=METHODS, folds=FOLDS, baseline="gblend-online")
    return root


@pytest.fixture
def copied(root, tmp_path):
    return shutil.copytree(root / "comparison", tmp_path / "comparison")


def runs_of(comparison, method):
    return [comparison / "runs" / gb.RunSpec(method=method, seed=seed).name for seed in range(FOLDS)]


def stored_accuracies(comparison, method, split="test"):
    """Return the accuracy of the fused or only head on each fold."""
    accuracies = []
    for run in runs_of(comparison, method):
        with np.load(run / "predictions.npz") as arrays:
            accuracies.append(np.mean(arrays[f"{split}.log_probs"][-1].argmax(axis=1) == arrays[f"{split}.labels"]))
    return np.array(accuracies)


def evaluated(comparison, method, pattern):
    files = [file for run in runs_of(comparison, method) for file in run.glob(f"evaluation/{pattern}.clips.parquet")]
    return [pd.read_parquet(file).set_index("clip_id").sort_index() for file in files]


def fused_accuracies(folds):
    return np.array([np.mean(clips["log_probs.fused"].map(np.argmax) == clips["label"]) for clips in folds])


def assert_difference(row, differences):
    half_width = stats.t.ppf(0.975, FOLDS - 1) * stats.sem(differences)
    assert row["baseline"] == "online"
    assert row["difference"] == pytest.approx(differences.mean())
    assert row["difference_95"] == pytest.approx(max(half_width, 3 / len(CLASSES)), rel=1e-3)  # t has 4 digits.


def test_the_csv_is_the_data_frame_and_has_the_stored_predictions(root):
    comparison = root / "comparison"
    table = pd.read_csv(comparison / "table.csv")
    pd.testing.assert_frame_equal(table, gb.load_comparison(comparison, baseline="online").to_pandas())
    rows = table.set_index("method")
    assert rows["predictor"][["uni:a", "naive", "online"]].tolist() == ["a", "fused", "stack"]
    for method in ("uni:a", "naive", "online", RISING):
        on_test, on_val = (stored_accuracies(comparison, method, split) for split in ("test", "val"))
        assert rows.loc[method, ["test_fused", "val_fused"]].tolist() == pytest.approx([on_test.mean(), on_val.mean()])
        assert on_test.mean() > ABOVE_CHANCE
        if method != "online":
            assert_difference(rows.loc[method], on_test - stored_accuracies(comparison, "online"))


def test_parameters_are_stored_and_those_of_earlier_runs_counted_unless_the_model_is_gone(copied):
    def count(method):
        state = torch.load(runs_of(copied, method)[0] / "checkpoint.pt")
        return sum(values.numel() for name, values in state.items() if name.endswith((".weight", ".bias")))

    def shown():
        return gb.load_comparison(copied).to_pandas().set_index("method")["parameters"]

    of_online = count("online")
    (runs_of(copied, "online")[0] / "checkpoint.pt").unlink()
    stored = shown()
    assert stored["online"] == of_online
    for file in copied.glob("runs/*/result.json"):
        file.write_text(json.dumps({k: v for k, v in json.loads(file.read_text()).items() if k != "parameters"}))
    counts = shown()
    assert counts.drop("online").to_dict() == stored.drop("online").to_dict()
    assert counts[["naive", "ensemble"]].tolist() == [count("naive"), count("uni:a") + count("uni:b")]
    assert np.isnan(counts["online"])


def test_a_baseline_replaces_a_column_and_leaves_the_verdict(root):
    plain, other = (gb.load_comparison(root / "comparison", baseline=name) for name in (None, Rising))
    assert other.advice == plain.advice
    assert "vs naive" in plain.to_text()
    assert "vs naive" not in other.to_text()
    assert f"vs {RISING}" in other.to_text()
    assert re.search(r"(?m)^online +stack ", plain.to_text())


def test_a_baseline_that_is_not_compared_is_refused_before_any_training(root, tmp_path):
    with pytest.raises(gb.InputError, match=r"baseline must be a method of the comparison \(.*naive\), got 'online'"):
        gb.compare(root / "clean/data", CONFIG, out=tmp_path / "out", methods=["naive"], baseline="online")
    assert not list(tmp_path.glob("out/runs/*"))


def test_one_note_names_the_flags_of_the_paper(root, copied):
    (note,) = (note for note in gb.load_comparison(copied).to_json()["notes"] if "rules against noise," in note)
    flags = re.findall(r"--blend\.(\S+) (\S+?)\.?(?: |$)", note)
    assert flags == [("probe-end", "last"), ("overfitting-floor", "none"), ("shrinkage", "0.0")]
    for run in runs_of(copied, "online"):
        settings = json.loads((run / "config.json").read_text())
        settings["blend"] |= {"probe_end": "last", "overfitting_floor": "none", "shrinkage": 0.0}
        (run / "config.json").write_text(json.dumps(settings))
    assert "The paper's method" not in gb.load_comparison(copied).to_text()


def test_a_table_of_the_user_is_not_overwritten_and_a_name_stays_text(copied, lines):
    result = runs_of(copied, "naive")[0] / "result.json"
    result.write_text(json.dumps(json.loads(result.read_text()) | {"method": "=1+1"}))
    gb.load_comparison(copied).save_table(str(copied))
    assert "\n'=1+1,accuracy" in (copied / "table.csv").read_text()
    (copied / "table.csv").write_text("path,label\n")
    gb.load_comparison(copied).save_table(str(copied))
    assert (copied / "table.csv").read_text() == "path,label\n"
    assert any("table.csv is a file of yours" in line for line in lines)


def test_without_a_modality_every_joint_model_is_scored_on_its_fold(copied, capsys):
    before = (copied / "table.json").read_bytes()
    assert main(["evaluate", "--run", str(copied), "--without", "b", "--clips", "1"]) == 0
    printed = capsys.readouterr().out
    assert "uni:b has no row" in printed
    assert "gets zeros in place of b" in printed
    rows = pd.read_csv(copied / "evaluation/table-test-1xcentre-without-b.csv").set_index("method")
    assert set(rows.index) == {"uni:a", "linear", "naive", "online", "ensemble", RISING}
    assert rows[["val", "val_f1", "train"]].isna().all(axis=None)
    assert not re.search(r"(?m)^method +train ", printed)
    assert rows["test_fused"]["uni:a"] == pytest.approx(stored_accuracies(copied, "uni:a").mean())
    naive, online = (evaluated(copied, method, "*without-b") for method in ("naive", "online"))
    assert rows["test_fused"]["naive"] == pytest.approx(fused_accuracies(naive).mean())
    assert_difference(rows.loc["naive"], fused_accuracies(naive) - fused_accuracies(online))
    # The stack asks only the remaining head, as for a file without this modality.
    assert rows["test"]["online"] == pytest.approx(
        np.mean([np.mean(clips["log_probs.a"].map(np.argmax) == clips["label"]) for clips in online])
    )
    assert (copied / "table.json").read_bytes() == before
    assert gb.load_comparison(copied, baseline="online").to_json() == json.loads(before)


@pytest.mark.parametrize("kind", ["dataset", pytest.param("table", marks=pytest.mark.release)])
def test_a_noisy_copy_is_scored_on_the_drawn_fold_of_each_run(root, copied, kind):
    table = root / "noisy/table.parquet"
    source = {"data": root / "noisy/data"} if kind == "dataset" else {"data": table, "videos": table}
    rows = gb.load_comparison(copied).evaluate(**source, views=1).to_pandas().set_index("method")
    naive, online = (evaluated(copied, method, "*") for method in ("naive", "online"))
    assert sorted(clip for clips in naive for clip in clips.index) == [f"clip{at:03}" for at in range(240)]
    own = pd.read_parquet(gb.load_run(runs_of(copied, "naive")[1]).evaluate(views=1).clips_path)
    assert sorted(own["clip_id"]) == naive[1].index.tolist()
    assert rows["test_fused"]["uni:a"] == pytest.approx(stored_accuracies(copied, "uni:a").mean())
    assert rows["test_fused"]["uni:b"] < stored_accuracies(copied, "uni:b").mean()
    assert_difference(rows.loc["naive"], fused_accuracies(naive) - fused_accuracies(online))


@pytest.mark.release
def test_workers_of_a_cluster_score_the_fold_that_the_driver_has_chosen(ray_session, root, copied):
    run = gb.load_run(runs_of(copied, "naive")[0])
    here, there = (
        run.evaluate(root / "noisy/data", without=["a"], views=1, compute=gb.ComputeConfig(in_process=in_process))
        for in_process in (True, False)
    )
    assert there.to_json()["clips"] == len(CLASSES) // FOLDS
    assert there.scores == pytest.approx(here.scores)


@pytest.mark.release
def test_a_run_on_complete_clips_gets_the_zeros_of_a_run_with_missing_zero(root, tmp_path):
    scores = {}
    for missing in ("drop", "zero"):
        run = gb.fit(
            root / "clean/data", SHORT.with_settings({"missing": missing}), method="naive", out=tmp_path / missing
        )
        scores[missing] = run.evaluate(without=["b"], views=1).scores
    assert scores["drop"] == scores["zero"]
    assert scores["drop"]["accuracy"] > 0.5


def test_a_note_names_the_head_that_stands_in(root, tmp_path):
    config = SHORT.with_settings({"missing": "zero", "stand_in": "always"})
    scores = gb.fit(root / "clean/data", config, out=tmp_path).evaluate(without=["b"], views=1).to_json()
    assert scores["heads"]["fused"]["metrics"] == scores["heads"]["a"]["metrics"]
    assert "Without b, other heads stand in for the fused head (--stand-in of train): a." in scores["notes"]


def test_a_sentence_says_why_a_model_cannot_predict(root, tmp_path):
    with pytest.raises(gb.InputError, match="the model reads only b, so it cannot predict with --without b"):
        gb.load_run(runs_of(root / "comparison", "uni:b")[0]).evaluate(without=["b"])
    config = CONFIG.with_settings({"blend.fixed_weights": [0, 0.5, 0.5]})
    run = gb.fit(root / "clean/data", config, method="fixed", out=tmp_path)
    assert (
        run.evaluate(without=["b"], views=1)
        .to_json()["notes"][-1]
        .startswith("stack cannot predict without b, because")
    )


@pytest.mark.parametrize(("is_copy", "clips"), [(True, 80), (False, 60)], ids=["noisy copy", "other labels"])
def test_row_numbers_are_ids_of_the_dataset_only_with_its_labels(tmp_path, lines, is_copy, clips):
    data = gb.Dataset.from_arrays(FEATURES, CLASSES, out=tmp_path / "data", splits=SPLITS)
    run = gb.fit(data, SHORT.with_settings({"fold": "3-fold=0"}), method="linear", out=tmp_path / "run")
    order = np.arange(240) if is_copy else np.random.default_rng(0).permutation(240)
    features = {name: values[order] + 0.01 for name, values in NOISY.items()}
    other = gb.Dataset.from_arrays(features, CLASSES[order], out=tmp_path / "other", splits=SPLITS)
    scores = run.evaluate(other, views=1).to_json()
    assert scores["clips"] == clips
    assert not any("copies" in note for note in scores["notes"])


def write_schedule(path, data):
    about = {"recipe": "features", "split": "val", "data": str(data), "data_fingerprint": "unknown"}
    path.write_text(json.dumps({"format": 1, "method": "naive", "settings": {}, "about": about}))
    return path


@pytest.mark.parametrize(
    ("searched", "folds", "is_noted"),
    [
        pytest.param("data", 3, True, id="folds"),
        pytest.param("other", 3, False, id="other dataset"),
        pytest.param("data", "", False, id="own splits", marks=pytest.mark.release),
        pytest.param("data", "without_val", False, id="val has no fold", marks=pytest.mark.release),
    ],
)
def test_a_search_on_tested_clips_gets_a_note_that_stays(tmp_path, searched, folds, is_noted):
    without_val = [None if split == "val" else at // 3 % 3 for at, split in enumerate(SPLITS)]
    data = write_features(tmp_path, FEATURES, {"label": [f"class{at}" for at in CLASSES], "without_val": without_val})
    schedule = write_schedule(tmp_path / "best.json", tmp_path / searched)
    options = {"out": tmp_path / "out", "methods": ["linear"], "seeds": [0], "folds": folds}
    comparisons = [gb.compare(data, SHORT, schedule=schedule, **options), gb.load_comparison(tmp_path / "out")]
    assert ["may be optimistic" in each.to_text(brief=True) for each in comparisons] == [is_noted] * 2


@pytest.mark.report
def test_each_figure_is_a_file_with_its_legend_and_changed_weights_have_a_panel(root, tmp_path):
    runs = [str(runs_of(root / "comparison", method)[0]) for method in ("naive", RISING)]
    assert main(["report", *runs, "--out", str(tmp_path / "r.html"), "--figures", str(tmp_path / "figures")]) == 0
    page = (tmp_path / "r.html").read_text()
    files = {path.stem: ElementTree.parse(path).getroot() for path in (tmp_path / "figures").iterdir()}
    labels = {
        name: [each.get("aria-label") for each in svg.iterfind(".//*[@aria-label]")] for name, svg in files.items()
    }
    assert sum(map(len, labels.values())) == page.count("<svg")
    assert labels["weights"] == [f"{RISING}: loss weight of every head by epoch"]
    texts = {each.text for each in files["losses"].iterfind(".//{*}text")}
    assert {"a", "b", "fused", "holdout clips", "training clips"} <= texts
    assert "var(" not in (tmp_path / "figures/losses.svg").read_text()


@pytest.mark.report
def test_comparisons_of_two_datasets_get_a_verdict_each(root, tmp_path):
    """The noisy copy has the ids and labels, and so the fingerprint, of the clean dataset."""
    for name in ("clean", "noisy"):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("gblend.api.comparison.update_report", lambda *_, **__: None)
            gb.compare(root / name / "data", SHORT, out=tmp_path / name, methods=["linear"], seeds=[0, 1], folds=3)
    both = gb.load_comparison(tmp_path / "clean", tmp_path / "noisy")
    alone = [gb.load_comparison(tmp_path / name) for name in ("clean", "noisy")]
    assert list(both.to_json()["by_dataset"].values()) == [each.to_json() for each in alone]
    assert both.to_pandas()["test"].tolist() == [each.to_pandas()["test"][0] for each in alone]
    assert both.recommended is None
    page = Path(both.write_report(tmp_path / "r.html", data=root / "noisy/data")).read_text()
    assert page.count('class="verdict"') == page.count("2 seeds on each of 3 folds") == 2
    ids = re.findall(r'<(?:section|div|clipPath)[^>]* id="([^"]+)"', page)
    assert len(ids) == len(set(ids))
    assert set(re.findall(r'(?:href="|url\()#([^")]+)', page)) <= set(re.findall(r' id="([^"]+)"', page))
