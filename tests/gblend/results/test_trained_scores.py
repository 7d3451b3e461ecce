"""What a model knows of the scored clips reaches the verdict, the advice and the files."""

import json
import re
import shutil

import numpy as np
import pandas as pd
import pytest

import gblend as gb
from gblend.jobs.cli import main
from tests.support.local_search import train_trials_here

pytestmark = pytest.mark.in_process

LABELS = np.arange(96) % 3
SPLITS = np.repeat(["train", "val", "test"], [48, 24, 24])
FEATURES = {name: np.random.default_rng(at).normal(3 * np.eye(3)[LABELS]) for at, name in enumerate("ab")}
CONFIG = gb.recipes.features().with_settings({"epochs": 2, "min_epoch_steps": 10, "predict_by": "fused"})


def write(out, splits):
    features = {name: values[: len(splits)] for name, values in FEATURES.items()}
    return gb.Dataset.from_arrays(features, LABELS[: len(splits)], splits=splits, out=out)


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    """``tuned`` starts from a source that has trained on all clips."""
    root = tmp_path_factory.mktemp("trained")
    source = gb.fit(write(root / "all", ["train"] * 96), CONFIG, out=root / "source", method="equal")
    gb.fit(write(root / "data", SPLITS), CONFIG, out=root / "scratch", method="naive")
    gb.fit(root / "data", CONFIG, out=root / "tuned", method="equal", init=source)
    write(root / "no-test", SPLITS[:72])
    return root


def forget_counts(file):
    file.write_text(
        json.dumps({key: value for key, value in json.loads(file.read_text()).items() if key != "exposure"})
    )


def test_a_run_whose_source_knows_the_clips_is_left_out_and_keeps_its_own_scores(root):
    comparison = gb.load_comparison(root / "scratch", root / "tuned")
    assert comparison.recommended.method == "naive"
    assert "trained on 24 of the 24 val clips and 24 of the 24 test clips" in " ".join(comparison.advice)
    row = comparison.to_pandas().set_index("method").loc["equal"]
    assert row[["val", "test", "test_fused", "test_f1", "difference"]].isna().all()
    assert row[["test_clips", "test_trained_clips"]].tolist() == [24, 24]
    assert min(row["train"], gb.load_run(root / "tuned").scores["test"]) > 0.9


def test_an_unknown_count_hides_no_score_until_an_evaluation_has_it(root, tmp_path):
    run = shutil.copytree(root / "tuned", tmp_path / "run")
    forget_counts(run / "result.json")
    (row,) = gb.load_comparison(run).table.to_pylist()
    assert (row["test"], row["test_trained_clips"]) == (gb.load_run(run).scores["test"], None)
    assert "trained clips" in str(gb.load_run(run).evaluate())
    (row,) = gb.load_comparison(run).table.to_pylist()
    assert (row["test"], row["test_trained_clips"]) == (None, 24)


def test_no_advice_and_no_report_scores_a_refitted_model_on_val(root, tmp_path):
    comparison = gb.compare(root / "no-test", CONFIG, out=tmp_path / "out", methods=["linear"], seeds=[0])
    assert "/best --data NEW_DATA\n" in comparison.to_text()
    config = CONFIG.with_settings({"blend.refit_on": "val"})
    best = gb.fit(root / "no-test", config, out=tmp_path / "best", method="linear+equal")
    for run in (best, gb.load_run(root / "source"), gb.load_run(root / "tuned")):
        assert run.use_command().endswith("--data NEW_DATA")
    best.evaluate(split="val")
    forget_counts(tmp_path / "best/evaluation/val-10xcentre.json")  # The settings tell.
    (row,) = gb.load_comparison(best).table.to_pylist()
    assert (row["val"], row["val_trained_clips"]) == (None, 24)


@pytest.mark.parametrize(
    ("data", "method", "settings", "chosen"),
    [
        ("no-test", "equal", {"patience": 1, "predict_by": "stack"}, "the epoch and the stack"),
        ("no-test", "probe-free", {"predict_by": "best-head"}, "the head and the loss weights"),
        ("no-test", "equal", {"predict_by": "stack", "blend.holdout_share": 0.25}, ""),
        ("data", "equal", {"predict_by": "stack"}, ""),
    ],
)
def test_a_verdict_on_val_names_what_val_has_chosen(root, tmp_path, data, method, settings, chosen):
    run = gb.fit(root / data, CONFIG.with_settings(settings), out=tmp_path, method=method)
    assert " ".join(gb.load_comparison(run).advice).partition("have also chosen ")[2].partition(",")[0] == chosen


