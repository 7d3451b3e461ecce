"""`gblend demo` at a small size, and what it says around its steps."""

import json
import re
import shlex
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

import gblend.jobs.demo
from gblend.demo import keypad_jobs
from gblend.jobs.cli import main, run
from gblend.jobs.demo import next_steps
from gblend.jobs.terminal import Result
from gblend.storage.dataset_files import read_dataset_info
from tests.support.commands import commands_in
from tests.support.paths import ROOT

pytestmark = pytest.mark.report


@dataclass(frozen=True, kw_only=True)
class Made:
    annotations: Path


@pytest.fixture
def logged(monkeypatch, tmp_path, capsys) -> list[str]:
    """Lines on standard output of a demo of which every step is done at once, run in a shell without gblend."""
    monkeypatch.chdir(tmp_path)
    report = f"{tmp_path}/demo-out/comparison/report.html"
    monkeypatch.setattr(gblend.jobs.demo, "generate", lambda *_, **__: Made(annotations=tmp_path))
    monkeypatch.setattr(gblend.jobs.demo, "manifest", {"csv": lambda **_: Result(path="clips")})
    monkeypatch.setattr(gblend.jobs.demo, "preprocess", lambda **_: Result(path="data"))
    monkeypatch.setattr(gblend.jobs.demo, "compare", lambda **_: Result(path=report))
    monkeypatch.setenv("PATH", "")
    assert run(gblend.jobs.demo.demo, []) == 0
    return capsys.readouterr().out.splitlines()


@pytest.mark.slow
def test_the_demo_plays_a_game_and_compares_all_its_methods(monkeypatch, tmp_path, capsys):
    pytest.importorskip("ale_py", reason="the games need gblend[demo]")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(gblend.jobs.demo, "GAMES", ("enduro",))
    monkeypatch.setattr(gblend.jobs.demo, "CLIPS_PER_CLASS", {"train": 4, "val": 1, "test": 1})
    monkeypatch.setattr(gblend.jobs.demo, "recipe", lambda: replace(gblend.recipes.demo(), epochs=1))
    assert main(["demo", "--seeds", "0"]) == 0
    report = Path(capsys.readouterr().out.splitlines()[-1])
    assert report == tmp_path / "demo-out/comparison/report.html"
    assert "Gradient-Blending" in report.read_text()
    runs = gblend.load_comparison(report.parent).runs
    assert {run.method for run in runs} == set(gblend.jobs.demo.METHODS)
    present = read_dataset_info(str(tmp_path / "demo-out/data")).present
    assert present["train"] == {"rgb": 24, "flow": 24, "logmel": 24}


def test_every_step_has_a_number(logged):
    assert [line[3:6] for line in logged if line.startswith("== ")] == ["1/4", "2/4", "3/4", "4/4"]


def test_it_ends_with_what_to_run_next_and_then_the_report(logged):
    methods, inspect, own, browser, report = logged[-5:]
    methods, inspect = (" ".join(shlex.split(line)) for line in (methods, inspect))
    assert methods.endswith("gblend compare demo --data demo-out/data --out demo-out/comparison --seeds 0 1")
    assert inspect.endswith("gblend inspect demo-out/data --contact-sheet demo-out/sheet.png")
    assert own.endswith('README.md, "Your own videos"')
    assert browser == "open this file in a browser:"
    assert report.endswith("/demo-out/comparison/report.html")


def test_where_gblend_is_not_on_the_path_it_is_named_by_its_place(logged, tmp_path):
    command = shlex.split(logged[-4].removeprefix("look at the clips:"))[0]
    assert (tmp_path / command).exists()


def test_what_it_says_to_run_next_can_be_copied_from_a_folder_with_a_space_in_its_name():
    methods, inspect, _ = next_steps("my demo", seeds=[3], command="gblend")
    assert shlex.split(methods.split(":", 1)[1])[4:] == ["my demo/data", "--out", "my demo/comparison", "--seeds", "3"]
    assert shlex.split(inspect.split(":", 1)[1])[2] == "my demo/data"


@pytest.mark.parametrize(("demo", "flag"), [("--ray", "--seeds"), ("--ray", "--workers"), ("--keypad", "--seeds")])
def test_flags_of_the_comparison_are_refused_on_ray(demo, flag, tmp_path, capsys):
    assert main(["demo", demo, "--out", str(tmp_path), flag, "3"]) == 1
    assert f"{flag} changes nothing with {demo}" in capsys.readouterr().err


def test_clips_of_another_seed_are_refused_on_ray_before_anything_is_recorded(tmp_path, capsys):
    clip = tmp_path / "ray/videos/train/enduro-0-noop.mp4"
    clip.parent.mkdir(parents=True)
    clip.touch()
    assert main(["demo", "--ray", "--out", str(tmp_path), "--seed", "1"]) == 1
    assert "is not a clip of --seed 1" in capsys.readouterr().err
    assert [*tmp_path.rglob("*.*")] == [clip]


def test_keypad_videos_of_another_seed_are_refused_and_stay(tmp_path, capsys):
    video = tmp_path / "ray-keypad/videos/train/0/train0.mov"
    video.parent.mkdir(parents=True)
    video.write_bytes(b"of another seed")
    assert main(["demo", "--keypad", "--out", str(tmp_path), "--seed", "1"]) == 1
    assert "is not a video of --seed 1" in capsys.readouterr().err
    assert [*tmp_path.rglob("*.mov")] == [video]
    assert video.read_bytes() == b"of another seed"


@pytest.mark.parametrize(
    ("model", "directory"),
    [({"fused_projection": 0}, "ray-keypad-2"), (keypad_jobs.SETTINGS["model"], "ray-keypad")],
)
def test_only_the_keypad_demo_of_an_earlier_release_is_left_for_another_directory(model, directory, tmp_path, capsys):
    files = {"ray-keypad/settings.json": json.dumps({"base_recipe": "small-cpu", "model": model})}
    # These end the demo at its first video, with the directory in the error.
    files |= {f"{name}/videos/train/0/train0.mov": "other" for name in ("ray-keypad", "ray-keypad-2")}
    for name, content in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(content)
    assert main(["demo", "--keypad", "--out", str(tmp_path)]) == 1
    logged = "".join(capsys.readouterr())
    assert f"{tmp_path / directory}/videos/train/0/train0.mov is not a video of --seed 0" in logged
    assert ("earlier release, so this one writes to ray-keypad-2" in logged) == (directory == "ray-keypad-2")
    assert {str(path.relative_to(tmp_path)): path.read_text() for path in tmp_path.rglob("*.*")} == files


def test_the_tutorial_has_the_commands_and_the_settings_of_the_demo():
    tutorial = (ROOT / "docs/tutorial.md").read_text()
    shown = commands_in("\n".join(re.findall(r"```sh\n(.*?)```", tutorial, flags=re.DOTALL)))
    assert all(shlex.split(command)[1:] in shown for command in keypad_jobs.JOBS.values())
    (settings,) = re.findall(r"```json\n(.*?)```", tutorial, flags=re.DOTALL)
    assert json.loads(settings) == keypad_jobs.SETTINGS
