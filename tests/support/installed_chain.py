"""Run the README's commands as a user does: outside the checkout, and without variables for Python, Ray or OpenMP.

    python -m tests.support.installed_chain FOLDER_WITH_MOTO

`make lower-bounds` and `make upper-bounds` install gblend and call this. It needs nothing but gblend's dependencies,
and the S3 server has a folder of its own, so that no test tool changes a version or brings a missing package.
"""

import json
import os
import platform
import re
import socket
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.metadata import distributions, requires
from pathlib import Path

from tests.support.media import ordinary_clip
from tests.support.paths import ROOT

SHORT = "--modalities rgb logmel --epochs 2"

CHAIN = (
    "auto videos --out auto-out",
    "predict --run auto-out/model video.mp4 --out auto.jsonl",
    "manifest folder --videos videos --out clips.parquet",
    "preprocess --manifest clips.parquet --videos videos --out data",
    "inspect data --contact-sheet sheet.png",
    f"compare small-cpu --data data --out comparison {SHORT} --methods naive gblend-online --seeds 0",
    "train small-cpu --data data --out run --epochs 2 --patience 8 --dry-run",
    "train small-cpu --data data --out run --epochs 2 --patience 8",
    "evaluate --run run --data data --split test",
    "report run --out report.html",
    "predict --run run video.mp4 --out run.jsonl",
    f"train small-cpu --data data --out two-workers {SHORT} --method equal --workers 2",
    f"tune small-cpu --data data --out search {SHORT} --num-samples 2 --final-seeds 1",
    "preprocess --manifest clips.parquet --videos videos --out s3://bucket/data --modalities rgb logmel",
    # The dataset does not fit into this cache, and so is read by byte ranges.
    f"train small-cpu --data s3://bucket/data --out s3://bucket/run {SHORT} --method equal --cache-gib 0.0001",
)

TONES_HZ = {"low": 300.0, "high": 3000.0}
"""The classes of the videos."""


def print_versions() -> None:
    """Print the versions of Python and of every package that gblend names."""
    named = {re.split(r"[^\w-]", requirement)[0] for requirement in requires("gblend") or ()}
    installed = {each.name.lower().replace("_", "-"): each.version for each in distributions()}
    versions = [f"{name} {installed[name]}" for name in sorted(named & installed.keys())]
    print(f"Python {platform.python_version()}", *versions, sep=", ", flush=True)


@contextmanager
def s3_bucket(moto: str) -> Iterator[dict[str, str]]:
    """Serve ``s3://bucket`` on loopback, and yield the environment variables that lead to it."""
    with socket.create_server(("127.0.0.1", 0)) as listening:
        endpoint = f"http://127.0.0.1:{listening.getsockname()[1]}"
        server = subprocess.Popen(
            [sys.executable, "-S", "-m", "tests.support.s3_server", str(listening.fileno())],
            cwd=ROOT,
            env={**os.environ, "PYTHONPATH": moto},
            pass_fds=[listening.fileno()],
            stderr=subprocess.DEVNULL,
        )
    try:
        urllib.request.urlopen(urllib.request.Request(f"{endpoint}/bucket", method="PUT"), timeout=300).close()
        yield {"AWS_ENDPOINT_URL": endpoint, "AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test"}
    finally:
        server.terminate()
        server.wait()


def run_chain(directory: Path, store: dict[str, str]) -> None:
    """Write a folder of videos, and run the commands on it. Exit at the first that fails."""
    for label, hz in TONES_HZ.items():
        for number in range(20):
            ordinary_clip(directory / "videos" / label / f"{number}.mp4", seconds=1.2, hz=hz + 5 * number)
    ordinary_clip(directory / "video.mp4", seconds=1.2, hz=TONES_HZ["low"])
    unset = ("PYTHON", "RAY_", "OMP_", "AWS_")
    environment = {name: value for name, value in os.environ.items() if not name.startswith(unset)} | store
    gblend = Path(sys.executable).with_name("gblend")
    for command in CHAIN:
        print(f"$ gblend {command}", flush=True)
        if subprocess.run([gblend, *command.split()], cwd=directory, env=environment, check=False).returncode:
            sys.exit(f"`gblend {command}` fails with these versions")
    auto, run = (json.loads((directory / name).read_text()) for name in ("auto.jsonl", "run.jsonl"))
    if auto.get("class") != "low" or run.get("class") not in TONES_HZ:
        sys.exit(f"a low tone was predicted as {auto} and {run}")


if __name__ == "__main__":
    print_versions()
    with tempfile.TemporaryDirectory() as scratch, s3_bucket(os.path.abspath(sys.argv[1])) as variables:
        run_chain(Path(scratch), variables)
    print("the commands work with these versions")
