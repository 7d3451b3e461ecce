"""Kills processes of a job and checks the dataset that it writes, for `benchmarks.faults.chaos` and the tests.

The moment of a kill is a share of the bytes that a run without kills writes, plus a random delay of up to the time of a
clip. It does not depend on time, because Ray takes longer to start than these shards take to write, and a kill before
the work begins would test nothing.

After the kills, and further runs if they are needed, all files must have the same bytes as without kills. Shards that
were finished before must be untouched. No process and no temporary file may remain that the next job does not remove.
"""

import os
import random
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, get_args

from benchmarks.shared.job import (
    ROOT,
    bytes_below,
    checksums,
    environment,
    finished_files,
    make_manifest,
    preprocess_command,
    tail,
)
from benchmarks.shared.media import write_clips
from benchmarks.shared.nodes import Nodes
from benchmarks.shared.processes import Process, adopted_orphans, descendants, orphans
from gblend.storage.scratch import _is_unowned, _lock_abandoned, make_scratch
from gblend.workers.session import SCRATCH_PREFIX

Kind = Literal["worker", "driver", "node", "decoder"]
KINDS: tuple[Kind, ...] = get_args(Kind)

CLIPS_PER_SHARD = 4
FEATURES = ("--rgb.short-side-px", "192", "--flow.preset", "medium")
"""Enlarged frames and slow optical flow, so that small files need seconds of work."""

MOST_RERUNS = 3

GRACE_S = 20.0
"""Time limit for the processes of a killed run to end. On an idle machine, they need about a second."""

