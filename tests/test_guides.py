"""The commands and the Python code of the guides run as they are printed, on small inputs and with small models.

A test may scale a number to its data, but switches no flag off, because that would hide the flag's faults.
`test_guide_steps.py` checks what these commands give the model and the optimizer.
"""

import json
import re
import runpy
import shlex
import subprocess
import sys
import zipfile
from itertools import groupby
from pathlib import Path

import numpy as np
import pytest
import torch
from torch import nn
from torchvision.models.resnet import BasicBlock
from torchvision.models.video.resnet import Bottleneck

import gblend as gb
from gblend.config.settings import to_flags
from gblend.data.batches import passes_per_epoch
from gblend.jobs.cli import main
from gblend.runs.finished_runs import read_run
from tests.support.commands import assert_taken, commands_in
from tests.support.feature_tables import write_features
from tests.support.media import ordinary_clip
from tests.support.paths import ROOT
from tests.support.plain_flac import encode_flac
from tests.support.public_networks import pointwise_and_depthwise
from tests.support.tone_videos import RGB, SETTINGS, write_videos

pytestmark = pytest.mark.slow

DOCS = ROOT / "docs"

ONE_CPU = "--workers 1 --gpus-per-worker 0 --cpus-per-worker 1 --loader-processes 0 --micro-batches 1 --precision fp32"
"""Resources in place of those of the guides. Of the training, they change only rounding and BatchNorm's batches."""

KINETICS_CLIPS = 216_000
"""Those that train, of the download without the holdout clips."""

ONE_EPOCH = (
    f"{ONE_CPU} "
    "--epochs 1 --input.frames 2 --input.crop-px 16 --input.scale-px 16 --input.jitter-px 16 20 "
    "--input.mel-frames 8 --model.visual-depth 18 --model.visual-width 4 --model.audio-depth 18 --model.audio-width 4 "
    "--model.fused-hidden 8 --blend.holdout-share 0.3 --blend.refit-epochs 1"
)
"""For the way through the commands, on a few videos. Whether the models learn is tested on more clips."""

SMALL = {"compare": ONE_EPOCH, "evaluate": "--workers 1 --gpus-per-worker 0"}

ONE_AUDIO_BLOCK = "--model.audio-depth None --model.audio-layers 1 --model.audio-width 4"


def blocks(text, language):
    return re.findall(rf"```{language}\n(.*?)```", text, flags=re.DOTALL)


def sections(page):
    """The text of each section by its anchor."""
    parts = re.split(r"^## (.*)$", (DOCS / page).read_text(), flags=re.MULTILINE)[1:]
    return {title.lower().replace(" ", "-"): text for title, text in zip(parts[::2], parts[1::2], strict=True)}


FLOW_SECTION = "## With optical flow"


def script_commands(text, directory):
    return commands_in("\n".join(blocks(text, "sh")).replace("$DIR", str(directory)))


def guide_commands(name, directory, *, with_dry_runs=False):
    """The commands of a guide, up to `FLOW_SECTION`."""
    text = (DOCS / "guides" / f"{name}.md").read_text().partition(FLOW_SECTION)[0]
    return [command for command in script_commands(text, directory) if with_dry_runs or "--dry-run" not in command]


def assert_online_and_a_search_follow(directory, capsys):
    """Run the shared steps that build on the comparison of a guide. Their settings are those of its small models."""
    train, tune = script_commands(
        sections("guides/large-datasets.md")["online-gradient-blending-and-a-search"], directory
    )
    run_commands([train, tune], capsys, train=ONE_CPU, tune=f"{ONE_CPU} --num-samples 2")
    naive = gb.load_run(directory / "comparison/runs/naive-s0")
    for run in ("online", "search/trials/0000/run"):
        online = gb.load_run(directory / run)
        assert (online.method, online.config.model, online.config.optim) == (
            "online",
            naive.config.model,
            naive.config.optim,
        )
        assert read_run(online.path).estimates
    assert (directory / "search/best.json").exists()


def with_flags(command, flags):
    replacements = shlex.split(flags)
    starts = [at for at, word in enumerate(command) if word.startswith("--")]
    flag_of = [max((at for at in starts if at <= position), default=0) for position in range(len(command))]
    groups = ([word for _, word in group] for _, group in groupby(zip(flag_of, command, strict=True), lambda x: x[0]))
    return [word for group in groups if group[0] not in replacements for word in group] + replacements


