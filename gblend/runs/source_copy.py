"""A copy of the source run (``init``) in the directory of unfinished work, which can then resume without the source.

A checkpoint has the parameters, but not what a run is built from: the architecture of pre-trained encoders, which of
them are loaded, the standardization, and the fused head from which a refit starts.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager

from gblend.runs.finished_runs import begun_runs
from gblend.runs.identity.leaks import seen_by
from gblend.runs.identity.seen_clips import write_seen
from gblend.runs.identity.starting_weights import ORIGIN_FILE, SOURCE_COPY
from gblend.runs.trained_network import load_source, stored_inputs
from gblend.schemas.run import (
    CHECKPOINT_FILE,
    CONFIG_FILE,
    DATA_FILE,
    HISTORY_FILE,
    INPUTS_FILE,
    REFIT_FILE,
    RESULT_FILE,
    SEEN_FILE,
    STATE_DIRECTORY,
)
from gblend.storage.documents import write_json
from gblend.storage.files import Store, delete, exists
from gblend.storage.own_files import delete_own

COPIED = (CONFIG_FILE, DATA_FILE, HISTORY_FILE, CHECKPOINT_FILE, REFIT_FILE, RESULT_FILE)
"""The files that are copied.
The last one marks a complete copy."""


def find_source_copy(out: str) -> str:
    """Return the directory of the copy; empty if there is none."""
    return f"{out}/{SOURCE_COPY}" if exists(f"{out}/{SOURCE_COPY}/{RESULT_FILE}") else ""


@contextmanager
def keeping_source(source: str, *, out: str, data: str) -> Iterator[None]:
    """Keep a copy of a source, if one is named, until the block has ended and no run in ``out`` is unfinished."""
    copy = f"{out}/{SOURCE_COPY}"
    if source and source != copy:
        delete(f"{copy}/{RESULT_FILE}")
        write_json(f"{copy}/{ORIGIN_FILE}", source)
        write_json(f"{copy}/{INPUTS_FILE}", (stored_inputs(source) or load_source(source).inputs).to_json())
        write_seen(f"{copy}/{SEEN_FILE}", seen_by(source, data=data))
        for name in COPIED:
            if (contents := Store(source).read(name)) is not None:
                Store(copy).write(name, contents)
    yield
    if exists(f"{copy}/{ORIGIN_FILE}") and not begun_runs(out):
        delete(f"{copy}/{RESULT_FILE}")
        delete_own(copy, "|".join(map(re.escape, (*COPIED, ORIGIN_FILE, INPUTS_FILE, SEEN_FILE))))
        delete_own(f"{out}/{STATE_DIRECTORY}", "")  # Only if it is empty.
