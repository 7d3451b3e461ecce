"""A clock on which only clips in encoders and the bytes of checkpoints take time, whatever the machine's load."""

import time
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import torch

import gblend as gb
from gblend.networks.tensor_encoders import PooledMlp
from gblend.runs import checkpoints


def write_data(out, clips):
    labels = np.arange(clips) % 3
    rng = np.random.default_rng(0)
    return gb.Dataset.from_arrays({name: rng.normal(np.eye(3)[labels]) for name in "ab"}, labels, out=out).path


@contextmanager
def counting_clock():
    """A clip takes 3 s in training and 1 s otherwise. Set ``save_s`` to a function of a checkpoint's state."""
    clock = SimpleNamespace(now_s=0.0, save_s=lambda state: 0.0, saves=[], peak_bytes=0)
    save_state = checkpoints.save_state

    def count(module, inputs):
        if isinstance(module, PooledMlp):
            clock.now_s += len(inputs[0]) * (3 if module.training else 1)

    def save_slowly(state, path):
        saved = save_state(state, path)
        if path.endswith(checkpoints.SHARED_FILE):
            probes = state.get("weights.probes.lesson.position")
            save = SimpleNamespace(run=state["lesson.position"], probes=probes, seconds=clock.save_s(state))
            clock.saves.append(save)
            clock.now_s += save.seconds
            files = Path(path).parents[1].glob("0*/*.pt")
            clock.peak_bytes = max(clock.peak_bytes, sum(each.stat().st_size for each in files))
        return saved

    with pytest.MonkeyPatch.context() as patch, torch.nn.modules.module.register_module_forward_pre_hook(count):
        patch.setattr(time, "perf_counter", lambda: clock.now_s)
        patch.setattr(checkpoints, "save_state", save_slowly)
        yield clock
