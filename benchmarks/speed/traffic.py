"""Counts the bytes that `paper-r3d50` reads and writes on a GPU, on meta tensors, so it needs none.

    python -m benchmarks.traffic [--check]

Every operation reads its inputs and writes its results once. PyTorch's local BatchNorm reads them twice in training, as
its kernels do. Caches are ignored, because the tensors that matter have 100 MB or more. The count says nothing about
the time of launches, of collectives, or of waiting for the GPU.

For 8 clips, the traffic equals that of a plain loop. A measurement of losses moves 29 GB, and the transfer of a batch
0.27 GB. The second table has what optical flow adds to a step.
"""

import argparse
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any
from unittest import mock

import torch
import torch.nn.functional as F
from torch import Tensor
from torch.testing._internal.distributed.fake_pg import FakeStore
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

from benchmarks.shared.table import table
from benchmarks.speed.flops import training_flops
from gblend.data.batches import Batch
from gblend.data.inputs import to_inputs
from gblend.data.randomness import Randomness
from gblend.networks.batch_norm import sync_batch_norm
from gblend.networks.make_model import make_model
from gblend.networks.model import BlendModel
from gblend.recipes import paper_r3d50
from gblend.schemas import FeatureSpec, Task
from gblend.training.hook_arguments import StepPosition
from gblend.training.loop import make_optimizer
from gblend.training.measure import measure
from gblend.training.step import ActiveLearner, head_masks, train_step
from gblend.training.train_state import Learner

CLIPS, WORKERS, MAX_RATIO = 8, 8, 1.2
META, CONFIG, SPEC = torch.device("meta"), paper_r3d50(), FeatureSpec()
WITHOUT_FLOW = ("rgb", "logmel")
WITH_FLOW = ("rgb", "flow", "logmel")


def per_channel(count: int) -> Callable[..., Any]:
    return lambda values, *_: tuple(values.new_empty(values.shape[1], dtype=torch.float32) for _ in range(count))


CUDA_ONLY: dict[str, Callable[..., Any]] = {
    "batch_norm_stats": per_channel(2),
    "batch_norm_gather_stats_with_counts": per_channel(2),
    "batch_norm_elemt": lambda values, *_: torch.empty_like(values),
    "batch_norm_backward_reduce": per_channel(4),
    "batch_norm_backward_elemt": lambda values, *_: torch.empty_like(values),
}
"""The results of the kernels of `torch.nn.SyncBatchNorm`, which meta tensors lack."""


class Traffic(TorchDispatchMode):
    """Counts what concerns meta tensors. ``waits`` are results that the CPU needs."""

    bytes = operations = collectives = waits = 0

    def __torch_dispatch__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        name, kwargs = func.overloadpacket.__name__, kwargs or {}
        if name == "index" and args[1][0].dtype == torch.bool:  # It drops the workers without clips.
            self.waits += 1
            results = torch.empty_like(args[0])
        elif name == "_to_copy" and args[0].is_meta and kwargs.get("device", META) != META:
            self.waits += 1
            results = torch.zeros_like(args[0], device="cpu")
        else:
            results = (CUDA_ONLY.get(name) or func)(*args, **kwargs)
        # This kernel takes the activations only for their type.
        read = size(args[1:] if name == "batch_norm_gather_stats_with_counts" else args)
        if func.namespace == "c10d":
            self.collectives += 1
        elif not func.is_view and "empty" not in name and read + size(results):
            passes = 2 if name.startswith("native_batch_norm") and any(each is True for each in args) else 1
            self.bytes += passes * read + size(results)
            self.operations += 1
        return results


def size(values: Any) -> int:
    return sum(each.nbytes for each in tree_leaves(values) if isinstance(each, Tensor) and each.is_meta)


def count(work: Callable[[], object]) -> Traffic:
    with Traffic() as traffic:
        work()
    return traffic


@contextmanager
def one_of_several_workers() -> Iterator[None]:
    """Join a group that sends nothing, and let PyTorch's layer take meta tensors for those of an accelerator."""
    torch.distributed.init_process_group("fake", store=FakeStore(), rank=0, world_size=WORKERS)
    try:
        with mock.patch("torch._C._get_privateuse1_backend_name", return_value="meta"):
            yield
    finally:
        torch.distributed.destroy_process_group()


def new_model(modalities: tuple[str, ...] = WITHOUT_FLOW) -> BlendModel:
    with META:
        return make_model(modalities, 400, CONFIG.model, seed=0)


def stored_batch(modalities: tuple[str, ...] = WITHOUT_FLOW) -> Batch:
    stored = {
        "rgb": torch.zeros(CLIPS, 16, 224, 224, 3, dtype=torch.uint8),
        "flow": torch.zeros(CLIPS, 16, 2, 224, 224, dtype=torch.uint8),
        "logmel": torch.zeros(CLIPS, 100, 40),
    }
    arrays = {name: stored[name] for name in modalities}
    present, numbers = {name: torch.ones(CLIPS, dtype=torch.bool) for name in arrays}, torch.arange(CLIPS)
    return Batch(position=numbers, labels={"": numbers}, arrays=arrays, present=present, enlarged=torch.ones(CLIPS))