@pytest.mark.parametrize(("run", "fitted_on"), [("source", "it held none out"), ("tuned", "trained on 24 clips")])
def test_evaluate_saves_another_predictor_and_warns_of_its_trained_clips(root, tmp_path, run, fitted_on):
    stored = (root / run / "result.json").read_text()
    command = ["evaluate", "--run", str(root / run), "--data", str(root / "data"), "--out", str(tmp_path / "out.json")]
    assert main([*command, "--predict-by", "stack"]) == 0
    clips = pd.read_parquet(tmp_path / "out.clips.parquet")
    fit = json.loads(stored)["predictions"]
    logits = sum(weight * np.stack(clips[f"log_probs.{head}"]) for head, weight in fit["stack_weights"].items())
    probabilities = np.exp(fit["stack_factors"].get("", 1) * logits)
    assert np.exp(np.stack(clips["log_probs"])) == pytest.approx(
        probabilities / probabilities.sum(1)[:, None], abs=1e-5
    )
    notes = json.loads((tmp_path / "out.json").read_text())["notes"]
    assert any(note.startswith("stack was fitted on") and fitted_on in note for note in notes)
    assert (root / run / "result.json").read_text() == stored


def test_a_predictor_that_a_model_lacks_is_reported(root, tmp_path, lines):
    run = gb.load_run(root / "scratch")
    assert run.evaluate(predict_by="stack", out=tmp_path / "out.json").to_json()["predict_by"] == "fused"
    assert any("--predict-by stack has no effect" in line for line in lines)
    with pytest.raises(gb.InputError, match=r"predict_by .*best-head.*'vote'"):
        run.evaluate(predict_by="vote")


@pytest.mark.parametrize("dry_run", [False, True])
def test_a_search_is_not_ranked_on_clips_of_its_source(root, tmp_path, dry_run):
    with pytest.raises(gb.InputError, match=r"24 of the 24 val clips that would rank the trials.*another --init"):
        gb.tune(root / "data", CONFIG, out=tmp_path / "search", init=root / "source", num_samples=2, dry_run=dry_run)


def test_a_search_on_copies_is_refused_without_advice_on_a_source(tmp_path):
    rows = np.r_[:48, :24, 72:96]
    copied = {name: values[rows] for name, values in FEATURES.items()}
    data = gb.Dataset.from_arrays(copied, LABELS[rows], splits=SPLITS, out=tmp_path / "data")
    with pytest.raises(gb.InputError, match="24 of the 24 val clips") as refusal:
        gb.tune(data, CONFIG, out=tmp_path / "search", num_samples=2, dry_run=True)
    assert "--init" not in str(refusal.value)


def test_no_verdict_retreats_from_a_trained_test_to_a_val_of_unknown_count(root, tmp_path):
    runs = [shutil.copytree(root / "tuned", tmp_path / "tuned"), tmp_path / "naive"]
    gb.fit(root / "data", CONFIG, out=runs[1], method="naive", init=root / "source")
    for run in runs:
        forget_counts(run / "result.json")
    gb.load_run(runs[0]).evaluate()
    advice = " ".join(gb.load_comparison(*runs).advice)
    assert "For naive joint training, the number of trained test clips is unknown" in advice
    assert "`gblend evaluate --split test`" in advice
    assert gb.load_comparison(runs[0], root / "scratch").recommended.path == str(root / "scratch")
    comparison = gb.load_comparison(*runs).evaluate()
    assert (comparison.recommended, comparison.to_json()["split"]) == (None, "test")
    assert "`gblend evaluate --split val`" in " ".join(comparison.advice)
    assert comparison.to_pandas()["val"].notna().all()
    assert "unknown" not in " ".join(comparison.evaluate(split="val").advice)


