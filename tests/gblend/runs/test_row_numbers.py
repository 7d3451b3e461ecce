"""Row numbers name no clip, so a run's fold chooses among them only if more speaks for the same clips."""

import shutil

import numpy as np
import pandas as pd
import pytest

import gblend as gb

pytestmark = pytest.mark.in_process

LABELS = np.repeat([0, 1, 2], 20)
FOLDS = np.arange(60) % 3


def write(out, rows, *, folds=None, split="test"):
    """Write the first rows of a table that is sorted by class."""
    features = np.random.default_rng(rows).normal(np.eye(3)[LABELS])
    clips = pd.DataFrame({"id": [*map(str, range(60))], "label": LABELS, "split": split, "a": features.tolist()})
    (clips if folds is None else clips.assign(fold=folds))[:rows].to_parquet(file := out.with_suffix(".parquet"))
    return gb.preprocess(gb.Manifest.from_table(file, videos=file), out=out, max_cpus=1)


@pytest.mark.parametrize("has_dataset", [True, False], ids=["with the dataset", "without it"])
@pytest.mark.parametrize(
    ("fold", "folds", "scored"),
    [("3-fold=0", None, 54), ("fold=0", np.roll(FOLDS, 1), 54), ("fold=0", FOLDS, 18)],
    ids=["drawn folds", "other folds", "the same folds"],
)
def test_fewer_rows_are_other_clips_unless_their_folds_agree(tmp_path, has_dataset, fold, folds, scored):
    config = gb.recipes.features().with_settings({"fold": fold})
    run = gb.fit(write(tmp_path / "own", 60, folds=FOLDS, split="train"), config, out=tmp_path / "run", method="linear")
    if not has_dataset:
        shutil.rmtree(tmp_path / "own")
    scores = run.evaluate(write(tmp_path / "other", 54, folds=folds)).to_json()
    assert scores["clips"] == scored
    assert any("row numbers" in note and "does not choose" in note for note in scores["notes"]) == (scored == 54)
    assert any("some may be its training clips" in note for note in scores["notes"]) == (scored == 54)


def test_rows_with_unrelated_labels_are_not_suspected(tmp_path):
    rng = np.random.default_rng(0)
    own, other = (
        gb.Dataset.from_arrays(
            {"a": rng.normal(size=(rows, 3))}, np.arange(rows) // run_length % 3, out=tmp_path / str(rows)
        )
        for rows, run_length in ((150, 1), (140, 3))
    )
    run = gb.fit(own, gb.recipes.features().with_settings({"fold": "3-fold=0"}), out=tmp_path / "run", method="linear")
    (note,) = run.evaluate(other).to_json()["notes"]
    assert "does not choose" in note
