"""`fit` reports every epoch to a function of the caller."""

from pathlib import Path

import pytest
import torch

import gblend as gb
from tests.support.feature_tables import ABOVE_CHANCE, SHORT, write_features
from tests.support.fitted_runs import HERE, VECTORS
from tests.support.trained_runs import parameters

CONFIG = SHORT.with_settings({"blend.holdout_share": 0.2, "predict_by": "stack"})


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    return write_features(tmp_path_factory.mktemp("after-epoch"), VECTORS)


def test_a_callback_may_stop_a_run_and_changes_no_result(data, tmp_path):
    plain = gb.fit(data, CONFIG, method="offline", out=tmp_path / "plain", compute=HERE)
    reports = []

    def report(metrics):
        torch.rand(1)
        reports.append(metrics)
        if len(reports) == 2:
            raise SystemExit  # As `tune.report` stops a trial.

    options = {"method": "offline", "out": tmp_path / "run", "after_epoch": report}
    with pytest.raises(SystemExit):
        gb.fit(data, CONFIG, **options)
    for _ in ("resume", "read"):
        run = gb.fit(data, CONFIG, **options)
    assert [each["epoch"] for each in reports] == [1, 2, 2, 3, 3]
    assert reports[-1]["score"] == plain.scores["val"] > ABOVE_CHANCE
    assert reports[-1]["train/a/loss_nats"] < reports[0]["train/a/loss_nats"]
    for metrics in reports:
        assert metrics.keys() == reports[0].keys() >= {"val/loss_nats", "loss_weight/fused"}
        assert not any("test" in name for name in metrics)
    torch.testing.assert_close(parameters(Path(run)), parameters(Path(plain)), rtol=0, atol=0)


def test_a_callback_cannot_reach_several_workers(data, tmp_path):
    with pytest.raises(gb.InputError, match=r"after_epoch .* leave out workers"):
        gb.fit(data, CONFIG, out=tmp_path, compute=gb.ComputeConfig(workers=2), after_epoch=print)
