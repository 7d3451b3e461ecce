"""Traced encoders train as eager ones, with one graph for each trunk, whatever clips a batch has."""

import random
from dataclasses import replace

import pytest
import torch

from gblend.config import ComputeConfig
from gblend.methods import RunSpec
from gblend.runs.runner import Runner
from tests.support.cases import seeds
from tests.support.tiny import MODALITIES, tiny_config, tiny_data
from tests.support.traced_graphs import traced_graphs
from tests.support.trained_runs import parameters


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1))
def test_compiling_changes_no_step(seed, tmp_path):
    rng = random.Random(seed)
    modalities = rng.choice([MODALITIES, ("rgb", "logmel")])
    fusion = rng.choice(["concat", "se-gate", "mid"])
    method = rng.choice(["equal", "online", "mmpareto", "ogm-ge", "detached"][: 2 if fusion == "mid" else None])
    settings = {"epochs": 1, "missing": "zero", "batch_size": rng.randint(8, 13), "micro_batches": rng.randint(1, 2)}
    settings |= {"model.fusion": fusion, "blend.refit_epochs": rng.randint(0, 1)}
    if fusion == "mid":
        settings |= {"model.visual_layers": (1, 1), "model.audio_layers": (1, 1), "model.mid_stages": 1}
    absent = {rng.choice(modalities): rng.sample(range(9), rng.randint(0, 7))}
    data = replace(tiny_data(train=rng.randint(20, 30), absent=absent), modalities=modalities)
    config = tiny_config().with_settings(settings)
    with traced_graphs("aot_eager") as graphs:
        for name in ("inductor", "none"):
            runner = Runner(data=data, config=config, data_path="memory", compute=ComputeConfig(compile=name))
            runner.run(RunSpec(method=method, seed=0), str(tmp_path / name))
    trunks = len(modalities) * (1 + (fusion == "mid"))
    assert len(modalities) <= len(graphs) <= trunks  # The ends of frames and flow are alike.
    # AOTAutograd decomposes BatchNorm, which rounds differently in a few steps of fp32.
    torch.testing.assert_close(parameters(tmp_path / "inductor"), parameters(tmp_path / "none"), rtol=1e-3, atol=1e-4)
