"""Write the tables of docs/dataset-format.md from the code. Run `python docs/make_tables.py` after changing schemas.

A table is between the comments `<!-- table: NAME -->` and `<!-- end -->`. The rest of the page is not changed.
"""

import argparse
import ast
import inspect
import re
import sys
from pathlib import Path

from gblend.schemas.layout import DatasetInfo
from gblend.schemas.tables import (
    AUDIO_FILE_COLUMNS,
    FRAME_FOLDER_COLUMNS,
    IDENTITY_COLUMNS,
    LEDGER_COLUMNS,
    LENGTH_COLUMNS,
    LOGMEL_COLUMNS,
    PRESENCE_COLUMNS,
    REASONS,
    RGB_COLUMNS,
    Column,
)

PAGE = Path(__file__).with_name("dataset-format.md")


def columns_table(columns: tuple[Column, ...]) -> list[str]:
    """Return a table of columns that says which of them may be null."""
    head = ["| column | type | meaning |", "|---|---|---|"]
    return head + [
        f"| `{c.name}` | `{c.type}`{' or null' if c.nullable else ''} | {escape(c.meaning)} |" for c in columns
    ]


def feature_table(columns: tuple[Column, ...]) -> list[str]:
    """Return a table of a feature file's columns. The page explains ``clip_id`` and nulls once for all files."""
    head = ["| column | type | meaning |", "|---|---|---|"]
    return head + [f"| `{c.name}` | `{c.type}` | {escape(c.meaning)} |" for c in columns if c.name != "clip_id"]


def dataclass_table(dataclass: type) -> list[str]:
    """Return a table of a dataclass's fields, with the first sentence of each field's docstring."""
    tree = ast.parse(inspect.getsource(dataclass)).body[0]
    assert isinstance(tree, ast.ClassDef)
    rows = ["| key | meaning |", "|---|---|"]
    for field, docstring in zip(tree.body, tree.body[1:], strict=False):
        if not isinstance(field, ast.AnnAssign) or not isinstance(docstring, ast.Expr):
            continue
        assert isinstance(docstring.value, ast.Constant)
        text = " ".join(str(docstring.value.value).replace("``", "`").split())
        meaning = escape(re.split(r"(?<=\.) (?=[A-Z`])", text)[0].removesuffix("."))
        rows.append(f"| `{ast.unparse(field.target)}` | {meaning} |")
    return rows


def reasons_table() -> list[str]:
    """Return a table of the ledger's reasons."""
    head = ["| reason | meaning | tried again |", "|---|---|---|"]
    return head + [f"| `{name}` | {escape(r.meaning)} | {r.tried_again} |" for name, r in REASONS.items()]


def escape(text: str) -> str:
    """Escape text for a table cell."""
    return text.replace("|", "\\|")


TABLES = {
    "manifest": lambda: columns_table(IDENTITY_COLUMNS),
    "frames": lambda: columns_table((*FRAME_FOLDER_COLUMNS, *LENGTH_COLUMNS)),
    "audio": lambda: columns_table(AUDIO_FILE_COLUMNS),
    "clips": lambda: columns_table(PRESENCE_COLUMNS),
    "rgb": lambda: feature_table(RGB_COLUMNS),
    "logmel": lambda: feature_table(LOGMEL_COLUMNS),
    "ledger": lambda: columns_table(LEDGER_COLUMNS),
    "reasons": reasons_table,
    "dataset": lambda: dataclass_table(DatasetInfo),
}


def filled(page: str) -> str:
    """Return the page with tables that match the code."""

    def table(match: re.Match[str]) -> str:
        return "\n".join([f"<!-- table: {match[1]} -->", *TABLES[match[1]](), "<!-- end -->"])

    return re.sub(r"<!-- table: ([a-z-]+) -->\n.*?<!-- end -->", table, page, flags=re.DOTALL)


def main() -> int:
    """Write the page, or check with ``--check`` that it is up to date."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true")
    check = parser.parse_args().check
    page = PAGE.read_text()
    if not check:
        PAGE.write_text(filled(page))
    elif filled(page) != page:
        print(f"{PAGE.name} does not match the code; run python docs/make_tables.py", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
