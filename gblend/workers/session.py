"""Connect a job to a Ray cluster: the one in ``RAY_ADDRESS``, or a private one that ends with the job.

A plain ``ray.init()`` would join any cluster on the machine, write an authentication token into the home directory,
listen on all interfaces, send requests to cloud metadata addresses, and print much. So its defaults are set here.
"""

import gc
import json
import logging
import os
import site
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any

from gblend.errors import ClusterError
from gblend.process.collector import THRESHOLDS
from gblend.process.global_state import environment_variables, log_levels, without_garbage_collection
from gblend.process.import_path import PACKAGE, has_other_gblend, import_path
from gblend.process.invocation import current_invocation
from gblend.process.logs import PROGRESS
from gblend.process.machine_limits import CLUSTER_CONFIG_FILE, count_cores, free_memory_bytes, is_on_cluster
from gblend.process.reservation import set_reservation
from gblend.process.system import machine_free_bytes, require_unix, short_temporary_directory
from gblend.process.termination import keep_sigterm_handler
from gblend.ray_internals.access import LOOPBACK_ENVIRONMENT, WITHOUT_UV_HOOK, private_access
from gblend.ray_internals.data import LOG_LEVELS
from gblend.ray_internals.submission import is_ray_client, read_reservation
from gblend.storage.scratch import Scratch, make_scratch
from gblend.supported import RAY_REMEDY, is_untested
from gblend.workers.head_needs import PRIVATE_CLUSTER_THREADS, prepare_for_head, quoted_python

logger = logging.getLogger(PROGRESS)

JOB_CONFIG = "RAY_JOB_CONFIG_JSON_ENV_VAR"
"""Environment variable with the settings of a submitted job, as JSON."""

ACCELERATOR_OVERRIDE = "RAY_ACCEL_ENV_VAR_OVERRIDE_ON_ZERO"
"""Without a value for this variable, Ray warns at its start."""

ONE_MACHINE_SETTINGS = {
    # Beside a program that keeps all cores busy, workers with Ray's low priority would need minutes to start.
    "RAY_worker_niceness": "0",
    # A node ends itself if its helper processes take longer than 30 s to start.
    "RAY_agent_register_timeout_ms": "300000",
    # Ray Train would notice only every 2 s that its workers have ended.
    "RAY_TRAIN_HEALTH_CHECK_INTERVAL_S": "0.2",
    # It is a process for every run, and nobody announces that this machine will be taken away.
    "RAY_TRAIN_ENABLE_PREEMPTION_WATCHER": "0",
}
"""Environment variables of a cluster that shares one machine with other programs, unless the user has set them."""

NO_USAGE_STATS = {"RAY_USAGE_STATS_ENABLED": "0"}
"""A driver needs this as well as the head: for these statistics, Ray Data polls a Prometheus server on port 9090."""

NO_METRICS = {"RAY_enable_metrics_collection": "0"}
"""Without a dashboard nobody reads metrics, and their thread has crashed a driver of Ray 2.60. As a variable, the
setting is ignored by a Ray that does not know it; in ``_system_config``, it would abort the process."""

KEEPALIVE = {"RAY_grpc_client_keepalive_time_ms": "60000", "RAY_grpc_client_keepalive_timeout_ms": "60000"}
"""Environment variables of a driver of Ray Data, unless the user has set them. Ray 2.60 gives up a silent node after a
minute, but repeats its tasks only when their connections time out, by default after seven."""

KEEP_DIRECTORY = {"RAY_CHDIR_TO_TRIAL_DIR": "0"}
"""Without this variable in the driver, Ray Train moves its workers from an uploaded directory to a temporary one."""

ONE_THREAD = {"OMP_NUM_THREADS": "1"}

WORKER_SETUP = {"worker_process_setup_hook": "gblend.process.collector.collect_rarely"}
"""The setup hook that the workers of a private cluster call before they import PyTorch."""

SCRATCH_PREFIX = "gb-"
"""Prefix of the directories of private clusters."""

ALLOCATION_FRACTION = 0.95
"""With less than this fraction of the machine's free memory, a process counts as limited."""

