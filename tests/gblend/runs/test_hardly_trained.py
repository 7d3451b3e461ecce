"""``stack`` predicts in place of a fused head that estimates have hardly trained."""

import json
import shlex
from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np
import pytest

import gblend as gb
from gblend.api.settings.resolve import resolve_config
from gblend.jobs.cli import main
from gblend.report.commands import changed_flags
from gblend.runs.finished_runs import read_run
from gblend.runs.hardly_trained import is_fused_hardly_trained
from gblend.storage.documents import read_json, write_json
from tests.support.edited_datasets import stop_after

pytestmark = pytest.mark.in_process

HEADS = ("logmel", "rgb", "fused")

ONLINE_OF_PAPER = [
    (0.16, 0.52, 0.32),
    (0.27, 0.44, 0.29),
    (0.02, 0.98, 0.00),
    (0.00, 0.01, 0.99),
    (0.12, 0.84, 0.04),
    (0.20, 0.71, 0.09),
    (0.19, 0.62, 0.19),
    (0.14, 0.74, 0.12),
]
"""The eight estimates of Fig. 5a."""

LOW = (0.08, 0.9, 0.02)


def by_head(*epochs, heads=HEADS):
    return [dict(zip(heads, weights, strict=True)) for weights in epochs]


TWO_TASKS = [f"{task}/{head}" for task in ("verb", "noun") for head in HEADS]
TEN_HEADS = [*"abcdefghi", "fused"]


@pytest.mark.parametrize(
    ("weights", "expected"),
    [
        (by_head(LOW, (0.5, 0.41, 0.09)), True),
        (by_head((0.24, 2.55, 0.21)), True),  # Their sum is the number of heads.
        (by_head(LOW + LOW, heads=TWO_TASKS), True),
        (by_head((*[0.96 / 9] * 9, 0.04), heads=TEN_HEADS), True),
        (by_head(*ONLINE_OF_PAPER), False),
        *((by_head(*ONLINE_OF_PAPER[:kept]), False) for kept in (1, 3, 6)),
        *((by_head(offline), False) for offline in ((0.014, 0.63, 0.356), (0.239, 0.384, 0.377), (0.5, 0.37, 0.13))),
        (by_head(LOW, LOW, (0.3, 0.5, 0.2)), False),
        (by_head((0.2, 0.7, 0.1 - 1e-9)), False),
        (by_head((*LOW, 0.3, 0.5, 0.2), heads=TWO_TASKS), False),
        (by_head((*[0.94 / 9] * 9, 0.06), heads=TEN_HEADS), False),
        ([{"rgb": 1.0}], False),
        ([], False),
    ],
)
def test_the_weight_must_be_low_in_every_epoch_and_task(weights, expected):
    assert is_fused_hardly_trained(weights) is expected


@dataclass(frozen=True)
class Estimated(gb.Method):
    """Has the weights that an estimate may give, and from epoch 3 on ``later``."""

    later: float = 0.02
    estimates_weights = True

    def super_epochs(self, config):
        return [1] * config.epochs

    def loss_weights(self, super_epoch):
        fused = 0.02 if super_epoch.start_epoch < 2 else self.later
        return {"look": 0.5, "tone": 0.5 - fused, "fused": fused}


METHOD = f"{__name__}:Estimated"
SETTINGS = {"epochs": 3, "min_epoch_steps": 8, "model.tensor_width": 16, "optim.learning_rate": 0.02}
CONFIG = gb.recipes.features().with_settings(SETTINGS)
NOTE = "the fused head was hardly trained"


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    random = np.random.default_rng(0)
    labels = np.arange(120) % 3
    features = {name: (random.normal(size=(120, 3)) + 4 * np.eye(3)[labels]).astype("f4") for name in ("look", "tone")}
    splits = ["train"] * 72 + ["val"] * 24 + ["test"] * 24
    return gb.Dataset.from_arrays(features, labels, splits=splits, out=tmp_path_factory.mktemp("hardly") / "data").path


def train(data, out, flags="", recipe="features"):
    words = f"train {recipe} --data {data} --out {out} --method {METHOD} --epochs 3 --min-epoch-steps 8 {flags}"
    assert main([*shlex.split(words), "--model.tensor-width", "16", "--optim.learning-rate", "0.02"]) == 0
    return read_run(str(out)).result


