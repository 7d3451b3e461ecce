import shutil
from pathlib import Path

import pytest

from benchmarks.faults.hostile import LARGEST_WORKER_BYTES, no_strace, offences, run_hostile, trace_hostile
from tests.support.odd_media import write_corpus
from tests.support.paths import SHARED

pytestmark = pytest.mark.slow


def test_all_files_go_through_one_job_with_a_reason_for_each_broken_one(tmp_path):
    reasons = write_corpus(tmp_path / "videos")
    for name, reason in {"huge_16000.mp4": "too-large", "declared_16384.avi": "no-frames"}.items():
        if (large := SHARED / "fixtures/videos/broken" / name).exists():  # These would exceed the memory.
            reasons[Path(shutil.copy(large, tmp_path / "videos")).name] = reason
    made = run_hostile(tmp_path / "videos", sorted(reasons), tmp_path)
    assert made.unexplained == ()
    assert sum(made.status.values()) == len(reasons)
    assert {name: why.split()[1] for name, why in made.failed.items()} == {k: v for k, v in reasons.items() if v}
    assert made.peak_process_bytes <= LARGEST_WORKER_BYTES


def test_no_file_makes_the_job_open_another(tmp_path):
    if no_strace():
        pytest.skip(no_strace())
    suspects = [name for name in write_corpus(tmp_path / "videos") if name.startswith("broken/")]
    (tmp_path / "out").mkdir()
    assert trace_hostile(tmp_path / "videos", suspects, tmp_path / "out") == []


def test_a_trace_that_follows_a_playlist_is_an_offence():
    trace = ['7 openat(AT_FDCWD, "/v/a.mp4", O_RDONLY) = 5', '7 openat(AT_FDCWD, "/etc/hostname", O_RDONLY) = 6']
    trace += ["7 connect(8, {sa_family=AF_INET, sin_port=htons(9)}, 16) = -1 ECONNREFUSED"]
    found = offences(trace, videos=Path("/v"), names=["a.mp4"], out=Path("/out"))
    assert [what.split(":")[0] for what in found] == ["network", "opened /etc/hostname"]
