import subprocess
import sys

import pytest

from tests.support.paths import ROOT


@pytest.mark.slow
def test_the_benchmark_prints_its_stages_and_whether_the_limits_are_met():
    command = [sys.executable, "-m", "benchmarks.speed.manifest", "--rows", "20000", "--check"]
    done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=True, text=True)
    lines = done.stdout.splitlines()
    assert lines[0].split() == ["stage", "seconds", "peak", "MiB"]
    assert lines[-1].startswith("20,000 clips: manifest ")
    assert lines[-1].endswith("limit 60 s and 1024 MiB each: passed")
