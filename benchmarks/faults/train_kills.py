"""Kills processes and nodes of a training at random moments, and checks that the result is the same to the last bit.

    python -m benchmarks.train_kills [--kills 12] [--seed 0] [--check]        (about a minute per kill)

A cluster of simulated nodes (`benchmarks.shared.nodes`) trains an ``online`` run on two workers, with probes, a
refitted fused head and scores. Each run has one kill (SIGKILL): of a worker, of the driver, or of a node with a worker,
in turn. A killed node is replaced. Only the kill of a driver may end the job, which is then started again.

The moment of the kill is a random checkpoint plus a delay of up to a second. All results of the run except times must
be the same as in a run without kills.
"""

import argparse
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, get_args

from benchmarks.shared.job import ROOT, environment, tail
from benchmarks.shared.nodes import Nodes, simulated_nodes
from benchmarks.shared.processes import descendants
from benchmarks.shared.table import table
from benchmarks.speed.blend_cost import write_clips
from tests.support.interrupted_runs import assert_same_run

Victim = Literal["worker", "driver", "node"]

SETTINGS = """
    --method online --epochs 3 --blend.first-epochs 2 --blend.next-epochs 1 --blend.refit-epochs 1 --workers 2
    --checkpoint-every 2 --batch-size 8 --input.frames 4 --loader-processes 1
"""

NODES = 3
"""The head node, where the driver runs, and one node for each worker."""

MOST_RERUNS = 3
JITTER_S = 1.0
DEADLINE_S = 600.0


@dataclass(frozen=True, kw_only=True, slots=True)
class Outcome:
    """Result of a run with one kill."""

    at: str
    """Position of the last checkpoint before the kill."""
    hit: bool
    """Whether the kill hit a process."""
    reruns: int
    """How often the job was started again."""
    differs: str
    """First difference from the run without kills. Empty if the runs are the same."""


def command(data: str, out: Path) -> list[str]:
    """Return the command of the training."""
    return [
        sys.executable,
        "-m",
        "gblend.jobs.train",
        "small-cpu",
        "--data",
        data,
        "--out",
        str(out),
        *SETTINGS.split(),
    ]


def newest_checkpoint(run: Path) -> int:
    """Return the i of the newest complete checkpoint, or 0."""
    return max((int(path.parent.name) for path in run.glob("state/*/whole.json")), default=0)


def last_position(run: Path) -> str:
    """Return the position of the newest complete checkpoint as text."""
    try:
        return json.loads((run / "state" / f"{newest_checkpoint(run):06d}" / "whole.json").read_text())["at"]
    except FileNotFoundError:  # The run has just deleted its checkpoints, because it is about to finish.
        return "after the last checkpoint"


def train_without_kills(data: str, out: Path, address: str) -> int:
    """Train without kills and return the i of checkpoints."""
    with out.with_suffix(".log").open("ab") as log:
        job = subprocess.Popen(command(data, out), env=environment(address), cwd=ROOT, stdout=log, stderr=log)
        most = 0
        while job.poll() is None:
            most = max(most, newest_checkpoint(out))
            time.sleep(0.01)
    if job.returncode:
        raise RuntimeError(f"the job failed: {tail(out.with_suffix('.log'))}")
    return most


def kill(victim: Victim, job: subprocess.Popen[bytes], nodes: Nodes, rng: random.Random) -> bool:
    """Kill a random process or node of a kind (SIGKILL). Return False if there is none."""
    if victim == "driver":
        job.kill()
        return True
    workers = {raylet: _workers_below(raylet.pid) for raylet in nodes.raylets()}
    busy = [(raylet, pids) for raylet, pids in workers.items() if pids]
    if not busy:
        return False
    if victim == "worker":
        os.kill(rng.choice([pid for _, pids in busy for pid in pids]), signal.SIGKILL)
        return True
    head = nodes.raylets()[0]
    other_nodes = [raylet for raylet, _ in busy if raylet != head]
    if other_nodes:
        nodes.kill(rng.choice(other_nodes))
        nodes.grow(NODES)
    return bool(other_nodes)


def _workers_below(pid: int) -> list[int]:
    return [process.pid for process in descendants(pid) if process.command.startswith("ray::RayTrainWorker")]


def run_with_kill(
    victim: Victim, data: str, reference: Path, out: Path, *, checkpoints: int, nodes: Nodes, rng: random.Random
) -> Outcome:
    """Train with one kill and compare the result with the run without kills."""
    kill_after, jitter_s = rng.randrange(1, checkpoints + 1), rng.random() * JITTER_S
    with out.with_suffix(".log").open("ab") as log:
        job_command, env = command(data, out), environment(nodes.address)
        job = subprocess.Popen(job_command, env=env, cwd=ROOT, stdout=log, stderr=log)
        while job.poll() is None and newest_checkpoint(out) < kill_after:
            time.sleep(0.01)
        time.sleep(jitter_s)
        at = last_position(out)
        hit = job.poll() is None and kill(victim, job, nodes, rng)
        status, reruns = job.wait(DEADLINE_S), 0
        while status and reruns < MOST_RERUNS:
            reruns += 1
            status = subprocess.run(
                job_command, env=env, cwd=ROOT, stdout=log, stderr=log, check=False, timeout=DEADLINE_S
            ).returncode
    if status:
        return Outcome(at=at, hit=hit, reruns=reruns, differs=tail(out.with_suffix(".log")))
    (out / "report.html").unlink()  # The report contains the directory and the time.
    try:
        assert_same_run(out, reference)
        differs = ""
    except AssertionError as error:
        differs = (str(error).splitlines() or ["unknown difference"])[0]
    return Outcome(at=at, hit=hit, reruns=reruns, differs=differs)


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--kills", type=int, default=12, help="number of runs, with one kill each")
    parser.add_argument("--seed", type=int, default=0, help="seed for the moments and the killed processes")
    parser.add_argument(
        "--check", action="store_true", help="exit with 1 if a result differs or a job ended without need"
    )
    args = parser.parse_args()
    rng, victims = random.Random(args.seed), get_args(Victim)
    folder = Path(tempfile.mkdtemp(prefix="gbk-"))
    outcomes: list[tuple[Victim, Outcome]] = []
    with simulated_nodes(NODES, temporary=folder) as nodes:
        data = write_clips(folder / "data", 60)
        reference = folder / "reference"
        checkpoints = train_without_kills(data, reference, nodes.address)
        (reference / "report.html").unlink()
        for i in range(args.kills):
            victim, out = victims[i % len(victims)], folder / f"run{i}"
            outcome = run_with_kill(victim, data, reference, out, checkpoints=checkpoints, nodes=nodes, rng=rng)
            print(f"{victim}, {outcome.at}: {outcome.differs or 'identical'}", flush=True)
            outcomes.append((victim, outcome))
    rows = [[v, o.at, "yes" if o.hit else "no", o.reruns, o.differs or "none"] for v, o in outcomes]
    print(table(["killed", "last checkpoint", "hit", "started again", "difference"], rows))
    hits = [outcome for _, outcome in outcomes if outcome.hit]
    same = sum(not outcome.differs for outcome in hits)
    ended = sum(outcome.reruns > 0 for victim, outcome in outcomes if victim != "driver")
    print(f"runs with a kill and identical results: {same} of {len(hits)}")
    print(f"jobs that ended after the kill of a worker or node: {ended}")
    if same == len(hits) and not ended:
        shutil.rmtree(folder, ignore_errors=True)
    else:
        print(f"directories and logs of all runs: {folder}")
    return int(args.check and (same < len(hits) or ended > 0 or not hits))


if __name__ == "__main__":
    sys.exit(main())