@pytest.fixture(scope="module")
def knows_test(root):
    """A source that has trained on the test clips alone."""
    features = {name: values[72:] for name, values in FEATURES.items()}
    data = gb.Dataset.from_arrays(features, LABELS[72:], splits=["train"] * 24, out=root / "only-test")
    return gb.fit(data, CONFIG, out=root / "knows-test", method="equal")


def test_a_recommendation_by_a_val_score_names_what_val_has_chosen(root, knows_test, tmp_path):
    config = CONFIG.with_settings({"patience": 1, "epochs": 4})
    tuned = gb.compare(
        root / "data", config, out=tmp_path / "c", methods=["uni:a", "naive"], seeds=[0], init=knows_test
    )
    assert tuned.to_json()["split"] == "val"
    weak = CONFIG.with_settings({"optim.learning_rate": 1e-9})
    clean = gb.fit(root / "data", weak, out=tmp_path / "clean", method="equal")
    advice = " ".join(gb.load_comparison(tmp_path / "c", clean).advice)
    assert re.search(r"Use [^:]*: \S+ on val.*have also chosen the epoch", advice)
    assert "share no seed" not in advice


def test_the_advice_after_folds_goes_by_the_splits_of_the_dataset(root, knows_test, tmp_path):
    comparison = gb.compare(root / "data", CONFIG, out=tmp_path, methods=["naive"], folds=3, init=knows_test)
    assert re.search(r"gblend evaluate --run \S+/best --data \S+/data --split val\n", comparison.to_text())


def test_a_note_of_one_evaluation_names_its_method(root, tmp_path):
    config = CONFIG.with_settings({"blend.refit_on": "val"})
    refit = gb.fit(root / "data", config, out=tmp_path, method="linear+equal")
    refit.evaluate(split="val")
    notes = gb.load_comparison(root / "scratch", refit).to_json()["notes"]
    assert any(note.startswith("For linear+equal: The run was also trained on val") for note in notes)


def test_evaluate_prints_another_predictor_and_the_stored_table_keeps_its_own(root, tmp_path, capsys):
    gb.compare(root / "data", CONFIG, out=tmp_path, methods=["naive", "equal"], seeds=[0], baseline="equal")
    before = pd.read_csv(tmp_path / "table.csv")
    assert main(["evaluate", "--run", str(tmp_path), "--predict-by", "mean"]) == 0
    assert "with mean" in capsys.readouterr().out
    pd.testing.assert_frame_equal(pd.read_csv(tmp_path / "table.csv"), before)


def test_each_table_of_a_search_has_its_task(tmp_path, monkeypatch, lines):
    train_trials_here(monkeypatch)
    monkeypatch.setattr("gblend.api.search_conclusion.write_search_report", lambda *_, **__: "")
    data = gb.Dataset.from_arrays(FEATURES, {"verb": LABELS, "noun": LABELS % 2}, splits=SPLITS, out=tmp_path / "data")
    search = gb.tune(data, CONFIG, out=tmp_path / "search", num_samples=1, retrain=False)
    together = "accuracy of verb and noun together"
    assert re.findall(r"(.*)\n\nmethod ", search.to_text()) == [together, "verb accuracy", "noun accuracy"]
    assert any(f"{together}\n\ntrial " in line for line in lines)


def test_the_folds_of_a_method_count_together_also_for_an_ensemble(root, tmp_path):
    source = gb.fit(root / "no-test", CONFIG, out=tmp_path / "source", method="equal")
    options = {"methods": ["ensemble"], "folds": 3, "init": source}
    comparison = gb.compare(root / "data", CONFIG.with_settings({"epochs": 1}), out=tmp_path / "out", **options)
    for table in (comparison.to_pandas(), comparison.evaluate(without=["a"]).to_pandas()):
        row = table.set_index("method").loc["ensemble"]
        assert row[["test_clips", "test_trained_clips"]].tolist() == [96, 48]
        assert row["test"] > 0.5


def test_data_keeps_its_position_in_the_table_of_two_datasets(root, tmp_path, lines):
    comparison = gb.load_comparison(root / "scratch", root / "source")
    for _ in range(2):
        comparison.save_table(str(tmp_path))
    assert pd.read_csv(tmp_path / "table.csv").columns.get_loc("data") == 40
    assert not any("is a file of yours" in line for line in lines)