JITTER_S = 0.3
"""Longest random delay of a kill, about the time of a clip. Files only grow at the end of a clip, and kills should
also happen between."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Reference:
    """A job, and the dataset that it writes without kills."""

    folder: Path
    """Scratch directory."""
    command: Callable[[Path], list[str]]
    """Returns the command line for a dataset directory."""
    extends: Path | None
    """The dataset to which the job adds something. None if it writes a new one."""
    checksums: dict[str, str]
    """SHA-256 of every file of the dataset by relative path."""
    bytes: int
    """Size of what the job writes."""
    shards: int
    """Number of shards."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Strike:
    """A planned kill."""

    kind: Kind
    """Kind of process to kill."""
    moment: float
    """Moment of the kill, as a share of the work in [0, 1)."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Outcome:
    """Result of a run with kills."""

    hit: bool
    """Whether every kill found a process."""
    reruns: int
    """Number of further runs until the dataset was complete."""
    kept: int
    """Number of shards that were finished before the last kill."""
    untouched: bool
    """Whether the files of these shards are still the same, by inode and modification time."""
    identical: bool
    """Whether the dataset has the same files with the same bytes as the reference."""
    leftovers: tuple[str, ...]
    """Unfinished files, processes that still run, and scratch directories without an owner."""
    agents: tuple[Process, ...]
    """Ray agents that still search for their cluster. They exit after a minute."""
    error: str
    """Last line of the log if the job exited with an error."""

    @property
    def recovered(self) -> bool:
        """Whether the job finished without being run again."""
        return self.reruns == 0

    @property
    def good(self) -> bool:
        """Whether the run passes all checks."""
        return self.identical and self.untouched and not self.leftovers


def is_abandoned(path: str) -> bool:
    """Whether the processes that used a scratch directory have ended."""
    lock = _lock_abandoned(path)
    if lock is not None:
        os.close(lock)
    return lock is not None or _is_unowned(path)


def make_reference(folder: Path, *, clips: int, seconds: float = 1.0, features: Sequence[str] = FEATURES) -> Reference:
    """Make videos and preprocess them without kills."""
    videos = folder / "videos"
    names = write_clips(videos, clips=clips, distinct=min(clips, 8), seconds=seconds, height=48, width=64, fps=25)
    manifest = make_manifest(names, videos=videos, out=folder / "clips.parquet")

    def command(out: Path) -> list[str]:
        return preprocess_command(manifest, videos, out, *features, clips_per_shard=CLIPS_PER_SHARD)

    out, log = folder / "reference", folder / "reference.log"
    with log.open("wb") as output:
        result = subprocess.run(command(out), env=environment(), cwd=ROOT, stdout=output, stderr=output, check=False)
    if result.returncode:
        raise RuntimeError(f"the reference run failed: {tail(log)}")
    return describe_job(command, out, folder=folder)


def describe_job(
    command: Callable[[Path], list[str]], out: Path, *, folder: Path, extends: Path | None = None
) -> Reference:
    """Describe a job whose dataset without kills is in ``out``. The other arguments are fields of `Reference`."""
    return Reference(
        folder=folder,
        command=command,
        extends=extends,
        checksums=checksums(out),
        bytes=bytes_below(out) - (0 if extends is None else bytes_below(extends)),
        shards=len(list(out.glob("*/*/done.json"))),
    )


def wait_for_bytes(job: subprocess.Popen[bytes], out: Path, least: float) -> None:
    """Wait until the dataset has ``least`` bytes and the job has started a shard, or has ended."""
    while job.poll() is None and not (any(out.glob("*/*")) and bytes_below(out) >= least):
        time.sleep(0.02)


def run_with_kills(
    reference: Reference, strikes: Sequence[Strike], *, rng: random.Random, nodes: Nodes | None = None
) -> Outcome:
    """Run the job with kills, repeat it until it succeeds, and check the result.

    If the driver is killed, the next run gets the remaining kills.
    """
    name = f"{'-'.join(strike.kind for strike in strikes)}-{rng.randrange(10**9)}"
    out, log = reference.folder / name, reference.folder / f"{name}.log"
    if reference.extends is not None:
        shutil.copytree(reference.extends, out)
    old_files, old_bytes = finished_files(out), bytes_below(out)
    temporary = temporary_files(reference)
    env = {**environment(nodes.address if nodes is not None else None), "TMPDIR": str(temporary)}
    before = {process.pid for process in descendants(os.getpid())}
    kept: dict[str, tuple[int, int]] = {}
    remaining: list[Process] = []
    abandoned: list[Path] = []
    waiting, hit, error, runs, status = list(strikes), True, "", 0, 1
    with adopted_orphans():
        while status and runs <= MOST_RERUNS:
            runs += 1
            with log.open("ab") as output:
                job = subprocess.Popen(
                    reference.command(out), env=env, cwd=ROOT, stdout=output, stderr=output, start_new_session=True
                )
                while waiting and job.poll() is None:
                    strike = waiting.pop(0)
                    wait_for_bytes(job, out, old_bytes + strike.moment * reference.bytes)
                    time.sleep(rng.random() * JITTER_S)
                    running = job.poll() is None
                    kept = finished_files(out, since=old_files) if running else kept
                    hit = running and kill(strike.kind, job, nodes, rng) and hit
                    if strike.kind == "driver":
                        break
                status = job.wait()
            error = error or (tail(log) if status > 0 else "")
            # Processes of a killed run must end before the next run starts. Only Ray's agents may take longer.
            remaining += orphans(before, grace_s=GRACE_S, except_kind="ray service")
            if status:  # Other jobs on this machine may leave new ones at any time.
                abandoned += [path for path in Path("/tmp").glob(f"{SCRATCH_PREFIX}*") if is_abandoned(str(path))]
        agents = orphans(before, grace_s=0.0)
    leftovers = [f"process {process.command[:60]}" for process in remaining]
    leftovers += [f"file {path.name}" for path in out.rglob(".*")]
    # The next process that makes a scratch directory removes abandoned ones.
    leftovers += [f"temporary {path.name}" for path in sorted(temporary.iterdir()) if not is_abandoned(str(path))]
    for path in temporary.iterdir():
        shutil.rmtree(path)
    # The next job that starts a cluster removes them. Without work, the runs above started none.
    make_scratch(SCRATCH_PREFIX, root="/tmp").remove()
    leftovers += [f"scratch {path}" for path in abandoned if path.exists()]
    after = finished_files(out)
    return Outcome(
        hit=hit and not waiting,
        reruns=runs - 1,
        kept=sum(name.endswith("/done.json") for name in kept),
        untouched=all(after.get(name) == identity for name, identity in kept.items()),
        identical=status == 0 and checksums(out) == reference.checksums,
        leftovers=tuple(leftovers),
        agents=tuple(agents),
        error=error,
    )


def temporary_files(reference: Reference) -> Path:
    """Return TMPDIR of the job and of simulated nodes."""
    temporary = reference.folder / "tmp"
    temporary.mkdir(exist_ok=True)
    return temporary


def kill(kind: Kind, job: subprocess.Popen[bytes], nodes: Nodes | None, rng: random.Random) -> bool:
    """Kill a random process of a kind (SIGKILL). Return False if the job ends before there is one."""
    if kind == "driver":
        job.kill()
        return True
    if kind == "node":
        assert nodes is not None, "killing a node needs a cluster of simulated nodes"
        alive = nodes.raylets()[1:]
        if alive:
            nodes.kill(rng.choice(alive))
        return bool(alive)
    while not (processes := victims(kind, job.pid if nodes is None else nodes.cluster_pid)):
        if job.poll() is not None:
            return False
        time.sleep(0.02)
    with suppress(ProcessLookupError):
        os.kill(rng.choice(processes).pid, signal.SIGKILL)
    return True


def victims(kind: Kind, root: int) -> list[Process]:
    """Return the workers that are writing a shard, or the running decoders."""
    # Ray Data names its tasks after the function, such as "ray::Map(write_shard)".
    return [p for p in descendants(root) if p.kind == kind and (kind == "decoder" or "Map(" in p.command)]
