"""Measures the training steps per second of gblend, relative to a plain PyTorch loop for the same models.

    python -m benchmarks.step [--recipe small-cpu] [--device cpu] [--epochs 10] [--check]     (about three minutes)
    python -m benchmarks.step --recipe paper-r3d50 --device cuda --batch-size 8 --precision bf16 --modalities rgb logmel

The plain loop is what one writes in a notebook: a DataLoader, a cosine schedule, a forward pass, a weighted sum of
cross-entropies, a backward pass and an optimizer step. It does not support missing modalities, several workers or
resuming. Both loops train in one process on windows in memory, so the time to read clips does not count.

The loops run in turns, so that other programs on the machine slow down both. A turn is one step on a CPU, measured in
CPU time, or one epoch on a GPU, measured in elapsed time. Each turn of gblend is compared with the plain turns just
before and after it, and the median of these ratios counts. The speed of a machine may change by a third over minutes,
but rarely from one turn to the next.

The table also has the FLOPs of gblend's steps (`benchmarks.speed.flops`), as a share of the GPU's peak if it is known.

A second table shows how long training waits for batches from shards (`benchmarks.speed.waiting`).
"""

import argparse
import statistics
import sys
import tempfile
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import torch
import torch.nn.functional as F
from torch.utils.data import DataLoader

from benchmarks.shared.table import table
from benchmarks.speed.flops import peak_tflops, training_flops
from benchmarks.speed.loader import TASKS, write_clips
from benchmarks.speed.random_windows import TASK, PlainClips, WindowsInMemory, make_windows
from benchmarks.speed.turns import AfterStep, clock_of, in_turns
from benchmarks.speed.waiting import waiting_rows
from gblend.config import ComputeConfig, EncodersConfig, TrainConfig
from gblend.data.inputs import to_inputs
from gblend.data.run_data import RunData
from gblend.networks.make_model import make_model
from gblend.networks.model import BlendModel
from gblend.networks.prepare import prepare_for_training, restoring_backends
from gblend.recipes import RECIPES
from gblend.schemas import FeatureSpec
from gblend.schemas.heads import FUSED
from gblend.training.loop import EpochRange, make_optimizer, train_networks
from gblend.training.train_state import Learner, TrainState

MIN_RATIO = 0.97
"""Lower limit for the steps per second, relative to the plain loop."""

MODALITY_SETS = (("rgb", "logmel"), ("rgb", "flow", "logmel"))


def plain_loop(
    model: BlendModel,
    windows: WindowsInMemory,
    config: TrainConfig,
    weights: Mapping[str, float],
    after_step: AfterStep,
) -> None:
    """Train with plain PyTorch."""
    epochs = config.epochs
    device = next(model.parameters()).device
    optim = config.optim
    optimizer_class: Any = {"adamw": torch.optim.AdamW, "sgd": torch.optim.SGD}[optim.name]
    options: dict[str, Any] = {"fused": True} if optim.name == "adamw" else {"momentum": 0.9}
    optimizer = optimizer_class(model.parameters(), lr=optim.learning_rate, weight_decay=optim.weight_decay, **options)
    loader = DataLoader(PlainClips(windows), batch_size=config.batch_size, shuffle=True)
    schedule = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, epochs * len(loader))
    spec = FeatureSpec()
    model.train()
    assert model.fusion is not None
    for _ in range(epochs):
        for arrays, label in loader:
            inputs = to_inputs({name: values.to(device) for name, values in arrays.items()}, spec)
            label = label.to(device)
            with torch.autocast(device.type, dtype=torch.bfloat16, enabled=config.precision == "bf16"):
                features = {name: encoder(inputs[name]) for name, encoder in model.encoders.items()}
                joined = model.fusion(list(features.values()))
                logits = {name: model.heads[name](joined if name == FUSED else features[name]) for name in weights}
            loss = torch.zeros((), device=device)
            for name, weight in weights.items():
                loss = loss + weight * F.cross_entropy(logits[name].float(), label)
            optimizer.zero_grad()
            loss.backward()
            optimizer.step()
            schedule.step()
            after_step()


def gblend_loop(
    model: BlendModel,
    windows: WindowsInMemory,
    config: TrainConfig,
    weights: Mapping[str, float],
    after_step: AfterStep,
    *,
    compute: ComputeConfig,
) -> None:
    """Train with `gblend.training.loop`. Only this loop calls compiled encoders."""
    data = RunData(
        train=windows,
        train_slice=[0],
        heldout=windows,
        splits={},
        modalities=tuple(windows.arrays),
        spec=FeatureSpec(),
    )
    learner = Learner(model=model, weights=weights, optimizer=make_optimizer(model, config))
    position = EpochRange(start_epoch=0, epochs=config.epochs)
    state = TrainState(learners=[learner])
    with restoring_backends(compute):
        train_networks(state, data, config, epoch_range=position, seed=0, after_step=after_step)


