"""Steps that several kinds of `gblend demo` share."""

import logging
import shlex
import time
from collections.abc import Iterator
from contextlib import contextmanager

from gblend.jobs.terminal import echo
from gblend.process.logs import muted
from gblend.storage.documents import write_json


@contextmanager
def stage(number: int, title: str, *, steps: int) -> Iterator[None]:
    """Print the title of a step, and how long it took."""
    echo(f"== {number}/{steps} {title}")
    started_s = time.monotonic()
    yield
    echo(f"   {time.monotonic() - started_s:.0f} s")


def generate_keypad(root: str, *, seed: int, steps: int) -> None:
    """Write the keypad videos, their manifest and the settings of the jobs, as the first of ``steps`` steps."""
    # Not at the top, because they import OpenCV and PyTorch, which `--help` must not wait for.
    from gblend.api.manifest import Manifest
    from gblend.demo import keypad, keypad_jobs

    title = f"generating {sum(keypad.CLIPS.values()):,} videos: a digit in the frames, and its tone in noisy audio"
    with stage(1, title, steps=steps):
        keypad.write_videos(f"{root}/videos", seed=seed, replaces=False)
        with muted("gblend.api.manifest", below=logging.WARNING):
            Manifest.from_dataset("folder", videos=f"{root}/videos", out=f"{root}/clips.parquet")
        write_json(f"{root}/{keypad_jobs.SETTINGS_FILE}", keypad_jobs.SETTINGS)
        echo(f"$ OUT={shlex.quote(root)}")
