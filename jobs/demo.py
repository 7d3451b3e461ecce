r"""Run every step on recordings of Atari games: play, make a manifest and a dataset, train, compare, report.

gblend demo --out demo-out
"""

import os
import shlex
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from gblend.config import ComputeConfig
from gblend.demo.atari import GAMES, generate, plan_clips
from gblend.jobs.cli import main, prints_log
from gblend.jobs.compare import compare
from gblend.jobs.manifest import manifest
from gblend.jobs.preprocess import preprocess
from gblend.jobs.shell import gblend_here
from gblend.jobs.terminal import Result, echo
from gblend.pipelines.sources.build import SpanFlags
from gblend.process.progress import progress
from gblend.recipes import demo as recipe
from gblend.schemas.features import FlowSpec, RgbSpec
from gblend.storage.outputs import claim_output

CLIPS_PER_CLASS = {"train": 32, "val": 6, "test": 24}
"""Clips of each class in each game, per split."""

RGB = RgbSpec(fps=10.0, fixed_size_px=(48, 48), jpeg_quality=95)
"""20 square frames per clip of 2 s, small enough for a CPU."""

METHODS = ("uni:rgb", "uni:flow", "uni:logmel", "naive", "equal", "offline")
"""Each modality alone, joint training as it is usual, equal loss weights, and Gradient-Blending."""

STEPS = ("play", "manifest", "preprocess", "train and compare")
"""Steps of the demo, in order."""

FLOW = FlowSpec(bound_px=16.0, codec="raw")
"""Range for displacements between frames 1/10 s apart, at 48 px."""


@prints_log
def demo(
    *, out: str = "demo-out", seeds: tuple[int, ...] = (0, 1), seed: int = 0, workers: int | None = None
) -> Result:
    """Make an audio-visual dataset from Atari games, compare methods on it and write a report.

    If you run it again, it keeps what is finished.

    Args:
        out: Directory for the clips, the dataset, the runs and the report.
        seeds: Training seeds of every method.
        seed: Seed of the clips.
        workers: Number of training processes of each run. Default: one, with several runs at the same time.
    """
    root = Path(out).resolve()
    plans = plan_clips(GAMES, clips_per_class=CLIPS_PER_CLASS, seed=seed)
    echo(f"four steps, with two seeds 6 to 15 minutes on two cores: {', '.join(STEPS)}; the last takes most of it")
    playing = f"playing {', '.join(GAMES)}: {len(plans)} clips of 2 s with audio"
    with claim_output(str(root)):
        with stage(1, playing), progress("play", "clips", total=len(plans)) as shown:
            made = generate(plans, root / "videos", on_progress=lambda done, total: shown.step(done, total, ""))
        with stage(2, "manifest"):
            clips = manifest["csv"](
                annotations=str(made.annotations),
                flags=SpanFlags(videos=str(root / "videos"), out=str(root / "clips.parquet")),
                task="action",
            ).path
        with stage(3, "decoding, optical flow, log-mel, Arrow shards"):
            preprocess(
                manifest=clips,
                videos=str(root / "videos"),
                out=str(root / "data"),
                clips_per_shard=64,
                on_change="redo",
                rgb=RGB,
                flow=FLOW,
            )
        with stage(4, "training and comparing"):
            report = compare(
                config=recipe(),
                data=f"{out}/data",
                out=f"{out}/comparison",
                methods=METHODS,
                seeds=seeds,
                compute=ComputeConfig(workers=workers),
                video=next((os.path.relpath(path) for path in sorted((root / "videos/test").glob("*.*"))), None),
            )
    for line in next_steps(out, seeds=seeds, command=gblend_here()):
        echo(line)
    echo("open this file in a browser:")
    return report


def next_steps(out: str, *, seeds: Sequence[int], command: str) -> list[str]:
    """Return more commands to try. ``command`` calls gblend, and ``out`` is as the user gave it.

    >>> for line in next_steps("demo-out", seeds=[0, 1], command="gblend"):
    ...     print(line)
    all methods:        gblend compare demo --data demo-out/data --out demo-out/comparison --seeds 0 1
    look at the clips:  gblend inspect demo-out/data --contact-sheet demo-out/sheet.png
    your own videos:    README.md, "Your own videos"
    """
    more = [command, "compare", "demo", "--data", f"{out}/data", "--out", f"{out}/comparison"]
    look = [command, "inspect", f"{out}/data", "--contact-sheet", f"{out}/sheet.png"]
    return [
        f"all methods:        {shlex.join([*more, '--seeds', *map(str, seeds)])}",
        f"look at the clips:  {shlex.join(look)}",
        'your own videos:    README.md, "Your own videos"',
    ]


@contextmanager
def stage(number: int, title: str) -> Iterator[None]:
    """Print the title of a step, and how long it took."""
    echo(f"== {number}/{len(STEPS)} {title}")
    started_s = time.monotonic()
    yield
    echo(f"   {time.monotonic() - started_s:.0f} s")


if __name__ == "__main__":
    sys.exit(main(job="demo"))
