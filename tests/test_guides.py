"""The commands and the Python code of the guides run as they are printed, on small inputs and with small models."""

import json
import re
import shlex
import subprocess
import sys
import zipfile
from itertools import groupby

import numpy as np
import pytest

import gblend as gb
from gblend.config.settings import to_flags
from gblend.data.batches import passes_per_epoch
from gblend.jobs.cli import main
from tests.support.commands import assert_taken, commands_in
from tests.support.feature_tables import write_features
from tests.support.media import ordinary_clip
from tests.support.paths import ROOT
from tests.support.tone_videos import RGB, SETTINGS, write_videos

pytestmark = pytest.mark.slow

DOCS = ROOT / "docs"

ONE_CPU = "--workers 1 --gpus-per-worker 0 --cpus-per-worker 1 --loader-processes 0 --micro-batches 1 --precision fp32"
"""Resources in place of those of the guides. Of the training, they change only rounding and BatchNorm's batches."""

FROM_FEW_CLIPS = "--min-epoch-steps 0 --model.visual-weights None --model.audio-weights None"
"""The size of an epoch, and pre-trained weights, belong to the real data and models."""

ONE_STEP = (
    f"{ONE_CPU} {FROM_FEW_CLIPS} "
    "--epochs 1 --input.frames 2 --input.crop-px 16 --input.scale-px 16 --input.jitter-px 16 20 "
    "--input.mel-frames 8 --model.visual-depth 18 --model.visual-width 4 --model.audio-depth 18 --model.audio-width 4 "
    "--model.fused-hidden 8 --blend.holdout-share 0.3 --blend.refit-epochs 0"
)
"""For the way through the commands, on a few videos. Whether the models learn is tested on more clips."""

SMALL = {"compare": ONE_STEP, "evaluate": "--workers 1 --gpus-per-worker 0"}


def blocks(text, language):
    return re.findall(rf"```{language}\n(.*?)```", text, flags=re.DOTALL)


def sections(page):
    """The text of each section by its anchor."""
    parts = re.split(r"^## (.*)$", (DOCS / page).read_text(), flags=re.MULTILINE)[1:]
    return {title.lower().replace(" ", "-"): text for title, text in zip(parts[::2], parts[1::2], strict=True)}


def guide_commands(name, directory):
    """The commands of a guide, with those of the shared steps where it says to follow them."""
    shared = sections("guides/large-datasets.md")
    text = re.sub(
        r"Follow \[.*?\]\(large-datasets\.md#(.*?)\)",
        lambda link: shared[link[1]],
        (DOCS / "guides" / f"{name}.md").read_text(),
    )
    return commands_in("\n".join(blocks(text, "sh")).replace("$DIR", str(directory)))


def with_flags(command, flags):
    replacements = shlex.split(flags)
    starts = [at for at, word in enumerate(command) if word.startswith("--")]
    flag_of = [max((at for at in starts if at <= position), default=0) for position in range(len(command))]
    groups = ([word for _, word in group] for _, group in groupby(zip(flag_of, command, strict=True), lambda x: x[0]))
    return [word for group in groups if group[0] not in replacements for word in group] + replacements


def with_source_run(command, flags, directory):
    """Train the run that a command starts from, if it has one."""
    if "$SOURCE" not in command:
        return command
    train = f"train paper-r3d50 --data {directory}/data --out {directory}/source --in-process {flags}"
    assert main(shlex.split(train)) == 0
    return with_flags(command, f"--init {directory}/source")


def write_table(path, header, rows):
    path.parent.mkdir(exist_ok=True)
    path.write_text("".join(f"{line}\n" for line in (header, *rows)))


def audioset(directory):
    classes = ['0,/m/0a,"Speech"', '1,/m/0b,"Bell, chime"']
    write_table(directory / "annotations/class_labels_indices.csv", "index,mid,display_name", classes)
    for part, count in (("balanced_train", 4), ("unbalanced_train", 6), ("eval", 3)):
        ids = [f"{part[:4]}{number}".ljust(11, "x") for number in range(count)]
        labels = ("/m/0a", "/m/0b", "/m/0a,/m/0b")
        rows = [f'{name}, 30.000, 40.000, "{labels[at % 3]}"' for at, name in enumerate(ids)]
        header = "# Segments\n# num_ytids\n# YTID, start_seconds, end_seconds, positive_labels"
        write_table(directory / f"annotations/{part}_segments.csv", header, rows)
        for name in ids:
            ordinary_clip(directory / "videos" / f"{name}.mp4")
    return {"train": 8, "val": 2, "test": 3}, "mAP"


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
    return {"train": 8, "val": 2, "test": 2}, "accuracy"


