"""Where guessing replaces the start of an estimate, where it must not, and what work of earlier releases keeps."""

import math
from pathlib import Path

import numpy as np
import pytest
import torch

import gblend as gb
from gblend.estimation.untrained_start import starts_from_guessing
from gblend.report.epoch_ogr_figure import FROM_GUESSING, epoch_figure, epoch_ratios
from gblend.report.figures import loss_limit
from gblend.results.method_runs import loss_curves, with_start_of_estimates
from gblend.results.run_notes import name_by_settings, notes_on
from gblend.runs.finished_runs import read_run
from gblend.runs.start_notes import UNTRAINED_LOSS
from gblend.storage.documents import read_json, write_json
from gblend.training.snapshots import load_snapshots
from tests.support.loud_encoders import CONFIG, draw_labels, fit_features, write_features
from tests.support.trained_runs import assert_same_parameters, estimates_of, history_of

pytestmark = pytest.mark.in_process

MEASURED = {"untrained_start": "measured"}
RELEASE = pytest.mark.release


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    return write_features(tmp_path_factory.mktemp("loud") / "data", draw_labels("verb"))


@pytest.fixture(scope="module")
def wide_data(tmp_path_factory):
    """With few channels, a random head may by chance be far worse than guessing."""
    return write_features(tmp_path_factory.mktemp("wide") / "data", draw_labels("verb"), noise_channels=58)


@pytest.mark.parametrize(
    ("train", "heldout", "guessing", "expected"),
    [
        (2.3, 2.3, 2.0, True),
        (2.2, 2.2, 2.0, False),
        (0.1, 9.0, 2.0, False),
        (9.0, 2.1, 2.0, False),
        (math.nan, math.inf, 2.0, True),
        (-math.inf, 9.0, 2.0, True),
        (math.nan, math.nan, math.nan, False),
        (9.0, 9.0, 0.0, False),
        (9.0, 9.0, -1.0, False),
        (math.inf, math.inf, math.inf, False),
    ],
)
def test_the_rule_needs_both_sets_far_above_a_positive_loss_of_guessing(train, heldout, guessing, expected):
    measured = {"train": train, "heldout": heldout}
    assert starts_from_guessing(measured, dict.fromkeys(measured, guessing)) == expected


def test_the_estimate_and_the_figures_start_from_guessing_and_the_measurements_stay(data, tmp_path):
    run = read_run(fit_features(data, "offline", tmp_path).path)
    probe = read_run(str(tmp_path / "probes/uni-loud-s0"))
    (estimate,) = run.estimates
    measured = probe.history[0].heldout["loud"].loss_nats
    assert measured > 10
    assert load_snapshots(f"{probe.directory}/losses.npz")[0].heldout["loud"].mean("loss") == measured
    assert estimate.start_valid[0] == estimate.start_train[0] == pytest.approx(math.log(3))
    assert f"loud (measured {measured:.3g} on the holdout set" in estimate.reason
    assert 0.1 < estimate.generalization[0] < math.log(3)

    ratios = epoch_ratios(loss_curves(with_start_of_estimates([probe]))["loud"])
    assert ratios.generalization[-1] == pytest.approx(estimate.generalization[0])
    assert ratios.overfitting[-1] == pytest.approx(estimate.overfitting[0])
    assert epoch_figure([probe]).note == FROM_GUESSING
    assert loss_limit([probe], "") < 1.5
    assert UNTRAINED_LOSS not in notes_on([run])


def noisy_loss(logits, labels):
    torch.rand(1)
    return torch.nn.functional.cross_entropy(logits, labels, reduction="none")


def zero_for_guessing(logits, labels):
    return noisy_loss(logits, labels) * logits.any(dim=1)


BALANCED = {"loss.class_weights": "balanced"}
FEATURES = gb.recipes.features().with_settings({"epochs": 2, "min_epoch_steps": 0, "blend.first_epochs": 1})
SMALL_CPU = gb.recipes.small_cpu().with_settings({"epochs": 2, "blend.first_epochs": 1, "blend.refit_epochs": 0})


