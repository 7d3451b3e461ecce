"""``preprocess --recipe`` stores what a recipe reads, and the command of a refusal cures it."""

import json
import re
import shlex
from dataclasses import replace

import pytest

import gblend as gb
from gblend.api.settings.resolve import resolve_config
from gblend.config.settings import to_flags
from gblend.errors import InputError
from gblend.jobs.cli import main
from gblend.schemas import RgbSpec
from tests.support.commands import assert_taken
from tests.support.media import ordinary_clip
from tests.support.tone_videos import SETTINGS

FRAMES = "--rgb.fps 15 --rgb.short-side-px 256 --rgb.codec h264"
PRETRAINED = (
    "--modalities rgb waveform --rgb.fixed-size-px 224 224 --rgb.min-frames 16 --rgb.max-frames 32 "
    "--waveform.max-duration-s 10"
)


def large():
    return gb.recipes.small_cpu().with_settings({"input.scale_px": 200})


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    root = tmp_path_factory.mktemp("preprocess-recipe")
    for at in range(4):
        ordinary_clip(root / f"videos/train/{'ab'[at % 2]}/{at}.mp4", seconds=0.4, hz=300.0 + 100 * at)
    assert main(shlex.split(f"manifest folder --videos {root}/videos --out {root}/clips.parquet --val 0 --test 0")) == 0
    return root


def command(root, out, flags):
    return shlex.split(f"preprocess --manifest {root}/clips.parquet --videos {root}/videos --out {out} {flags}")


def features_of(data):
    return json.loads((data / "dataset.json").read_text())["features"]


@pytest.mark.parametrize(
    ("flags", "meaning"),
    [
        *((f"{name}-r3d50", f"--modalities rgb logmel {FRAMES}") for name in ("paper", "kinetics", "audioset")),
        ("epic-csn152", f"--modalities rgb logmel {FRAMES} --limits.max-decode-s 1800"),
        ("kinetics-r3d50 --modalities rgb flow logmel", f"--modalities rgb flow logmel {FRAMES} --flow.downscale 2"),
        ("kinetics-r3d50 --rgb.codec jpeg --rgb.short-side-px 128", "--modalities rgb logmel"),  # Flags at defaults.
        ("audioset-r3d50 --modalities logmel", "--modalities logmel"),
        ("pretrained", PRETRAINED),
        ("pretrained --rgb.short-side-px 320", PRETRAINED.replace("fixed-size-px 224 224", "short-side-px 320")),
        (
            "pretrained --rgb.max-frames 8",
            PRETRAINED.replace("--rgb.min-frames 16 --rgb.max-frames 32", "--rgb.max-frames 8"),
        ),
        (
            "pretrained --modalities waveform",
            PRETRAINED.replace("rgb waveform --rgb.fixed-size-px 224 224", "waveform"),
        ),
        ("ogm-resnet18", "--modalities rgb logmel --rgb.fps 1 --rgb.fixed-size-px 360 360 --logmel.recipe ast-128"),
        ("small-cpu", ""),
        (f"{__name__}:large", "--rgb.short-side-px 200"),
    ],
)
def test_a_recipe_stands_for_flags(flags, meaning, monkeypatch, capsys):
    commands = [command("/shared", "/shared/data", each) for each in (f"--recipe {flags}", meaning)]
    by_recipe, by_flags = assert_taken(commands, monkeypatch, capsys)
    assert by_recipe | {"recipe": "", "given": None} == by_flags | {"given": None}


@pytest.mark.parametrize("flag", ["--rgb.short_side_px 64", "--rgb.short-side_px=64", "--rgb.short-side-px=64"])
def test_a_flag_wins_in_every_spelling(flag, monkeypatch, capsys):
    words = command("/shared", "/shared/data", f"--recipe=pretrained --rgb.max_frames 8 {flag}")
    (taken,) = assert_taken([words], monkeypatch, capsys)
    assert taken["rgb"] == RgbSpec(short_side_px=64, max_frames=8)
    assert {"rgb.short_side_px": 64, "rgb.max_frames": 8, "recipe": "pretrained"}.items() <= taken["given"].items()


def test_a_command_with_frames_is_parsed_without_a_request_to_its_output(monkeypatch, capsys):
    monkeypatch.setattr("gblend.api.settings.recipe_dataset.find_dataset_info", pytest.fail)
    flags = ("--recipe kinetics-r3d50", "--recipe pretrained", "--recipe epic-csn152 --modalities rgb flow")
    assert len(assert_taken([command("/shared", "/shared/data", each) for each in flags], monkeypatch, capsys)) == 3


def shard_files(data):
    return {str(path.relative_to(data)): path.read_bytes() for path in data.glob("*/*/*") if path.is_file()}


@pytest.mark.parametrize(
    ("recipe", "audio"),
    [
        ("kinetics-r3d50", "logmel"),
        ("pretrained", "waveform"),
        pytest.param("ogm-resnet18", "logmel", marks=pytest.mark.release),
    ],
)
def test_frames_that_are_added_to_audio_equal_those_that_are_stored_with_it(recipe, audio, root, tmp_path):
    for out, flags in (("added", f"--modalities {audio}"), ("added", "--modalities rgb"), ("at-once", "")):
        assert main(command(root, tmp_path / out, f"--recipe {recipe} {flags}")) == 0
    added, at_once = (shard_files(tmp_path / out) for out in ("added", "at-once"))
    for files in (added, at_once):
        files |= {name: json.loads(files[name])["sampling"] for name in files if name.endswith("done.json")}
    assert added == at_once
    assert features_of(tmp_path / "added") == features_of(tmp_path / "at-once")


