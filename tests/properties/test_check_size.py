"""The check of a cluster takes as many workers as can train, and gives those on CPUs the BatchNorm of `--gpus`."""

import pytest
from hypothesis import given, strategies as st

from gblend.config import ComputeConfig, TrainConfig
from gblend.data.batches import batch_sizes, training_batches
from gblend.demo import keypad
from gblend.demo.check_jobs import CheckSize
from gblend.errors import InputError
from gblend.runs.memory_count import MemoryCount
from gblend.workers.gpu_choice import Gpu, choose_settings


def is_refused(call):
    try:
        call()
    except InputError:
        return True
    return False


@given(clips=st.integers(40, 2000), count=st.integers(1, 24))
def test_a_number_of_workers_is_refused_if_training_would_refuse_it(clips, count):
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(keypad.CLIPS, "train", clips)
        assert is_refused(lambda: CheckSize(flag="gpus", count=count)) == is_refused(
            lambda: training_batches(clips, batch_size=32, entropy=(0,), rank=0, world=count)
        )


@pytest.mark.parametrize("count", range(1, 16))
def test_workers_on_cpus_synchronize_batch_norm_if_as_many_gpus_would(count):
    chosen = choose_settings(
        ["batch_norm"],
        TrainConfig(name="keypad"),
        ComputeConfig(gpus=count, gpus_per_worker=1.0),
        [Gpu(memory_bytes=2**34, has_bf16=True)],
        MemoryCount(model_bytes=1, input_bytes=1, training_bytes=1, measuring_bytes=1, bf16_factor=1),
        batch_sizes=batch_sizes(500, 32),
        can_sync=True,
    )
    _, compare, tune, _ = CheckSize(flag="workers", count=count).commands()
    assert ["--batch-norm sync" in command for command in (compare, tune)] == [chosen.batch_norm == "sync"] * 2