@pytest.mark.parametrize(
    ("config", "settings"),
    [
        pytest.param(SMALL_CPU, BALANCED | {"blend.holdout_share": 0.0}, marks=RELEASE),
        (FEATURES, {"loss.label_smoothing": 0.3}),
        pytest.param(FEATURES, BALANCED | {"model.head_init": "regression"}, marks=RELEASE),
        pytest.param(FEATURES, BALANCED | {"blend.start": "uni", "loss.label_smoothing": 0.1}, marks=RELEASE),
        (FEATURES, {"loss.callable": f"{__name__}:noisy_loss"}),
        (CONFIG, {"loss.callable": f"{__name__}:zero_for_guessing"}),
        (CONFIG, {"blend.measure": "accuracy"}),
    ],
    ids=["small-cpu", "features", "fitted heads", "uni", "random loss", "loss without a scale", "accuracy"],
)
def test_where_the_rule_does_not_fire_no_bit_changes(config, settings, wide_data, tmp_path):
    seed = 1 if config is SMALL_CPU else 0  # With these seeds, no head starts near the limit.
    for name, rule in {"new": {}, "former": MEASURED}.items():
        gb.fit(wide_data, config.with_settings(settings | rule), method="online", seed=seed, out=tmp_path / name)
    assert history_of(tmp_path / "new")[0].guessing
    assert not history_of(tmp_path / "former")[0].guessing
    assert (tmp_path / "new/weights.jsonl").read_bytes() == (tmp_path / "former/weights.jsonl").read_bytes()
    assert_same_parameters(tmp_path / "new", tmp_path / "former")
    assert UNTRAINED_LOSS not in notes_on([read_run(str(tmp_path / "former"))])


@pytest.mark.slow
def test_a_head_that_has_overfitted_keeps_its_start(tmp_path):
    data = write_features(tmp_path / "data", np.random.default_rng(0).integers(2, size=120))
    settings = {"blend.start": "uni", "min_epoch_steps": 60, "optim.learning_rate": 0.01, "optim.weight_decay": 0.0}
    run = Path(gb.fit(data, FEATURES.with_settings(settings), method="online", out=tmp_path / "run").path)
    first, start = estimates_of(run)[0], history_of(run)[0]
    assert start.train["quiet"].loss_nats < math.log(2) < start.heldout["quiet"].loss_nats / 1.1
    assert first.start_valid[first.heads.index("quiet")] == start.heldout["quiet"].loss_nats


def as_version_10(directory):
    for file in map(str, Path(directory).rglob("config.json")):
        stored = {name: value for name, value in read_json(file).items() if name != "untrained_start"}
        write_json(file, stored | {"settings_version": 10})


@pytest.mark.parametrize(("method", "task"), [("online", "verb"), pytest.param("tracked", "tags", marks=RELEASE)])
def test_work_that_has_begun_keeps_the_measured_start_and_warns(method, task, tmp_path):
    data = write_features(tmp_path / "data", draw_labels(task))
    options = {"seeds": [0], "out": tmp_path / "old"}
    gb.compare(data, CONFIG, methods=["equal"], **options)
    as_version_10(tmp_path / "old")
    assert UNTRAINED_LOSS in " ".join(str(gb.compare(data, CONFIG, methods=["equal", method], **options)).split())
    old = read_run(str(tmp_path / f"old/runs/{method}-s0"))
    assert old.estimates[0].start_valid[0] == old.history[0].heldout["loud"].loss_nats > 5
    assert not epoch_figure([old]).note

    new = read_run(gb.fit(data, old.directory, out=tmp_path / "new").path)
    assert new.estimates[0].start_valid[0] < 1.2
    assert len({run.result.method for run in name_by_settings([old, new])}) == 2
    equal = [read_run(str(tmp_path / "old/runs/equal-s0")), read_run(fit_features(data, "equal", tmp_path / "e").path)]
    assert not any("untrained_start" in run.result.method for run in name_by_settings(equal))


@pytest.mark.parametrize("began_with", [0, 4])
def test_paper_r3d50_of_version_10_keeps_its_batch_norm_statistics(began_with, data, tmp_path):
    paper = gb.recipes.paper_r3d50()
    assert (paper.precise_bn_iters, gb.recipes.ogm_resnet18().precise_bn_iters) == (8, 0)
    small = {
        "epochs": 1,
        "batch_size": 20,
        "model.fused_hidden": 8,
        "model.encoders.other": CONFIG.model.encoders.other,
    }
    config = paper.with_settings(small | ({"precise_bn_iters": began_with} if began_with else {}))
    options = {"seeds": [0], "out": tmp_path}
    gb.compare(data, config.with_settings({"precise_bn_iters": began_with}), methods=["uni:loud"], **options)
    as_version_10(tmp_path)
    runs = gb.compare(data, config, methods=["uni:loud", "naive"], **options).runs
    assert {read_json(f"{run.path}/config.json")["precise_bn_iters"] for run in runs} == {began_with}
