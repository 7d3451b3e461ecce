"""The figures of a page as SVG files for a paper: the panels of each in a grid, below a legend.

The files have plain colors, because the programs that convert SVG to PDF do not know CSS variables.
"""

import re
import textwrap
from collections.abc import Sequence
from dataclasses import dataclass

from markupsafe import escape

from gblend.report.page import LINE_PX, SVG_TAG, TITLE_CHARACTER_PX, Page, ShownFigure
from gblend.storage.documents import write_text
from gblend.storage.outputs import require_writable_file

WIDTH_PX = 900
"""A row has as many panels as fit into this width, and at least one."""

LEGEND_ROW_PX, KEY_PX, GAP_PX = 20, 24, 8

TEXT, LINES = "#1c1e21", "#63676e"


@dataclass(frozen=True, kw_only=True, slots=True)
class _Box:
    """SVG elements that begin at the origin."""

    svg: str
    width_px: float
    height_px: float


def write_figures(page: Page, directory: str) -> None:
    """Write every figure of a page into a directory, under the name of its section. Nothing for an empty path."""
    for figure in page.figures if directory else ():
        require_writable_file(f"{directory}/{figure.name}.svg")
        write_text(f"{directory}/{figure.name}.svg", figure_file(figure))


def figure_file(figure: ShownFigure) -> str:
    """Return the text of the file. The caption is its description, and is drawn only in place of a legend."""
    panels = _flow([_panel(str(svg)) for svg in figure.section.panels], WIDTH_PX)
    if keys := _legend(figure):
        whole = _flow([_flow(keys, panels.width_px), panels], 0)
    else:
        whole = _flow([panels, _paragraph(figure.section.caption, panels.width_px)], 0)
    width, height = f"{whole.width_px:g}", f"{whole.height_px:g}"
    return (
        f'{SVG_TAG} xmlns:xlink="http://www.w3.org/1999/xlink" width="{width}" height="{height}" '
        f'viewBox="0 0 {width} {height}" role="img" font-family="Helvetica, Arial, sans-serif">\n'
        f"<title>{escape(figure.section.title)}</title>\n<desc>{escape(figure.section.caption)}</desc>\n"
        f'<rect width="{width}" height="{height}" fill="#ffffff"/>\n{whole.svg}</svg>\n'
    )


def _panel(svg: str) -> _Box:
    """Turn the SVG element of a page into a group."""
    found = re.fullmatch(r'<svg viewBox="0 0 (\S+) (\S+)" role="img" (aria-label="[^"]*")[^>]*>(.*)</svg>', svg, re.S)
    assert found is not None, "`gblend.report.page.panel` has drawn it"
    width, height, label, content = found.groups()

    def plain(tag: re.Match[str]) -> str:
        colored = re.sub(r"var\(--[\w-]+, (#\w+)\)", r"\1", tag[0])
        return re.sub(r"(; )?font-family: inherit", "", colored).replace(' href="', ' xlink:href="')

    return _Box(
        svg=f"<g {label}>{re.sub('<[^>]*>', plain, content)}</g>", width_px=float(width), height_px=float(height)
    )


def _legend(figure: ShownFigure) -> list[_Box]:
    keys = [
        (name, f'<rect x="{KEY_PX - 11}" y="4" width="11" height="11" rx="2" fill="{color}"/>')
        for name, color in figure.colors.items()
    ]
    if figure.has_lines:
        line = f'<path d="M 0 10 H {KEY_PX}" stroke="{LINES}" stroke-width="2"'
        keys += [("holdout clips", f"{line}/>"), ("training clips", f'{line} stroke-dasharray="5 3"/>')]
    return [
        _Box(
            svg=f'{key}<text x="{KEY_PX + 6}" y="14" font-size="11" fill="{TEXT}">{escape(name)}</text>',
            width_px=KEY_PX + 6 + TITLE_CHARACTER_PX * len(name),
            height_px=LEGEND_ROW_PX,
        )
        for name, key in keys
    ]


def _paragraph(text: str, width_px: float) -> _Box:
    lines = textwrap.wrap(text, int(width_px // TITLE_CHARACTER_PX))
    svg = "".join(
        f'<text x="{GAP_PX}" y="{number * LINE_PX}" font-size="11" fill="{TEXT}">{escape(line)}</text>'
        for number, line in enumerate(lines, 1)
    )
    return _Box(svg=svg, width_px=width_px, height_px=len(lines) * LINE_PX + GAP_PX)


def _flow(boxes: Sequence[_Box], width_px: float) -> _Box:
    """Place boxes like the words of a paragraph with this width."""
    placed, x, y, right, bottom = [], 0.0, 0.0, 0.0, 0.0
    for box in boxes:
        if x and x + box.width_px > width_px + 2 * GAP_PX:
            x, y = 0.0, bottom
        placed.append(f'<g transform="translate({x:g} {y:g})">{box.svg}</g>\n')
        right, bottom = max(right, x + box.width_px), max(bottom, y + box.height_px)
        x += box.width_px + GAP_PX
    return _Box(svg="".join(placed), width_px=right, height_px=bottom)
