import sys

import pytest

from gblend.jobs.shell import gblend_here


@pytest.mark.parametrize(("directory", "is_relative"), [("clone", True), ("upload", False), ("clone/env/bin", False)])
def test_the_program_has_a_relative_path_only_from_a_directory_above_it(directory, is_relative, tmp_path, monkeypatch):
    (program := tmp_path / "clone/env/bin/gblend").parent.mkdir(parents=True)
    program.touch()
    (tmp_path / "upload").mkdir()
    monkeypatch.setattr(sys, "executable", str(program.with_name("python")))
    monkeypatch.setenv("PATH", "")
    monkeypatch.chdir(tmp_path / directory)
    assert gblend_here() == ("env/bin/gblend" if is_relative else str(program))
