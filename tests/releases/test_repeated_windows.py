"""Work of 0.11.0 keeps showing one window in all passes, and says so. See `add_repeated_windows.py`."""

import json
import shutil
from pathlib import Path

import pytest

import gblend as gb
from benchmarks.shared.media import write_clips
from gblend.jobs.cli import main
from tests.releases.add_repeated_windows import ARCHIVE, COMPARE, FLAGS, KILLED_AFTER, STEPS, TUNE
from tests.support.local_search import train_trials_here
from tests.support.recorded_steps import TINY, recording_steps, repeats_its_windows, windows_by_clip

pytestmark = [pytest.mark.slow, pytest.mark.in_process]

WARNING = "shows the same window of a clip in all passes"
FINISHED = "comparison/runs/uni-rgb-s0"


@pytest.fixture(autouse=True)
def unpacked(tmp_path, monkeypatch):
    shutil.unpack_archive(ARCHIVE, tmp_path)
    monkeypatch.chdir(tmp_path)


def run_job(command, capsys):
    """Return the steps of a job, and what it has printed, as one line."""
    with recording_steps() as steps:
        assert main(command.split()) == 0
    return steps, " ".join("".join(capsys.readouterr()).split())


def test_a_stopped_comparison_gives_its_windows_to_an_added_method_and_warns_beside_the_scores(capsys):
    steps, printed = run_job(COMPARE.replace("equal", "equal naive"), capsys)
    added = [step for step in steps if step.branches == ("fused",)]
    resumed = [step for step in steps if step.branches != ("fused",)]
    assert len(added) == 2 * STEPS
    assert repeats_its_windows(added)
    assert [step.windows for step in resumed] == [step.windows for step in added[KILLED_AFTER - 1 :]]
    assert WARNING in printed
    assert any(WARNING in note for note in json.loads(Path("comparison/table.json").read_text())["notes"])


def test_a_finished_run_gets_the_warning_with_every_score(capsys):
    stored = Path(FINISHED, "result.json").read_bytes()
    assert WARNING in run_job(f"evaluate --run {FINISHED} --split val --clips 1", capsys)[1]
    run_job(f"report {FINISHED} --out report.html", capsys)
    assert WARNING in Path("report.html").read_text()
    label = json.loads(Path(FINISHED, "inputs.json").read_text())["tasks"][0]["classes"][0]
    write_clips(Path("new", label), clips=1, distinct=1, seconds=0.5, height=48, width=64, fps=10)
    assert WARNING in run_job(f"evaluate --run {FINISHED} --data new --clips 1 --no-images", capsys)[1]
    video = next(Path("new", label).iterdir()).relative_to("new")
    Path("events.csv").write_text(f"file,start,end,label\n{video},0,0.4,{label}\n")
    on_events = f"evaluate --run {FINISHED} --events --annotations events.csv --videos new --stride-s 0.2"
    assert WARNING in run_job(on_events, capsys)[1]
    assert Path(FINISHED, "result.json").read_bytes() == stored


@pytest.mark.parametrize("recipe", [f"{FINISHED} --data data", f"{FLAGS} --schedule search"], ids=["run", "schedule"])
def test_new_work_with_the_settings_of_former_work_draws_new_windows(recipe, capsys):
    steps, printed = run_job(f"train {recipe} --out new", capsys)
    assert min(len(set(windows)) for windows in windows_by_clip(steps).values()) > 1
    assert WARNING not in printed


@pytest.mark.release
def test_a_search_keeps_its_windows_in_further_trials_and_hands_them_to_no_new_work(monkeypatch, capsys):
    train_trials_here(monkeypatch)
    steps, printed = run_job(TUNE.replace("--num-samples 1", "--num-samples 2"), capsys)
    first_seed = steps[: next(at for at, step in enumerate(steps) if (step.stream, step.epoch) == (0, 1))]
    assert repeats_its_windows(first_seed)
    assert WARNING in printed
    assert WARNING in Path("search/report.html").read_text()

    config = gb.recipes.small_cpu().with_settings(TINY | {"min_epoch_steps": STEPS, "blend.refit_epochs": 0})
    search = gb.tune("data", config, out="search", space="schedules", num_samples=2, final_seeds=[1])
    for name, recipe in (("best", search.best_config), ("of-run", gb.load_run(FINISHED).config)):
        with recording_steps() as steps:
            gb.fit("data", recipe, method="equal", out=name)
        assert not repeats_its_windows(steps)
    assert not repeats_its_windows(run_job(f"train {FLAGS} --schedule search --out new", capsys)[0])
