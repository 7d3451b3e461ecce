"""Let 0.11.0 write what `test_repeated_windows.py` continues: ``python -m tests.releases.add_repeated_windows``.

Its epochs have four passes, all with the same windows. The last run of the comparison is killed within the third.
"""

import shlex
import signal
import subprocess
import sys

from gblend.config.settings import to_flags
from tests.releases.add_release import PROGRAM, new_archive
from tests.releases.archives import HERE
from tests.support.recorded_steps import TINY, single_labels, write_timed_clips

ARCHIVE = HERE / "guide_work/repeated_windows.tar.xz"

STEPS = 12
"""Of an epoch. A pass over the 12 clips that are not held out has three."""

KILLED_AFTER = 8

FLAGS = f"small-cpu --data data {shlex.join(to_flags(TINY))} --min-epoch-steps {STEPS} --blend.refit-epochs 0"
COMPARE = f"compare {FLAGS} --methods uni:rgb equal --seeds 0 --in-process --checkpoint-every 1 --out comparison"
TUNE = f"tune {FLAGS} --space schedules --num-samples 1 --final-seeds 1 --out search"

KILLED_JOB = f"""
import itertools, os, signal, sys
from torch.optim.optimizer import register_optimizer_step_post_hook
from gblend.jobs.cli import main

updates = itertools.count(1)
last = {TINY["epochs"] * STEPS + KILLED_AFTER}
register_optimizer_step_post_hook(lambda *_: next(updates) == last and os.kill(os.getpid(), signal.SIGKILL))
main(sys.argv[1:])
"""


def add_repeated_windows():
    with new_archive("cd95102", ARCHIVE) as options:
        write_timed_clips(options["cwd"] / "data", single_labels(15))
        killed = subprocess.run([sys.executable, "-c", KILLED_JOB, *COMPARE.split()], check=False, **options)
        assert killed.returncode == -signal.SIGKILL
        subprocess.run([*PROGRAM, *TUNE.split()], check=True, **options)


if __name__ == "__main__":
    add_repeated_windows()
