"""Jobs that get SIGTERM, and runs and searches whose dataset is at another path afterwards."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

import gblend
from gblend.api.search_request import identifying_settings, open_search
from gblend.config import ComputeConfig
from gblend.config.settings import flatten_settings
from gblend.errors import InputError
from gblend.jobs.cli import main
from gblend.process.termination import Terminated
from gblend.schemas import FeatureSpec, RgbSpec
from gblend.search.search_config import SearchOptions
from gblend.search.search_file import require_same_search, write_search
from gblend.search.trial_task import shared_runs_id
from tests.support.other_systems import MACOS, NO_LOCKS, environment_with
from tests.support.paths import ROOT
from tests.support.shards import gradient_clip, write_dataset, write_done
from tests.support.slow_losses import with_loss
from tests.support.tiny_search import CONFIG
from tests.support.tone_videos import write_videos
from tests.support.trained_runs import assert_same_parameters

SHORT = replace(CONFIG, epochs=1)


def write_data(root: Path, *, train: int = 12, first_seed: int = 0) -> str:
    """Write a dataset. Another ``first_seed`` changes its frames, and neither ids nor labels."""
    counts = {"train": train, "val": 6, "test": 6}
    clips = {
        s: [gradient_clip(f"{s}{i}", seed=first_seed + i, label=i % 3) for i in range(n)] for s, n in counts.items()
    }
    root.mkdir(parents=True)
    write_dataset(root, clips, spec=FeatureSpec(rgb=RgbSpec(fixed_size_px=(20, 24))))
    write_done(root)
    return str(root)


def wait_until(condition: Callable[[], object]) -> None:
    deadline_s = time.monotonic() + 100
    while not condition():
        assert time.monotonic() < deadline_s
        time.sleep(0.02)


def saved_at(run: Path) -> str:
    return json.loads(max(run.glob("state/*/whole.json")).read_text())["at"]


@pytest.mark.release
def test_a_job_that_slurm_ends_loses_no_step_and_goes_on_with_another_copy_of_its_data(tmp_path):
    """All its processes get the signal. Its TMPDIR is long and has no locks, and there is no /proc."""
    first, run, waits = write_data(tmp_path / "job-1"), tmp_path / "run", tmp_path / "waits"
    (scratch := tmp_path / ("long" * 20)).mkdir()
    line = f"-m gblend train tests.support.slow_losses:with_loss --method uni:rgb --data {first} --out {run}"
    line += " --loader-processes 1"
    environment = environment_with(tmp_path, NO_LOCKS, MACOS, TMPDIR=str(scratch), WAIT_FILE=str(waits))
    options = {"env": environment, "cwd": ROOT, "stderr": subprocess.PIPE, "text": True, "start_new_session": True}
    with subprocess.Popen([sys.executable, *line.split(), "--quiet"], **options) as job:
        wait_until(lambda: waits.exists() or job.poll() is not None)
        os.killpg(job.pid, signal.SIGTERM)
        assert job.communicate()[1].startswith("error: stopped by SIGTERM; run the same command again to continue\n")
    assert (job.returncode, saved_at(run)) == (143, "0 of 2 epochs and 3 steps")
    second = shutil.move(first, tmp_path / "job-2")
    for out in (run, tmp_path / "undisturbed"):
        gblend.fit(second, with_loss(), method="uni:rgb", out=out)
    assert_same_parameters(run, tmp_path / "undisturbed")
    assert not list(run.glob(".*"))


@pytest.mark.release
@pytest.mark.parametrize("workers", [1, 2])
def test_workers_on_a_cluster_save_when_the_driver_gets_sigterm(tmp_path, ray_session, workers):
    """An epoch is longer than the test, so only the signal can cause a save within it."""
    data = write_data(tmp_path / "data", train=160)
    config = replace(with_loss("always_waits"), batch_size=2 * workers)
    run = tmp_path / "run"

    def terminate() -> None:
        wait_until(lambda: list(run.glob("state/*/whole.json")))
        os.kill(os.getpid(), signal.SIGTERM)

    threading.Thread(target=terminate, daemon=True).start()
    with pytest.raises(Terminated):
        gblend.fit(data, config, method="uni:rgb", out=run, compute=ComputeConfig(workers=workers))
    assert re.fullmatch(r"0 of 2 epochs and \d+ steps?", saved_at(run))


@pytest.fixture(scope="module")
def finished(tmp_path_factory) -> Path:
    project = tmp_path_factory.mktemp("project")
    gblend.fit(write_data(project / "data" / "tiny"), SHORT, method="uni:rgb", out=project / "runs" / "rgb")
    return Path(shutil.move(project, project.with_name("moved-project")))


@pytest.fixture
def project(finished, tmp_path) -> Path:
    """A run with its dataset, which were made in a directory that no longer exists."""
    return shutil.copytree(finished, tmp_path / "laptop")


def test_a_run_finds_the_dataset_that_has_moved_with_it(project):
    evaluation = gblend.load_run(project / "runs/rgb").evaluate(views=1)
    assert Path(evaluation.path).name.startswith("test-")
    page = gblend.load_comparison(project / "runs/rgb").write_report(project / "page.html")
    assert "data section are left out" not in Path(page).read_text()


def test_a_dataset_that_is_gone_is_named_with_the_flag_for_its_new_place(project, tmp_path):
    data = shutil.move(project / "data/tiny", tmp_path / "renamed")
    write_data(project / "data/tiny", first_seed=1)
    run = gblend.load_run(project / "runs/rgb")
    with pytest.raises(InputError, match=r"has moved or was deleted: .*/data/tiny; name its new place with --data$"):
        run.evaluate(views=1)
    assert Path(run.evaluate(data, views=1).path).name.startswith("test-")


@pytest.mark.parametrize("release", ["this", "earlier"])
def test_a_finished_run_is_kept_and_remembers_the_new_place(project, tmp_path, release):
    run, data = project / "runs/rgb", shutil.move(project / "data/tiny", tmp_path / "renamed")
    if release == "earlier":
        (run / "data.json").unlink()
    written_ns = (run / "checkpoint.pt").stat().st_mtime_ns
    gblend.fit(data, SHORT, out=run)
    assert (run / "checkpoint.pt").stat().st_mtime_ns == written_ns
    assert gblend.load_run(run).evaluate(views=1).scores


def test_other_videos_with_the_same_ids_and_labels_are_another_dataset(project, tmp_path):
    with pytest.raises(InputError, match=r"with other contents of rgb.* or name its own dataset with --data"):
        gblend.fit(write_data(tmp_path / "noisy", first_seed=1), SHORT, out=project / "runs/rgb")


@pytest.mark.slow
def test_other_videos_at_the_same_path_give_a_warning(project, lines):
    data, run = project / "data/tiny", project / "runs/rgb"
    gblend.fit(data, SHORT, out=run)
    assert not any("other contents" in line for line in lines)
    shutil.rmtree(data)
    gblend.fit(write_data(data, first_seed=1), SHORT, out=run)
    assert any(f"{run} began with other contents of rgb" in line for line in lines)


@pytest.mark.release
def test_without_proc_videos_become_a_dataset_a_run_and_predictions(tmp_path):
    write_videos(tmp_path / "videos")
    script = (
        "import gblend as gb; from tests.support.tone_videos import RGB, SETTINGS\n"
        "data = gb.preprocess(gb.Manifest.from_folder('videos'), out='data', modalities=['rgb'], rgb=RGB)\n"
        "run = gb.fit(data, gb.recipes.small_cpu().with_settings(SETTINGS), out='run')\n"
        "print(sum(prediction.label is not None for prediction in run.predict('videos/test')))"
    )
    environment = environment_with(tmp_path, MACOS)
    environment["PYTHONPATH"] += f"{os.pathsep}{ROOT}"
    ended = subprocess.run(
        [sys.executable, "-c", script], cwd=tmp_path, env=environment, capture_output=True, text=True
    )
    assert ended.stdout == "4\n", ended.stderr


def test_a_search_goes_on_with_its_shared_runs_after_its_dataset_has_moved(tmp_path):
    def begin(data: str) -> str:
        out = f"{tmp_path}/search"
        search, *_ = open_search(data, out, CONFIG, ComputeConfig(), space="weights", seed=0)
        settings = identifying_settings(search, SearchOptions(search="random", scheduler="none", samples=1))
        require_same_search(out, flatten_settings(settings), search.location)
        write_search(out, flatten_settings(settings), search.location)
        return shared_runs_id(CONFIG, search)

    name = begin(write_data(tmp_path / "0"))
    for number in (1, 2):
        assert begin(shutil.move(tmp_path / str(number - 1), f"{tmp_path}/{number}")) == name
    with pytest.raises(InputError, match=r"holds another search .* with other contents of rgb"):
        begin(write_data(tmp_path / "noisy", first_seed=1))


def test_a_run_that_cannot_be_written_to_is_scored_all_the_same(project, capsys):
    (project / "runs/rgb/evaluation").touch()  # Permissions would not stop root.
    line = ["evaluate", "--run", f"{project}/runs/rgb", "--clips", "1"]
    assert main(line) == 0
    printed = capsys.readouterr()
    assert "6 clips of test" in printed.out
    assert "not saved, unless you name a file with --out" in printed.err
    assert main([*line, "--out", f"{project}/runs/rgb/evaluation/a.json"]) == 1
    assert "clips of test" not in capsys.readouterr().out