def transfer(batch: Batch) -> Batch:
    moved = batch.to(META)
    return replace(moved, arrays=to_inputs(moved.arrays, SPEC))


def plain_transfer(batch: Batch) -> tuple[dict[str, Tensor], Tensor]:
    rgb, logmel = ((batch.arrays[name].to(META) - 0.5) / 2.0 for name in ("rgb", "logmel"))
    return {"rgb": rgb.permute(0, 4, 1, 2, 3), "logmel": logmel[:, None]}, batch.labels[""].to(META)


def count_step(kind: str, modalities: tuple[str, ...] = WITHOUT_FLOW) -> Traffic:
    """Count a second step in bf16. Autocast ignores meta tensors, so the model is converted."""
    model = new_model(modalities).bfloat16()
    stored = stored_batch(modalities)
    if kind == "sync":
        sync_batch_norm(model)
    batch, optimizer = transfer(stored), make_optimizer(model, CONFIG)
    batch = replace(batch, arrays={name: values.bfloat16() for name, values in batch.arrays.items()})
    learner = Learner(model=model, weights=dict.fromkeys(model.head_names, 1 / 3), optimizer=optimizer)
    randomness = Randomness(device=torch.device("cpu"), entropy=(0,))
    active = ActiveLearner(learner=learner, network=model, randomness=randomness, noise=torch.Generator())
    position = StepPosition(entropy=(0,), number=0, clips=CLIPS * WORKERS)

    tasks = {"": Task(name="label", kind="single", classes=tuple(map(str, range(model.classes[""]))))}

    def step() -> None:
        train_step(
            active,
            batch,
            head_masks(learner, stored, META),
            0.1,
            position=position,
            config=CONFIG,
            class_weights={},
            tasks=tasks,
        )

    def plain_step() -> None:
        optimizer.zero_grad()
        torch.stack(
            [F.cross_entropy(logits, batch.labels[""]) for logits in model(batch.arrays).values()]
        ).mean().backward()
        optimizer.step()

    with one_of_several_workers():
        return [count(plain_step if kind == "plain" else step) for _ in range(2)][-1]


def count_measurements() -> tuple[Traffic, Traffic]:
    model, batch = new_model().eval(), stored_batch()

    @torch.no_grad()
    def plain() -> None:
        inputs, labels = plain_transfer(batch)
        torch.stack([F.cross_entropy(logits, labels) for logits in model(inputs).values()]).cpu()

    with mock.patch("gblend.training.forward_pass._load_clips", return_value=iter([batch])):
        return count(lambda: measure(model, mock.MagicMock(tasks={}), range(CLIPS), spec=SPEC)), count(plain)


def model_costs(modalities: tuple[str, ...]) -> tuple[float, float]:
    """Return the GFLOPs of training on a clip, and the parameters in millions."""
    model = new_model(modalities)
    arrays = {name: values.numpy() for name, values in stored_batch(modalities).arrays.items()}
    return training_flops(model, arrays) / 1e9, sum(each.numel() for each in model.parameters()) / 1e6


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--check", action="store_true", help=f"exit with 1 if a ratio exceeds {MAX_RATIO}")
    args = parser.parse_args()
    local, batch = count_step("local"), stored_batch()
    pairs = {
        "step, sync over local": (count_step("sync"), local),
        "step, local over a plain loop": (local, count_step("plain")),
        "measurement over a plain loop": count_measurements(),
        "transfer over a plain loop": (count(lambda: transfer(batch)), count(lambda: plain_transfer(batch))),
    }
    counters = ("operations", "collectives", "waits")
    rows = [
        [name, ours.bytes / 1e9, other.bytes / 1e9, ours.bytes / other.bytes]
        + [f"{getattr(ours, counter)} / {getattr(other, counter)}" for counter in counters]
        for name, (ours, other) in pairs.items()
    ]
    print(table([f"{CLIPS} clips", "GB", "GB of the other", "ratio", *counters], rows))
    steps = {WITHOUT_FLOW: local, WITH_FLOW: count_step("local", WITH_FLOW)}
    costs = [[" ".join(modalities), step.bytes / 1e9, *model_costs(modalities)] for modalities, step in steps.items()]
    print(f"\n{table(['modalities', 'GB in a step', 'GFLOPs for a clip', 'million parameters'], costs)}")
    return int(args.check and any(ours.bytes > MAX_RATIO * other.bytes for ours, other in pairs.values()))


if __name__ == "__main__":
    sys.exit(main())
