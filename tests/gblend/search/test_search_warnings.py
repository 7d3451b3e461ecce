"""What a search warns of before its first trial, and the searches that get no warning."""

import numpy as np
import pytest
from ray.tune import choice, loguniform

import gblend as gb
from gblend.config.settings import CHANGEABLE
from tests.support.local_search import train_trials_here

LABELS = np.arange(80) % 2
CONFIG = gb.recipes.features().with_settings({"epochs": 3, "min_epoch_steps": 0})
MISSING = {"missing": choice(["drop", "zero"]), "method": "equal"}


def write_data(out, *, lacking=()):
    """Write 60 clips for train and 10 each for val and test, of which some lack a modality."""
    look = np.random.default_rng(0).normal(LABELS[:, None], size=(80, 3))
    voice = [None if at in lacking else values for at, values in enumerate(look)]
    splits = np.repeat(["train", "val", "test"], [60, 10, 10])
    return gb.Dataset.from_arrays({"look": look, "voice": voice}, LABELS, splits=splits, out=out)


def named_lr(draw, config, heads):
    return gb.TrialConfig(method="equal", settings={"optim.learning_rate": draw.real("lr", 1e-4, 1e-2)})


@pytest.mark.parametrize(
    ("space", "lacking", "is_warned"),
    [
        (MISSING, [60, 61], True),
        ({"modalities": choice([("look", "voice"), ("voice", "look")])}, [60, 61], False),
        (MISSING, [0, 1, 70], False),
        ("blends", [60, 61], False),
    ],
)
def test_trials_on_different_clips(tmp_path, lines, space, lacking, is_warned):
    gb.tune(write_data(tmp_path / "data", lacking=lacking), CONFIG, space=space, out=tmp_path / "out", dry_run=True)
    warning = "warning: Trials are scored on different clips (8 to 10 of val), because the space varies missing."
    assert [line.startswith(warning) for line in lines if "different clips" in line] == [True] * is_warned


@pytest.mark.in_process
@pytest.mark.slow
def test_the_warning_stays_with_the_result(tmp_path, monkeypatch):
    train_trials_here(monkeypatch)
    data = write_data(tmp_path / "data", lacking=[60, 61])
    for _ in range(2):
        result = gb.tune(data, CONFIG, space=MISSING, retrain=False, out=tmp_path / "out")
    assert "scored on different clips" in result.notes[0]
    assert "scored on different clips" in (tmp_path / "out/report.html").read_text()


@pytest.mark.parametrize(
    ("space", "scheduler", "is_warned"),
    [
        ("schedules", "pbt", True),
        (named_lr, "pbt", True),
        ({"optim.learning_rate": 0.01, "batch_size": choice([8, 16])}, "pbt", True),
        ("schedules", "asha", False),
        ("blends", "pbt", False),
        ("weights", "pbt", False),
        ({"optim.learning_rate": loguniform(1e-4, 1e-2)}, "pbt", False),
    ],
)
def test_a_population_that_nothing_perturbs(tmp_path, lines, space, scheduler, is_warned):
    options = {"space": space, "scheduler": scheduler, "num_samples": 2}
    gb.tune(write_data(tmp_path / "data"), CONFIG, out=tmp_path / "out", dry_run=True, **options)
    assert [", ".join(CHANGEABLE) in line for line in lines if "perturbed" in line] == [True] * is_warned
