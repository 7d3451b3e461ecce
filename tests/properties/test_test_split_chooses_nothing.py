"""With other test clips, the recommendation, the kept epochs, the predictors and the winner of a search stay the same.

In a cross-validation, the test clips of one fold train the others. So real runs have one fold at a time, and
comparisons of several folds have simulated predictions. Test can do one thing: if val shows no model above guessing,
and test shows none either, the choice is withheld.
"""

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from hypothesis import given, strategies as st

import gblend as gb
from benchmarks.studies.simulated_runs import Design, simulate, table_of
from gblend.results.advice import advise
from gblend.runs.finished_runs import read_runs
from gblend.scoring.guessing import Guess
from gblend.search.winner import read_about
from tests.support.cases import SEEDS, case_seed, examples
from tests.support.local_search import train_trials_here

pytestmark = [pytest.mark.in_process, pytest.mark.slow]

METHODS = ("uni:rgb", "uni:logmel", "naive", "naive(learning_rate=0.1)", "equal", "online")
CONFIG = gb.recipes.features().with_settings(
    {"epochs": 3, "min_epoch_steps": 0, "model.tensor_width": 8, "optim.learning_rate": 0.02}
)


@examples(10)
@given(SEEDS, st.integers(1, 3), st.integers(1, 4))
def test_the_recommendation_and_the_controls_with_any_seeds_and_folds(seed, seeds, folds):
    rng = np.random.default_rng(seed)
    design = Design(group_sizes=(3,) * 24, seeds=seeds, folds=folds)
    guess = Guess(score=0.5, limit=0.55)

    def draw(split, low, high):
        return simulate(design, {method: rng.uniform(low, high) for method in METHODS}, rng, splits=[split])

    val = draw("val", 0.75, 0.85)
    tables = [table_of(val | test) for test in ({}, draw("test", 0.3, 0.99), draw("test", 0.1, 0.3))]
    without_test, *others = [(advise(table, guess, val_guess=guess).method, table.controls) for table in tables]
    assert without_test[0] is not None
    assert others == [without_test] * 2


@pytest.fixture(scope="module")
def twins(tmp_path_factory):
    """Two datasets whose test clips, which are also the fold 0, favor opposite modalities."""
    datasets = []
    for on_test in ({"look": 4.0, "sound": -1.0}, {"look": -4.0, "sound": 4.0}):
        rng = np.random.default_rng(case_seed())
        part = np.arange(160) // 40
        labels = np.arange(160) % 4
        columns = {"id": [f"clip{at}" for at in range(160)], "label": [f"class{at}" for at in labels], "part": part}
        columns["split"] = np.array(["test", "val", "train", "train"])[part]
        for name, strength in on_test.items():
            signal = np.where(part == 0, strength, 1.5)[:, None] * np.eye(4)[labels]
            columns[name] = list(rng.normal(signal).astype(np.float32))
        path = tmp_path_factory.mktemp("twin") / "clips.parquet"
        pq.write_table(pa.table(columns), path)
        datasets.append(gb.preprocess(gb.Manifest.from_table(path, videos=path), out=path.with_name("data")))
    return datasets


@pytest.mark.parametrize(
    ("seeds", "settings"),
    [
        ([0, 1], {"patience": 2, "predict_by": "best-head"}),
        ([2], {"fold": "part=0", "model.head_init": "regression", "predict_by": "stack"}),
    ],
)
def test_the_epochs_the_predictors_and_the_recommendation_of_trained_runs(twins, tmp_path, seeds, settings):
    choices = []
    scores = []
    for number, data in enumerate(twins):
        config = CONFIG.with_settings(settings)
        comparison = gb.compare(data, config, methods=["uni:look", "equal"], seeds=seeds, out=tmp_path / str(number))
        runs = read_runs(comparison.path)
        fitted = [run.result.predictions for run in runs if run.result.predictions]
        choices.append(
            {
                "epochs": [(run.result.kept_epoch, [record.val for record in run.history]) for run in runs],
                "predictors": [(each.ranking, each.stack_weights) for each in fitted],
                "val": comparison.table["val"].to_pylist(),
                "recommended": comparison.recommended.method,
            }
        )
        scores.append(comparison.table["test"].to_pylist())
    assert choices[0] == choices[1]
    assert scores[0] != scores[1]


def test_the_winner_of_a_search(twins, tmp_path, monkeypatch):
    train_trials_here(monkeypatch)
    monkeypatch.setattr("gblend.api.search_conclusion.write_search_report", lambda *_, **__: "")
    choices = []
    for number, data in enumerate(twins):
        # A poor learning rate lets other trials enter the race.
        config = CONFIG.with_settings({"epochs": 2, "optim.learning_rate": 0.002})
        search = gb.tune(data, config, space="blends", num_samples=3, final_seeds=[1], out=tmp_path / str(number))
        about = read_about(search.path)
        assert len(about["race"]["scores"]) > 1
        choices.append((about["trial"], about["val"], about["race"], search.to_json()["cheapest"]["trial"]))
    assert choices[0] == choices[1]


@pytest.mark.parametrize("final_split", ["test", "val"])
def test_the_winner_of_a_search_without_retraining(tmp_path, monkeypatch, final_split):
    """Without test, the trials are scored on the holdout set, and it is val that must choose nothing."""
    train_trials_here(monkeypatch)
    monkeypatch.setattr("gblend.api.search_conclusion.write_search_report", lambda *_, **__: "")
    rng = np.random.default_rng(case_seed())
    labels = np.arange(300) % 4
    features = {name: rng.normal(3 * np.eye(4)[labels]) for name in ("look", "sound")}
    splits = np.repeat([final_split, "val" if final_split == "test" else "train", "train"], 100)
    config = CONFIG.with_settings({"epochs": 2, "batch_size": 16, "optim.learning_rate": 0.002})
    choices = []
    scores = []
    for shift in (0, 1):
        changed = np.where(splits == final_split, (labels + shift) % 4, labels)
        data = gb.Dataset.from_arrays(features, changed, splits=splits, out=tmp_path / f"data-{shift}")
        search = gb.tune(data, config, num_samples=3, retrain=False, out=tmp_path / f"search-{shift}")
        about = read_about(search.path)
        choices.append((about["trial"], about["choice"]))
        scores.append([row[final_split] for row in search.to_json()["test"][0]["rows"]])
    assert choices[0][1]["standard_error"] is not None
    assert choices[0] == choices[1]
    assert scores[0] != scores[1]
