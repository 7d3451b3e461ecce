import json
import subprocess
import sys

import pytest

from gblend.pipelines.annotations import table_files
from tests.support.paths import ROOT


@pytest.mark.release
def test_the_benchmark_prints_its_stages_and_whether_the_limits_are_met():
    command = [sys.executable, "-m", "benchmarks.speed.manifest", "--rows", "20000", "--reader-rows", "30"]
    done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=True, text=True)
    lines, readers = (table.splitlines() for table in done.stdout.split("\n\n"))
    assert any(line.startswith("clips: json_array") for line in readers)
    assert lines[0].split() == ["stage", "seconds", "peak", "MiB"]
    assert lines[-1].startswith("20,000 clips: manifest ")
    assert lines[-1].endswith("limit 60 s and 1024 MiB each: passed")


def test_the_lines_of_a_json_array_are_counted_once(monkeypatch):
    searched = []

    class Text(str):
        def count(self, part, start, end):
            searched.append(end - start)
            return super().count(part, start, end)

    monkeypatch.setattr(table_files, "without_lone_surrogates", Text)
    text = json.dumps([{"path": "a.mp4"}] * 100, indent=1)
    assert table_files.json_rows(text, what="a.json", bad=[])[-1] == (299, {"path": "a.mp4"})
    assert 0 < sum(searched) <= len(text)
