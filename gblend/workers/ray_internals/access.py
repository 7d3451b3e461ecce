"""Keep other users out of a private Ray cluster, which requires its own token and listens on loopback.

Whoever can use a cluster can run code as its user. Ray 2.60 and 2.61 take both settings from the environment only, and
read it once: when Ray is imported, or first needs a token. They have no public function that reads it again, so this
adapter calls the private functions with which Ray itself changes its mode.
"""

import secrets
from collections.abc import Iterator
from contextlib import contextmanager

from gblend.process.global_state import environment_variables

LOOPBACK_ENVIRONMENT = {"RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0"}
"""Makes 127.0.0.1 the address of a node, on Linux too. `ray.init` would replace that address if it were given."""

WITHOUT_UV_HOOK = {"RAY_ENABLE_UV_RUN_RUNTIME_ENV": "0"}
"""Under ``uv run``, Ray would upload the current folder, videos included, and start each worker through uv. On one
machine, workers have the driver's files and interpreter anyway."""


def new_token_environment() -> dict[str, str]:
    """Return the environment variables of a cluster, and of its clients, that has a new random token.

    Other users cannot read the environment of a process. Ray would show a ``runtime_env`` in command lines.
    """
    return {"RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN": secrets.token_hex(32)}


@contextmanager
def private_access() -> Iterator[None]:
    """Protect the cluster that starts and ends within a ``with`` block. Afterwards, the user's settings hold again."""
    from ray._private import ray_constants

    was_multi_node, had_uv_hook = ray_constants.ENABLE_RAY_CLUSTER, ray_constants.RAY_ENABLE_UV_RUN_RUNTIME_ENV
    try:
        with environment_variables(new_token_environment()):
            ray_constants.ENABLE_RAY_CLUSTER = False  # What Ray makes of `LOOPBACK_ENVIRONMENT`.
            ray_constants.RAY_ENABLE_UV_RUN_RUNTIME_ENV = False  # And of `WITHOUT_UV_HOOK`.
            _reload_authentication()
            yield
    finally:
        ray_constants.ENABLE_RAY_CLUSTER, ray_constants.RAY_ENABLE_UV_RUN_RUNTIME_ENV = was_multi_node, had_uv_hook
        _reload_authentication()


def _reload_authentication() -> None:
    from ray._raylet import AuthenticationTokenLoader, Config  # pyright: ignore[reportAttributeAccessIssue]

    Config.initialize("")
    AuthenticationTokenLoader.instance().reset_cache()
