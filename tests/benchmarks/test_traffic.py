"""The count of bytes needs no clock, so its limit is a test."""

import pytest

from benchmarks.speed.traffic import WITH_FLOW, count_step

pytestmark = pytest.mark.release


def test_synchronized_batch_norm_on_a_gpu_moves_about_the_bytes_of_local_batch_norm():
    local, sync = count_step("local"), count_step("sync")
    assert 30e9 < local.bytes < sync.bytes < 1.2 * local.bytes
    assert sync.collectives - local.collectives == 2 * 112  # Forward and backward, in every layer.


def test_flow_doubles_the_bytes_of_a_step_as_the_budgets_assume():
    assert count_step("local", WITH_FLOW).bytes == pytest.approx(2 * count_step("local").bytes, rel=0.05)
