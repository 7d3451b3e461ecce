"""Measures what it costs to train the first layer of a pre-trained encoder of flow, beside its last block.

    python -m benchmarks.flow_first_layer [ENCODER...] [--trained last-blocks] [--size-px 112]     (about a minute)

The gradient of that layer has to cross all frozen blocks. A step has 8 clips of 4 random fields, on one thread. Its
time is the median CPU time of the forward and the backward pass, and the models take turns. Its memory is the peak of
the activations, as `gblend.runs.memory_count` counts them for a GPU in fp32.

With ``timm:resnet18.a1_in1k`` at 112 px, on a Xeon:

    trained                              CPU seconds   activations, MB
    the last block                       0.68          58
    the last block and the first layer   1.20          220
    all layers                           1.68          220
"""

import argparse
import statistics
import time

import torch
from torch import Tensor

from benchmarks.shared.table import table
from gblend.config import EncodersConfig, ModelConfig, TrainConfig
from gblend.data.empty_inputs import MEASURED_CLIPS
from gblend.networks.make_model import make_model
from gblend.networks.model import BlendModel
from gblend.runs.memory_count import count_memory
from gblend.training.step import set_modes

CLIPS = 8
FIELDS = 4
TURNS = 5


def step_s(model: BlendModel, flow: Tensor) -> float:
    """Return the CPU time of a forward and a backward pass."""
    set_modes(model)
    started_s = time.process_time()
    model({"flow": flow})["flow"].sum().backward()
    return time.process_time() - started_s


def measure(encoder: str, args: argparse.Namespace) -> list[list[object]]:
    """Return the rows of an encoder: with a frozen first layer, with a trained one, and with all layers trained."""
    part = EncodersConfig(flow=encoder, trained=args.trained, size_px=args.size_px)
    configs = {
        args.trained: ModelConfig(encoders=part, flow_first_layer="frozen"),
        "and the first layer": ModelConfig(encoders=part),
        "all": ModelConfig(encoders=EncodersConfig(flow=encoder, trained="all", size_px=args.size_px)),
    }
    models = [make_model(("flow",), 4, config, seed=0).branch("flow") for config in configs.values()]
    flow = torch.randn(CLIPS, 2, FIELDS, args.size_px, args.size_px)
    turns = [[step_s(model, flow) for model in models] for _ in range(1 + TURNS)][1:]  # The first fills the caches.
    times_s = [statistics.median(of_model) for of_model in zip(*turns, strict=True)]
    counts = [count_memory(model, {"flow": flow[:MEASURED_CLIPS]}, TrainConfig(name="")) for model in models]
    return [
        [encoder, trained, time_s, time_s / times_s[0], round(CLIPS * count.training_bytes / 1e6)]
        for trained, time_s, count in zip(configs, times_s, counts, strict=True)
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("encoders", nargs="*", default=["timm:resnet18.a1_in1k"], help="values of model.encoders.flow")
    parser.add_argument("--trained", choices=["last-blocks", "norms"], default="last-blocks")
    parser.add_argument("--size-px", type=int, default=112, help="height and width of a field")
    args = parser.parse_args()
    torch.set_num_threads(1)
    rows = [row for encoder in args.encoders for row in measure(encoder, args)]
    print(table(["encoder", "trained", "CPU s per step", "ratio", "MB of activations"], rows))


if __name__ == "__main__":
    main()
