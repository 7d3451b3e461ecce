"""Let a released commit write what `test_releases.py` checks: ``python -m tests.releases.add_release COMMIT``.

The archive COMMIT.tar.xz has synthetic videos, their dataset, a finished run, the same run killed on its way, the
commands that made them, and the release's names and flags. Further arguments are flags of `preprocess`, which choose
the format. The release before it moves into the solid archive (`archives.py`). Never make an archive again.

Releases before 0.3.0 start Ray without a token and on all interfaces, so run them in a namespace without a network.
"""

import json
import os
import signal
import subprocess
import sys
import tarfile
import tempfile
import time
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

from gblend.workers.session import offline_head_environment
from tests.releases.archives import HERE, archived_releases, move_to_older, separate_archives
from tests.support.paths import ROOT
from tests.support.tone_videos import write_videos

PROGRAM = (sys.executable, "-m", "jobs.cli")
MANIFEST = "manifest folder --videos videos --out clips.parquet"
PREPROCESS = "preprocess --manifest clips.parquet --videos videos --out data --rgb.short-side-px 32 --clips-per-shard 6"
TRAIN = (
    "train small-cpu --data data --method equal --workers 1 --epochs 12 --batch-size 4 --modalities rgb flow logmel "
    "--input.frames 2 --input.crop-px 16 --input.scale-px 16 --input.mel-frames 8 --model.visual-layers 1 "
    "--model.audio-layers 1 --model.visual-width 4 --model.audio-width 4 --model.visual-grid 1 --model.fused-hidden 16 "
    "--optim.learning-rate 0.03 --blend.refit-epochs 0"
)
STOP_AFTER_EPOCHS = 7


def kill_when(job, is_due):
    while not is_due():
        assert job.poll() is None, "the job has ended before it could be killed"
        processes = [job, *psutil.Process(job.pid).children(recursive=True)]
        time.sleep(0.01)
    for process in processes:
        with suppress(ProcessLookupError):
            os.kill(process.pid, signal.SIGKILL)
    job.wait()


def kill_on_its_way(job, run, *, epochs=STOP_AFTER_EPOCHS):
    history = run / "history.jsonl"
    kill_when(job, lambda: history.exists() and len(history.read_text().splitlines()) > epochs)
    assert not (run / "result.json").exists(), "the run has finished before it was killed"


def portable(entry):
    """Leave out pages, which are written again, and what names this machine."""
    is_left_out = Path(entry.name).name.startswith(
        (".gblend-job", "job.log", "_job.log", "report.html", "ray-", ".ray")
    )
    entry.uid, entry.gid, entry.uname, entry.gname = 0, 0, "", ""
    return None if is_left_out else entry


@contextmanager
def new_archive(commit, archive):
    """Yield the options for processes of a release, and then pack their working directory."""
    if archive.exists():
        sys.exit(f"{archive} exists, and what a release stored is never made again")
    with tempfile.TemporaryDirectory(prefix="release-") as scratch:
        code, out = Path(scratch, "code"), Path(scratch, "stored")
        subprocess.run(["git", "clone", "--quiet", "--no-checkout", ROOT, code], check=True)
        subprocess.run(["git", "checkout", "--quiet", commit], cwd=code, check=True)
        yield {"cwd": out, "env": os.environ | offline_head_environment(scratch) | {"PYTHONPATH": str(code)}}
        with tarfile.open(archive, "w:xz") as file:
            file.add(out, arcname=".", filter=portable)


def add_release(commit, *preprocess_flags):
    if commit in archived_releases():
        sys.exit(f"{commit} has its archive, and what a release stored is never made again")
    previous = separate_archives()
    with new_archive(commit, HERE / f"{commit}.tar.xz") as options:
        code, out = Path(options["env"]["PYTHONPATH"]), options["cwd"]
        write_videos(out / "videos")
        preprocess = " ".join([PREPROCESS, *preprocess_flags])
        train = TRAIN.replace(" flow ", " ") if "--flow.pairs" in preprocess_flags else TRAIN  # They fill no window.
        for command in (MANIFEST, preprocess, f"{train} --out finished"):
            subprocess.run([*PROGRAM, *command.split()], check=True, **options)
        kill_on_its_way(subprocess.Popen([*PROGRAM, *train.split(), "--out", "stopped"], **options), out / "stopped")
        release = json.loads(subprocess.check_output([sys.executable, HERE / "interface.py", code], **options))
        changed = code / "tests/changed_defaults.json"
        release["changed_defaults"] = json.loads(changed.read_text()) if changed.exists() else {}
        (out / "release.json").write_text(json.dumps({"preprocess": preprocess, "train": train, **release}, indent=1))
    move_to_older(previous)


if __name__ == "__main__":
    add_release(*sys.argv[1:])
