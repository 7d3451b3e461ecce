"""The guide on GRID runs as it is printed, on generated sentences whose letter is in both motion and audio."""

import os
import re
import runpy
import shlex
import sys
from pathlib import Path

import av
import numpy as np
import pandas as pd
import pytest

import gblend as gb
from gblend.jobs.cli import main
from gblend.runs.finished_runs import read_run
from tests.support.commands import commands_in
from tests.support.paths import ROOT

SCRIPT = runpy.run_path(str(ROOT / "examples/grid_letters.py"))
BLOCKS = re.findall(r"```(sh|python)\n(.*?)```", (ROOT / "docs/guides/grid.md").read_text(), flags=re.DOTALL)

RATE_HZ = 44100


def write_sentence(name, letter, rng):
    """Write 16 frames in the format of the corpus. The letter lasts from frame 6 to 12, so its clip begins at 3."""
    texture = np.kron(rng.integers(256, size=(8, 8, 3)), np.ones((12, 12, 1))).astype(np.uint8)
    times_s = np.arange(16 * RATE_HZ // 25) / RATE_HZ
    speech = np.sin(2 * np.pi * 500 * times_s) if letter == "a" else rng.uniform(-3, 3, len(times_s))
    speech *= (times_s >= 6 / 25) & (times_s < 12 / 25)
    samples = (8000 * speech + rng.normal(0, 30, len(speech))).astype(np.int16)
    with av.open(f"s1/{name}.mpg", "w") as file:
        video = file.add_stream("mpeg1video", 25, width=360, height=288)
        audio = file.add_stream("mp2", RATE_HZ, layout="mono")
        for number in range(16):
            frame = np.zeros((288, 360, 3), np.uint8)
            frame[168:264, 112:208] = np.roll(texture, 4 * number, axis=int(letter == "a"))
            file.mux(video.encode(av.VideoFrame.from_ndarray(frame, "rgb24")))
        block = av.AudioFrame.from_ndarray(samples[None], "s16", "mono")
        block.sample_rate = RATE_HZ
        block.pts = 0
        file.mux([*video.encode(), *audio.encode(block), *audio.encode()])
    words = ["0 1000 sil", "1000 2000 lay", "2000 3000 sp", "3000 4000 red", "4000 6000 at", f"6000 12000 {letter}"]
    Path(f"alignments/s1/{name}.align").write_text("\n".join([*words, "12000 14000 two", "14000 16000 now", ""]))


@pytest.fixture
def download(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    os.makedirs("s1")
    os.makedirs("alignments/s1")


@pytest.mark.usefixtures("download")
def test_a_clip_has_the_mouth_and_the_letter_at_its_center():
    write_sentence("one", "a", np.random.default_rng(0))
    assert SCRIPT["find_letter"](Path("alignments/s1/one.align")) == ("a", 3)
    frames, audio = SCRIPT["read_clip"](Path("s1/one.mpg"), 3)
    assert frames.shape == (12, 96, 96, 3)
    assert min(frames.mean(axis=(0, 1, 3)).min(), frames.mean(axis=(0, 2, 3)).min()) > 50  # No row or column is black.
    assert np.flatnonzero(audio.reshape(12, 640).std(axis=1) > 0.12).tolist() == [3, 4, 5, 6, 7, 8]


@pytest.mark.parametrize("snr_db", [-7, 10])
def test_the_noise_has_its_level(snr_db):
    speech = np.sin(np.arange(200_000))[None]
    speech_fraction = np.corrcoef(SCRIPT["add_noise"](speech, snr_db, seed=0), speech)[0, 1] ** 2
    assert 10 * np.log10(speech_fraction / (1 - speech_fraction)) == pytest.approx(snr_db, abs=0.2)


@pytest.mark.release
@pytest.mark.in_process
@pytest.mark.usefixtures("download")
def test_the_guide_leads_from_the_download_to_predictions_and_every_head_learns(tmp_path, monkeypatch, capsys):
    rng = np.random.default_rng(0)
    for number in range(70):
        write_sentence(f"s{number}" if number else "lgwazp", "ab"[number % 2], rng)
    monkeypatch.syspath_prepend(tmp_path)
    # The submitted commands run here too, and would refuse the finished work if their settings differed.
    for language, block in BLOCKS:
        if language == "python" and "gb.Method" in block:
            Path("my_lab.py").write_text(block)
        elif language == "python":
            capsys.readouterr()
            exec(block, {})
            latex = capsys.readouterr().out
        for line in block.replace("\\\n", " ").replace("$PWD", str(tmp_path)).splitlines() if language == "sh" else ():
            if line.startswith("python "):
                monkeypatch.setattr(sys, "argv", shlex.split(line)[1:])
                SCRIPT["main"]()
            for command in commands_in(line):
                assert main(command) == 0, capsys.readouterr().err
    sys.modules.pop("my_lab")
    assert pd.read_csv("videos.csv").value_counts(["label", "fold"]).tolist() == [7] * 10

    assert re.search(r"my\\_lab:FavorFused & \d+ & [01]\.\d{3} & -?0\.\d{3} & 0\.\d{3} ", latex)
    assert "<svg" in Path("figures/weights.svg").read_text()
    noisy, hidden = (pd.read_csv(path) for path in sorted(Path("comparison/evaluation").glob("*.csv")))
    assert set(noisy["method"]) - set(hidden["method"]) == {"uni:logmel"}
    assert set(hidden["baseline"].dropna()) == set(noisy["baseline"].dropna()) == {"online"}
    # Neither ablation touches the flow.
    assert min(table.set_index("method")["test"]["uni:flow"] for table in (noisy, hidden)) >= 0.8

    accuracies = {}
    for run in gb.load_comparison("comparison").runs:
        for head, score in read_run(run.path).result.scores["test"].items():
            accuracies.setdefault((run.method, head), []).append(score.value)
    assert [len(by_fold) for by_fold in accuracies.values()] == [5] * 12
    assert {name: by_fold for name, by_fold in accuracies.items() if np.mean(by_fold) < 0.8} == {}
    assert pd.read_parquet("predictions.parquet")["label"].tolist() == ["a"] * 35