def run_commands(commands, capsys, **more_flags):
    """Run commands of a guide, with the flags of `SMALL` and further ones by job."""
    for command in commands:
        small = with_flags(command, SMALL.get(command[0], ""))
        assert main(with_flags(small, more_flags.get(command[0], ""))) == 0, capsys.readouterr().err


def assert_scored_on_ten_windows(comparison, metric):
    table = json.loads((comparison / "table.json").read_text())
    assert table["metric"] == metric
    assert table["windows"][table["split"]] == {"windows_in_time": 10, "crops": "centre"}
    assert "(10 windows)" in (comparison / "report.html").read_text()


def write_checkpoints(directory):
    """Write random weights of a tiny ip-CSN as VMZ's port names them, and of a tiny ResNet. Return their flags."""

    def with_norm(inputs, outputs, kernel):
        return [nn.Conv3d(inputs, outputs, kernel, bias=False), nn.BatchNorm3d(outputs)]

    torch.manual_seed(0)
    block = Bottleneck(4, 4, pointwise_and_depthwise, downsample=nn.Sequential(*with_norm(4, 16, 1)))
    csn = {"stem": nn.Sequential(*with_norm(3, 4, (3, 7, 7))), "layer1": nn.Sequential(block), "fc": nn.Linear(16, 359)}
    resnet = {
        "conv1": nn.Conv2d(3, 4, 7, bias=False),
        "bn1": nn.BatchNorm2d(4),
        "layer1": nn.Sequential(BasicBlock(4, 4)),
        "fc": nn.Linear(4, 1000),
    }
    for name, layers in (("csn", csn), ("resnet", resnet)):
        torch.save(nn.ModuleDict(layers).state_dict(), directory / f"{name}.pth")
    return (
        "--model.visual-depth None --model.visual-layers 1 --model.visual-residual bottleneck "
        f"--model.visual-weights {directory}/csn.pth {ONE_AUDIO_BLOCK} --model.audio-weights {directory}/resnet.pth"
    )


def write_table(path, header, rows):
    path.parent.mkdir(exist_ok=True)
    path.write_text("".join(f"{line}\n" for line in (header, *rows)))


def audioset(directory, counts):
    """Write the annotations with these numbers of balanced, unbalanced and eval clips. Return each clip's classes."""
    classes = ['0,/m/0a,"Speech"', '1,/m/0b,"Bell, chime"']
    write_table(directory / "annotations/class_labels_indices.csv", "index,mid,display_name", classes)
    labels = {}
    for part, count in zip(("balanced_train", "unbalanced_train", "eval"), counts, strict=True):
        of_part = {f"{part[:4]}{at}".ljust(11, "x"): ("/m/0a", "/m/0b", "/m/0a,/m/0b")[at % 3] for at in range(count)}
        rows = [f'{name}, 30.000, 40.000, "{mids}"' for name, mids in of_part.items()]
        header = "# Segments\n# num_ytids\n# YTID, start_seconds, end_seconds, positive_labels"
        write_table(directory / f"annotations/{part}_segments.csv", header, rows)
        labels |= of_part
    return labels


def epic_kitchens(directory):
    for kind, names in (("verb", ("take", "put")), ("noun", ("cup", "tap"))):
        rows = [f"{at},{name},['{name}'],all" for at, name in enumerate(names)]
        write_table(directory / f"annotations/EPIC_100_{kind}_classes.csv", "id,key,instances,category", rows)
    header = (
        "narration_id,participant_id,video_id,narration_timestamp,start_timestamp,stop_timestamp,start_frame,"
        "stop_frame,narration,verb,verb_class,noun,noun_class,all_nouns,all_noun_classes"
    )
    participants = {"train": ("P01", "P02", "P03", "P04"), "validation": ("P05",)}
    for split, names in participants.items():
        rows = [
            f"{name}_01_{at},{name},{name}_01,00:00:00.100,00:00:0{at}.20,00:00:0{at}.90,1,2,do it,do,{at},it,{at},"
            f"['it'],[{at}]"
            for name in names
            for at in range(2)
        ]
        write_table(directory / f"annotations/EPIC_100_{split}.csv", header, rows)
    unlabelled = [f"P06_01_{at},P06,P06_01,00:00:00.100,00:00:0{at}.20,00:00:0{at}.90,1,2" for at in range(2)]
    write_table(directory / "annotations/EPIC_100_test_timestamps.csv", header.partition(",narration,")[0], unlabelled)
    write_table(directory / "annotations/EPIC_100_unseen_participant_ids_validation.csv", "participant_id", ["P05"])
    for kind in ("verb", "noun"):
        write_table(directory / f"annotations/EPIC_100_tail_{kind}s.csv", kind, ["1"])
    everyone = ["P06", *(name for names in participants.values() for name in names)]
    rows = [f"{name}_01,2.0,25.0,64x48" for name in everyone]
    write_table(directory / "annotations/EPIC_100_video_info.csv", "video_id,duration,fps,resolution", rows)
    for name in everyone:
        ordinary_clip(directory / "videos/EPIC-KITCHENS" / name / "videos" / f"{name}_01.MP4", seconds=2.0)


