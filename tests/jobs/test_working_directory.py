"""Every process imports the gblend of its parent, and the user's code, whatever else lies in the working directory."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import gblend as gb
from gblend.config.settings import to_flags
from gblend.process.import_path import import_path
from tests.support.tone_videos import SETTINGS, write_videos

DECOY = "raise SystemExit('the decoy was imported')"

LAB = """
import os, gblend

class Mine(gblend.Method):
    def loss_weights(self, super_epoch):
        assert "PYTHONSAFEPATH" not in os.environ
        return super_epoch.equal_weights
"""


@pytest.mark.parametrize("decoy", ["gblend/README.md", "gblend/__init__.py", "gblend.py"])
def test_a_child_finds_this_gblend_and_the_module_beside_a_decoy(decoy, tmp_path, monkeypatch):
    (tmp_path / decoy).parent.mkdir(exist_ok=True)
    (tmp_path / decoy).write_text(DECOY)
    (tmp_path / "mine.py").write_text("import gblend; print(gblend.__file__)")
    monkeypatch.syspath_prepend(tmp_path)
    environment = os.environ | {"PYTHONPATH": import_path()}
    found = subprocess.check_output([sys.executable, "-P", "-m", "mine"], env=environment, cwd=tmp_path, text=True)
    assert os.path.samefile(found.strip(), gb.__file__)


@pytest.mark.release
def test_decoders_loaders_and_workers_with_and_without_ray_ignore_a_decoy(tmp_path):
    def gblend(command, *flags):
        program = Path(sys.executable).with_name("gblend")
        subprocess.run([program, *command.split(), *flags], cwd=tmp_path, check=True)

    (tmp_path / "gblend").mkdir()
    (tmp_path / "gblend/__init__.py").write_text(DECOY)
    (tmp_path / "my_lab.py").write_text(LAB)
    write_videos(tmp_path / "videos")
    gblend("manifest folder --videos videos --out clips.parquet")
    gblend("preprocess --manifest clips.parquet --videos videos --out data --rgb.short-side-px 16")
    settings = to_flags({**SETTINGS, "epochs": 12, "batch_size": 6})
    for out, flags in (("local", "--loader-processes 1 --memory-gib 0"), ("ray", "--workers 2")):
        gblend(f"train small-cpu --data data --out {out} --method my_lab:Mine {flags}", *settings)
        assert gb.load_run(tmp_path / out).scores["test"] == 1.0