@pytest.mark.parametrize("download", [audioset, epic_kitchens])
def test_a_guide_leads_from_the_download_to_the_report(download, tmp_path, capsys):
    """That of Kinetics runs on a cluster, in tests/jobs/test_submit_search.py."""
    splits, metric = download(tmp_path)
    commands = guide_commands(download.__name__.replace("_", "-"), tmp_path)
    assert [command[0] for command in commands][:5] == ["manifest", "preprocess", "inspect", "compare", "evaluate"]
    for command in commands:
        command = with_source_run(command, ONE_STEP, tmp_path)
        assert main(with_flags(command, SMALL.get(command[0], ""))) == 0, capsys.readouterr().err
    assert gb.Dataset(tmp_path / "data").splits == splits
    table = json.loads((tmp_path / "comparison/table.json").read_text())
    assert table["metric"] == metric
    assert table["windows"][table["split"]] == {"windows_in_time": 10, "crops": "centre"}
    assert "(10 windows)" in (tmp_path / "comparison/report.html").read_text()
    page = (DOCS / "guides" / f"{download.__name__.replace('_', '-')}.md").read_text().replace("$DIR", str(tmp_path))
    for script, *arguments in map(shlex.split, re.findall(r"^python (examples/.*)", page, flags=re.MULTILINE)):
        subprocess.run([sys.executable, ROOT / script, *arguments], cwd=tmp_path, check=True)
        submission = json.loads(zipfile.ZipFile(tmp_path / arguments[-1]).read("test.json"))
        assert len(submission["results"]) == 2


TRAINING_CLIPS = {"kinetics": 3000, "audioset": 3000, "epic-kitchens": 5000}
"""The fused head of the nouns gets a loss weight of about 0.05, and so needs more steps."""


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
    """Loss, sampling, batch size, optimizer and schedule are the guide's. Guessing scores below 0.02."""
    rng, splits = np.random.default_rng(0), np.repeat(["train", "val", "test"], [TRAINING_CLIPS[guide], 600, 600])
    labels, truth = labels_of(rng, len(splits))
    features = {
        name: truth @ rng.normal(size=(truth.shape[1], 64)) + noise * rng.normal(size=(len(splits), 64))
        for name, noise in (("a", 0.5), ("b", 1.0))
    }
    write_features(tmp_path, features, labels, splits)
    (command,) = [each for each in guide_commands(guide, tmp_path) if each[0] == "compare"]
    narrow = f"{ONE_CPU} {FROM_FEW_CLIPS} --modalities a b --model.tensor-width 128 --model.fused-hidden 256"
    narrow += f" --methods naive {' '.join(blending)}"
    if guide == "epic-kitchens":  # It fine-tunes: the features stand for pre-trained encoders.
        narrow += " --model.tensor-encoder none --model.fused-layers 0"
    command = with_flags(command, "--init ''")
    assert main(with_flags(command, narrow)) == 0, capsys.readouterr().err
    scores = {run.method: run.scores["test"] for run in gb.load_comparison(tmp_path / "comparison").runs}
    assert min(scores[method] for method in ["naive", *blending]) > 0.3, scores


def test_the_guide_for_crema_d_trains_on_all_clips_and_learns(tmp_path, capsys):
    """Optimizer and schedule are the recipe's. Classes differ in pitch."""
    for split, actors in (("train", range(1001, 1009)), ("test", range(1009, 1012))):
        rows = [f"{actor}_DFA_{emotion}_XX,{emotion}" for actor in actors for emotion in ("ANG", "SAD")]
        write_table(tmp_path / f"annotations/{split}.csv", rows[0], rows[1:])
        for at, row in enumerate(rows):
            ordinary_clip(tmp_path / f"videos/{row[:-4]}.flv", hz=(400, 3000)[at % 2] + at)
    *preparing, rivals, _ = guide_commands("crema-d", tmp_path)
    small = f"{ONE_CPU} --seeds 0 --methods ogm-ge --input.scale-px 16 --input.crop-px 16 --input.mel-frames 8"
    for kind in ("visual", "audio"):
        small += f" --model.{kind}-depth None --model.{kind}-layers 1 1 --model.{kind}-width 16"
    for command in (*preparing, with_flags(rivals, small)):
        assert main(command) == 0, capsys.readouterr().err
    assert json.loads((tmp_path / "comparison/runs/ogm-ge-s0/result.json").read_text())["train_clips"] == 16
    with gb.load_run(tmp_path / "comparison/runs/ogm-ge-s0") as run:
        assert run.scores == {"test": 1.0}
        assert run.predict(tmp_path / "videos/1011_DFA_SAD_XX.flv")[0].label == "sad"
        assert run.detect_events(tmp_path / "videos/1011_DFA_SAD_XX.flv")[0].error is None


def test_the_guide_for_kinetics_has_the_windows_of_the_authors(monkeypatch, capsys):
    _, preprocess, _, compare = assert_taken(guide_commands("kinetics", "/data")[:4], monkeypatch, capsys)
    config, clips = compare["config"], 221_000
    assert 45e6 <= config.epochs * clips * passes_per_epoch(clips, config) <= 54e6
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