def compare(config: TrainConfig, modalities: tuple[str, ...], heads: str, device: torch.device, args: Any) -> list[Any]:
    """Return a row of the table for one set of modalities, with all heads or only the fused one."""
    windows = make_windows(config, modalities, args.clips)
    joint = make_model(modalities, {"": len(TASK.classes)}, config.model, seed=0)
    model = joint.branch(FUSED) if heads == "fused" else joint
    clip_flops = training_flops(model, windows.arrays)
    compute = ComputeConfig(
        gpus_per_worker=float(device.type == "cuda"),
        compile=args.compile,
        memory_format=args.memory_format,
        cudnn=args.cudnn,
    )
    prepare_for_training(model.to(device), config, compute)
    weights = dict.fromkeys(model.head_names, 1.0 / len(model.head_names))
    steps_per_epoch = round(args.clips / config.batch_size)
    steps = 1 if device.type == "cpu" else steps_per_epoch
    turns = in_turns(
        [
            partial(loop, model, windows, config, weights)
            for loop in (plain_loop, partial(gblend_loop, compute=compute))
        ],
        steps=steps,
        clock=clock_of(device),
    )
    plain, ours = ([1000 * turn_s / steps for turn_s in times] for times in turns)
    measured = slice(steps_per_epoch // steps, None)  # The first epoch is slower, because caches are empty.
    ratios = [
        (before + after) / 2 / ours_ms
        for before, after, ours_ms in zip(plain[measured], plain[measured][1:], ours[measured], strict=False)
    ]
    medians = [statistics.median(times[measured]) for times in (plain, ours)]
    step_tflop = clip_flops * args.clips / steps_per_epoch / 1e12
    tflops = 1000 * step_tflop / medians[1]
    return [
        " + ".join(modalities),
        heads,
        *medians,
        statistics.median(ratios),
        sum(plain[measured]) / sum(ours[measured]),
        1000 * step_tflop,
        f"{tflops:.3g}",
        *([] if args.peak_tflops is None else [tflops / args.peak_tflops]),
    ]


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--recipe", choices=sorted(RECIPES), default="small-cpu")
    parser.add_argument("--batch-size", type=int, help="clips per step (default: that of the recipe)")
    parser.add_argument("--modalities", nargs="+", help="modalities of the model (default: first two, then all three)")
    parser.add_argument("--device", default="cpu", help="cpu or cuda")
    parser.add_argument("--precision", choices=["fp32", "bf16"], default="fp32")
    parser.add_argument("--memory-format", choices=["channels-last", "contiguous"], default="channels-last")
    parser.add_argument("--compile", choices=["none", "inductor"], default="none")
    parser.add_argument("--cudnn", choices=["heuristics", "benchmark"], default="heuristics")
    parser.add_argument(
        "--rgb-encoder", help="pre-trained encoder of frames, such as transformers:FOLDER; all is trained"
    )
    parser.add_argument("--peak-tflops", type=float, help="peak of the device (default: that of its datasheet in bf16)")
    parser.add_argument("--clips", type=int, default=256, help="clips per epoch")
    parser.add_argument("--epochs", type=int, default=10, help="epochs of each loop; the first is not measured")
    parser.add_argument("--check", action="store_true", help="exit with 1 if gblend is slower than the limit")
    args = parser.parse_args()
    device = torch.device(args.device)
    config = RECIPES[args.recipe]().with_settings({"precise_bn_iters": 0})  # The plain loop has only steps.
    config = replace(
        config, epochs=args.epochs, batch_size=args.batch_size or config.batch_size, precision=args.precision
    )
    if args.rgb_encoder is not None:
        encoders = EncodersConfig(rgb=args.rgb_encoder, trained="all")
        config = replace(config, model=replace(config.model, encoders=encoders))
    if args.peak_tflops is None and device.type == "cuda":
        args.peak_tflops = peak_tflops(torch.cuda.get_device_name(device))
    rows = [
        compare(config, modalities, heads, device, args)
        for modalities in ([tuple(args.modalities)] if args.modalities else MODALITY_SETS)
        for heads in ("fused", "all")
    ]
    headers = ["modalities", "heads", "plain, ms per step", "gblend", "median of ratios", "ratio of sums"]
    headers += ["GFLOP per step", "TFLOP/s", *([] if args.peak_tflops is None else ["share of peak"])]
    print(table(headers, rows))
    with tempfile.TemporaryDirectory() as folder:
        data = write_clips(Path(folder), args.clips)
        waits = waiting_rows(data, TASKS[:2], epochs=1, device=device)
    print(table(["clips", "images", "loader processes", "ms per step", "share of waiting for data"], waits))
    ratio = min(row[4] for row in rows)
    print(f"training steps per second over the plain loop: {ratio:.3f} (limit {MIN_RATIO})")
    return int(args.check and ratio < MIN_RATIO)


if __name__ == "__main__":
    sys.exit(main())
