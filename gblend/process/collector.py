"""The garbage collector of processes that gblend owns. The library leaves that of its caller alone.

Importing PyTorch makes a million objects that live as long as the process. With Python's defaults, searching them for
cycles takes a third of the time of a short command.
"""

import atexit
import gc
import sys

THRESHOLDS = (700, 10, 500)
"""Only full collections become rare. Young cycles, which may hold the tensors of a step, are freed as early as ever."""


def collect_rarely() -> None:
    """Let this process look for cycles less often, and not at all when it exits."""
    gc.set_threshold(*THRESHOLDS)
    atexit.register(_skip_last_collection)


def _skip_last_collection() -> None:
    # Python clears the globals of modules that are still alive, which flushes the files that custom code left open.
    modules: list[object] = [*sys.modules.values()]
    modules.append(modules)
    gc.freeze()
