r"""Run every step on videos that need no download: make a manifest and a dataset, train, compare, report.

gblend demo --out demo-out             # on recordings of Atari games
gblend demo --ray --out demo-out       # as jobs on a Ray cluster
gblend demo --keypad --out demo-out    # as such jobs, on generated videos on which joint training hurts

ray job submit -- gblend demo --keypad --out s3://bucket/check --gpus 8    # the same jobs check your cluster
"""

import os
import shlex
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import asdict
from pathlib import Path

from gblend.config import ComputeConfig
from gblend.demo.atari import GAMES, ClipPlan, generate, plan_clips
from gblend.demo.ray_jobs import SUBMIT, arguments, command_text
from gblend.jobs.cli import main, prints_log, refuse_unused
from gblend.jobs.compare import compare
from gblend.jobs.demo_steps import generate_keypad, stage
from gblend.jobs.manifest import manifest
from gblend.jobs.preprocess import preprocess
from gblend.jobs.shell import gblend_here
from gblend.jobs.terminal import Result, echo, terminal_columns
from gblend.pipelines.sources.build import SpanFlags
from gblend.process.logs import EPOCHS, muted
from gblend.process.progress import progress
from gblend.recipes import demo as recipe
from gblend.schemas.features import FlowSpec, RgbSpec
from gblend.schemas.run import REPORT_FILE
from gblend.storage.outputs import claim_output

CLIPS_PER_CLASS = {"train": 32, "val": 6, "test": 24}
"""Clips of each class in each game, per split."""

RGB = RgbSpec(fps=10.0, fixed_size_px=(48, 48), jpeg_quality=95)
"""20 square frames per clip of 2 s, small enough for a CPU."""

METHODS = ("uni:rgb", "uni:flow", "uni:logmel", "naive", "equal", "offline")
"""Each modality alone, joint training as it is usual, equal loss weights, and Gradient-Blending."""

STEPS = ("play", "manifest", "preprocess", "train and compare")
"""Steps of the demo, in order."""

FLOW = FlowSpec(preset="fast", bound_px=16.0, codec="raw")
"""Range for displacements between frames 1/10 s apart, at 48 px. The preset keeps the demo short."""


@prints_log
def demo(
    *,
    out: str = "demo-out",
    seeds: tuple[int, ...] = (0, 1),
    seed: int = 0,
    workers: int | None = None,
    ray: bool = False,
    keypad: bool = False,
    gpus: int | None = None,
) -> Result:
    """Make an audio-visual dataset from Atari games, compare methods on it and write a report.

    If you run it again, it keeps what is finished.

    Args:
        out: Directory for the clips, the dataset, the runs and the report. For the check of a cluster, a directory
            that all nodes share, or a URL.
        seeds: Training seeds of every method.
        seed: Seed of the clips.
        workers: Number of training processes of each run. Default: one, with several runs at the same time. With
            --keypad, like --gpus, but on CPUs; the results go to OUT/keypad-workers-N.
        ray: Instead, start a Ray cluster on this machine and submit four jobs to it: preprocess, tune, train on two
            workers, and predict. The results go to OUT/ray.
        keypad: Instead, generate videos of digits on which adding audio hurts, start such a cluster, and submit four
            jobs to it: preprocess, compare on two workers, tune, and predict. The results go to OUT/ray-keypad,
            or to OUT/ray-keypad-2 if that has the demo of an earlier release.
        gpus: With --keypad, check the cluster on which this job runs: run the four jobs there, train each model on
            this many GPUs, and fail unless all have learned. The results go to OUT/keypad-gpus-N.
    """
    if keypad:
        refuse_unused(demo, "with --keypad", seeds=seeds)
        if gpus is None and workers is None:
            return keypad_on_ray(Path(out), seed=seed)
        from gblend.jobs.demo_check import check_cluster  # Not at the top, so that `--help` does not wait for PyTorch.

        return check_cluster(out, gpus=gpus, workers=workers, seed=seed)
    if ray:
        refuse_unused(demo, "with --ray", seeds=seeds, workers=workers, gpus=gpus)
        return atari_on_ray(Path(out, "ray").resolve(), seed=seed)
    refuse_unused(demo, "without --keypad", gpus=gpus)
    root = Path(out).resolve()
    plans = plan_clips(GAMES, clips_per_class=CLIPS_PER_CLASS, seed=seed)
    echo(f"four steps, with two seeds 6 to 15 minutes on two cores: {', '.join(STEPS)}; the last takes most of it")
    with claim_output(str(root)):
        clips = record_clips(plans, root, steps=len(STEPS))
        with stage(3, "decoding, optical flow, log-mel, Arrow shards", steps=len(STEPS)):
            preprocess(
                manifest=clips,
                videos=str(root / "videos"),
                out=str(root / "data"),
                clips_per_shard=64,
                on_change="redo",
                rgb=RGB,
                flow=FLOW,
            )
        with stage(4, "training and comparing", steps=len(STEPS)), muted(EPOCHS):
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


