"""Cuts a host off, freezes it, turns it off or moves its clock, while it works for `preprocess`, `train` and `tune`.

    sudo python -m benchmarks.host_faults --check
    sudo python -m benchmarks.host_faults --check --workers 2

The three jobs share one node, so that one fault hits them all. With ``--workers 2``, it hits the first worker of a
group that trains on two nodes. A new node then joins. A frozen host thaws when all jobs have resumed, and one that is
cut off keeps the storage to the end. Every output must equal that of an undisturbed job, times aside, and no file may
change in the three minutes after the last job.

The hosts are Linux namespaces, so the script needs root, and gcc. The times in docs/clusters.md were measured once
each, on hosts that shared two busy hyperthreads of an AMD EPYC.

No clock decides which attempt may write. An owner file is also deleted when its job ends or another job takes the
directory, and the successor of a run or a shard deletes its predecessor's temporary files. A worker checks that file
before each write. If it stalls after the check, it may still finish the write: in a bucket during the whole upload, and
on a file system only just before the rename, except for the files in a run's ``state/``, which are written in place.

With the link of one of two workers cut, the run continued after 120 s. A clock that jumped ahead by five hours changed
no result.
"""

import argparse
import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import gblend as gb
from benchmarks.shared.hosts import Host, Network, find_obstacle, private_network
from benchmarks.shared.media import write_clips, write_two_classes
from benchmarks.shared.table import table
from gblend.schemas import RgbSpec
from gblend.storage.files import CLAIM, sha256_of
from gblend.storage.job_log import LOG_FILE
from gblend.storage.outputs import OWNER

FAULTS = ("cut", "freeze", "off", "clock")

QUIET_S, LIMIT_S, CLOCK_LEAD_S = 180.0, 900.0, 5 * 3600

SETTLE_S = 10.0
"""An attempt that begins sooner after a fault is still one of the disturbed host."""

ENCODER = """
import os, pathlib, time, torch

class Encoder(torch.nn.Linear):
    output_dim = 8

    def __init__(self, channels):
        super().__init__(64, 8)

    def forward(self, values):
        if self.training and os.path.exists("/tmp/slow"):
            pathlib.Path("/tmp/rank").write_text(os.environ.get("RANK", "0"))
            time.sleep(1)
        return super().forward(torch.nn.functional.adaptive_avg_pool2d(values, 8).flatten(1))
"""
"""Slows down the runs of a host that has ``/tmp/slow``, so that they are under way when all jobs are."""


@dataclass(kw_only=True)
class Job:
    """A submitted job. Its times count from the fault."""

    name: str
    fault: str
    out: Path
    client: subprocess.Popen[bytes]
    resumed_s: float | None = None
    ended_s: float | None = None
    at_end: dict[Path, int] | None = None

    def is_under_way(self) -> bool:
        """Whether it has stored some work, and is in the middle of more."""
        if self.client.poll() is not None:
            raise RuntimeError(f"{self.name} ended before the fault: {self.out.with_suffix('.log').read_text()}")
        if self.name == "preprocess":
            return any(self.out.glob("*/*/done.json")) and any(self.out.glob("*/*/.tmp-*"))
        history = self.out / ("trials/0000/run" if self.name == "tune" else "") / "history.jsonl"
        return history.exists() and len(history.read_bytes().splitlines()) >= 2

    def owners(self) -> set[Path]:
        """Return a file for each attempt that may write now."""
        return {*self.out.glob(f"{CLAIM}*{OWNER}*")}

    def file_times(self) -> dict[Path, int]:
        """Return when each file and folder of the output was last changed."""
        return {path: path.stat().st_mtime_ns for path in self.out.rglob("*")}

    def results(self) -> dict[str, object]:
        """Return all files by name, with the contents of a dataset, of weights, and of histories without times."""

        def contents(path: Path) -> object:
            if path.name in ("history.jsonl", "weights.jsonl", "reached.json"):
                texts = path.read_text().splitlines() if path.suffix == ".jsonl" else [path.read_text()]
                return [json.loads(text, object_hook=_without_times) for text in texts]
            return sha256_of(str(path)) if self.name == "preprocess" or path.suffix == ".pt" else None

        files = (path for path in self.out.rglob("*") if path.is_file() and path.name != LOG_FILE)
        return {str(path.relative_to(self.out)): contents(path) for path in files}


def _without_times(values: dict[str, object]) -> dict[str, object]:
    return {name: value for name, value in values.items() if "seconds" not in name}


def write_inputs(shared: Path, *, workers: int) -> dict[str, str]:
    """Write what the jobs read, and return their commands."""
    (shared / "slowed.py").write_text(ENCODER)
    source = Path(__file__).with_name("moved_clock.c")
    subprocess.run(["gcc", "-shared", "-fPIC", source, "-o", shared / "clock.so"], check=True)
    write_two_classes(shared / "videos")
    clips, rgb = gb.Manifest.from_folder(shared / "videos"), RgbSpec(fps=8, short_side_px=32)
    gb.preprocess(clips, out=shared / "data", modalities=["rgb", "logmel"], rgb=rgb)
    model = f"demo --data {shared}/data --input.frames 2 --model.encoders.logmel slowed:Encoder --batch-size 4"
    train = f"train {model} --epochs 12 --method online --blend.first-epochs 1 --blend.next-epochs 4"
    if workers > 1:
        return {"train": f"{train} --workers {workers}"}
    for label in "ab":
        write_clips(shared / "large/train" / label, clips=12, distinct=2, seconds=2.0)
    gb.Manifest.from_folder(shared / "large", val=0.0).save(shared / "large.parquet")
    search = "--space schedules --num-samples 2 --scheduler none --max-concurrent 1 --final-seeds 1"
    return {
        "train": train,
        "tune": f"tune {model} --epochs 8 {search}",
        "preprocess": f"preprocess --manifest {shared}/large.parquet --videos {shared}/large --clips-per-shard 3",
    }


