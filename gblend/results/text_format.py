"""Words and number formats for results, on the terminal, in JSON and on pages.

These are the names and order of heads and predictors, parts of sentences, numbers, and aligned columns.
"""

import math
import re
import textwrap
from collections.abc import Callable, Iterable, Sequence

from gblend.data.choose_window import Views
from gblend.methods import label_of_row, method_of_row
from gblend.results.paired_interval import Interval
from gblend.schemas.features import STORED_MODALITIES
from gblend.schemas.heads import FUSED
from gblend.schemas.run import BEST_HEAD, MEAN, REFIT, STACK

PREDICTOR_NAMES = {
    FUSED: "the fused head",
    REFIT: "a new fused head on frozen encoders",
    BEST_HEAD: "the head that is best on the holdout set",
    MEAN: "the mean of all heads",
    STACK: "the stack of all heads",
}

PREDICTOR_MEANINGS = {
    FUSED: "the fused head, as in the paper",
    REFIT: "a new fused head, trained on the frozen encoders",
    BEST_HEAD: "the head that is best on the holdout set",
    MEAN: "the mean of all heads' probabilities",
    STACK: "a weighted sum of all heads' log-probabilities, fitted on the holdout set",
}
"""How each predictor predicts."""

LOG_COLUMNS = 120
"""Width of tables if there is no terminal."""

MIN_NAME_COLUMNS = 16


def verb_form(method: str, singular: str, plural: str) -> str:
    """Choose the form of a verb that follows a method's name.

    >>> verb_form("equal", "is", "are"), verb_form("online", "is", "are")
    ('are', 'is')
    """
    return plural if method_of_row(method).has_plural_label else singular


def method_with_predictor(method: str, predictor: str) -> str:
    """Name a method in a sentence and, if its models have several heads, the predictor.

    >>> method_with_predictor("equal", "stack"), method_with_predictor("naive", "fused")
    ('equal weights with the stack of all heads', 'naive joint training')
    """
    if method_of_row(method).heads in ("unimodal", "fused"):
        return label_of_row(method)
    return f"{label_of_row(method)} with {PREDICTOR_NAMES[predictor]}"


def views_text(views: Views) -> str:
    """Name the windows of a clip.

    >>> views_text(Views(windows_in_time=1)), views_text(Views()), views_text(Views(crops="three"))
    ('central window', '10 windows', '10 windows x 3 crops')
    """
    in_time = "central window" if views.windows_in_time == 1 else f"{views.windows_in_time} windows"
    return in_time + (" x 3 crops" if views.crops == "three" else "")


def seeds_text(count: int, repeat: str = "seed") -> str:
    """Count seeds or folds.

    >>> seeds_text(1), seeds_text(3, "fold")
    ('one seed', '3 folds')
    """
    return f"one {repeat}" if count == 1 else f"{count} {repeat}s"


def capitalize(text: str) -> str:
    """Capitalize the start of a sentence, unless it is a name that users type, which keeps its spelling.

    >>> capitalize("equal weights"), capitalize("rgb alone"), capitalize("pretrain+equal")
    ('Equal weights', 'rgb alone', 'pretrain+equal')
    """
    return text if text.endswith(" alone") or text.startswith("pretrain+") else text[:1].upper() + text[1:]


def join_words(parts: Sequence[str]) -> str:
    """Join parts with commas and a final "and".

    >>> join_words(["a"]), join_words(["a", "b", "c"])
    ('a', 'a, b and c')
    """
    return parts[0] if len(parts) == 1 else f"{', '.join(parts[:-1])} and {parts[-1]}"


def head_order(heads: Iterable[str]) -> tuple[str, ...]:
    """Sort heads: gblend's modalities first, then the user's by name, the fused head, and predictors that join heads.

    >>> head_order({"stack", "fused", "touch", "logmel", "rgb"})
    ('rgb', 'logmel', 'touch', 'fused', 'stack')
    """
    modality_rank = {name: index for index, name in enumerate(STORED_MODALITIES)}
    last_rank = {name: index for index, name in enumerate((FUSED, BEST_HEAD, MEAN, STACK), start=1)}

    def rank(head: str) -> tuple[int, int, str]:
        return last_rank.get(head, 0), modality_rank.get(head, len(modality_rank)), head

    return tuple(sorted(set(heads), key=rank))


