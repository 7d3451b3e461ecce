"""Read annotation files as text columns, in whatever encoding spreadsheets and editors save them.

A byte-order mark, or the zero bytes of UTF-16, tells the encoding; otherwise it is UTF-8. The old code pages of Windows
and macOS cannot be told apart, and a wrong guess would change labels and file names, so such files are refused.

Rows are read one by one, so that every error names its line, and are converted to Arrow columns in batches, so that
millions of rows fit into memory. A row with the wrong number of cells is a bad row. Text that is not CSV is an error,
because nothing after that line can be trusted.
"""

import codecs
import csv
import io
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from itertools import chain, islice
from typing import Any

import pyarrow as pa

from gblend.errors import InputError
from gblend.pipelines.annotations.columns import pc
from gblend.pipelines.annotations.csv_cells import unescaped
from gblend.storage.open_file import open_file

Text = str | io.TextIOBase
"""Input of the parsers: text, or an open text file."""

SNIFFED_BYTES = 4096

BYTE_ORDER_MARKS = (  # UTF-32 first, because its mark begins with that of UTF-16.
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)

SAVE_AS_CSV = "open it in the spreadsheet and save it as 'CSV UTF-8'"

NOT_TEXT = (
    (rb"PK\x03\x04", f"a spreadsheet or a ZIP archive, not a text file; {SAVE_AS_CSV}, or unpack it"),
    (rb"\xd0\xcf\x11\xe0", f"an old Excel workbook, not a text file; {SAVE_AS_CSV}"),
    (rb"\x1f\x8b|BZh|\xfd7zXZ|7z\xbc\xaf|Rar!|\x28\xb5\x2f\xfd", "a compressed file; unpack it first"),
    (rb"PAR1|ARROW1", "a Parquet or Arrow file, not a text file; save the table as CSV"),
    (rb"\x89HDF|\x80[\x02-\x05]", "an HDF5 or pickle file, not a text file; save the table as CSV"),
    (rb"....ftyp|\x1a\x45\xdf\xa3|RIFF|OggS|ID3|fLaC", "a media file, not a text file; give the file with annotations"),
    (rb"\{\\rtf", "a formatted document; save it as plain text"),
    (rb"version https://git-lfs", "a Git LFS pointer, which stands for the file; run `git lfs pull` to get it"),
    (rb"(?i)\s*<(!doctype html|html)", "a web page, not an annotation file; download the file itself"),
)
"""First bytes of files that people take for annotations, with what they are and what to do."""

SEPARATORS = ",;\t|"
"""What may separate the cells of a row. Spreadsheets write semicolons where the comma is the decimal sign."""

SEPARATOR_LINE = r'"?sep=."?\s*'

SEPARATOR_LINES = 100
"""Number of lines in which a separator is looked for."""

TITLE_LINES = 30
"""Number of lines in which a header is looked for."""

BATCH_ROWS = 1 << 10
"""Rows that are converted at a time. The batch is small, so that its cells are freed before Python's garbage collector
moves them to an older generation, which would slow it down."""

BATCHES_PER_CHUNK = 1 << 6
"""Batches that are joined to one chunk of a column."""


@contextmanager
def open_texts(paths: Sequence[str]) -> Iterator[dict[str, Text]]:
    """Open annotation files, given as paths or fsspec URLs, as text. The result maps each path to its file."""
    repeated = sorted({path for path in paths if list(paths).count(path) > 1})
    if repeated:
        raise InputError(f"the annotation file {repeated[0]} is given twice")
    with ExitStack() as stack:
        texts: dict[str, Text] = {}
        for path in paths:
            file = stack.enter_context(open_file(path))
            encoding = find_encoding(file.read(SNIFFED_BYTES), what=path)
            file.seek(0)
            texts[path] = stack.enter_context(io.TextIOWrapper(file, encoding=encoding, newline=""))
        yield texts


def find_encoding(start: bytes, *, what: str) -> str:
    r"""Return the encoding of a text file from its first bytes. A file that is no text is an error.

    >>> find_encoding(b"path,split", what="x.csv"), find_encoding("path".encode("utf-16-le"), what="x.csv")
    ('utf-8-sig', 'utf-16-le')
    """
    if not start.strip():
        raise InputError(f"{what} is empty; save or download it again")
    for mark, encoding in BYTE_ORDER_MARKS:
        if start.startswith(mark):
            return encoding
    for pattern, kind in NOT_TEXT:
        if re.match(pattern, start):
            raise InputError(f"{what} is {kind}")
    # In UTF-16, every other byte of Latin letters, digits and separators is zero.
    even, odd = start[0::2].count(0), start[1::2].count(0)
    if max(even, odd) * 4 > len(start):
        return "utf-16-be" if even > odd else "utf-16-le"
    return "utf-8-sig"


