"""What gblend concludes about a machine agrees with bash, with PyTorch, and with placing the processes one by one."""

import subprocess
import sys
from unittest import mock

import pytest
import torch
from hypothesis import given, strategies as st

from gblend.config import ComputeConfig
from gblend.networks.gpu_support import has_kernels
from gblend.workers.head_needs import quoted_python
from gblend.workers.placement import DRIVER_NODE, fitting_runs

CAPABILITIES = st.sampled_from(sorted(getattr(torch.cuda, "DEVICE_REQUIREMENT", [75])))


@given(st.text(" \"$&'();<>\\|`{},*?[]%#~!aé", max_size=8))
def test_bash_reads_the_path_of_python_as_one_word(folder):
    python = f"/{folder}/bin/python"
    with mock.patch.object(sys, "executable", python):
        word = quoted_python().get("py_executable", python)
    assert subprocess.check_output(["bash", "-c", f"printf '%s\\n' {word}"], text=True) == f"{python}\n"


@pytest.mark.skipif(not hasattr(torch.cuda, "DEVICE_REQUIREMENT"), reason="this PyTorch has no table of GPUs")
@given(CAPABILITIES, st.lists(CAPABILITIES, min_size=1, max_size=4), st.sampled_from(["sm_{}", "sm_{}a", "compute_{}"]))
def test_no_gpu_is_refused_that_pytorch_accepts(device, built, form):
    is_accepted = has_kernels(divmod(device, 10), [form.format(each) for each in built])
    if any(device in torch.cuda.DEVICE_REQUIREMENT[each] for each in built):
        assert is_accepted
    elif device // 10 < min(built) // 10 and device != 101:
        assert not is_accepted


@given(
    st.lists(st.tuples(st.integers(0, 8), st.integers(0, 20)), min_size=1, max_size=3),
    st.integers(1, 3),
    st.integers(0, 3),
    st.integers(0, 3),
)
def test_as_many_runs_fit_as_can_be_placed_one_by_one(sizes, workers, worker_gb, driver_gb):
    def can_place(runs):
        free = [[cpus, gb] for cpus, gb in sizes]
        free[0][1] -= runs * driver_gb
        for _ in range(runs * workers):
            node = next((node for node in free if node[0] >= 1 and node[1] >= worker_gb), None)
            if node is None:
                return False
            node[0] -= 1
            node[1] -= worker_gb
        return free[0][1] >= 0

    nodes = [{"CPU": float(cpus), "memory": gb * 1e9} for cpus, gb in sizes]
    nodes[0][DRIVER_NODE] = 1.0
    needs = {"memory_bytes": worker_gb * 10**9, "driver_bytes": driver_gb * 10**9}
    assert fitting_runs(nodes, ComputeConfig(workers=workers), **needs) == max([1, *filter(can_place, range(25))])
