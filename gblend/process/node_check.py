"""The check of a node: before a worker of a cluster works, it must find the code and the files that the driver finds.

A node may have another gblend, or none, so that it cannot even unpickle its work. Therefore Ray sends this module by
value, it imports nothing of gblend, and all else stays pickled until the node has shown the same gblend.

A mismatch is returned as a line. Ray would turn an exception into tracebacks of several processes, or try again.
"""

import os
import socket
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache, partial
from hashlib import sha256
from importlib import import_module
from pathlib import Path
from typing import Any

import ray
from ray.cloudpickle import cloudpickle
from ray.exceptions import RaySystemError

cloudpickle.register_pickle_by_value(sys.modules[__name__])

MISMATCH = "node_mismatch"
"""The only column of a row of Ray Data whose node has failed the check."""

INSTALL = "install the same gblend and packages on all nodes: pip install -c constraints.txt ."

_met: set[tuple[str, str]] = set()
"""What this process has found already. It is reached through ``sys.modules``, because every task brings a new copy."""


@dataclass(frozen=True, kw_only=True)
class Expectation:
    """Something that a node must find as the driver does."""

    subject: str
    value: str
    """What the driver has found."""
    observe: bytes
    """A pickled function that returns what a node finds; None if that is missing."""
    remedy: str


def expect(subject: str, observe: Callable[[], str | None], *, remedy: str) -> list[Expectation]:
    """Expect of other nodes what a function returns here. Of what is missing here, nothing is expected."""
    if (value := observe()) is None:
        return []
    return [Expectation(subject=subject, value=value, observe=cloudpickle.dumps(observe), remedy=remedy)]


@cache
def expect_gblend() -> Expectation:
    """Expect this gblend. It comes first in every check of a new process."""
    value = _describe_gblend()
    observe = cloudpickle.dumps(partial(_describe_gblend, {_installation(): value}))
    return Expectation(subject="gblend", value=value, observe=observe, remedy=INSTALL)


def _installation() -> tuple[str, ...]:
    """Identify the folder of gblend. Cloned machines and containers may have the same host name and path."""
    root = os.path.dirname(import_module("gblend").__file__ or "")
    boot = Path("/proc/sys/kernel/random/boot_id")
    return socket.gethostname(), root, str(os.stat(root).st_dev), boot.read_text() if boot.exists() else ""


def _describe_gblend(known: dict[tuple[str, ...], str] | None = None) -> str:
    """Return the version, and a checksum of the source, because all commits between two releases have one version."""
    if known and _installation() in known:  # These are the driver's own files.
        return known[_installation()]
    root, digest = _installation()[1], sha256()
    for folder, folders, names in os.walk(root, followlinks=True):
        folders[:] = sorted(name for name in folders if os.path.isfile(f"{folder}/{name}/__init__.py"))
        for name in sorted(name for name in names if name.endswith(".py") and name[:-3].isidentifier()):
            digest.update(Path(folder, name).read_bytes())
    return f"version {import_module('gblend').__version__} with source {digest.hexdigest()[:8]}"


def find_mismatch(expectations: Sequence[Expectation]) -> str | None:
    """Return a line about the first expectation that this node does not meet."""
    for each in expectations:
        if (each.subject, each.value) in getattr(sys.modules.get(__name__), "_met", ()):
            continue
        try:
            value = cloudpickle.loads(each.observe)()
        except Exception as error:  # The driver had none, so the node is the cause.
            return _unusable_text(each.subject, error, each.remedy)
        if value != each.value:
            return mismatch_text(each.subject, value, each.value, each.remedy)
        import_module(__name__)._met.add((each.subject, each.value))
    return None


def mismatch_text(subject: str, value: str | None, expected: str, remedy: str) -> str:
    """Return the line for a node that has found another value than the driver, or none."""
    if value is None:
        return f"{node_name()} does not find {subject}, which the driver has; {remedy}"
    return f"{node_name()} differs from the driver in {subject}: it has {value}, and the driver {expected}; {remedy}"


def _unusable_text(subject: str, error: Exception | str, remedy: str) -> str:
    return f"{node_name()} cannot use {subject} ({' '.join(str(error).split()) or type(error).__name__}); {remedy}"


def node_name() -> str:
    """Name the node of this process, for messages."""
    address = f" ({ray.util.get_node_ip_address()})" if ray.is_initialized() else ""
    return f"the node {socket.gethostname()}{address}"


class Checked:
    """An object that is made only on a node that passes the check. It can be the class of an actor."""

    def start(self, expectations: Sequence[Expectation], make: Sequence[Any]) -> str | None:
        """Return a mismatch, or make the object. ``make`` is the result of `send_later` for a function."""
        if (mismatch := find_mismatch(expectations)) is not None:
            return mismatch
        try:
            function: Any = ray.get(make[0])
        except RaySystemError as error:  # It cannot be unpickled, mostly for a missing package.
            return _unusable_text("the code of the job", error.client_exc, INSTALL)
        self.made = function()
        return None

    def call(self, method: str, *arguments: Any) -> Any:
        """Call a method of the object."""
        return getattr(self.made, method)(*arguments)


def send_later(value: object) -> list[Any]:
    """Wrap a value so that Ray does not unpickle it before it calls the function that gets it."""
    return [ray.put(value)]


def call_checked(expectations: Sequence[Expectation], function: Sequence[Any]) -> tuple[str | None, Any]:
    """Return the mismatch of this node, or else the result of a function of `send_later`."""
    mismatch = (checked := Checked()).start(expectations, function)
    return mismatch, None if mismatch else checked.made


def checked_actor(step: type, *arguments: Any, expectations: Sequence[Expectation]) -> Any:
    """Return a class for Ray Data's ``flat_map`` that checks its node, and then acts as ``step(*arguments)``."""
    make = send_later(partial(step, *arguments))

    def start(self: Any) -> None:
        self.lock = threading.Lock()  # The actor may take several calls at a time.

    def call(self: Any, row: Any) -> Iterator[Any]:
        with self.lock:
            if not hasattr(self, "step"):
                self.mismatch, self.step = call_checked(expectations, make)
        yield from _results(self.mismatch, self.step, row)

    return type(step.__name__, (), {"__init__": start, "__call__": call, "__module__": __name__})


def checked_task(step: Callable[..., Any], *, expectations: Sequence[Expectation], **arguments: Any) -> Any:
    """Return a function for Ray Data that checks its node, and then yields the results of ``step``."""
    make = send_later(partial(partial, step, **arguments))

    def call(row: Any) -> Iterator[Any]:
        yield from _results(*call_checked(expectations, make), row)

    call.__name__ = call.__qualname__ = step.__name__  # For Ray's dashboard.
    return call


def _results(mismatch: str | None, step: Any, row: Any) -> Iterator[Any]:
    if isinstance(row, dict) and MISMATCH in row:  # From the step before.
        yield row
    elif mismatch is not None:
        yield {MISMATCH: mismatch if isinstance(row, dict) else [mismatch]}  # A batch has columns.
    else:
        results = step(row)
        yield from [results] if isinstance(results, dict) else results
