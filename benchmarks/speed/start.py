"""Measures tiny commands from their start to their exit, beside a plain script that trains the same model.

    python -m benchmarks.start [--rounds 5] [--check]        (about three minutes)

A command has ended when its output is closed, as for ``run=$(gblend train ...)``. Each figure is a median over the
rounds; a first round fills the caches and does not count.

On an AMD EPYC, ``gblend train`` on 150 vectors takes 1.40 times as long as the plain script, and 0.78 times if the run
is already finished.
"""

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

import gblend as gb
from benchmarks.shared.media import write_clips
from benchmarks.shared.table import table

MAX_RATIO = 1.5
"""Limit for the time of `train` over that of the plain script."""

PLAIN, TRAIN = "plain PyTorch script", "train, 150 vectors"
COMMANDS = {
    TRAIN: "train features --data ../data --out run --epochs 2",
    "the same train again": "train features --data ../data --out run --epochs 2",
    "compare, 3 runs": "compare features --data ../data --out comparison --epochs 2 --methods naive equal --seeds 0",
    "predict, 150 vectors": "predict --run run ../vectors.parquet",
    "preprocess, 4 videos of 1 s": "preprocess --manifest ../clips.parquet --videos ../videos --out data",
}


def write_inputs(root: Path) -> None:
    labels, rng = np.arange(150) % 3, np.random.default_rng(0)
    vectors = {name: rng.normal(labels[:, None], 1, (150, 16)).astype(np.float32) for name in ("visual", "acoustic")}
    np.savez(root / "vectors.npz", label=labels, allow_pickle=False, **vectors)
    pq.write_table(pa.table({name: list(values) for name, values in vectors.items()}), root / "vectors.parquet")
    gb.Dataset.from_arrays(vectors, labels, out=root / "data")
    names = write_clips(root / "videos", clips=4, distinct=4, seconds=1.0)
    rows = [{"path": name, "label": "clip", "split": "train"} for name in names]
    gb.Manifest.from_table(rows, videos=root / "videos").save(root / "clips.parquet")


def time_round(folder: Path) -> dict[str, float]:
    """Return the seconds of every program."""
    programs = {PLAIN: [sys.executable, Path(__file__).with_name("plain_train.py"), "../vectors.npz", "model.pt"]}
    programs |= {name: [Path(sys.executable).with_name("gblend"), *line.split()] for name, line in COMMANDS.items()}
    # An installed package is compiled, as PyTorch is.
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
    folder.mkdir()
    seconds = {}
    for name, program in programs.items():
        start_s = time.perf_counter()
        subprocess.run(program, cwd=folder, env=environment, check=True, capture_output=True)
        seconds[name] = time.perf_counter() - start_s
    return seconds


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--check", action="store_true", help="exit with 1 if train is slower than its limit")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        write_inputs(Path(directory))
        _, *rounds = (time_round(Path(directory, str(number))) for number in range(args.rounds + 1))
    ratios = {name: statistics.median(each[name] / each[PLAIN] for each in rounds) for name in rounds[0]}
    rows = [
        [name, statistics.median(each[name] for each in rounds), ratio, MAX_RATIO if name == TRAIN else "-"]
        for name, ratio in ratios.items()
    ]
    print(table(["program", "seconds", "over the plain script", "limit"], rows))
    return int(args.check and ratios[TRAIN] > MAX_RATIO)


if __name__ == "__main__":
    sys.exit(main())
