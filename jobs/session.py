"""Connect a job to a Ray cluster: the one in ``RAY_ADDRESS``, or a private one that ends with the job.

A plain ``ray.init()`` would join any cluster on the machine, write an authentication token into the home directory,
send requests to cloud metadata addresses, and print much. So its defaults are set here.
"""

import json
import logging
import os
import site
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import gblend
from gblend.storage.machine_limits import CLUSTER_CONFIG_FILE
from gblend.storage.scratch import make_scratch

JOB_CONFIG = "RAY_JOB_CONFIG_JSON_ENV_VAR"
"""Environment variable with the settings of a submitted job, as JSON."""

SCRATCH_PREFIX = "gb-"
"""Prefix of the directories of private clusters."""

CHECKOUT = Path(gblend.__file__ or "").resolve().parents[1]
"""The directory that holds ``gblend/``. For an installed gblend, this is ``site-packages``."""


@contextmanager
def connect(*, num_cpus: int | None = None) -> Iterator[None]:
    """Connect to a cluster for the time of a ``with`` block, unless this process is connected already.

    ``num_cpus`` limits a private cluster. Every process of the job computes with one thread, because Ray assigns the
    cores.
    """
    import ray  # Only here, because it takes a second, and few jobs on a single machine need it.

    if ray.is_initialized():
        yield
        return
    os.environ.setdefault("RAY_ACCEL_ENV_VAR_OVERRIDE_ON_ZERO", "0")
    address = os.environ.get("RAY_ADDRESS")
    environment = {"OMP_NUM_THREADS": "1"}
    quiet: dict[str, Any] = {"logging_level": logging.WARNING, "log_to_driver": False}
    for name in ("ray.data", "ray.train", "ray.tune"):
        logging.getLogger(name).setLevel(logging.WARNING)
    logging.getLogger("ray.data._internal.progress").setLevel(
        logging.ERROR
    )  # It would warn that progress bars are off.
    if address:
        if _sets_threads():
            environment.clear()  # Ray refuses variables that the submitted job sets too.
        with _connection_errors(f"cannot join the Ray cluster at {address} (from RAY_ADDRESS)"):
            ray.init(address=address, runtime_env={"env_vars": environment}, **quiet)
        scratch = None
    else:
        # Ray versions differ in whether a local cluster wants a token.
        os.environ["RAY_AUTH_MODE"] = "disabled"
        if CHECKOUT.name != "site-packages":  # Processes of the cluster start in directories of their own.
            environment["PYTHONPATH"] = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(CHECKOUT)]))
        # Ray puts sockets below this directory, and a socket path may have 107 bytes.
        scratch = make_scratch(SCRATCH_PREFIX, root="/tmp" if os.path.isdir("/tmp") else tempfile.gettempdir())
        environment |= offline_head_environment(scratch.path)
        # Workers need the user's credentials and cached models.
        of_workers = {"HOME": os.path.expanduser("~")}
        with _connection_errors("cannot start a private Ray cluster"), _set_environment(environment):
            ray.init(
                address="local",
                include_dashboard=False,
                num_cpus=num_cpus,
                runtime_env={"env_vars": of_workers},
                _temp_dir=scratch.path,
                # Without a dashboard nobody reads metrics, and their thread has crashed a driver of Ray 2.60.
                _system_config={"enable_metrics_collection": False},
                **quiet,
            )
    try:
        yield
    finally:
        ray.shutdown()
        if scratch is not None:
            scratch.remove()


def offline_head_environment(directory: str | os.PathLike[str]) -> dict[str, str]:
    """Return environment variables with which a Ray head sends nothing to other hosts. Its home is in ``directory``.

    Even with usage statistics off, the head of Ray 2.60 asks the metadata addresses of three clouds where it runs,
    unless its home directory has the configuration file of a cluster. An empty one is enough.
    """
    home = Path(directory, "home")
    home.mkdir()
    (home / CLUSTER_CONFIG_FILE).write_text("{}")
    # Python looks for the packages of `pip install --user` in the home directory.
    return {"HOME": str(home), "PYTHONUSERBASE": site.getuserbase(), "RAY_USAGE_STATS_ENABLED": "0"}


@contextmanager
def _set_environment(variables: Mapping[str, str]) -> Iterator[None]:
    before = {name: os.environ.get(name) for name in variables}
    os.environ.update(variables)
    try:
        yield
    finally:
        for name, value in before.items():
            if value is None:
                del os.environ[name]
            else:
                os.environ[name] = value


def _sets_threads() -> bool:
    """Tell whether the environment or the submitted job sets the number of threads."""
    submitted = json.loads(os.environ.get(JOB_CONFIG) or "{}")
    variables = (submitted.get("runtime_env") or {}).get("env_vars") or {}
    return "OMP_NUM_THREADS" in os.environ or "OMP_NUM_THREADS" in variables


@contextmanager
def _connection_errors(what: str) -> Iterator[None]:
    """Raise any error while connecting as a ``ConnectionError``, which a job shows as one line."""
    try:
        yield
    except Exception as error:  # Ray raises a plain ``Exception`` if a node does not start in time.
        raise ConnectionError(f"{what}: {error}") from error
