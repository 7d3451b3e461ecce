"""Settings for where and how a run computes. They change neither the batches nor the method of a run.

Loader processes use the cores of their worker. If they reserved cores of their own in Ray, two workers with one loader
process each would not start on a laptop with two cores. Saves are counted in steps, not in minutes, because all workers
count the same steps; they would have to agree on the time at every step.
"""

import math
from dataclasses import dataclass
from typing import Any, Literal, LiteralString

from gblend.config.roles import Role, names_with
from gblend.config.train_config import TrainConfig
from gblend.errors import InputError
from gblend.schemas.checks import require, require_choices, require_one_of

GPU_RESOURCES = ("workers", "gpus_per_worker", "cpus_per_worker", "loader_processes")
GPU_SETTINGS = names_with(TrainConfig, Role.GPU)
"""Settings that ``gpus`` chooses: fields of `ComputeConfig`, and fields of `TrainConfig`, which affect the result."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ComputeConfig:
    """Workers, their resources and how they work."""

    gpus: int | None = None
    """GPUs of each run. It chooses workers, cores, loader processes, precision, micro-batches and BatchNorm from the
    nodes and the model, except those that you set, and logs the choice as flags."""
    accelerator_type: str | None = None
    """Use only the nodes of a cluster with this type of GPU, by Ray's name for it, such as ``A100`` or ``L4``.
    ``gpus`` then chooses for these nodes."""
    keep: tuple[LiteralString, ...] = ()  # tyro makes no flag of this type.
    """Settings that ``gpus`` must not choose although they have their default values, such as ``("precision",)``.
    With ``"compile"``, a dry run does not try compiling."""
    workers: int | None = None
    """Number of training processes of each run, which share every batch.
    None: the number that a run in the same directory was started with, otherwise one. Small models train fastest with
    one, because several runs then train side by side."""
    min_workers: int | None = None
    """Smallest number of workers with which training continues after the loss of nodes, until ``workers`` fit again.
    None waits until all workers fit. The result is then the same to the bit as without the loss."""
    parallel_runs: int | None = None
    """Number of runs that train at the same time. None: as many as cores, GPUs and memory have room for."""
    gpus_per_worker: float = 0.0
    """GPUs per worker. 0 trains on the CPU."""
    cpus_per_worker: float = 1.0
    """CPU cores per worker, and the number of its threads. Loader processes share them."""
    ingest: Literal["torch", "ray"] = "torch"
    """Where clips are decoded. The batches are the same.
    ``torch``: by each worker on its own node.
    ``ray``: by all free CPUs of the cluster, through Ray Data. Use it if the CPUs of the GPU nodes are too slow."""
    loader_processes: int = 0
    """Processes per worker that decode clips during training, on its ``cpus_per_worker``.
    With 0, the worker decodes clips itself, between steps."""
    cache_dir: str | None = None
    """Local directory in which each node caches the shards of remote data. Data on a path, also NFS, are read in place.
    None is ``gblend-shards-UID`` in the directory for temporary files."""
    cache_gib: float = 100.0
    """Largest size of the cache. The least recently used files are deleted first, but none that is in use."""
    memory_gib: float | None = None
    """Memory of each node for clips that all runs share, so that each clip is read once.
    Clips that do not fit are read again. None: half of the free memory."""
    restarts: int = 2
    """How often a run continues on new workers from the same save, after a worker or node was lost.
    The count starts again with every new save, so a run that makes progress survives any number of losses."""
    checkpoint_every: int | None = None
    """Save a run after this many optimizer steps, including steps of probes and of the refitted head.
    A run is also saved after every epoch. With 0, it is saved only then.
    None: every 200 steps, but saves of over a second become rarer, so that they take about a twentieth of the time."""
    keep_every: int | None = None
    """Keep the model of every Nth epoch in ``RUN/epochs/EPOCH``, which ``evaluate``, ``predict`` and ``init`` take.
    Probes keep none, and a search refuses it. None: a finished run has only its final model."""
    compile: Literal["none", "inductor"] = "none"
    """``inductor`` compiles the encoders with `torch.compile` before training, which takes minutes.
    The dry run of a long job on GPUs measures what that saves, unless this flag is given."""
    memory_format: Literal["channels-last", "contiguous"] = "channels-last"
    """Memory layout of the built-in encoders. Results differ only by rounding. On a GPU, the stages of a
    channel-separated network are always contiguous."""
    cudnn: Literal["heuristics", "benchmark"] = "heuristics"
    """How convolutions on a GPU get their algorithms.
    ``benchmark`` times several algorithms whenever a batch has a new size, and keeps the fastest. Results then differ
    by rounding."""
    log: tuple[Literal["tensorboard", "mlflow", "wandb"], ...] = ()
    """Services that get the curves while a run trains, in addition to ``history.jsonl``.
    Each needs its Python package on every worker's node; environment variables configure mlflow and wandb."""
    log_every: int = 50
    """Steps between two records of losses, gradient norms and speed, in ``steps.jsonl`` and at the services of ``log``.
    A run that diverges ends within as many steps."""
    check_workers: bool = False
    """Fail after an epoch if the parameters of the workers differ or a loss is not finite, as a dry run does."""
    in_process: bool = False
    """Train in the calling process, one run after another, for ``breakpoint()``, a profiler or a class in a notebook.
    The results are the same."""

    def __post_init__(self) -> None:
        for name in ("gpus", "workers", "min_workers", "parallel_runs", "log_every", "keep_every"):
            number = getattr(self, name)
            require(number is None or number >= 1, name, "at least 1", number)
        if self.workers is not None and self.min_workers is not None:
            require(self.min_workers <= self.workers, "min_workers", "from 1 to workers", self.min_workers)
        allowed = "0, 1, or with one worker a part of 1 (a worker uses one GPU, and NCCL needs one worker on each)"
        shares_gpu = self.world_size == 1 and 0.0 < self.gpus_per_worker < 1.0
        require(shares_gpu or self.gpus_per_worker in (0.0, 1.0), "gpus_per_worker", allowed, self.gpus_per_worker)
        is_local = self.cache_dir is None or "://" not in self.cache_dir
        require(is_local, "cache_dir", "a directory on a local disk", self.cache_dir)
        require(0.0 < self.cache_gib < math.inf, "cache_gib", "positive", self.cache_gib)
        has_limit = self.memory_gib is None or 0.0 <= self.memory_gib < math.inf
        require(has_limit, "memory_gib", "at least 0", self.memory_gib)
        require(0.0 < self.cpus_per_worker < math.inf, "cpus_per_worker", "positive", self.cpus_per_worker)
        for name in ("loader_processes", "restarts", "checkpoint_every"):
            require((getattr(self, name) or 0) >= 0, name, "at least 0", getattr(self, name))
        require_choices(self, "")
        for name in self.keep:
            require_one_of("keep", name, (*GPU_RESOURCES, *GPU_SETTINGS, "compile"))
        if self.ingest == "ray" and self.loader_processes > 0:
            raise InputError(
                f"loader_processes ({self.loader_processes}) need ingest torch; with ingest ray, free CPUs of the "
                "cluster decode clips: leave loader_processes out"
            )
        if self.in_process and (self.world_size > 1 or self.parallel_runs not in (None, 1) or self.ingest == "ray"):
            raise InputError("in_process trains one run on one worker; leave out workers, parallel_runs and ingest")
        if self.accelerator_type is not None:
            require(bool(self.accelerator_type), "accelerator_type", "a name such as A100", "an empty text")
            if not (self.gpus or self.gpus_per_worker) or self.in_process:
                raise InputError(
                    f"accelerator_type {self.accelerator_type} selects GPUs for the workers of a cluster; use it with "
                    "gpus and without in_process, or leave it out"
                )
        if self.cudnn == "benchmark" and self.gpus_per_worker == 0.0 and not self.gpus:
            raise InputError("cudnn benchmark is for GPUs, and gpus_per_worker is 0; set it to 1, or leave cudnn out")

    def leaves_open(self, name: str, config: Any = None) -> bool:
        """Return whether a field of this object, or of ``config``, has its default and is not in ``keep``."""
        owner = config or self
        return name not in self.keep and getattr(owner, name) == owner.__dataclass_fields__[name].default

    @property
    def memory_bytes(self) -> int | None:
        """The limit ``memory_gib`` in bytes."""
        return None if self.memory_gib is None else int(self.memory_gib * 2**30)

    @property
    def world_size(self) -> int:
        """Number of training processes of a new run."""
        return self.workers or self.gpus or self.min_workers or 1
