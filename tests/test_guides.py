"""The commands and the Python code of the guides run as they are printed, on small inputs and with small models."""

import json
import re
import shlex
import sys
from itertools import groupby

import pytest

import gblend as gb
from gblend.config.settings import to_flags
from gblend.jobs.cli import main
from tests.support.commands import commands_in
from tests.support.media import ordinary_clip
from tests.support.paths import ROOT
from tests.support.tone_videos import RGB, SETTINGS, write_videos

pytestmark = pytest.mark.slow

DOCS = ROOT / "docs"

ONE_CPU = (
    "--workers 1 --gpus-per-worker 0 --cpus-per-worker 1 --loader-processes 0 --micro-batches 1 --precision fp32 "
    "--batch-norm local --epochs 1 --batch-size 4 --input.frames 2 --input.crop-px 16 --input.scale-px 16 "
    "--input.jitter-px 16 20 --input.mel-frames 8 --model.visual-depth 18 --model.visual-width 4 "
    "--model.audio-depth 18 --model.audio-width 4 --model.fused-hidden 8 --optim.schedule constant --optim.milestones "
    "--optim.warmup-epochs 0 --optim.learning-rate 0.001 --blend.holdout-share 0.3 --blend.refit-epochs 0"
)
SMALL = {"compare": ONE_CPU, "evaluate": "--workers 1 --gpus-per-worker 0", "preprocess": "--rgb.short-side-px 32"}
"""Flags that replace those of the guides, by job."""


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


def write_table(path, header, rows):
    path.parent.mkdir(exist_ok=True)
    path.write_text("".join(f"{line}\n" for line in (header, *rows)))


def kinetics(directory):
    for split, count in (("train", 8), ("val", 2), ("test", 2)):
        ids = [f"-{split}_{number}".ljust(11, "x") for number in range(count)]
        rows = [f"{('juggling', 'yoga')[at % 2]},{name},10,20,{split},0" for at, name in enumerate(ids)]
        write_table(directory / f"annotations/{split}.csv", "label,youtube_id,time_start,time_end,split,is_cc", rows)
        for at, name in enumerate(ids):
            ordinary_clip(directory / "videos" / split / f"{name}_000010_000020.mp4", hz=400 + 800 * (at % 2))
    (directory / "videos/train/-train_0xxx_000010_000020.mp4").write_bytes(b"damaged")
    ordinary_clip(directory / "videos/replacement/-train_0xxx_000010_000020.mp4")
    return {"train": 8, "val": 2, "test": 2}, "accuracy"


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
    everyone = [name for names in participants.values() for name in names]
    rows = [f"{name}_01,2.0,25.0,64x48" for name in everyone]
    write_table(directory / "annotations/EPIC_100_video_info.csv", "video_id,duration,fps,resolution", rows)
    for name in everyone:
        ordinary_clip(directory / "videos/EPIC-KITCHENS" / name / "videos" / f"{name}_01.MP4", seconds=2.0)
    return {"train": 8, "val": 2}, "accuracy"


@pytest.mark.parametrize("download", [kinetics, audioset, epic_kitchens])
def test_a_guide_leads_from_the_download_to_the_report(download, tmp_path, capsys):
    splits, metric = download(tmp_path)
    commands = guide_commands(download.__name__.replace("_", "-"), tmp_path)
    assert [command[0] for command in commands] == [
        "manifest",
        "preprocess",
        "inspect",
        "compare",
        "evaluate",
        "report",
    ]
    for command in commands:
        if download is audioset and command[0] == "evaluate":  # As its last step says.
            command[:] = with_flags([word.replace("offline-s0", "fixed-s0") for word in command], "--split test")
        assert main(with_flags(command, SMALL.get(command[0], ""))) == 0, capsys.readouterr().err
    assert gb.Dataset(tmp_path / "data").splits == splits
    assert json.loads((tmp_path / "comparison/table.json").read_text())["metric"] == metric
    assert "naive" in (tmp_path / "report.html").read_text()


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
    flags = {"compare": f"{small} --seeds 0", "train": f"{small} --method equal"}
    *commands, tune = commands_in("\n".join(blocks(page, "sh")))
    for command in commands:
        changed = "--epochs 1" if command[1] == "features" else flags.get(command[0], "")
        assert main(with_flags(command, changed)) == 0, capsys.readouterr().err

    weights = {}
    for run in gb.load_comparison("mine").runs:
        weights[run.method] = max(filter(None, run.history["weight"].to_pylist()))
    assert weights["equal"] < weights["my_lab:FavorBest"] < weights["my_lab:FavorBest(temperature=0.2)"]
    assert gb.load_run("run-loudness").config.modalities == ("loudness",)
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
    exec(blocks(page["results"], "python")[0], names)
    assert {"naive", "equal", "offline"} <= set(names["scores"]["method"])
    assert len(names["predictions"]) == 20