@pytest.mark.release
@pytest.mark.in_process
def test_the_guide_for_audioset_leads_from_the_download_to_the_report(tmp_path, capsys):
    """That of Kinetics runs on a cluster, in tests/jobs/test_submit_search.py."""
    for at, name in enumerate(audioset(tmp_path, (4, 6, 3))):
        ordinary_clip(tmp_path / "videos" / f"{name}.mp4", hz=300.0 + 10 * at)
    manifest, preprocess, inspect, compare, evaluate, *_ = guide_commands("audioset", tmp_path)
    assert inspect == guide_commands("kinetics", tmp_path)[2], "which its test runs"
    run_commands([manifest, preprocess, compare, evaluate], capsys)
    assert gb.Dataset(tmp_path / "data").splits == {"train": 8, "val": 2, "test": 3}
    assert_scored_on_ten_windows(tmp_path / "comparison", "mAP")
    assert_online_and_a_search_follow(tmp_path, capsys)


@pytest.mark.release
@pytest.mark.in_process
def test_the_guide_for_audioset_learns_from_the_whole_clip_of_audio_alone(tmp_path, capsys):
    """A class is a sound in the first or the last second, so no shorter window has both."""
    rng, times_s = np.random.default_rng(0), np.arange(160_000) / 16_000
    sounds = {
        "/m/0a": np.sin(2 * np.pi * 400 * times_s) * (times_s < 1),
        "/m/0b": rng.normal(size=len(times_s)) * (times_s >= 9) / 3,
    }
    (tmp_path / "videos").mkdir()
    for name, mids in audioset(tmp_path, (6, 9, 12)).items():
        audio = sum(sounds[mid] for mid in mids.split(",")) / 2 + rng.normal(0, 0.001, len(times_s))
        (tmp_path / f"videos/{name}.flac").write_bytes(encode_flac((audio * 32_767).astype(np.int16), 16_000))
    manifest, *_, preprocess, train = guide_commands("audioset", tmp_path)
    run_commands([manifest, preprocess, train], capsys, train=f"{ONE_CPU} {ONE_AUDIO_BLOCK} --blend.holdout-share 0.2")
    assert gb.load_run(tmp_path / "audio-run").scores["test"] == 1.0


