"""What the log and the notes of a finished run tell a newcomer."""

import numpy as np
import pytest

import gblend as gb
from gblend.methods import RunSpec
from gblend.runs.finished_runs import read_run
from gblend.runs.learning_check import NOT_LEARNING
from gblend.runs.runner import Runner

pytestmark = pytest.mark.in_process

SPLITS = np.repeat(["train", "val", "test"], [600, 100, 100])
LABELS = np.arange(len(SPLITS)) % 4
CONFIG = gb.recipes.features().with_settings(
    {
        "epochs": 2,
        "min_epoch_steps": 0,
        "model.tensor_width": 16,
        "blend.holdout_share": 0.3,
        "optim.learning_rate": 0.02,
    }
)


def write_data(out, vectors):
    return gb.Dataset.from_arrays({"a": vectors, "b": vectors[:, ::-1]}, LABELS, splits=SPLITS, out=out)


@pytest.mark.parametrize(("informative", "has_note"), [("val", False), ("test", True)])
def test_only_a_lead_on_val_withdraws_the_note_on_guessing(tmp_path, caplog, informative, has_note):
    """The features tell the class of the clips that train, and of one split, but not of the holdout clips."""
    vectors = np.random.default_rng(0).normal(size=(len(LABELS), 4))
    noise = write_data(tmp_path / "noise", vectors)
    is_told = informative == SPLITS
    is_told[[int(clip) for clip in gb.load_run_data(noise.path, CONFIG).train.index.clip_ids]] = True
    data = write_data(tmp_path / "data", vectors + 5 * np.eye(4)[LABELS] * is_told[:, None])
    run = gb.fit(data, CONFIG, method="equal", out=tmp_path / "run")
    assert run.scores[informative] > 0.9
    assert NOT_LEARNING in caplog.text, "during the training"
    assert any(NOT_LEARNING in note for note in read_run(run.path).result.notes) == has_note


def test_warnings_have_the_title_of_the_progress_lines(tmp_path, lines):
    data = write_data(tmp_path / "noise", np.random.default_rng(0).normal(size=(len(LABELS), 4)))
    config = CONFIG.with_settings({"blend.first_epochs": 1, "blend.shrinkage": 0.0})
    runner = Runner(
        data=gb.load_run_data(data.path, config),
        config=config,
        data_path=data.path,
        label="trial 3",
        method_names={"online": "shown"},
    )
    runner.run(RunSpec(method="online", seed=0), str(tmp_path / "run"))
    warnings = [line for line in lines if line.startswith("warning: ")]
    assert any(NOT_LEARNING in line for line in warnings)
    assert any("mostly chance" in line for line in warnings)
    assert all(line.startswith("warning: trial 3: shown seed 0: ") for line in warnings)


@pytest.mark.parametrize("shrinkage", [0.0, 1.0])
def test_the_log_says_if_shrinkage_has_made_the_weights_equal(tmp_path, lines, shrinkage):
    data = write_data(tmp_path / "data", np.random.default_rng(0).normal(np.eye(4)[LABELS]))
    config = CONFIG.with_settings({"epochs": 1, "blend.first_epochs": 1, "blend.shrinkage": shrinkage})
    gb.fit(data, config, method="online", out=tmp_path / "run")
    (line,) = [line for line in lines if "loss weights of" in line]
    assert ("fused 0.33 (--blend.shrinkage has moved the estimate 100 %" in line) == bool(shrinkage)
    assert ("shrinkage" in line) == bool(shrinkage)


def test_a_job_that_writes_parquet_says_how_many_clips_it_has_predicted(tmp_path, lines):
    vectors = np.random.default_rng(0).normal(np.eye(4)[LABELS])
    config = CONFIG.with_settings({"epochs": 1})
    run = gb.fit(write_data(tmp_path / "data", vectors), config, method="uni:a", out=tmp_path / "run")
    run.write_predictions({"a": vectors[:7]}, out=tmp_path / "predictions.parquet")
    assert "predicted 7 of 7 clips" in lines
