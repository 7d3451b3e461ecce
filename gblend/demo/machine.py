"""How large a cluster of the demo this machine can hold. The figures were measured with Ray 2.61."""

from gblend.demo.ray_jobs import WORKERS
from gblend.errors import InputError
from gblend.process.machine_limits import count_cores
from gblend.process.system import can_read_free_memory, free_memory_bytes, private_bytes
from gblend.workers.head_needs import prepare_for_head

LEAST_BYTES = 4_000_000_000
"""Memory of the demo with Ray's head and one run of two workers."""

BYTES_PER_CPU = 950_000_000
"""Memory for each further CPU: half of a run with its processes of Ray Train. A task that decodes takes less."""

LEAST_THREADS, THREADS_PER_CPU, BUSY_CPUS = 670, 35, 16
"""Threads of the demo on two CPUs, those for each further one, and the most CPUs for which that was measured."""


def fitting_cpus(cores: int, memory_bytes: int) -> int:
    """Return the CPUs of the cluster. Ray Data starts a task on each. On a single core, the workers take turns.

    >>> fitting_cpus(1, 64 * 10**9), fitting_cpus(16, 64 * 10**9), fitting_cpus(16, 6 * 10**9)
    (2, 16, 4)
    """
    return max(WORKERS, min(cores, WORKERS + (memory_bytes - LEAST_BYTES) // BYTES_PER_CPU))


def prepare_machine() -> int:
    """Return the CPUs for the demo's cluster. Raise `InputError` if it cannot run here."""
    memory_bytes = free_memory_bytes() + private_bytes()  # This process is a part of the demo.
    if can_read_free_memory() and memory_bytes < LEAST_BYTES:
        raise InputError(
            f"the demo on Ray needs {LEAST_BYTES / 1e9:g} GB of free memory, and there are "
            f"{memory_bytes // 10**8 / 10:g}; close other programs, or give WSL or the container more memory"
        )
    cpus = fitting_cpus(count_cores(), memory_bytes)
    prepare_for_head(threads=LEAST_THREADS + THREADS_PER_CPU * (min(cpus, BUSY_CPUS) - WORKERS))
    return cpus