@pytest.mark.in_process
def test_a_run_on_audio_outlives_frames_of_another_size(root, tmp_path):
    data, run = tmp_path / "data", tmp_path / "run"
    config = gb.recipes.small_cpu().with_settings(SETTINGS | {"epochs": 1, "blend.holdout_share": 0.4})
    assert main(command(root, data, "--modalities logmel")) == 0
    gb.fit(data, config, out=run)
    before = features_of(data), (run / "result.json").read_bytes()
    assert main(command(root, data, "--modalities logmel --rgb.short-side-px 64")) == 0
    assert features_of(data) == before[0]
    assert main(command(root, data, "--modalities rgb --rgb.short-side-px 32")) == 0
    gb.fit(data, config, out=run)
    assert (run / "result.json").read_bytes() == before[1]
    assert main(command(root, data, "--modalities rgb --rgb.short-side-px 48")) == 1, "now the size counts"


@pytest.mark.parametrize(
    ("flags", "of_0_16"),
    [
        ("ogm-resnet18", "--modalities rgb logmel --rgb.short-side-px 224"),
        ("pretrained --modalities waveform", "--modalities waveform --waveform.max-duration-s 10"),
    ],
)
def test_a_killed_job_continues_with_the_former_dataset_of_its_recipe(flags, of_0_16, root, tmp_path, capsys):
    assert main(command(root, tmp_path, f"{of_0_16} --clips-per-shard 2")) == 0
    whole = features_of(tmp_path), shard_files(tmp_path)
    for path in (tmp_path / "dataset.json", max(tmp_path.glob("*/*/done.json"))):
        path.unlink()
    assert main(command(root, tmp_path, f"--recipe {flags} --clips-per-shard 2")) == 0
    assert (features_of(tmp_path), shard_files(tmp_path)) == whole
    assert "has begun without the recipe's --rgb." in capsys.readouterr().err


def test_a_recipe_without_media_is_refused(root, tmp_path, capsys):
    assert main(command(root, tmp_path / "data", "--recipe features")) == 1
    assert "reads no frames, flow or audio" in capsys.readouterr().err
    assert not (tmp_path / "data").exists()


@pytest.mark.slow
def test_python_stores_the_dataset_of_the_guides_and_its_arguments_win(root, tmp_path):
    options = {"videos": root / "videos", "recipe": "kinetics-r3d50"}
    gb.preprocess(root / "clips.parquet", out=tmp_path / "recipe", **options)
    assert main(command(root, tmp_path / "flags", f"--modalities rgb logmel {FRAMES}")) == 0
    assert features_of(tmp_path / "recipe") == features_of(tmp_path / "flags")
    gb.preprocess(root / "clips.parquet", out=tmp_path / "own", rgb=RgbSpec(), **options)
    assert features_of(tmp_path / "own")["rgb"]["short_side_px"] == 128


@pytest.mark.slow
@pytest.mark.in_process
def test_a_run_gives_the_settings_of_its_dataset(root, tmp_path):
    flags = "--modalities rgb logmel --rgb.fps 10 --rgb.short-side-px 20 --logmel.recipe ast-128"
    assert main(command(root, tmp_path / "data", flags)) == 0
    train = f"train small-cpu --data {tmp_path}/data --out {tmp_path}/run --method naive --min-epoch-steps 0"
    assert main([*shlex.split(train), *to_flags(SETTINGS), "--blend.holdout-share", "0.4"]) == 0
    assert main(command(root, tmp_path / "again", f"--recipe {tmp_path}/run")) == 0
    assert features_of(tmp_path / "again") == features_of(tmp_path / "data")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("stored", "changes"),
    [
        ("--modalities rgb logmel", {}),
        ("--recipe kinetics-r3d50", {"input.scale_px": 320}),
        ("--recipe kinetics-r3d50", {"modalities": ("rgb", "flow", "logmel")}),
        (f"--modalities rgb {FRAMES} --rgb.fps 10", {}),
        ("--modalities logmel", {}),
    ],
)
def test_the_command_of_a_refusal_cures_it(stored, changes, root, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert main(command(root, "data", stored)) == 0
    config = gb.recipes.kinetics_r3d50().with_settings(changes)
    config = replace(config, blend=replace(config.blend, holdout_share=0.4))
    with pytest.raises(InputError) as refusal:
        resolve_config(config, data=str(tmp_path / "data"), out=str(tmp_path / "run"))
    (cure,) = re.findall("`gblend (.*)`", str(refusal.value))
    words = shlex.split(cure.replace("MANIFEST", f"{root}/clips.parquet").replace("VIDEOS", f"{root}/videos"))
    assert main(words) == 0
    cured = tmp_path / words[words.index("--out") + 1]
    assert resolve_config(config, data=str(cured), out=str(tmp_path / "run")).modalities == config.modalities
