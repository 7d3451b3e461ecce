"""The documented names and the flags of whichever gblend is imported. As a script, it prints those of a checkout."""

import importlib
import inspect
import io
import json
import os
import pkgutil
import re
import sys
from contextlib import redirect_stdout, suppress
from pathlib import Path
from unittest import mock

REQUIRED = "required"


def resolve(path):
    """Return the object with a dotted name. Raises `ImportError` or `AttributeError` if there is none."""
    owner, _, name = path.rpartition(".")
    parent = pkgutil.resolve_name(owner) if owner else None
    if name in getattr(parent, "__dataclass_fields__", ()):
        return None
    return getattr(parent, name) if hasattr(parent, name) else importlib.import_module(path)


def parameters(value):
    """Return the position and the default of each parameter. Only literal defaults are compared."""
    try:
        signature = inspect.signature(value)
    except (TypeError, ValueError):
        return {}
    described = {}
    for position, each in enumerate(signature.parameters.values()):
        if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD):
            default = repr(each.default) if isinstance(each.default, str | int | float | None) else "object"
            described[each.name] = {
                "position": None if each.kind is each.KEYWORD_ONLY else position,
                "default": REQUIRED if each.default is each.empty else default,
            }
    return described


def public_members(value):
    if inspect.ismodule(value):
        constants = re.findall(r'^([A-Z]\w*)\b.*= .*\n"""', inspect.getsource(value), re.MULTILINE)
        defined = [name for name, each in vars(value).items() if getattr(each, "__module__", "") == value.__name__]
        names = getattr(value, "__all__", [*constants, *defined])
    elif inspect.isclass(value) and value.__module__.startswith(("gblend", "jobs", "pipelines", "schemas")):
        bases = [base for base in value.__mro__[1:] if base.__module__.startswith("gblend.api")]
        inherited = [name for base in bases for name in vars(base)]
        names = [*getattr(value, "__dataclass_fields__", ()), *vars(value), *inherited]
    else:
        names = []
    return [name for name in dict.fromkeys(names) if not name.startswith("_")]


def listed_members(pages):
    """Return each root of the API pages with the members that it lists by name. Without a list, all are promised."""
    roots = re.findall(r"^::: (\S+)(?:(?:\n .*)*?\n +members: \[([^]]*)\])?", pages, re.MULTILINE)
    return {root: re.findall(r"\w+", members) for root, members in roots}


def describe_names(path, members=()):
    value = resolve(path)
    yield path, parameters(value)
    for name in members or public_members(value):
        yield from describe_names(f"{path}.{name}")


def help_text(command):
    with mock.patch.dict(os.environ, COLUMNS="100"), redirect_stdout(io.StringIO()) as text:
        importlib.import_module("gblend.jobs.cli").main([*command.split(), "--help"])
    return text.getvalue()


def commands():
    """Yield every job with each of its recipes or subcommands."""
    for job in importlib.import_module("gblend.jobs.cli").JOBS:
        variants = re.search(r"(?:recipes: |\{)([\w, -]+)\}?$", help_text(job).splitlines()[0])
        yield from (f"{job} {each.strip()}" for each in variants[1].split(",")) if variants else [job]


def flags(command):
    """Return the default of each flag of a command."""
    defaults = {}
    for entry in re.split(r"^(?:[│ ] (?=-)|[^│ ])", help_text(command), flags=re.MULTILINE)[1:]:
        default = re.search(r"\((?:default: ?(.*)|required)\)$", " ".join(entry.replace("│", " ").split()))
        if entry.startswith("--") and default:
            names = re.findall(r"--[\w.-]+", re.split(r"  |│", entry)[0])
            defaults |= dict.fromkeys(names, REQUIRED if default[1] is None else default[1])
    return defaults


if __name__ == "__main__":
    pages = "".join(page.read_text() for page in sorted(Path(sys.argv[1], "docs/api").glob("*.md")))
    names = dict(each for root, members in listed_members(pages).items() for each in describe_names(root, members))
    prose = "".join(
        page.read_text() for pattern in ("README.md", "docs/*.md") for page in Path(sys.argv[1]).glob(pattern)
    )
    for path in re.findall(r"`((?:gblend|jobs)(?:\.\w+)+)`", prose):
        with suppress(ImportError, AttributeError):  # Keys of metadata look like names.
            resolve(path)
            names.setdefault(path, None)  # Outside the reference, only the name is promised.
    json.dump({"names": names, "flags": {command: flags(command) for command in commands()}}, sys.stdout, indent=1)
