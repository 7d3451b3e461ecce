"""What the checkpoints of ``paper-r3d50`` cost on S3, and whether ``--dry-run`` foresees it.

    python -m benchmarks.checkpoints [--only save run] [--check]

``save`` times one checkpoint with probes, beside 0.10.0. ``run`` is `gblend.fit` of ``gblend-online`` with the
real parameters and momentum, for three epochs of as many steps as on Kinetics. A step sleeps as long as we estimate for
16 H200, and encoders compute nothing. The local S3 server gives each connection 90 MB/s. It takes a quarter of an
hour, and needs idle cores, 8 GB of memory and 10 GB of disk.

On an AMD EPYC, the checkpoints during the probes take 0.04 of the probes' time. ``--dry-run`` projects 1.01 times the
time of the real run, and 1.00 times its storage. docs/benchmarks.md has the time of one checkpoint.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any
from unittest import mock

import torch

import gblend as gb
from benchmarks.shared.job import ROOT, bytes_below, environment, extract_release
from benchmarks.shared.object_store import object_store
from benchmarks.shared.table import table
from gblend.networks.resnet import Trunk
from gblend.process.phases import PhaseLog
from gblend.runs import checkpoints
from gblend.schemas import Task
from gblend.training.optimizer import make_optimizer
from gblend.training.step import ActiveLearner
from gblend.training.step_trace import StepOutcome
from gblend.training.train_state import Learner, TrainState
from tests.support.shards import gradient_clip, write_dataset

RELEASE = ("0.10.0", "a61dabe")
MODALITIES = ("rgb", "logmel")
CLASSES = 400
EPOCH_STEPS = 1150
ENCODER_S = {"rgb": 0.05, "logmel": 0.003}
"""A step of 12 clips at 225 windows a second. The probes have each encoder twice."""

Row = tuple[str, str, float, float, float]
"""What is measured, the figures, their ratio, and its limits."""


def add_momentum(learner: Learner) -> None:
    if not learner.optimizer.state:
        for parameter in filter(lambda each: each.requires_grad, learner.model.parameters()):
            learner.optimizer.state[parameter]["momentum_buffer"] = parameter.detach().clone()


def sleep_for_step(active: ActiveLearner, *_: Any, **__: Any) -> StepOutcome:
    add_momentum(active.learner)
    time.sleep(sum(ENCODER_S[name] for name in active.learner.model.modalities))
    return StepOutcome(terms=[], clipped_by=None)


def save_once() -> None:
    """Print the seconds, the CPU seconds and the bytes of a save, with whichever gblend is imported."""
    config = gb.recipes.paper_r3d50()
    model = gb.make_model(MODALITIES, CLASSES, config.model, seed=0)
    models = [model, *map(model.branch, model.branches)]
    learners = [Learner(model=each, weights={}, optimizer=make_optimizer(each, config)) for each in models]
    for learner in learners:
        add_momentum(learner)
    manager = checkpoints.CheckpointManager(directory="s3://bucket/state", settings={})
    manager.write({}, at="")  # This makes the client.
    started_s = time.monotonic()
    started_cpu_s = time.process_time()
    manager.write(TrainState(learners=learners).state_dict(), at="")
    print(time.monotonic() - started_s, time.process_time() - started_cpu_s, manager.written_bytes[-1])
    manager.delete()


def measure_save(folder: Path) -> list[Row]:
    figures = []
    for root in (ROOT, extract_release(*RELEASE, folder / "release")):
        command = [sys.executable, "-P", __file__, "--save-once"]
        figures.append([*map(float, subprocess.check_output(command, env=environment(root=root)).split())])
    (now_s, cpu_s, size_bytes), (before_s, _, _) = figures
    text = f"{now_s:.1f} s (CPU {cpu_s:.1f} s) / {before_s:.1f} s"
    return [(f"a save of {size_bytes / 1e9:.1f} GB, over {RELEASE[0]}", text, now_s / before_s, 0.0, 0.6)]


def measure_run(folder: Path) -> list[Row]:
    sizes = {"train": 2 * EPOCH_STEPS, "val": 32}
    clips = {
        name: [gradient_clip(f"{name}{at}", seed=at, label=at % CLASSES) for at in range(n)]
        for name, n in sizes.items()
    }
    task = Task(name="label", kind="single", classes=tuple(map(str, range(CLASSES))))
    data = write_dataset(folder / "data", clips, tasks=(task,))
    config = gb.recipes.paper_r3d50().with_settings(
        {"modalities": MODALITIES, "epochs": 3, "batch_size": 2, "optim.warmup_epochs": 0.0, "optim.milestones": (2,)}
        | {"blend.first_epochs": 1, "blend.next_epochs": 2, "blend.refit_epochs": 0, "blend.holdout_share": 0.0}
        | {"input.frames": 2, "input.crop_px": 16, "input.scale_px": 20, "input.jitter_px": ()}
    )
    options: dict[str, Any] = {
        "out": "s3://bucket/run",
        "method": "online",
        "compute": gb.ComputeConfig(in_process=True),
    }
    phases = PhaseLog(clock=time.monotonic, announce=lambda _: None)
    stored_bytes = []
    write_index = checkpoints.write_index

    def complete_checkpoint(*arguments: Any) -> None:
        write_index(*arguments)
        stored_bytes.append(bytes_below(folder / "bucket/run"))

    with (
        mock.patch("gblend.training.loop.train_step", sleep_for_step),
        mock.patch.object(Trunk, "forward", lambda trunk, x: torch.zeros(len(x), trunk.output_dim)),
        mock.patch("gblend.api.training.update_report"),  # The projection leaves it out.
    ):
        estimate = gb.fit(data, config, dry_run=True, **options)
        print(estimate, file=sys.stderr)
        started_s = time.monotonic()
        with phases.recording(), mock.patch.object(checkpoints, "write_index", complete_checkpoint):
            gb.fit(data, config, **options)
        real_s = time.monotonic() - started_s
    saves_s = phases.seconds["probes", "saving a checkpoint"]
    pairs = {
        f"saves in probes ({len(saves_s)}), over the probes": (
            sum(saves_s),
            sum(phases.seconds["probes",]),
            "s",
            0.0,
            0.1,
        ),
        "projected time, over the real one": (estimate.seconds, real_s, "s", 0.7, 1.3),
        "projected storage, over the real peak": (
            estimate.checkpoint_bytes / 1e6,
            max(stored_bytes) / 1e6,
            "MB",
            0.7,
            1.3,
        ),
    }
    return [(name, f"{a:.0f} / {b:.0f} {unit}", a / b, low, high) for name, (a, b, unit, low, high) in pairs.items()]


def main() -> int:
    parts = {"save": measure_save, "run": measure_run}
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--only", nargs="+", choices=parts, default=[*parts])
    parser.add_argument("--check", action="store_true", help="exit with 1 outside the limits")
    parser.add_argument("--save-once", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.save_once:
        save_once()
        return 0
    with tempfile.TemporaryDirectory() as folder, object_store(Path(folder)) as store:
        Path(folder, "bucket").mkdir()
        os.environ.update(store.environment)
        store.take_counts(latency_s=0.02, upload_bytes_per_s=90e6)
        rows = [row for name in args.only for row in parts[name](Path(folder))]
    print(table(["what", "figures", "ratio", "at least", "at most"], rows))
    return int(args.check and not all(low <= ratio <= high for _, _, ratio, low, high in rows))


if __name__ == "__main__":
    sys.exit(main())