def lines(text: Text, *, what: str) -> Iterator[str]:
    """Yield the lines of a text with their line ends. Bytes that are no UTF-8 are an error that names their line."""
    source: Iterable[str] = io.StringIO(text.removeprefix("\ufeff"), newline="") if isinstance(text, str) else text
    number = 0
    try:
        for line in source:
            number += 1
            yield line
    except UnicodeDecodeError as error:
        raise InputError(_undecodable_text(error, what, number)) from None


def _undecodable_text(error: UnicodeDecodeError, what: str, lines_read: int) -> str:
    """Report which line is in another encoding. ``error.object`` begins after the lines that were read."""
    if error.encoding != "utf-8":
        return f"{what} is damaged after line {lines_read}: it is not valid {error.encoding}; save it again as UTF-8"
    before = re.split(rb"\r\n|\r|\n", error.object[: error.start])
    word = before[-1][-20:] + re.split(rb"[\r\n]", error.object[error.start :])[0][:20]
    return (
        f"{what}, line {lines_read + len(before)} is not UTF-8 text (in Windows-1252 it has "
        f"{word.decode('cp1252', 'replace')!r}); save the file as 'CSV UTF-8', or convert it: "
        "iconv -f WINDOWS-1252 -t UTF-8"
    )


@dataclass(frozen=True, kw_only=True, slots=True)
class BadRow:
    """A row that cannot be used."""

    source: str
    line: int
    """Line number in the file, from 1. 0 if the file has no lines, such as JSON."""
    reason: str

    def __str__(self) -> str:
        return f"{self.source}{f', line {self.line}' if self.line else ''}: {self.reason}"


def csv_rows(text: Text, *, what: str, widths: Sequence[int] = (), skip: int = 0) -> Iterator[tuple[int, list[str]]]:
    """Yield line number and cells of every CSV row that is not blank. Spaces after a separator are skipped.

    Rows are cut to one of the expected ``widths``, the largest first, if only empty cells follow. The first ``skip``
    lines are not read.
    """
    source, start, separator = islice(lines(text, what=what), skip, None), [], None
    for line in islice(source, SEPARATOR_LINES):
        start.append(line)
        separator = None if line.startswith("#") else find_separator(line)
        if separator:
            break
    # Excel can write the separator into a line of its own, above the header.
    skipped = 1 if start and re.fullmatch(SEPARATOR_LINE, start[0]) else 0
    reader = csv.reader(chain(start[skipped:], source), delimiter=separator or ",", skipinitialspace=True, strict=True)
    skipped += skip
    try:
        for row in reader:
            if any(map(str.strip, row)):
                yield reader.line_num + skipped, unescaped(without_empty_end(row, widths) if widths else row)
    except csv.Error as error:
        cut = "; it ends inside a quoted cell: is the file whole?" if "unexpected end" in str(error) else ""
        raise InputError(f"{what}, line {reader.line_num + skipped} is not CSV: {error}{cut}") from None


def find_separator(line: str) -> str | None:
    r"""Return the separator that makes most cells of a line, or None if it holds none outside of quotes.

    >>> find_separator('path;"a, b, c";label'), find_separator("path\tsplit"), find_separator("# made in 2017")
    (';', '\t', None)
    """
    plain = re.sub(r'"[^"]*"', "", line)
    best = max(SEPARATORS, key=plain.count)
    return best if best in plain else None


def text_lines(text: Text, *, what: str) -> Iterator[tuple[int, str]]:
    """Yield number and stripped text of every line that is not blank."""
    for number, line in enumerate(lines(text, what=what), start=1):
        if line.strip():
            yield number, line.strip()


def read_header(rows: Iterator[tuple[int, list[str]]]) -> list[str]:
    """Take the first of the CSV rows as column names. The result is empty if there are no rows."""
    _, header = next(rows, (0, []))
    return [cell.strip() for cell in header]


def table_rows(
    text: Text, *, what: str, is_name: Callable[[str], bool]
) -> tuple[list[str], Iterator[tuple[int, list[str]]], int]:
    r"""Return the header of a table, its rows, and the number of lines above the header: titles and comments.

    The header is the line with most names of columns, which ``is_name`` tells by their `plain_name`. If no line has
    two, it is the first one.

    >>> text = 'Birds, "May\n\nid;label\n1;a\n'
    >>> header, rows, skipped = table_rows(text, what="x.csv", is_name=lambda name: name in ("id", "label"))
    >>> header, list(rows), skipped
    (['id', 'label'], [(4, ['1', 'a'])], 2)
    """
    start = list(islice(lines(text, what=what), TITLE_LINES))
    if not isinstance(text, str):
        text.seek(0)

    def rank(at: int) -> tuple[int, bool]:
        cells = start[at].split(find_separator(start[at]) or ",")
        names = len({name for name in map(plain_name, cells) if name[:1].isalpha() and is_name(name)})
        return (names, not start[at].startswith("#")) if names > 1 else (0, False)

    skip = max(range(len(start)), key=rank, default=0)
    if not any(line.strip() and not re.fullmatch(SEPARATOR_LINE, line) for line in start[:skip]):
        skip = 0
    rows = csv_rows(text, what=what, skip=skip)
    return read_header(rows), rows, skip