@pytest.mark.release
@pytest.mark.in_process
def test_the_guide_for_epic_kitchens_leads_from_public_weights_to_the_submissions(tmp_path, monkeypatch, capsys):
    epic_kitchens(tmp_path)
    commands = guide_commands("epic-kitchens", tmp_path)
    assert [command[0] for command in commands[:5]] == ["manifest", "preprocess", "inspect", "compare", "evaluate"]
    run_commands(commands[:5], capsys, compare=write_checkpoints(tmp_path))
    assert gb.Dataset(tmp_path / "data").splits == {"train": 8, "val": 2, "test": 2}
    assert_scored_on_ten_windows(tmp_path / "comparison", "accuracy")
    assert_online_and_a_search_follow(tmp_path, capsys)

    page = (DOCS / "guides/epic-kitchens.md").read_text().replace("$DIR", str(tmp_path)).replace("\\\n", " ")
    table, with_stack, of_final = map(shlex.split, re.findall(r"^python (examples/.*)", page, flags=re.MULTILINE))
    monkeypatch.chdir(tmp_path)

    def run_script(arguments):
        capsys.readouterr()
        monkeypatch.setattr(sys, "argv", arguments)
        runpy.run_path(str(ROOT / arguments[0]), run_name="__main__")
        return capsys.readouterr().out

    rows = {line.split()[0]: line.split()[1:] for line in run_script(table).splitlines()[2:]}
    assert {"naive", "equal", "offline"} <= rows.keys()
    assert {len(cells) for cells in rows.values()} == {4 * 3 + 1}
    run_commands(commands[5:6], capsys)
    assert "of 8 train segments, and on 0 of 2 val segments" in run_script(with_stack)
    offline = read_run(str(tmp_path / "comparison/runs/offline-s0"))
    assert json.loads(Path(offline.directory, "evaluation/test-10xcentre.json").read_text())["predict_by"] == "stack"
    assert offline.result.heldout_clips > 0

    (assignment,) = re.findall(r"^WEIGHTS=.*", page, flags=re.MULTILINE)
    script = f"{assignment.replace('python', shlex.quote(sys.executable), 1)}; echo $WEIGHTS"
    weights = subprocess.check_output(["bash", "-c", script], text=True)
    frames = {path: path.stat().st_mtime_ns for path in tmp_path.glob("data/*/*/rgb.arrow")}
    final_steps = [shlex.split(shlex.join(command).replace("'$WEIGHTS'", weights)) for command in commands[6:]]
    run_commands(final_steps, capsys, train=ONE_CPU)
    assert {path: path.stat().st_mtime_ns for path in tmp_path.glob("data/*/*/rgb.arrow")} == frames
    final = read_run(str(tmp_path / "final"))
    assert final.config["model"]["visual_weights"] == str(tmp_path / "csn.pth")
    assert final.config["model"]["visual_batch_norm_eps"] == 1e-3
    assert final.history[-1].weights == pytest.approx(offline.history[-1].weights)
    assert final.config["blend"]["fixed_weights"] != offline.config["blend"]["fixed_weights"]
    assert "8 of 8 train segments, and on 2 of 2 val segments" in run_script(of_final)
    for name, training_data in (("stack.zip", 3), ("test.zip", 4)):
        submission = json.loads(zipfile.ZipFile(name).read("test.json"))
        assert set(submission["results"]) == {"P06_01_0", "P06_01_1"}
        assert [submission[f"sls_{level}"] for level in ("pt", "tl", "td")] == [5, 3, training_data]

    run_commands(commands[1:2], capsys)
    assert gb.Dataset(tmp_path / "data").splits == {"train": 8, "val": 2, "test": 2}
    assert {path: path.stat().st_mtime_ns for path in tmp_path.glob("data/*/*/rgb.arrow")} == frames
    run_commands([["evaluate", "--run", str(tmp_path / "search"), "--split", "test"]], capsys)
    (predictions,) = tmp_path.glob("search/**/test-10xcentre.clips.parquet")
    assert "SLS-5-3-3" in run_script([with_stack[0], str(predictions), *with_stack[2:]])


def test_the_guide_for_epic_kitchens_has_the_schedule_of_the_slowfast_baseline(monkeypatch, capsys):
    """The numbers are those of SLOWFAST_8x8_R50.yaml in epic-kitchens/epic-kitchens-slowfast, which halves its loss."""
    manifest, preprocess, _, compare = assert_taken(guide_commands("epic-kitchens", "/data")[:4], monkeypatch, capsys)
    config, optim = compare["config"], compare["config"].optim
    assert (config.batch_size, config.epochs, optim.warmup_epochs, optim.milestones) == (32, 30, 1, (20, 25))
    assert optim.learning_rate == pytest.approx(0.01 / 2)
    assert optim.learning_rate * optim.weight_decay == pytest.approx(0.01 * 1e-4)
    assert config.input.frames / preprocess["rgb"].fps <= manifest["flags"].window_s


TRAINING_CLIPS = {"kinetics": 3000, "audioset": 3000, "epic-kitchens": 2000}
"""EPIC-KITCHENS has a smaller batch, and so gets enough steps from fewer clips."""


def four_hundred_classes(rng, clips):
    classes = rng.integers(400, size=clips)
    return {"label": [f"c{each}" for each in classes]}, np.eye(400)[classes]


def audioset_labels(rng, clips):
    """About two of 527 labels per clip; two of them are as frequent as speech and music."""
    truth = np.eye(527, dtype=bool)[rng.integers(527, size=clips)]
    truth[:, :2] |= rng.random((clips, 2)) < 0.4
    return {"labels": [[f"c{each}" for each in np.flatnonzero(row)] for row in truth]}, truth


def verbs_and_nouns(rng, clips):
    verbs, nouns = rng.integers(97, size=clips), rng.integers(300, size=clips)
    labels = {"label.verb": [f"v{each}" for each in verbs], "label.noun": [f"n{each}" for each in nouns]}
    return labels, np.hstack([np.eye(97)[verbs], np.eye(300)[nouns]])


