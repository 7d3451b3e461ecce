"""The benchmark of workers replaces functions of the training, so it must follow every one that makes inputs."""

import pytest
import torch

from benchmarks.speed.blend_cost import write_clips
from benchmarks.speed.workers import MAX_DIFFERENCE_NATS, run_on_workers, settings


@pytest.mark.release
def test_two_workers_with_synchronized_batch_norm_have_the_losses_of_one_in_float64(tmp_path):
    data = write_clips(tmp_path, 40)
    one, two = (run_on_workers(world, data, settings("sync", 1), torch.float64).losses for world in (1, 2))
    assert abs(one[-1] - one[0]).min() > 100 * MAX_DIFFERENCE_NATS, "a head was not trained"
    assert abs(two - one).max() <= MAX_DIFFERENCE_NATS