def test_only_the_main_predictor_changes_and_a_flag_only_scores_again(data, tmp_path, capsys):
    replaced = train(data, tmp_path / "run")
    assert (replaced.primary, replaced.untrained_heads) == ("stack", ())
    assert min(score.value for score in replaced.scores["val"].values()) > 0.8
    assert NOTE in capsys.readouterr().err
    assert gb.load_run(tmp_path / "run").scores["test"] == replaced.predictions.scores["test"]["stack"].value
    assert gb.load_comparison(tmp_path / "run", predict_by="fused").to_pandas()["predictor"].tolist() == ["fused"]

    given = train(data, tmp_path / "given", "--predict-by fused")
    assert (given.primary, given.scores, given.predictions) == ("fused", replaced.scores, replaced.predictions)
    assert NOTE not in capsys.readouterr().err
    assert "--predict-by fused" in " ".join(changed_flags(read_run(str(tmp_path / "given")).config))
    assert train(data, tmp_path / "again", recipe=tmp_path / "given").primary == "fused"

    for flags, predictor in (("--predict-by fused", "fused"), ("--predict-by mean", "mean"), ("", "stack")):
        again = train(data, tmp_path / "run", flags)
        assert (again.primary, again.seconds) == (predictor, replaced.seconds)


@pytest.mark.parametrize(
    ("method", "settings"), [(Estimated(later=0.3), {}), ("fixed", {"blend.fixed_weights": (0.5, 0.48, 0.02)})]
)
def test_one_good_epoch_or_weights_of_the_user_leave_the_fused_head(method, settings, data, tmp_path):
    result = read_run(gb.fit(data, CONFIG.with_settings(settings), method=method, out=tmp_path).path).result
    assert (result.primary, result.hardly_trained_fused) == ("fused", "")


def test_epochs_after_the_kept_one_do_not_count_and_the_fused_head_chooses_it(data, tmp_path, monkeypatch):
    monkeypatch.setattr("gblend.runs.model_selection.best_epoch", lambda history, first_epoch: 1)
    run = read_run(gb.fit(data, replace(CONFIG, patience=2), method=Estimated(later=0.3), out=tmp_path).path)
    assert (run.result.kept_epoch, run.result.epochs, run.result.primary) == (1, 3, "stack")
    assert run.history[1].val.loss_nats == pytest.approx(run.result.scores["val"]["fused"].loss_nats)


def test_a_predictor_that_is_given_wins_in_every_form(data, tmp_path):
    def rule(recipe):
        return resolve_config(recipe, data=data, out=str(tmp_path / "out")).hardly_trained_fused

    def file(**settings):
        (path := tmp_path / "settings.json").write_text(json.dumps({"base_recipe": "features", **settings}))
        return path

    on_features = gb.recipes.small_cpu().with_settings({"modalities": ("look", "tone")})
    assert rule(file(predict_by="fused")) == rule(CONFIG.with_settings({"predict_by": "fused"})) == "kept"
    assert rule(replace(on_features, predict_by="fused")) == "kept"
    assert rule(file(epochs=2)) == rule(file(**CONFIG.to_json())) == rule(CONFIG) == "replaced"
    demo = Path(gb.__file__).parent / "demo/keypad_settings.json"
    assert gb.recipes.load_recipe(demo).hardly_trained_fused == "kept"


def test_begun_and_finished_work_of_0_16_keeps_its_predictor(data, tmp_path):
    with pytest.raises(KeyboardInterrupt):
        gb.fit(data, CONFIG, method=METHOD, out=tmp_path / "run", after_epoch=stop_after(1))
    stored = read_json(file := f"{tmp_path}/run/config.json")
    del stored["hardly_trained_fused"]
    write_json(file, stored | {"settings_version": 11})
    for _ in ("continued", "finished"):
        run = gb.fit(data, CONFIG, method=METHOD, out=tmp_path / "run")
        assert read_run(run.path).result.primary == "fused"
    assert read_run(gb.fit(data, run, out=tmp_path / "new").path).result.primary == "stack"