def decimal(value: float | None, digits: int = 3, *, signed: bool = False) -> str:
    """Format a number with a fixed number of decimals. A value that is missing or not finite gives a dash.

    >>> decimal(0.5237), decimal(-0.03, 2, signed=True), decimal(1.0, 2), decimal(float("nan"))
    ('0.524', '−0.03', '1.00', '–')
    """
    if value is None or not math.isfinite(value):
        return "–"
    text = f"{abs(value):.{digits}f}"
    zero = float(text) == 0
    sign = "−" if value < 0 and not zero else "+" if signed and not zero else ""
    return sign + text


def with_interval(difference: Interval) -> str:
    """Format a difference with its 95 % interval, if it has one.

    >>> with_interval(Interval(mean=-0.5, noise=0.012)), with_interval(Interval(mean=0.02))
    ('−0.500 ± 0.012', '+0.020')
    """
    mean = decimal(difference.mean, signed=True)
    return mean if difference.noise is None else f"{mean} ± {decimal(difference.noise)}"


def ogr_text(value: float) -> str:
    """Format an OGR, which may have any size, with two or three digits.

    >>> [ogr_text(v) for v in (0.1234, 3.14159, 41.7, math.inf, math.nan)]
    ['0.12', '3.1', '42', '∞', 'n/a']
    """
    if math.isnan(value):
        return "n/a"
    if math.isinf(value):
        return "∞"
    return f"{value:.2f}" if value < 0.995 else f"{value:.1f}" if value < 9.95 else f"{value:.0f}"


def aligned(titles: Sequence[str], lines: Sequence[Sequence[str]]) -> str:
    """Align the columns of a table: the first one to the left, the others to the right.

    >>> print(aligned(["method", "fused"], [["equal", "0.5"]]))
    method  fused
    ------  -----
    equal      0.5
    """
    widths = [max(len(line[i]) for line in [titles, *lines]) for i in range(len(titles))]
    pads: list[Callable[..., str]] = [str.ljust, *[str.rjust] * (len(titles) - 1)]

    def joined(line: Sequence[str]) -> str:
        return "  ".join(pad(text, width) for pad, text, width in zip(pads, line, widths, strict=True)).rstrip()

    return "\n".join([joined(titles), "  ".join("-" * width for width in widths), *map(joined, lines)])


def aligned_within(titles: Sequence[str], lines: Sequence[Sequence[str]], columns: int | None) -> str:
    """Return `aligned`, in which the names of the first column continue on further lines if the table is too wide."""
    others = sum(2 + max(map(len, cells)) for cells in [*zip(titles, *lines, strict=True)][1:])
    width = max((columns or LOG_COLUMNS) - others, MIN_NAME_COLUMNS)
    rows = []
    for name, *cells in lines:
        first, *rest = wrap_name(name, width - 3).splitlines() if len(name) > width else [name]
        rows += [[first, *cells], *([f"  {part}", *[""] * len(cells)] for part in rest)]
    return aligned(titles, rows)


def wrap_name(text: str, columns: int) -> str:
    """Break a text into lines: at spaces, and between the settings in the name of a method.

    >>> wrap_name("tracked(a=1,b=2): OGR", 12).splitlines()
    ['tracked(a=1,', 'b=2): OGR']
    """
    lines = [""]
    for part in re.findall(rf"[^ ,(]{{1,{columns}}}[ ,(]*|[ ,(]+", text):
        if lines[-1] and len(lines[-1] + part.rstrip()) > columns:
            lines.append("")
        lines[-1] += part
    return "\n".join(map(str.rstrip, lines))


def wrapped(text: str, columns: int | None) -> str:
    r"""Wrap lines at the width of the terminal. None: there is no terminal and no limit.

    Words are never split, nor a command in backticks, which users copy.

    >>> print(wrapped("By validation accuracy,\nchoose equal weights.", 14))
    By validation
    accuracy,
    choose equal
    weights.
    >>> wrapped("By validation accuracy", None)
    'By validation accuracy'
    >>> wrapped("Run `gblend auto a.csv` first.", 8).splitlines()
    ['Run', '`gblend auto a.csv`', 'first.']
    """
    if columns is None:
        return text
    text = re.sub("`gblend [^`]*`", lambda command: command[0].replace(" ", "\0"), text)
    paragraphs = (
        textwrap.wrap(line, columns, break_long_words=False, break_on_hyphens=False) or [""]
        for line in text.splitlines()
    )
    return "\n".join(line for paragraph in paragraphs for line in paragraph).replace("\0", " ")
