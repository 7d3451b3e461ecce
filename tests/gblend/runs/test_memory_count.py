"""The memory that ``gpus`` expects a step to need."""

import pytest
import torch

import gblend as gb
from gblend.runs.memory_count import FRAGMENTATION, count_memory


def test_mixup_needs_two_further_copies_of_the_inputs():
    plain, inputs = gb.recipes.features(), {name: torch.zeros(2, 1000) for name in "ab"}
    model = gb.make_model(("a", "b"), 2, plain.model, seed=0, shapes=dict.fromkeys("ab", (1000,)))
    without, mixed = (
        count_memory(model, inputs, config).peak_bytes(clips=10**5, micro_batches=1, precision="fp32", gpu_bytes=2**34)
        for config in (plain, plain.with_settings({"input.mixup_alpha": 0.2}))
    )
    assert mixed - without == pytest.approx(FRAGMENTATION * 2 * 10**5 * 8000)