OBJECT_STORE_FRACTION, OBJECT_STORE_BYTES = 0.3, (80 * 2**20, 8 * 2**30)
"""Ray's default fraction of the memory for its object store, and the range that it accepts with any ``/dev/shm``."""


@contextmanager
def connect(*, num_cpus: int | None = None, uses_ray_data: bool = False) -> Iterator[None]:
    """Connect to a cluster for the time of a ``with`` block, unless this process is connected already.

    A private cluster has the cores and the memory of this process's allocation, or ``num_cpus``. Every process of the
    job computes with one thread, because Ray assigns the cores.
    """
    import ray  # Only here, because it takes a second, and few jobs on a single machine need it.

    require_unix("a job on Ray")
    if uses_ray_data:
        refuse_ray_client("Ray Data")
    warn_of_untested_ray(ray.__version__)
    if ray.is_initialized():
        _count_reservation()
        with environment_variables(KEEP_DIRECTORY):
            yield
        return
    if uses_ray_data:
        import_module("ray.data")  # A later import would reset the levels of its loggers.
    levels: dict[str, int] = dict.fromkeys(("ray.train", "ray.tune"), logging.WARNING) | LOG_LEVELS
    variables = {ACCELERATOR_OVERRIDE: os.environ.get(ACCELERATOR_OVERRIDE, "0")}
    access = nullcontext()
    if not os.environ.get("RAY_ADDRESS"):
        access = private_access()
        variables |= NO_USAGE_STATS | NO_METRICS
    elif uses_ray_data:
        variables |= {name: os.environ.get(name, value) for name, value in KEEPALIVE.items()}
    with environment_variables(variables), log_levels(levels), access:
        with keep_sigterm_handler():  # That of Ray would exit before the workers have saved.
            scratch = _start(num_cpus)
        try:
            _count_reservation()
            with environment_variables(KEEP_DIRECTORY):
                yield
        finally:
            with (
                keep_sigterm_handler(),  # Ray resets it in the operating system, which `signal.getsignal` hides.
                without_garbage_collection(),  # Ray exits if another thread frees an ``ObjectRef`` at this time.
            ):
                ray.shutdown()
            if scratch is not None:
                scratch.remove()


@cache
def warn_of_untested_ray(version: str) -> None:
    """Log once if Ray is newer than the tested versions, in whose source `offline_head_environment` was checked."""
    if is_untested(version):
        requests = "" if is_on_cluster() else ", and its head may send requests to cloud metadata addresses"
        logger.warning(f"note: gblend was not tested with Ray {version}{requests}; if the job fails, {RAY_REMEDY}")


def _count_reservation() -> None:
    """Record the resources that the entrypoint of a submitted job holds.

    Ray counts them as part of the cluster.
    """
    if submission_id := _submitted_job().get("metadata", {}).get("job_submission_id"):
        set_reservation(read_reservation(submission_id))


def _submitted_job() -> dict[str, Any]:
    return json.loads(os.environ.get(JOB_CONFIG) or "{}")


def refuse_ray_client(library: str) -> None:
    """Raise `ClusterError` if this process uses a ``ray://`` address, through which this library does not work."""
    import ray

    if is_ray_client() if ray.is_initialized() else os.environ.get("RAY_ADDRESS", "").startswith("ray://"):
        raise ClusterError(
            f"this job needs {library}, which does not work through Ray Client (ray://); unset RAY_ADDRESS, and submit "
            f"it: ray job submit --address http://HEAD:8265 -- {current_invocation().command or 'python SCRIPT'}"
        )


def _start(num_cpus: int | None) -> Scratch | None:
    """Join the cluster, or start a private one and return its directory."""
    import ray

    address = os.environ.get("RAY_ADDRESS")
    quiet: dict[str, Any] = {"logging_level": logging.WARNING, "log_to_driver": False}
    if address:
        with _connection_errors(f"cannot join the Ray cluster at {address} (from RAY_ADDRESS)"):
            ray.init(address=address, runtime_env=_added_runtime_env(), **quiet)
        scratch = None
    else:
        prepare_for_head(threads=PRIVATE_CLUSTER_THREADS)
        scratch, directory = make_head_directory()
        environment = private_head_environment(scratch.path)
        # Workers need the user's credentials and cached models.
        of_workers = {"HOME": os.path.expanduser("~")}
        with _connection_errors("cannot start a private Ray cluster"), environment_variables(environment):
            ray.init(
                address="local",
                include_dashboard=False,
                num_cpus=count_cores() if num_cpus is None else num_cpus,
                runtime_env={"env_vars": of_workers, **WORKER_SETUP, **quoted_python()},
                _temp_dir=directory,
                **memory_of_allocation(),
                **quiet,
            )
    return scratch


