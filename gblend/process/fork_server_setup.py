"""The first import of the fork server, because `multiprocessing` can call no function there."""

import atexit
import gc
import os
import sys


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

    gc.disable()
    os.register_at_fork(before=keep_imports)
    atexit.register(exit_at_once)
    # The server ignores Ctrl-C only after its imports. The driver reports it.
    sys.excepthook = lambda kind, *error: None if kind is KeyboardInterrupt else show_error(kind, *error)


if any("from multiprocessing.forkserver import main" in argument for argument in sys.orig_argv):
    _set_up()
