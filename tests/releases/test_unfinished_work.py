"""Fine-tuning and prediction that were killed under 0.7.0 continue to its results. See `add_unfinished_work.py`."""

import shutil
from pathlib import Path

import numpy as np
import pyarrow.parquet as pq
import pytest
import torch
from torch.optim.optimizer import register_optimizer_step_post_hook

import gblend as gb
from gblend.jobs.cli import main
from tests.releases.add_unfinished_work import ARCHIVE, EPOCHS, PREDICT, STOP_AFTER_EPOCHS, TRAIN, upload_videos
from tests.support.trained_runs import history_of

pytestmark = [pytest.mark.slow, pytest.mark.in_process]


@pytest.fixture(autouse=True)
def unpacked(tmp_path, monkeypatch):
    shutil.unpack_archive(ARCHIVE, tmp_path)
    monkeypatch.chdir(tmp_path)


def test_a_stopped_run_of_pretrained_trains_its_remaining_epochs():
    stopped, steps = Path("stopped-run"), []
    saved = history_of(stopped)[:STOP_AFTER_EPOCHS]
    with register_optimizer_step_post_hook(lambda *_: steps.append(1)):
        assert main([*TRAIN.split(), str(stopped)]) == 0
    assert 0 < len(steps) <= EPOCHS - STOP_AFTER_EPOCHS + 1  # An epoch has one step.
    assert history_of(stopped)[: len(saved)] == saved
    assert len(history_of(stopped)) == EPOCHS + 1
    resumed, finished = gb.load_run(stopped), gb.load_run("run")
    assert resumed.config == finished.config
    assert resumed.scores == finished.scores == {"val": 1.0, "test": 1.0}

    # Adam moves a parameter by about the learning rate in each step, also if its gradient is only rounding, as for the
    # bias of attention's keys. So a few parameters depend on the processor.
    vectors = [torch.nn.utils.parameters_to_vector(run.load_model().parameters()) for run in (resumed, finished)]
    differs = (vectors[0] - vectors[1]).abs() > finished.config.optim.learning_rate / 10
    assert differs.float().mean() < 0.01


def test_stopped_predictions_keep_their_parts_and_get_the_other_rows(s3_client):
    upload_videos(s3_client, Path())
    stopped, finished = Path("stopped-rows.parquet"), pq.read_table("rows.parquet").sort_by("row")
    assert 0 < len(pq.read_table(stopped)) < len(finished)
    before = {part: part.stat().st_mtime_ns for part in stopped.glob("part-*")}

    assert main([*PREDICT.split(), str(stopped)]) == 0

    assert (stopped / "_SUCCESS").exists()
    assert {part: part.stat().st_mtime_ns for part in before} == before
    rows = pq.read_table(stopped).sort_by("row")
    assert rows.select(["row", "file", "label", "error"]) == finished.select(["row", "file", "label", "error"])
    assert rows["label"].to_pylist() == [Path(file).parent.name for file in rows["file"].to_pylist()]
    # Processors may round a pixel the other way, and float32 by 1e-6 in each layer.
    np.testing.assert_allclose(rows["probability"], finished["probability"], atol=5e-3)
