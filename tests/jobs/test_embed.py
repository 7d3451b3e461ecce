"""`gblend embed` on datasets that grow."""

import re
import shlex

from gblend.jobs.cli import main
from gblend.storage.dataset_files import read_dataset_info
from tests.support.media import ordinary_clip

ENCODER = "tests.support.tiny_encoder:TinyEncoder"


def test_preprocess_names_the_command_that_embeds_new_clips(tmp_path, capsys):
    videos, clips, data = str(tmp_path / "my videos"), str(tmp_path / "clips.parquet"), str(tmp_path / "my data")

    def preprocess(*flags: str) -> list[str]:
        assert main(["manifest", "folder", "--videos", videos, "--out", clips]) == 0
        capsys.readouterr()
        command = ["preprocess", "--manifest", clips, "--videos", videos, "--out", data, "--modalities", "rgb"]
        assert main([*command, "--rgb.fps", "5", *flags]) == 0
        return re.findall(r"(.* lack .*): run `gblend (.*)`", capsys.readouterr().out)

    for split in ("train", "val"):
        ordinary_clip(tmp_path / "my videos" / split / "a" / "0.mp4", seconds=0.4)
    assert preprocess() == []
    assert main(["embed", "--data", data, "--encoder", ENCODER, "--name", "look", "--fps", "2.5"]) == 0
    assert preprocess() == []
    ordinary_clip(tmp_path / "my videos" / "train" / "a" / "1.mp4", seconds=0.4)
    ((what, command),) = preprocess()
    assert what == "the new clips lack look"
    assert shlex.split(command) == shlex.split(f"embed --data '{data}' --name look --encoder {ENCODER} --fps 2.5")
    assert main(shlex.split(command)) == 0
    assert read_dataset_info(data).present == {"train": {"rgb": 2, "look": 2}, "val": {"rgb": 1, "look": 1}}
    assert preprocess() == []
    again = preprocess("--rgb.short-side-px", "64", "--on-change", "redo")
    assert [what for what, _ in again] == ["all clips lack look"]
