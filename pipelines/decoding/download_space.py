"""Keeps the downloads of all processes of a machine within the free space of its disk.

A download first gets its final size as a sparse file. So every process sees how much the others will still write,
without a lock or a server. One that finds too little free space gives its size back and waits for the others to end.
"""

import glob
import os
import random
import shutil
import time
from collections.abc import Callable
from contextlib import suppress
from typing import BinaryIO

from gblend.errors import StoreError
from gblend.process.durations import bytes_text
from gblend.storage.scratch import PROCESS_PREFIX, clean_up, process_scratch

DOWNLOAD_PREFIX = "download-"
"""Start of the name of a download's directory in `process_scratch`."""

SPARE_FRACTION = 0.1
"""Fraction of the space that several downloads leave free together, for the shards that are being written."""

WAIT_S = 1.0
"""Longest pause between two looks at the disk. Its length is random, so that two waiting downloads take turns."""

HINT = "free some space or set TMPDIR to a larger disk, and run again"


class NoSpaceError(StoreError):
    """The disk for temporary files cannot hold a download. No clip is the cause, so the job stops."""


def reserve(file: BinaryIO, size: int, *, on_wait: Callable[[], object] | None) -> None:
    """Give an empty file the size of its download, as soon as the disk has space for it and for those in flight.

    ``on_wait`` is called before every pause. None does not wait. It is a `NoSpaceError` if no wait would help.
    """
    root = os.path.dirname(process_scratch())
    while True:
        clean_up(PROCESS_PREFIX, root)  # Downloads of killed workers.
        file.truncate(size)
        promised, written = _other_downloads(root, file.name)
        space_bytes = shutil.disk_usage(root).free + written
        if size <= space_bytes and (
            not promised or on_wait is None or size + promised <= space_bytes * (1 - SPARE_FRACTION)
        ):
            return
        file.truncate(0)
        if not promised or on_wait is None:
            raise NoSpaceError(
                f"there is no space left in TMPDIR ({root}) for a download of {bytes_text(size)}, only "
                f"{bytes_text(space_bytes)}; {HINT}: what is finished is kept"
            )
        on_wait()
        time.sleep(random.SystemRandom().uniform(0, WAIT_S))


def _other_downloads(root: str, own: str) -> tuple[int, int]:
    """Return the final size of the other downloads on this machine, and how much of it is on the disk."""
    promised = written = 0
    for path in glob.glob(os.path.join(glob.escape(root), f"{PROCESS_PREFIX}*", f"{DOWNLOAD_PREFIX}*", "*")):
        if path != own:
            with suppress(FileNotFoundError):  # It has just been deleted.
                status = os.stat(path)
                promised += status.st_size
                written += min(status.st_size, 512 * getattr(status, "st_blocks", status.st_size))
    return promised, written
