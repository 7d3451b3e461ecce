"""Hints for misspelt flags, methods and subcommands, in one line each."""

import difflib
import re
import sys
from collections.abc import Iterable, Mapping, Sequence


def did_you_mean(name: str, allowed: Iterable[str]) -> str:
    """Return the most similar of the allowed names as a question, or all of them.

    >>> did_you_mean("folders", ["csv", "folder"]), did_you_mean("x", ["csv", "folder"])
    ("did you mean 'folder'?", 'choose from csv, folder')
    """
    names = list(allowed)
    close = difflib.get_close_matches(name, names, n=1)
    return f"did you mean {close[0]!r}?" if close else f"choose from {', '.join(names)}"


def refuse_unknown_subcommand(job: Mapping[str, object], arguments: list[str]) -> None:
    """Exit with a hint if the first argument is no subcommand."""
    name = arguments[0] if arguments else ""
    if name and not name.startswith("-") and name not in job:
        print(f"error: there is no subcommand {name!r}; {did_you_mean(name, job)}", file=sys.stderr)
        raise SystemExit(2)


def refuse_misspelt_methods(names: Sequence[str | None]) -> None:
    """Exit with a hint if a method has nearly the name of another one. The job itself checks all names."""
    for name in filter(None, names):
        from gblend.methods.names import misspelling_hint  # Not at the top, so that `--help` responds at once.

        if hint := misspelling_hint(name):
            print(f"error: there is no method {name!r}; {hint}", file=sys.stderr)
            raise SystemExit(2)


def shorten_complaint(complaint: str) -> str:
    r"""Replace the complaint about a misspelt flag by one line, if a flag with nearly the same name exists.

    >>> shorten_complaint("Unrecognized options: --epoch, 3 | Perhaps you meant: --blend.next-epochs INT --epochs INT")
    'error: there is no flag --epoch; did you mean --epochs?\n'
    """
    unknown, *proposed = re.findall(r"--[a-z][\w.-]*", complaint) or [""]
    close = difflib.get_close_matches(unknown, proposed, n=1, cutoff=0.8)
    if "Unrecognized options" not in complaint or not close or close[0] == unknown:
        return complaint
    return f"error: there is no flag {unknown}; did you mean {close[0]}?\n"