def keypad_on_ray(out: Path, *, seed: int) -> Result:
    """Generate the keypad videos, and submit the jobs that show joint training hurt, and its remedy."""
    # Not at the top, because they import OpenCV and PyTorch, which `--help` must not wait for.
    from gblend.demo import keypad_jobs
    from gblend.demo.machine import prepare_machine
    from gblend.results.text_format import wrapped

    cpus = prepare_machine()
    root = (out / "ray-keypad").resolve()
    if keypad_jobs.is_of_earlier_demo(root):
        echo(f"{root} has the demo of an earlier release, so this one writes to ray-keypad-2 beside it")
        root = (out / "ray-keypad-2").resolve()
    steps = 2 + len(keypad_jobs.JOBS)
    with claim_output(str(root)):
        generate_keypad(str(root), seed=seed, steps=steps)
        submit_jobs(keypad_jobs.JOBS, root, cpus=cpus, steps=steps, is_brief=True)
        summary = keypad_jobs.read_summary(str(root))
    paths = {name: f"{root}/{name}" for name in ("comparison", "search")}
    paths["predictions"] = f"{root}/predictions.parquet"
    echo(f"\n{wrapped(str(summary), terminal_columns())}\n")
    echo("Each job has its whole log in its directory. For the trials of the search, open this file in a browser:")
    return Result(path=f"{paths['search']}/{REPORT_FILE}", data={**asdict(summary), **paths})


def atari_on_ray(root: Path, *, seed: int) -> Result:
    """Record one game, and submit the jobs that lead from its clips to predictions."""
    # Not at the top, because they import PyTorch, which `--help` must not wait for.
    from gblend.demo import atari_jobs
    from gblend.demo.machine import prepare_machine
    from gblend.inference.parquet.directory import read_parts

    cpus = prepare_machine()
    plans = atari_jobs.plan_game(root / "videos", seed=seed)
    steps = 3 + len(atari_jobs.JOBS)
    with claim_output(str(root)):
        record_clips(plans, root, steps=steps)
        submit_jobs(atari_jobs.JOBS, root, cpus=cpus, steps=steps, is_brief=False)
    paths = {"run": f"{root}/run", "search": f"{root}/search", "predictions": f"{root}/predictions.parquet"}
    score, examples = atari_jobs.score_predictions(read_parts(paths["predictions"]), plans)
    echo(f"the cluster has stopped\n\n{score}\n\n{examples}\n")
    words = ["predict", "--run", paths["run"], str(root / "videos" / plans[-1].path)]
    echo(f"to predict without a cluster: {gblend_here()} {shlex.join(words)}")
    echo(f"the trials of the search: {paths['search']}/{REPORT_FILE}")
    echo("for the model and its loss weights over time, open this file in a browser:")
    return Result(path=f"{paths['run']}/{REPORT_FILE}", data={"score": asdict(score), **paths})


def submit_jobs(jobs: Mapping[str, str], root: Path, *, cpus: int, steps: int, is_brief: bool) -> None:
    """Start a cluster and submit the jobs to it, as the last of ``steps`` steps.

    ``is_brief`` shows the commands with ``$OUT``, and of their output only progress, warnings and results.
    """
    from gblend.demo.ray_head import start_head  # Not at the top, so that `--help` does not wait for it.

    first = steps - len(jobs)
    with ExitStack() as cluster:
        with stage(first, "starting a Ray cluster on this machine", steps=steps):
            head = cluster.enter_context(start_head(num_cpus=cpus, is_brief=is_brief))
            echo(f"Ray's dashboard, until the demo ends: {head.address}")
            echo(f"it asks for the token in this file:   {head.token_file}")
        for number, (title, command) in enumerate(jobs.items(), start=first + 1):
            words = arguments(command, root)
            with stage(number, title, steps=steps):
                echo(command_text(command, prefix=SUBMIT) if is_brief else f"$ {shlex.join([*SUBMIT, *words])}")
                head.submit(words)


def record_clips(plans: Sequence[ClipPlan], root: Path, *, steps: int) -> str:
    """Play the games and list their clips, as the first two of ``steps`` steps.

    Return the path of the manifest.
    """
    playing = f"playing {', '.join(dict.fromkeys(plan.game for plan in plans))}: {len(plans)} clips of 2 s with audio"
    with stage(1, playing, steps=steps), progress("play", "clips", total=len(plans)) as shown:
        made = generate(plans, root / "videos", on_progress=lambda done, total: shown.step(done, total, ""))
    with stage(2, "manifest", steps=steps):
        return manifest["csv"](
            annotations=str(made.annotations),
            flags=SpanFlags(videos=str(root / "videos"), out=str(root / "clips.parquet")),
            task="action",
        ).path


def next_steps(out: str, *, seeds: Sequence[int], command: str) -> list[str]:
    """Return more commands to try. ``command`` calls gblend in a shell, and ``out`` is as the user gave it.

    >>> for line in next_steps("demo-out", seeds=[0, 1], command="gblend"):
    ...     print(line)
    add the ensembles:  gblend compare demo --data demo-out/data --out demo-out/comparison --seeds 0 1
    look at the clips:  gblend inspect demo-out/data --contact-sheet demo-out/sheet.png
    your own videos:    README.md, "Your own videos"
    """
    more = ["compare", "demo", "--data", f"{out}/data", "--out", f"{out}/comparison"]
    look = ["inspect", f"{out}/data", "--contact-sheet", f"{out}/sheet.png"]
    return [
        f"add the ensembles:  {command} {shlex.join([*more, '--seeds', *map(str, seeds)])}",
        f"look at the clips:  {command} {shlex.join(look)}",
        'your own videos:    README.md, "Your own videos"',
    ]


if __name__ == "__main__":
    sys.exit(main(job="demo"))
