"""The README's commands for Kinetics, on two nodes. Only paths, resources, epochs, batch and sizes differ."""

import pyarrow.parquet as pq
import pytest

import gblend as gb
from gblend.jobs.cli import main
from tests.jobs.test_submit_search import CLASSES, NETWORKS, write_download
from tests.support.commands import commands_in
from tests.support.paths import ROOT
from tests.test_guides import with_flags

pytestmark = [pytest.mark.timeout(900), pytest.mark.release]

FLAGS = {
    "preprocess": "--rgb.short-side-px 16",
    "train": f"{NETWORKS} --epochs 15 --batch-size 16 --blend.holdout-share 0.25",
    "evaluate": "--workers 1 --gpus-per-worker 0",
    "predict": "--device cpu",
}


def test_the_commands_lead_from_the_download_to_predictions(job_server, tmp_path, monkeypatch):
    write_download(tmp_path)
    (tmp_path / "new-videos").symlink_to(tmp_path / "videos/val")
    monkeypatch.chdir(tmp_path / "annotations")
    section = (ROOT / "README.md").read_text().partition("## Kinetics on a cluster")[2]
    _, manifest, *jobs = commands_in(section.replace("/shared/", f"{tmp_path}/"))[:6]
    assert main(manifest) == 0
    for command in jobs:
        job_server.done(f"gblend {' '.join(with_flags(command, FLAGS[command[0]]))}")

    run = gb.load_run(tmp_path / "run")
    assert (run.method, run.config.epoch_passes) == ("online", 5)
    assert (tmp_path / "run/evaluation/val-10xcentre.json").exists()
    rows = pq.read_table(tmp_path / "predictions.parquet").to_pylist()
    right = [row["label"] == CLASSES[int(row["file"].split("-val_")[1].split("_")[0]) % 4] for row in rows]
    assert len(right) == 12
    assert sum(right) >= 9  # Guessing reaches that in one of 2,500 attempts.
