"""A hook of MkDocs that appends the help of every job to flags.md, so that the page cannot differ from the program."""

import importlib
import io
from contextlib import redirect_stderr, redirect_stdout
from typing import Any

from gblend.jobs.cli import JOBS, main
from gblend.process.global_state import environment_variables

PAGE = "flags.md"

RECIPE = "small-cpu"

WITH_RECIPE = ("train", "compare", "tune")


def on_page_markdown(markdown: str, *, page: Any, **_: Any) -> str:
    """Return the text of a page, with the flags if it is their page."""
    return markdown + flag_sections() if page.file.src_uri == PAGE else markdown


def flag_sections() -> str:
    """Return a section for each job, or for each of its subcommands."""
    sections = []
    for name in JOBS:
        job = getattr(importlib.import_module(f"gblend.jobs.{name}"), name)
        for command in [f"{name} {subcommand}" for subcommand in job] if isinstance(job, dict) else [name]:
            arguments = [*command.split(), *([RECIPE] if name in WITH_RECIPE else [])]
            sections.append(f"\n## {command}\n\n```text\n{_help(arguments)}\n```\n")
    return "".join(sections)


def _help(arguments: list[str]) -> str:
    printed = io.StringIO()
    with environment_variables({"COLUMNS": "78"}), redirect_stdout(printed), redirect_stderr(io.StringIO()):
        status = main([*arguments, "--help-all"])
    if status != 0:
        raise RuntimeError(f"`gblend {' '.join(arguments)} --help-all` has ended with status {status}")
    return printed.getvalue().strip()