@pytest.mark.release
@pytest.mark.parametrize(
    ("guide", "labels_of", "blending"),
    [
        ("kinetics", four_hundred_classes, ["online"]),
        ("audioset", audioset_labels, ["fixed"]),
        ("epic-kitchens", verbs_and_nouns, ["offline"]),
    ],
)
@pytest.mark.in_process
def test_the_training_command_of_a_guide_learns_a_task_of_its_shape(guide, labels_of, blending, tmp_path, capsys):
    """Loss, sampling, batch size, optimizer and schedule are the guide's. Guessing scores below 0.02.

    Without the clipping of its gradient, `naive` learns nothing of the 527 labels.
    """
    rng, splits = np.random.default_rng(0), np.repeat(["train", "val", "test"], [TRAINING_CLIPS[guide], 600, 600])
    labels, truth = labels_of(rng, len(splits))
    features = {
        name: truth @ rng.normal(size=(truth.shape[1], 64)) + noise * rng.normal(size=(len(splits), 64))
        for name, noise in (("a", 0.5), ("b", 1.0))
    }
    write_features(tmp_path, features, labels, splits)
    (command,) = [each for each in guide_commands(guide, tmp_path) if each[0] == "compare"]
    narrow = f"{ONE_CPU} --modalities a b --model.tensor-width 128 --model.fused-hidden 256"
    narrow += f" --methods naive {' '.join(blending)}"
    if guide == "audioset":  # The recipe has weights only for its own modalities.
        narrow += f" --blend.fixed-weights {' '.join(map(str, gb.recipes.audioset_r3d50().blend.fixed_weights))}"
    if guide == "epic-kitchens":  # It fine-tunes: the features stand for pre-trained encoders.
        narrow += " --model.visual-weights None --model.audio-weights None"
        narrow += " --model.tensor-encoder none --model.fused-layers 0"
    assert main(with_flags(command, narrow)) == 0, capsys.readouterr().err
    scores = {run.method: run.scores["test"] for run in gb.load_comparison(tmp_path / "comparison").runs}
    assert min(scores[method] for method in ["naive", *blending]) > 0.3, scores


@pytest.mark.release
def test_the_guide_for_crema_d_trains_on_all_clips_and_learns(tmp_path, capsys):
    """Optimizer and schedule are the recipe's. Classes differ in pitch."""
    for split, actors in (("train", range(1001, 1009)), ("test", range(1009, 1012))):
        rows = [f"{actor}_DFA_{emotion}_XX,{emotion}" for actor in actors for emotion in ("ANG", "SAD")]
        write_table(tmp_path / f"annotations/{split}.csv", rows[0], rows[1:])
        for at, row in enumerate(rows):
            ordinary_clip(tmp_path / f"videos/{row[:-4]}.flv", hz=(400, 3000)[at % 2] + at)
    *preparing, rivals, blending = guide_commands("crema-d", tmp_path)
    small = f"{ONE_CPU} --seeds 0 --input.scale-px 16 --input.crop-px 16 --input.mel-frames 8"
    for kind in ("visual", "audio"):
        small += f" --model.{kind}-depth None --model.{kind}-layers 1 1 --model.{kind}-width 16"
    for command in (*preparing, with_flags(rivals, small), with_flags(blending, f"{small} --blend.holdout-share 0.25")):
        assert main(command) == 0, capsys.readouterr().err
    assert json.loads((tmp_path / "comparison/runs/ogm-ge-s0/result.json").read_text())["train_clips"] == 16
    # The frames tell no class, and four holdout clips give the fused head of `offline` any weight, also none.
    scores = {
        (name, run.method): run.scores
        for name in ("comparison", "blending")
        for run in gb.load_comparison(tmp_path / name).runs
        if run.method not in ("uni:rgb", "offline")
    }
    assert len(scores) == 7
    assert scores == {run: {"test": 1.0} for run in scores}
    with gb.load_run(tmp_path / "comparison/runs/ogm-ge-s0") as run:
        assert run.predict(tmp_path / "videos/1011_DFA_SAD_XX.flv")[0].label == "sad"
        assert run.detect_events(tmp_path / "videos/1011_DFA_SAD_XX.flv")[0].error is None