def make_head_directory() -> tuple[Scratch, str]:
    """Make the temporary directory of a private cluster. Return it, and the directory in it for Ray's own files."""
    # Ray puts sockets below this directory, and a socket path may have 107 bytes.
    scratch = make_scratch(SCRATCH_PREFIX, root=short_temporary_directory())
    # Ray makes its directory writable for everybody, so it lies in one that only the user can enter.
    directory = os.path.join(scratch.path, "r")
    os.mkdir(directory)
    return scratch, directory


def private_head_environment(directory: str) -> dict[str, str]:
    """Return the environment variables of a head for this machine alone, except for its token."""
    return {
        **ONE_THREAD,
        **{name: os.environ.get(name, value) for name, value in ONE_MACHINE_SETTINGS.items()},
        "PYTHONPATH": import_path(),
        # Later, Ray puts the driver's working directory first, which may have another gblend.
        "RAY_preload_python_modules": "gblend",
        **offline_head_environment(directory),
        **LOOPBACK_ENVIRONMENT,
        **WITHOUT_UV_HOOK,
    }


def memory_of_allocation() -> dict[str, Any]:
    """Return the memory of a private cluster if a cgroup limits it. Ray reads only the root of the cgroups."""
    free = free_memory_bytes()
    if free >= ALLOCATION_FRACTION * machine_free_bytes():
        return {}
    least, most = OBJECT_STORE_BYTES
    store = min(max(int(OBJECT_STORE_FRACTION * free), least), most)
    return {"object_store_memory": store, "_memory": max(free - store, least)}


def offline_head_environment(directory: str | os.PathLike[str]) -> dict[str, str]:
    """Return environment variables with which a Ray head sends nothing to other hosts. Its home is in ``directory``.

    Even with usage statistics off, a head of Ray 2.55 to 2.61 asks the metadata addresses of three clouds where it
    runs, unless its home directory has the configuration file of a cluster. An empty one is enough. A head of ``ray
    start`` also tells Ray's server that the statistics are off, unless the URL of that server is empty.
    """
    home = Path(directory, "home")
    home.mkdir()
    (home / CLUSTER_CONFIG_FILE).write_text("{}")
    # Python looks for the packages of `pip install --user` in the home directory.
    return {"HOME": str(home), "PYTHONUSERBASE": site.getuserbase(), **NO_USAGE_STATS, "RAY_USAGE_STATS_REPORT_URL": ""}


def _added_runtime_env() -> dict[str, Any]:
    """Return the runtime environment that gblend adds to the user's.

    Ray rejects keys that the submitted job has too.
    """
    job = _submitted_job()
    submitted = job.get("runtime_env") or {}
    of_job = submitted.get("env_vars") or {}
    variables = {**ONE_THREAD} if ONE_THREAD.keys().isdisjoint([*os.environ, *of_job]) else {}
    if has_other_gblend(os.curdir) and "PYTHONPATH" not in of_job:
        # Workers search the driver's directory, where a clone would hide an editable installation.
        variables["PYTHONPATH"] = os.pathsep.join([str(PACKAGE.parent), "${PYTHONPATH}"])
    # Ray sends a lambda by value. With a name, no worker would start on a node without gblend, not even to report that.
    set_up = dict.fromkeys(WORKER_SETUP, lambda: gc.set_threshold(*THRESHOLDS))
    hook = set_up if job and set_up.keys().isdisjoint(submitted) else {}
    return {"env_vars": variables, **hook}


@contextmanager
def _connection_errors(message: str) -> Iterator[None]:
    """Raise any error while connecting as a `ClusterError`, which a job shows as one line."""
    try:
        yield
    except Exception as error:  # Ray raises a plain ``Exception`` if a node does not start in time.
        raise ClusterError(f"{message}: {error}") from error
