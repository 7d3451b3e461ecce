import subprocess
import sys

import pytest

from gblend.jobs.shell import as_typed_here, gblend_here


@pytest.mark.parametrize(("directory", "is_relative"), [("clone", True), ("upload", False), ("clone/env/bin", False)])
def test_the_program_has_a_relative_path_only_from_a_directory_above_it(directory, is_relative, tmp_path, monkeypatch):
    (program := tmp_path / "clone/env/bin/gblend").parent.mkdir(parents=True)
    program.touch()
    (tmp_path / "upload").mkdir()
    monkeypatch.setattr(sys, "executable", str(program.with_name("python")))
    monkeypatch.setenv("PATH", "")
    monkeypatch.chdir(tmp_path / directory)
    assert gblend_here() == ("env/bin/gblend" if is_relative else str(program))


@pytest.mark.parametrize("folder", ["my projects (1)", "d'archives", "$HOME; a*"])
def test_the_shell_runs_a_printed_command_from_any_folder(folder, tmp_path, monkeypatch):
    (program := tmp_path / folder / "bin/gblend").parent.mkdir(parents=True)
    program.write_text('#!/bin/sh\necho "$@"')
    program.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(program.with_name("python")))
    monkeypatch.setenv("PATH", "")
    assert subprocess.check_output(as_typed_here("gblend predict a.mp4"), shell=True) == b"predict a.mp4\n"
