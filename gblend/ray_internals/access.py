"""Keep other users out of a private Ray cluster, which requires its own token and listens on loopback.

Whoever can use a cluster can run code as its user. Ray takes both settings from the environment only, and reads it
once: when Ray is imported, or first needs a token. It has no public function that reads it again, so this adapter calls
the private functions with which Ray itself changes its mode. If they are gone or have no effect, no cluster starts.
"""

import secrets
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from importlib import import_module

from gblend.errors import ClusterError
from gblend.process.global_state import environment_variables
from gblend.ray_internals.names import find, installed_ray, require
from gblend.supported import RAY_REMEDY

LOOPBACK_ENVIRONMENT = {"RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0"}
"""Makes 127.0.0.1 the address of a node, on Linux too. `ray.init` would replace that address if it were given."""

WITHOUT_UV_HOOK = {"RAY_ENABLE_UV_RUN_RUNTIME_ENV": "0"}
"""Under ``uv run``, Ray would upload the current folder, videos included, and start each worker through uv. On one
machine, workers have the driver's files and interpreter anyway."""

MULTI_NODE = "ray._private.ray_constants:ENABLE_RAY_CLUSTER"
"""What Ray makes of `LOOPBACK_ENVIRONMENT` when it is imported."""

UV_HOOK = "ray._private.ray_constants:RAY_ENABLE_UV_RUN_RUNTIME_ENV"
"""The same for `WITHOUT_UV_HOOK`."""


def new_token_environment() -> dict[str, str]:
    """Return the environment variables of a cluster, and of its clients, that has a new random token.

    Other users cannot read the environment of a process. Ray would show a ``runtime_env`` in command lines.
    """
    return {"RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN": secrets.token_hex(32)}


@contextmanager
def private_access() -> Iterator[None]:
    """Protect the cluster that starts and ends within a ``with`` block. Afterwards, the user's settings hold again.

    Raise `ClusterError` if the installed Ray cannot be made to protect it.
    """
    require(MULTI_NODE, needed_for="a private cluster that listens on loopback only")
    with _new_token(), ExitStack() as stack:
        stack.enter_context(_turned_off(MULTI_NODE))
        if find(UV_HOOK) is not None:
            stack.enter_context(_turned_off(UV_HOOK))
        yield


@contextmanager
def _turned_off(constant: str) -> Iterator[None]:
    module_name, _, name = constant.partition(":")
    module = import_module(module_name)
    before = getattr(module, name)
    setattr(module, name, False)
    try:
        yield
    finally:
        setattr(module, name, before)


@contextmanager
def _new_token() -> Iterator[None]:
    needed = partial(require, needed_for="the token of a private cluster")
    read_mode = needed("ray._raylet:Config.initialize")
    loader = needed("ray._raylet:AuthenticationTokenLoader.instance")()
    forget_token = needed("ray._raylet:AuthenticationTokenLoader.reset_cache")
    get_token = needed("ray._raylet:AuthenticationTokenLoader.get_raw_token")
    requires_token = needed("ray._private.authentication.authentication_utils:is_token_auth_enabled")

    def reload() -> None:
        read_mode("")
        forget_token(loader)

    variables = new_token_environment()
    try:
        with environment_variables(variables):
            reload()
            if not requires_token() or get_token(loader) != variables["RAY_AUTH_TOKEN"]:
                raise ClusterError(f"{installed_ray()} would start a private cluster without its token; {RAY_REMEDY}")
            yield
    finally:
        reload()
