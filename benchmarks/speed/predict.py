"""Measures `Run.predict` on a CPU beside a plain script, and with a stand-in for a GPU beside release 0.7.0.

    python -m benchmarks.predict [VIDEO...] [--only cpu|gpu|compression] [--clips 24] [--rounds 3] [--check]

Each part takes up to three minutes. gpu_predict.py has the last two, which read the given videos, or else generated
ones. The videos need audio.

On the CPU, the model is that of `gblend auto`, the videos have 10 s, and the plain script has the same decoding and
encoders (plain_predict.py). Both programs take turns, and each figure is the median of the ratios within the rounds.
CPU time includes that of the decoder processes.

On an AMD EPYC and with ``--only cpu --clips 12``, a warm call takes 0.96 times the time of the plain script, and the
start 1.29 times. gblend predicts 0.94 times the script's clips per CPU second.
"""

import argparse
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path

import psutil

import gblend as gb
from benchmarks.shared.job import ROOT
from benchmarks.shared.media import write_clips
from benchmarks.shared.table import table
from benchmarks.speed.gpu_predict import compression_effect, measure_gpu_path
from benchmarks.speed.plain_predict import PlainModel
from gblend.embedding.presets import FAST, FPS, stored_features
from gblend.process.machine_limits import count_cores

MAX_TIME_RATIO, MIN_SPEED_RATIO = 1.3, 0.9

PARTS = ("cpu", "gpu", "compression")

CLIPS_PER_CORE = 12
"""With fewer, the stand-in for a GPU would mostly compute what was decoded before its start."""

STARTS = (
    "import sys, gblend; gblend.load_run(sys.argv[2]).predict(sys.argv[1])",
    "import sys; from benchmarks.speed.plain_predict import PlainModel; PlainModel().predict(sys.argv[1])",
)
"""Programs that end with their first prediction."""


def train_model(videos: Path, names: list[str], out: Path) -> gb.Run:
    """Train the model of `auto` on some videos with arbitrary labels."""
    rows = [
        {"path": name, "label": "ab"[i % 2], "split": "val" if i < 4 else "train"} for i, name in enumerate(names[:12])
    ]
    clips, stored = gb.Manifest.from_table(rows, videos=videos), stored_features(FAST)
    data = gb.preprocess(clips, out=out / "data", modalities=stored.modalities, rgb=stored.rgb, flow=stored.flow)
    for name, by in FAST.items():
        data.embed(by.encoder, name=name, fps=FPS, **asdict(by.options))
    return gb.fit(data, gb.recipes.features().with_settings({"epochs": 1}), method="linear+equal", out=out / "run")


def cpu_s() -> float:
    """Return the CPU time of this process and its running children."""
    return time.process_time() + sum(sum(child.cpu_times()[:2]) for child in psutil.Process().children())


def take_turns(
    ours: Callable[[], object], plain: Callable[[], object], *, rounds: int, clock: Callable[[], float]
) -> tuple[float, float, float]:
    """Return the median seconds of both programs, and the median of their ratios."""
    seconds: dict[Callable[[], object], list[float]] = {ours: [], plain: []}
    for turn in range(rounds):
        for program in (ours, plain)[:: -1 if turn % 2 else 1]:
            start_s = clock()
            program()
            seconds[program].append(clock() - start_s)
    ratios = [one / other for one, other in zip(*seconds.values(), strict=True)]
    return statistics.median(seconds[ours]), statistics.median(seconds[plain]), statistics.median(ratios)


def measure_cpu_path(work: Path, *, clips: int, rounds: int) -> bool:
    """Print the first table, and return whether all ratios are within their limits."""
    videos = work / "videos"
    names = write_clips(videos, clips=clips, distinct=4, seconds=10.0)
    run, plain, files = train_model(videos, names, work), PlainModel(), [str(videos / name) for name in names]
    run.predict(files[0])
    plain.predict(files[0])

    def start(program: str) -> Callable[[], object]:
        command = [sys.executable, "-c", program, files[0], run.path]
        return lambda: subprocess.run(command, cwd=ROOT, check=True, capture_output=True)

    wall = time.perf_counter
    warm = take_turns(lambda: run.predict(files[0]), lambda: plain.predict(files[0]), rounds=8 * rounds, clock=wall)
    cold = take_turns(*map(start, STARTS), rounds=rounds, clock=wall)
    folder = take_turns(lambda: run.predict(videos), lambda: [*map(plain.predict, files)], rounds=rounds, clock=cpu_s)
    run.close()
    speed = (len(files) / folder[0], len(files) / folder[1], 1 / folder[2])
    rows = [
        ["warm call with one file, s", *warm, f"at most {MAX_TIME_RATIO}"],
        ["start to the first prediction, s", *cold, f"at most {MAX_TIME_RATIO}"],
        ["folder, clips per CPU second", *speed, f"at least {MIN_SPEED_RATIO}"],
    ]
    print(table(["what", "gblend", "plain script", "ratio", "limit"], rows))
    return max(warm[2], cold[2]) <= MAX_TIME_RATIO and speed[2] >= MIN_SPEED_RATIO


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("videos", nargs="*", type=Path, help="videos with audio, best of 256p and 10 s")
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS)
    parser.add_argument("--clips", type=int, default=24, help="videos that are predicted, at least 12")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--check", action="store_true", help="exit with 1 if a figure is outside its limit")
    args, passed = parser.parse_args(), []
    with tempfile.TemporaryDirectory() as directory:
        works = {name: Path(tempfile.mkdtemp(dir=directory)) for name in (*PARTS, "generated")}
        if "cpu" in args.only:
            passed.append(measure_cpu_path(works["cpu"], clips=args.clips, rounds=args.rounds))
        videos = args.videos
        if not videos and args.only != ["cpu"]:
            folder = works["generated"]
            videos = [folder / name for name in write_clips(folder, clips=4, distinct=4, seconds=10.0)]
        if "gpu" in args.only:
            clips = max(args.clips, CLIPS_PER_CORE * count_cores())
            passed.append(measure_gpu_path(videos, works["gpu"], clips=clips, rounds=args.rounds))
        if "compression" in args.only:
            print(compression_effect(videos, works["compression"]))
    return int(args.check and not all(passed))


if __name__ == "__main__":
    sys.exit(main())