def wait_until(is_reached: Callable[[], bool]) -> None:
    deadline_s = time.monotonic() + LIMIT_S
    while not is_reached():
        if time.monotonic() > deadline_s:
            raise TimeoutError(f"a job hangs for {LIMIT_S:.0f} s")
        time.sleep(0.1)


def add_node(network: Network, *, cpus: int) -> Host:
    shared = network.shared
    host = network.boot(f"node{len(network.hosts)}", PYTHONPATH=str(shared), LD_PRELOAD=f"{shared}/clock.so")
    (host.tmp / "clock").write_bytes(bytes(8))
    network.start_ray(host, cpus=cpus)
    return host


def move_clock(host: Host) -> None:
    with (host.tmp / "clock").open("r+b") as file:
        file.write(CLOCK_LEAD_S.to_bytes(8, sys.byteorder))
    now_s = float(subprocess.check_output(host.command("date", "+%s"), env=host.environment))
    assert now_s - time.time() > CLOCK_LEAD_S / 2


def run_jobs(network: Network, nodes: list[Host], commands: dict[str, str], fault: str) -> list[Job]:
    """Run all jobs with a fault, or with ``none``. A node that is lost is replaced in ``nodes``."""
    jobs, victim = list[Job](), nodes[0]
    for node in nodes if fault != "none" else ():
        (node.tmp / "slow").touch()
    for name, command in commands.items():
        if name == "preprocess" and fault != "none":  # It is short, and would take all free CPUs.
            wait_until(lambda: all(job.is_under_way() for job in jobs))
        out = network.shared / f"{name}-{fault}"
        client = network.submit(f"gblend {command} --out {out}", log=out.with_suffix(".log"))
        jobs.append(Job(name=name, fault=fault, out=out, client=client))
    if fault != "none":
        wait_until(lambda: all(job.is_under_way() for job in jobs))
        victim = next(node for node in nodes if (node.tmp / "rank").read_text() != "1")
        {"cut": Host.cut_link, "freeze": Host.freeze, "off": Host.power_off, "clock": move_clock}[fault](victim)
    began_s, is_lost, is_frozen = time.monotonic(), fault not in ("none", "clock"), fault == "freeze"
    if is_lost:
        nodes[nodes.index(victim)] = add_node(network, cpus=len(commands))
        time.sleep(max(0.0, began_s + SETTLE_S - time.monotonic()))
    for node in nodes:
        (node.tmp / "slow").unlink(missing_ok=True)
    former = {owner for job in jobs for owner in job.owners()}

    def have_ended() -> bool:
        nonlocal is_frozen
        for job in jobs:
            if is_lost and job.resumed_s is None and job.owners() - former:
                job.resumed_s = time.monotonic() - began_s
            if job.ended_s is None and job.client.poll() is not None:
                job.ended_s, job.at_end = time.monotonic() - began_s, job.file_times()
        if is_frozen and all(job.resumed_s or job.ended_s for job in jobs):
            victim.thaw()
            is_frozen = False
        return all(job.ended_s for job in jobs)

    wait_until(have_ended)
    print(f"{fault}: exit statuses {[job.client.returncode for job in jobs]}", file=sys.stderr)
    return jobs


def judge(job: Job, undisturbed: Job) -> str:
    if job.client.returncode:
        return f"exit status {job.client.returncode}"
    if job.file_times() != job.at_end:
        return "changed after its end"
    ours, theirs = job.results(), undisturbed.results()
    other = sorted(name for name in ours.keys() | theirs.keys() if ours.get(name, ...) != theirs.get(name, ...))
    return f"{len(other)} files differ, such as {other[0]}" if other else "equal"


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.host_faults", description=(__doc__ or "").partition("\n")[0]
    )
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=FAULTS)
    parser.add_argument("--workers", type=int, choices=(1, 2), default=1, help="2: only train, on two nodes")
    parser.add_argument("--keep", type=Path, help="a new directory in which outputs and logs stay")
    parser.add_argument("--check", action="store_true", help="exit with 1 unless all outputs are equal")
    args = parser.parse_args()
    if obstacle := find_obstacle():
        sys.exit(obstacle)
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as scratch,
        private_network(Path(args.keep or scratch).resolve()) as network,
    ):
        commands = write_inputs(network.shared, workers=args.workers)
        network.start_ray(network.boot("head", PYTHONPATH=str(network.shared)), cpus=0)
        nodes = [add_node(network, cpus=len(commands)) for _ in range(args.workers)]
        jobs = [job for fault in ("none", *args.faults) for job in run_jobs(network, nodes, commands, fault)]
        time.sleep(QUIET_S)
        undisturbed = {job.name: job for job in jobs if job.fault == "none"}
        rows = [
            [
                job.name,
                job.fault,
                round(job.resumed_s or 0) or "-",
                round(job.ended_s or 0),
                judge(job, undisturbed[job.name]),
            ]
            for job in sorted(jobs, key=lambda job: job.name)
        ]
    print(table(["job", "fault", "resumed after s", "ended after s", "output"], rows))
    sys.exit(args.check and any(row[-1] != "equal" for row in rows))


if __name__ == "__main__":
    main()
