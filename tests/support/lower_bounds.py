"""Run the README's chain with every dependency at its lower bound. `make lower-bounds` installs them and calls this.

It needs nothing but gblend's own dependencies, so that no test tool pulls in a newer version or a missing package.
"""

import json
import re
import subprocess
import sys
import tempfile
import tomllib
from importlib.metadata import version
from pathlib import Path

from tests.support.media import ordinary_clip
from tests.support.paths import ROOT

CHAIN = (
    "manifest folder --videos videos --out clips.parquet",
    "preprocess --manifest clips.parquet --videos videos --out data",
    "inspect data --contact-sheet sheet.png",
    "train small-cpu --data data --out run --epochs 2 --patience 8",
    "evaluate --run run --data data --split test",
    "report run --out report.html",
    "predict --run run video.mp4 --out prediction.jsonl",
)

TONES_HZ = {"low": 300.0, "high": 3000.0}
"""The classes of the videos."""


def require_lower_bounds() -> None:
    """Exit unless the installed versions are the bounds. A resolver takes a higher one if the bounds conflict."""
    higher = []
    for requirement in tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]:
        match = re.match(r"([\w-]+).*?>=([\d.]+)", requirement)
        if match is None:
            sys.exit(f"{requirement} has no lower bound; give it one in pyproject.toml")
        name, bound = match.groups()
        print(f"{name} {version(name)}", flush=True)
        if not f"{version(name)}.".startswith(f"{bound}."):
            higher.append(f"{name} is {version(name)}, not {bound}")
    if higher:
        sys.exit(f"{'; '.join(higher)}: raise the bound in pyproject.toml to a version that can be installed")


def run_chain(directory: Path) -> None:
    """Write a folder of videos, and run the commands on it. Exit at the first that fails."""
    for label, hz in TONES_HZ.items():
        for number in range(20):
            ordinary_clip(directory / "videos" / label / f"{number}.mp4", seconds=1.2, hz=hz + 5 * number)
    ordinary_clip(directory / "video.mp4", seconds=1.2, hz=TONES_HZ["low"])
    for command in CHAIN:
        print(f"$ gblend {command}", flush=True)
        if subprocess.run([sys.executable, "-m", "gblend", *command.split()], cwd=directory, check=False).returncode:
            sys.exit(f"`gblend {command}` fails at the lower bounds")
    prediction = json.loads((directory / "prediction.jsonl").read_text())
    if prediction.get("class") not in TONES_HZ:
        sys.exit(f"the prediction has no class: {prediction}")


if __name__ == "__main__":
    require_lower_bounds()
    with tempfile.TemporaryDirectory() as scratch:
        run_chain(Path(scratch))
    print("the chain works at the lower bounds")
