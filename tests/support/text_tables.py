"""Annotations from the text of a table, for tests that need no file."""

from functools import partial

from gblend.pipelines.annotations.user_table import _find_columns, _text_cells, to_annotations


def parse_table(text, *, what, default_task="label", bad_rows="refuse", videos=""):
    """Read CSV, JSON lines or a JSON array as `from_csv` reads a file. ``what`` names the table in errors."""
    cells = _text_cells(text, partial(_find_columns, default_task=default_task, what=what, videos=videos), what=what)
    return to_annotations(*cells, sources=[what], bad_rows=bad_rows, videos=videos)