@pytest.mark.release
@pytest.mark.in_process
def test_the_guide_for_kinetics_trains_on_flow_too(tmp_path, capsys):
    for split, count in (("train", 8), ("val", 2)):
        names = [f"{split}{at}".ljust(11, "x") for at in range(count)]
        rows = [f"{('yoga', 'juggling')[at % 2]},{name},10,20,{split}" for at, name in enumerate(names)]
        write_table(tmp_path / f"annotations/{split}.csv", "label,youtube_id,time_start,time_end,split", rows)
        for at, name in enumerate(names):
            ordinary_clip(tmp_path / f"videos/{split}/{name}_000010_000020.mp4", hz=300.0 + 10 * at + count)
    with_flow = script_commands(sections("guides/kinetics.md")["with-optical-flow"], tmp_path)
    commands = [guide_commands("kinetics", tmp_path)[0], *with_flow]
    run_commands(commands, capsys)
    runs = {run.method: read_run(run.path) for run in gb.load_comparison(tmp_path / "flow-comparison").runs}
    assert {*runs} == {"uni:rgb", "uni:flow", "uni:logmel", "naive", "offline"}
    assert runs["offline"].estimates[0].heads == ("rgb", "flow", "logmel", "fused")
    assert_scored_on_ten_windows(tmp_path / "flow-comparison", "accuracy")


def test_the_guide_for_kinetics_has_the_windows_of_the_authors(monkeypatch, capsys):
    _, preprocess, _, compare = assert_taken(guide_commands("kinetics", "/data")[:4], monkeypatch, capsys)
    config = compare["config"]
    assert 45e6 <= config.epochs * KINETICS_CLIPS * passes_per_epoch(KINETICS_CLIPS, config) <= 54e6
    assert {passes_per_epoch(clips, config) for clips in (10, 199_000, 650_000)} == {5}
    assert config.input.frames * config.input.frame_step / preprocess["rgb"].fps == 16 / 15


@pytest.fixture
def project(tmp_path, monkeypatch):
    """A current directory with videos, from which Python imports."""
    write_videos(tmp_path / "videos")
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    yield tmp_path
    sys.modules.pop("my_lab", None)


def test_the_examples_of_custom_code_train(project, capsys):
    page = (DOCS / "extending.md").read_text()
    (project / "my_lab.py").write_text("\n\n".join(blocks(page, "python")))
    gb.preprocess(gb.Manifest.from_folder("videos"), out="data", modalities=["rgb", "logmel"], rgb=RGB)
    small = f"{shlex.join(to_flags(SETTINGS))} --modalities rgb logmel"
    flags = {"compare": f"{small} --seeds 0", "train": small}
    *commands, tune = commands_in("\n".join(blocks(page, "sh")))
    for command in commands:
        changed = "--epochs 1" if command[1] == "features" else flags.get(command[0], "")
        assert main(with_flags(command, changed)) == 0, capsys.readouterr().err

    weights = {}
    for run in gb.load_comparison("mine").runs:
        weights[run.method] = max(filter(None, run.history["weight"].to_pylist()))
    assert weights["equal"] < weights["my_lab:FavorBest"] < weights["my_lab:FavorBest(temperature=0.2)"]
    assert gb.load_run("run-loudness").config.modalities == ("loudness",)
    assert "distance" in (project / "run-aligned/history.jsonl").read_text()
    assert gb.load_run("run-long").config.patience == 8
    # A search takes long, and tests/gblend/api has one with a custom space.
    assert tune[-1] == "my_lab:space"
    trial = sys.modules["my_lab"].space(gb.Draw(choose=lambda domain: domain.grid()[0]), gb.recipes.small_cpu(), ())
    assert trial.method == "my_lab:FavorBest(temperature=0.2)"


def test_the_first_example_of_the_python_api_and_its_results(project, monkeypatch, capsys):
    page, small = sections("python-api.md"), gb.recipes.small_cpu().with_settings(SETTINGS)
    monkeypatch.setattr(gb.recipes, "small_cpu", lambda: small)
    (project / "new.mp4").symlink_to(project / "videos/test/low/lowh.mkv")
    chain = blocks(page["from-videos-to-predictions"], "python")[0].replace('"epochs": 20', '"epochs": 2')
    names = {}
    exec(chain.replace('out="comparison"', 'out="comparison", seeds=[0]'), names)
    assert re.search(r"\n(low|high) [01]\.\d+\n$", capsys.readouterr().out)
    exec(
        blocks(page["from-arrays"], "python")[0].replace(
            'out="on-arrays"', 'out="on-arrays", seeds=[0], methods=["equal"]'
        ),
        names,
    )
    assert min(run.scores["test"] for run in gb.load_comparison("on-arrays").runs) > 0.45
    exec(blocks(page["results"], "python")[0], names)
    assert {"naive", "equal", "offline"} <= set(names["scores"]["method"])
    assert len(names["predictions"]) == 20
