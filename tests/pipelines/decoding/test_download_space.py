"""Downloads onto a real, small file system."""

import functools
import http.server
import json
import os
import subprocess
import sys
import threading
import time

import pytest

from tests.support.media import ordinary_clip

pytestmark = pytest.mark.slow

MIB = 2**20


@pytest.fixture
def disk(tmp_path):
    """The environment of a job whose TMPDIR has 10 MiB."""
    folder = tmp_path / "disk"
    folder.mkdir()
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=10m", "tmpfs", folder], capture_output=True).returncode:
        pytest.skip("mounting a small file system is not allowed here")
    yield folder
    subprocess.run(["umount", "--lazy", folder], check=True)


@pytest.fixture
def server(tmp_path):
    class Handler(http.server.SimpleHTTPRequestHandler):
        def do_GET(self):
            served.downloads.append(self.path)
            super().do_GET()

        def log_message(self, *_):
            pass

    (tmp_path / "videos").mkdir()
    handler = functools.partial(Handler, directory=tmp_path / "videos")
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as served:
        served.downloads, served.url = [], f"http://127.0.0.1:{served.server_port}"
        threading.Thread(target=served.serve_forever, daemon=True).start()
        yield served
        served.shutdown()


def padded_video(path, size):
    """Write an MP4 that a box of free space brings to this size."""
    padding = size - ordinary_clip(path, seconds=2.0).stat().st_size
    with path.open("ab") as file:
        file.write(padding.to_bytes(4, "big") + b"free" + bytes(padding - 8))


def preprocess(folder, server, disk, names):
    from gblend import Manifest

    rows = [f"{name},{at / 2},{at / 2 + 0.4},train,c{at % 2}\n" for name in names for at in range(3)]
    (folder / "table.csv").write_text("path,start,end,split,label\n" + "".join(rows))
    Manifest.from_table(folder / "table.csv", videos=folder / "videos").save(folder / "clips.parquet")
    flags = f"--manifest clips.parquet --videos {server.url} --out data --modalities rgb --clips-per-shard 1 --json"
    command = [sys.executable, "-m", "gblend", "preprocess", *flags.split()]
    return subprocess.run(command, cwd=folder, env={**os.environ, "TMPDIR": str(disk)}, capture_output=True, text=True)


def test_videos_that_fit_only_one_at_a_time_are_all_stored(tmp_path, server, disk):
    names = [f"{number}.mp4" for number in range(3)]
    for name in names:
        padded_video(tmp_path / "videos" / name, 6 * MIB)
    done = preprocess(tmp_path, server, disk, names)
    assert done.returncode == 0, done.stderr
    assert (json.loads(done.stdout)["ok"], json.loads(done.stdout)["failed"]) == (9, 0)


def test_a_video_that_never_fits_stops_the_job_before_its_download(tmp_path, server, disk):
    padded_video(tmp_path / "videos" / "long.mp4", 12 * MIB)
    done = preprocess(tmp_path, server, disk, ["long.mp4"])
    assert done.returncode == 1
    assert f"no space left in TMPDIR ({disk}) for a download of 12.0 MiB" in done.stderr.splitlines()[-1]
    assert not (tmp_path / "data" / "dataset.json").exists()
    assert server.downloads == []


HOLD = """
import sys
from gblend.pipelines.decoding.clip_types import DecodeLimits
from gblend.pipelines.decoding.downloads import hold_download
from gblend.pipelines.media.root import MediaRoot
from gblend.storage.scratch import process_scratch
process_scratch()
print("started", flush=True)
with hold_download(MediaRoot(url=sys.argv[1]).entry("a.mp4")) as download:
    print(download.fetch(DecodeLimits()), flush=True)
    sys.stdin.read()
"""


def test_a_process_waits_for_the_download_of_another_and_removes_it_after_a_kill(tmp_path, server, disk):
    def start():
        options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        command = [sys.executable, "-c", HOLD, server.url]
        process = subprocess.Popen(command, env={**os.environ, "TMPDIR": str(disk)}, **options)
        assert process.stdout.readline() == "started\n"
        return process

    (tmp_path / "videos" / "a.mp4").write_bytes(bytes(6 * MIB))
    with start() as first:
        left = first.stdout.readline().strip()
        with start() as second:
            time.sleep(2)
            assert len(server.downloads) == 1
            first.kill()
            assert os.path.getsize(second.stdout.readline().strip()) == 6 * MIB
            assert not os.path.exists(left)
