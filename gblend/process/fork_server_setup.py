"""The first import of the fork server, because `multiprocessing` can call no function there."""

import atexit
import gc
import json
import os
import sys

from gblend.process.global_state import set_variables

USER_VARIABLES = "GBLEND_USER_VARIABLES"
"""Environment variable with the user's values, as JSON, of the variables that only the start of the server needs."""


def _set_up() -> None:
    server, show_error = os.getpid(), sys.excepthook

    def keep_imports() -> None:
        """A child that searched the server's objects for cycles would also copy their memory."""
        if os.getpid() == server:
            gc.freeze()
            gc.enable()

    def exit_at_once() -> None:
        """The server holds the command's standard output, so a pipe would wait while it unloads PyTorch."""
        if os.getpid() == server:
            os._exit(0)

    set_variables(json.loads(os.environ.pop(USER_VARIABLES)))
    gc.disable()
    os.register_at_fork(before=keep_imports)
    atexit.register(exit_at_once)
    # The server ignores Ctrl-C only after its imports. The driver reports it.
    sys.excepthook = lambda kind, *error: None if kind is KeyboardInterrupt else show_error(kind, *error)


if USER_VARIABLES in os.environ and any(
    "from multiprocessing.forkserver import main" in argument for argument in sys.orig_argv
):
    _set_up()