def plain_name(name: str) -> str:
    """Return a column name without letter case and punctuation, which differ between copies of a table.

    >>> plain_name("Start Time (ms)")
    'starttimems'
    """
    return re.sub(r"[\W_]+", "", name.lower())


def whole_number(cell: str) -> int | None:
    """Return the whole number that a cell means, also if pandas or a spreadsheet wrote it; None if it is none.

    >>> [whole_number(cell) for cell in ("12", "12.0", "1.2E+01", "1.5", "x", "")]
    [12, 12, 12, None, None, None]
    """
    if not re.fullmatch(r"\d+(\.\d+)?([eE]\+?\d{1,2})?", cell.strip(), re.ASCII):
        return None
    return int(float(cell)) if float(cell).is_integer() else None


def without_empty_end(row: list[str], widths: Sequence[int]) -> list[str]:
    """Cut a row to the first of the widths behind which it has only empty cells.

    >>> without_empty_end(["a", "b", "", ""], [2]), without_empty_end(["a", "", "c"], [2])
    (['a', 'b'], ['a', '', 'c'])
    """
    width = next((width for width in widths if len(row) > width and not any(row[width:])), None)
    return row[:width]


def our_names(header: Sequence[str], columns: Mapping[str, str], *, needed: Sequence[str], what: str) -> list[str]:
    """Return our name of each column of an official table; empty if it is not read.

    ``columns`` has our name for each official one, and ``needed`` our names of the columns that the file must have.

    >>> our_names(["", "Youtube_ID"], {"youtube_id": "id", "video-id": "id"}, needed=["id"], what="x.csv")
    ['', 'id']
    """
    by_plain_name = {plain_name(official): ours for official, ours in columns.items()}
    names = [by_plain_name.get(plain_name(name), "") for name in header]
    for name in needed:
        if name not in names:
            official = " or ".join(repr(key) for key, ours in columns.items() if ours == name)
            raise InputError(f"{what} has no column {official}; its header is: {', '.join(header) or 'empty'}")
    for name in names:
        if name and names.count(name) > 1:
            both = ", ".join(given for given, ours in zip(header, names, strict=True) if ours == name)
            raise InputError(f"{what} has two columns that mean the same: {both}; keep one")
    return names


def to_columns(
    rows: Iterable[tuple[int, list[str]]], names: Sequence[str], *, what: str, source: int, bad: list[BadRow]
) -> pa.Table:
    """Convert rows of cells to trimmed text columns. Cells without a name are not needed.

    The index of the file (``source``) and the line become columns too. Rows with more or fewer cells are added to
    ``bad``.
    """
    kept = [(index, name) for index, name in enumerate(names) if name]
    schema = pa.schema([*((name, pa.string()) for _, name in kept), ("source", pa.int16()), ("line", pa.int32())])
    chunks, batches = [], []
    rows = iter(rows)
    while batch := list(islice(rows, BATCH_ROWS)):
        line_numbers, complete = [], []
        for line, row in batch:
            row = row if len(row) == len(names) else without_empty_end(row, [len(names)])
            if len(row) == len(names):
                line_numbers.append(line)
                complete.append(row)
            else:
                hint = "put a cell that holds a comma in quotes"
                if len(row) < len(names):
                    hint = "add separators for empty cells"
                reason = f"{len(row)} cells where {len(names)} belong; {hint}"
                bad.append(BadRow(source=what, line=line, reason=reason))
        cells = list(zip(*complete, strict=True)) or [()] * len(names)
        columns: list[Any] = [pc.utf8_trim_whitespace(pa.array(cells[index], pa.string())) for index, _ in kept]
        columns += [pa.array([source] * len(complete), pa.int16()), pa.array(line_numbers, pa.int32())]
        batches.append(pa.record_batch(columns, schema=schema))
        if len(batches) == BATCHES_PER_CHUNK:
            chunks.append(pa.Table.from_batches(batches, schema).combine_chunks())
            batches = []
    return pa.concat_tables([*chunks, pa.Table.from_batches(batches, schema).combine_chunks()])


def named_columns(
    text: Text, columns: Mapping[str, str], *, needed: Sequence[str], what: str, source: int, bad: list[BadRow]
) -> pa.Table:
    """Read the columns of an official table, given as for `our_names`, as `to_columns` returns them."""
    header, rows, _ = table_rows(text, what=what, is_name=set(map(plain_name, columns)).__contains__)
    names = our_names(header, columns, needed=needed, what=what)
    return to_columns(rows, names, what=what, source=source, bad=bad)


def counted(count: int, text: str) -> list[str]:
    """Return a note for the report that says how many there are; nothing if there are none.

    >>> counted(2, "clips are left out"), counted(0, "clips are left out")
    (['2 clips are left out'], [])
    """
    return [f"{count} {text}"] if count else []
