"""The garbage collector of processes that gblend owns. The library leaves that of its caller alone.

Importing PyTorch makes a million objects that live as long as the process. With Python's defaults, searching them for
cycles takes a third of the time of a short command.
"""

import gc

THRESHOLDS = (700, 10, 500)
"""Only full collections become rare. Young cycles, which may hold the tensors of a step, are freed as early as ever."""


def collect_rarely() -> None:
    """Let this process look for cycles less often. The collection at its exit stays: it closes users' files."""
    gc.set_threshold(*THRESHOLDS)
