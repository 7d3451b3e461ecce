"""The commands of docs/guides/own-videos.md on two nodes, with narrow encoders and without GPUs."""

import shlex

import pyarrow.parquet as pq
import pytest

import gblend as gb
from gblend.config.settings import to_flags
from gblend.jobs.cli import main
from tests.support.default_encoders import write_class_folders, write_encoders
from tests.support.trained_runs import history_of
from tests.test_guides import guide_commands, with_flags

pytestmark = [pytest.mark.timeout(900), pytest.mark.release]


def test_the_guide_leads_from_a_folder_to_predictions_of_both_models(job_server, tmp_path):
    write_class_folders(tmp_path / "videos", range(10))
    write_class_folders(tmp_path / "new", range(10, 12))
    write_class_folders(tmp_path / "new", range(12, 13), seconds=11.0)  # Longer than AST reads.
    encoders = write_encoders(tmp_path)
    flags = {
        "train": f"{shlex.join(to_flags(encoders))} --gpus None --workers 2",
        "predict": "--device cpu",
        "auto": "--device cpu --visual-encoder {} --audio-encoders {}".format(*encoders.values()),
    }
    commands = guide_commands("own-videos", tmp_path)
    assert " ".join(each[0] for each in commands) == "manifest preprocess train predict auto predict"
    for command in (with_flags(each, flags.get(each[0], "")) for each in commands):
        if command[0] in ("train", "auto"):  # Other tests submit `preprocess` and `predict`.
            job_server.done(f"gblend {' '.join(command)}")
        else:
            assert main(command) == 0

    for name in ("predictions", "auto-predictions"):
        rows = pq.read_table(tmp_path / f"{name}.parquet").to_pylist()
        assert len(rows) == 9
        assert [row["label"] for row in rows] == [row["file"].split("/")[-2] for row in rows]
    assert gb.load_run(tmp_path / "run").scores == {"val": 1.0, "test": 1.0}

    config = gb.recipes.pretrained().with_settings({**encoders, "epochs": 1})
    gb.fit(tmp_path / "data", config, out=tmp_path / "alone", compute=gb.ComputeConfig(in_process=True))
    on_two, on_one = (history_of(tmp_path / name)[0].heldout for name in ("run", "alone"))
    for head, score in on_two.items():
        # The solver stops at a gradient of 1e-4, so features that differ by rounding may give other weights.
        assert score.loss_nats == pytest.approx(on_one[head].loss_nats, abs=5e-3)
