"""The result of a dry run."""

from dataclasses import dataclass
from typing import Any

from gblend.process.durations import bytes_text, duration_text
from gblend.results.text_format import aligned_within
from gblend.storage.documents import to_json

MIN_SAVED_FRACTION = 0.1
"""A smaller gain is within the noise of a dry run, and not worth a compiler on every node."""


@dataclass(frozen=True, kw_only=True, slots=True)
class MethodEstimate:
    """The projected cost of the unfinished runs of one method. Without training steps, their figures are None."""

    method: str
    runs: int
    """Number of these runs."""
    seconds: float
    """Their time together."""
    windows_per_s: float | None
    """Speed of the training steps, on all workers of a run together."""
    waiting_fraction: float | None
    """Part of these steps in which the workers waited for the last part of a batch."""
    gpu_memory_bytes: int | None
    """Peak of the memory that PyTorch has allocated on a GPU, also for probes. None on CPUs."""
    gpu_capacity_bytes: int | None
    """Memory of the first worker's GPU."""
    gpu_free_bytes: int | None = None
    """Memory that the fullest GPU had left, besides PyTorch's cache, CUDA, NCCL and other processes."""
    saving_fraction: float | None = None
    """Part of ``seconds`` in which the runs save checkpoints."""
    all_reduce_fraction: float | None = None
    """Time of an all-reduce of the gradients' size, over that of a step. None with one worker."""

    def cells(self) -> dict[str, str]:
        """Return a row of the table, by the titles of its columns."""
        memory = ""
        if self.gpu_memory_bytes is not None and self.gpu_capacity_bytes:
            memory = f"{self.gpu_memory_bytes / 1e9:.1f} of {self.gpu_capacity_bytes / 1e9:.0f} GB"
        return {
            "method": self.method,
            "runs": str(self.runs),
            "windows/s": "" if self.windows_per_s is None else f"{self.windows_per_s:.1f}",
            "waits for data": _percent(self.waiting_fraction),
            "all-reduce": _percent(self.all_reduce_fraction),
            "saves": _percent(self.saving_fraction),
            "GPU memory": memory,
            "free": "" if self.gpu_free_bytes is None else f"{self.gpu_free_bytes / 1e9:.1f} GB",
            "time": duration_text(self.seconds),
        }


@dataclass(frozen=True, kw_only=True, slots=True)
class CompiledEstimate:
    """The same job with ``compile="inductor"``, from a second rehearsal of its longest method."""

    method: str
    windows_per_s: float | None
    gpu_memory_bytes: int | None
    """As in the `MethodEstimate` of that method."""
    compile_s: float
    """Time to compile, in each process."""
    seconds: float
    """Time of the whole job, with ``compile_s``."""
    is_advised: bool
    """Whether that saves a tenth or more."""

    def lines(self, eager: MethodEstimate, *, eager_s: float) -> list[str]:
        """Return the comparison with the eager rehearsal, and the advice."""
        measured = [f"{self.windows_per_s:.1f} windows/s in place of {eager.windows_per_s:.1f}"]
        if self.gpu_memory_bytes is not None and eager.gpu_memory_bytes is not None:
            memory = (
                f"{self.gpu_memory_bytes / 1e9:.1f} GB of GPU memory in place of {eager.gpu_memory_bytes / 1e9:.1f}"
            )
            measured.append(memory)
        advice = "That saves less than a tenth, so leave the flag out."
        if self.is_advised:
            advice = f"That saves {_percent(1 - self.seconds / eager_s)}: add --compile inductor."
        projected = f"{duration_text(self.seconds)}, with {duration_text(self.compile_s)} to compile"
        return [f"Compiled, {self.method} has {', and '.join(measured)}.", f"The job would take {projected}. {advice}"]


@dataclass(frozen=True, kw_only=True, slots=True)
class TrainingEstimate:
    """The projected cost of `fit` or `compare`, from ``dry_run=True``. Printed, it is a table."""

    methods: tuple[MethodEstimate, ...] = ()
    """The methods with unfinished runs."""
    finished_runs: int = 0
    """Runs that cost nothing more."""
    seconds: float = 0.0
    """Time until the last run ends, with start-up and compilation, and without the report."""
    is_upper_bound: bool = False
    """Whether early stopping may end runs sooner."""
    workers: int = 0
    """Training processes of all runs that train at the same time."""
    gpus: float = 0.0
    """Their GPUs."""
    checkpoint_bytes: int = 0
    """Peak of the storage for the trained models, their kept epochs, and the checkpoints of the runs under way."""
    notes: tuple[str, ...] = ()
    """What was measured, and which flags lift a limit."""
    compiled: CompiledEstimate | None = None
    """What compiling would save. None if it was not tried, or has failed; then a note has the cause."""

    @property
    def gpu_hours(self) -> float:
        """Hours of all these GPUs, also while one waits for another run."""
        return self.gpus * self.seconds / 3600

    def to_json(self) -> dict[str, Any]:
        """Return JSON values."""
        return {**to_json(self), "gpu_hours": self.gpu_hours}

    def __str__(self) -> str:
        if not self.methods:
            return "Every run is finished, so nothing would be trained."
        rows = [method.cells() for method in self.methods]
        titles = [title for title in rows[0] if any(row[title] for row in rows)]
        table = aligned_within(titles, [[row[title] for title in titles] for row in rows], None)
        time = f"{'at most ' if self.is_upper_bound else ''}{duration_text(self.seconds)}"
        hardware = f"{self.workers} worker{'s' if self.workers > 1 else ''}"
        if self.gpus:
            hardware = f"{self.gpus:g} GPU{'s' if self.gpus > 1 else ''}, or {self.gpu_hours:.1f} GPU hours"
        storage = bytes_text(self.checkpoint_bytes)
        total = f"In all, with start-up: {time} on {hardware}, and {storage} of checkpoints at their peak."
        finished = f" Finished runs: {self.finished_runs}." if self.finished_runs else ""
        lines = ["The dry run has passed. It projects:", table, total + finished, *self.notes]
        if self.compiled is not None:
            (eager,) = (row for row in self.methods if row.method == self.compiled.method)
            lines += self.compiled.lines(eager, eager_s=self.seconds)
        return "\n".join(lines)


def _percent(fraction: float | None) -> str:
    return "" if fraction is None else f"{100 * fraction:.0f} %"
