"""The shared parts of all pages: the templates in ``templates/``, sections with figures, settings and versions.

A page is one file that needs no model and no font. A short script sorts tables; without it the page is complete too.

`panel` draws a part of a figure with matplotlib, and returns it as inline SVG with the font of the page. Reports are
kept, printed and used in papers. An SVG panel is sharp, needs no script and has 10 to 30 KB; the scripts of Plotly or
Vega-Altair would add megabytes to every page. A unit of the viewBox is a CSS pixel, so text has the size that is set
here if the panel has its own width.

Colors are CSS variables with a fallback. So the same drawing fits a light and a dark page, and a head has the same
color in all figures. The colors are Okabe and Ito's, which color-blind readers can tell apart, with lighter ones for
dark pages.
"""

import io
import json
import platform
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from importlib import metadata, resources
from typing import Any, Literal

import jinja2
import matplotlib
from markupsafe import Markup
from matplotlib.axes import Axes
from matplotlib.figure import Figure as Canvas

from gblend.config.settings import flatten_settings
from gblend.results.text_format import wrap_name
from gblend.schemas.heads import FUSED
from gblend.storage.files import write_bytes

INK, MUTED, RULE, PAPER, WRONG = "#010101", "#010102", "#010103", "#010104", "#010105"
"""Placeholders for the colors of text, secondary text and axes, the grid, the background of the page, and mistakes.
`panel` replaces them by CSS variables."""

_VARIABLES = {
    INK: "--ink, #1c1e21",
    MUTED: "--muted, #63676e",
    RULE: "--rule, #dfe1e4",
    PAPER: "--paper, #ffffff",
    WRONG: "--wrong, #b3261e",
}

HEAD_COLORS: dict[str, tuple[str, str]] = {
    "rgb": ("#0072b2", "#56b4e9"),
    "flow": ("#c95400", "#f08a3c"),
    "logmel": ("#00855f", "#2fc296"),
    FUSED: ("#1c1e21", "#eceef0"),
}
"""Color of every head on a light and on a dark page. The fused head has the color of the text."""

_OTHER_COLORS = (("#a3548a", "#d79ac0"), ("#8a6d00", "#e3c53b"), ("#5b5fc7", "#a3a6f5"))
"""Colors for heads of the user's own modalities, by position."""

SVG_TAG = '<svg xmlns="http://www.w3.org/2000/svg"'
"""Start of an SVG file."""

_FONT_SIZE = 11.0

LINE_PX, TITLE_CHARACTER_PX = 14, 7
"""Height of a line of text in a panel, and the mean width of a character in its title."""

MENU_SECTIONS = 4
"""A page with fewer sections needs no menu."""


@dataclass(kw_only=True, slots=True)
class Panel:
    """The axes to draw on and, after the `panel` block, the SVG."""

    axes: Axes
    svg: str = ""
    """Empty inside the block."""


def head_colors(heads: tuple[str, ...]) -> dict[str, tuple[str, str]]:
    """Return the light and the dark color of every head."""
    others = [head for head in heads if head not in HEAD_COLORS]
    other_colors = {head: _OTHER_COLORS[i % len(_OTHER_COLORS)] for i, head in enumerate(others)}
    return {head: HEAD_COLORS.get(head) or other_colors[head] for head in heads}


def head_ink(head: str, heads: tuple[str, ...]) -> str:
    """Return the placeholder color of a head for matplotlib. In the SVG it becomes ``var(--head-<index>)``.

    >>> head_ink("flow", ("rgb", "flow", "fused"))
    '#010201'
    """
    return f"#0102{heads.index(head):02x}"


def palette_css(heads: tuple[str, ...], *, dark: bool) -> str:
    """Return the CSS declarations of the head colors for a light or a dark page.

    >>> palette_css(("rgb", "fused"), dark=False)
    '--head-0: #0072b2; --head-1: #1c1e21;'
    """
    pairs = head_colors(heads).values()
    return " ".join(f"--head-{index}: {pair[1] if dark else pair[0]};" for index, pair in enumerate(pairs))


@contextmanager
def panel(name: str, label: str, *, heads: tuple[str, ...], size_px: tuple[int, int]) -> Iterator[Panel]:
    """Open a panel to draw on; its SVG is complete when the block ends.

    ``name`` is the prefix of the ids in the SVG, so it must be unique on the page. ``label`` describes the panel for
    screen readers. ``heads`` are the heads whose colors may be used (`head_ink`). The size is width and height.
    """
    style: dict[Any, Any] = {
        # Only for the layout: the page has narrower fonts, so no text overlaps there.
        "font.family": ["DejaVu Sans"],
        "font.size": _FONT_SIZE,
        "text.color": INK,
        "text.parse_math": False,  # A class may have dollar signs in its name.
        "axes.titlesize": _FONT_SIZE + 1,
        "axes.titlelocation": "left",
        "axes.titleweight": "bold",
        "axes.titlepad": 8.0,
        "axes.labelsize": _FONT_SIZE - 0.5,
        "axes.labelcolor": MUTED,
        "axes.edgecolor": MUTED,
        "axes.linewidth": 0.8,
        "axes.facecolor": "none",
        "axes.spines.top": False,
        "axes.spines.right": False,
        "axes.grid": True,
        "axes.axisbelow": True,
        "axes.unicode_minus": True,
        "grid.color": RULE,
        "grid.linewidth": 0.8,
        "xtick.color": MUTED,
        "ytick.color": MUTED,
        "xtick.labelsize": _FONT_SIZE - 0.5,
        "ytick.labelsize": _FONT_SIZE - 0.5,
        "xtick.major.size": 0.0,
        "ytick.major.size": 0.0,
        "svg.fonttype": "none",
        "svg.hashsalt": name,
        "figure.facecolor": "none",
        "savefig.facecolor": "none",
    }
    with matplotlib.rc_context(style):
        figure = Canvas(figsize=(size_px[0] / 72, size_px[1] / 72), layout="constrained")
        drawn = Panel(axes=figure.subplots())
        yield drawn
        title = wrap_name(drawn.axes.get_title("left"), (size_px[0] - 50) // TITLE_CHARACTER_PX)
        if added := title.count("\n"):  # A title that is wider than the panel would shrink the axes to nothing.
            drawn.axes.set_title(title)
            _grow(drawn.axes, added * LINE_PX)
        buffer = io.StringIO()
        figure.savefig(buffer, format="svg", metadata={"Date": None})
    drawn.svg = _inline(buffer.getvalue(), name=name, label=label, heads=heads, width_px=size_px[0])


def _grow(axes: Axes, height_px: float) -> None:
    figure: Any = axes.figure
    figure.set_figheight(figure.get_figheight() + height_px / 72)


def name_rows(axes: Axes, names: Sequence[str]) -> None:
    """Label the rows of a panel at its left, the first on top.

    The panel grows for labels of more than two lines.
    """
    _grow(axes, LINE_PX * len(names) * max([0, *(name.count("\n") - 1 for name in names)]))
    axes.set_yticks(range(len(names)), names, color=INK)
    axes.set_ylim(len(names) - 0.4, -0.6)
    axes.grid(visible=False, axis="y")
    axes.spines["left"].set_visible(False)


def standalone(svg: str) -> str:
    """Return an SVG element of a page as a file of its own, with dark lines on a white ground."""
    opening, _, rest = svg.partition(">")
    opening = re.sub(r'style="[^"]*"', 'style="background: #ffffff; font-family: system-ui, sans-serif"', opening)
    return f"{opening.replace('<svg', SVG_TAG, 1)}>{rest}\n"


def _inline(text: str, *, name: str, label: str, heads: tuple[str, ...], width_px: int) -> str:
    """Turn matplotlib's SVG file into an element of an HTML page, with unique ids and CSS variables as colors."""
    text = text[text.index("<svg") :]
    text = re.sub(r"<(metadata|style)\b.*?</\1>\s*", "", text, flags=re.DOTALL)
    box = re.search(r'viewBox="[^"]*"', text)
    assert box is not None
    label = label.replace("&", "&amp;").replace('"', "&quot;").replace("<", "&lt;")
    opening = f'<svg {box.group()} role="img" aria-label="{label}" style="max-width: {width_px}px">'
    text = opening + text[text.index(">") + 1 :]
    text = re.sub(r'\bid="', f'id="{name}-', text)
    text = re.sub(r'(?:xlink:)?href="#', f'href="#{name}-', text).replace("xlink:href=", "href=")
    text = text.replace("url(#", f"url(#{name}-")
    text = re.sub(r"font-family: [^;\"]*", "font-family: inherit", text)
    text = re.sub(r"font: ([^;\"]*?px) [^;\"]*", r"font-size: \1; font-family: inherit", text)
    colors = head_colors(heads)
    head_variables = {head_ink(head, heads): f"--head-{heads.index(head)}, {colors[head][0]}" for head in heads}
    for placeholder, variable in {**_VARIABLES, **head_variables}.items():
        text = text.replace(placeholder, f"var({variable})")
    return text.strip()


NOT_SET = {"null", "[]", "{}", ""}
"""Values of settings that are not set, as JSON."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Figure:
    """Panels of a figure, or the reason why it has none."""

    panels: tuple[str, ...] = ()
    missing: str = ""
    """Reason why there is no panel."""
    note: str = ""
    """What a reader must know to read the panels, for example that an axis is cut."""
    caption: str = ""
    """How to read the panels, and what they show, in computed sentences."""
    task: str = ""
    """Name of the task, if there are several and each has its own figure."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Section:
    """A section with a figure, for the templates."""

    title: str
    panels: tuple[Markup, ...]
    caption: str
    """Text below the panels. Without a panel, the reason why there is none."""
    legend: tuple[tuple[str, int], ...]
    """Names that the figure shows, with the index of their color."""
    layout: Literal["panels", "panels wide", "scroll"]
    """Panels beside each other, wider ones, or one panel that may be wider than the page."""


def figure_section(
    title: str,
    *figures: Figure,
    legend: Sequence[str] = (),
    names: Sequence[str] | None = None,
    layout: Literal["panels", "panels wide", "scroll"] = "panels",
) -> Section:
    """Put a figure into a section, or the figures of all tasks.

    The position of a name in ``names``, by default the legend itself, decides its color.
    """
    panels = tuple(Markup(svg) for figure in figures for svg in figure.panels)
    notes = dict.fromkeys(figure.note for figure in figures)
    captions = [f"{figure.task}: {figure.caption}" if figure.task else figure.caption for figure in figures]
    texts = [*captions, *notes] if panels else [figures[0].missing]
    names = legend if names is None else names
    return Section(
        title=title,
        panels=panels,
        caption=" ".join(filter(None, texts)),
        legend=tuple((name, names.index(name)) for name in legend) if panels else (),
        layout=layout,
    )


@dataclass(frozen=True, kw_only=True, slots=True)
class ShownFigure:
    """A figure of a page, with what it needs in a file of its own."""

    name: str
    """Unique on the page, and fit for the name of a file."""
    section: Section
    colors: Mapping[str, str]
    """The light color of each name in the legend."""
    has_lines: bool
    """Whether solid lines are holdout clips, and dashed ones training clips."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Page:
    """A filled template."""

    html: str
    names: tuple[str, ...]
    """The heads or methods, in the order of their colors."""
    figures: tuple[ShownFigure, ...]

    def write(self, out: str) -> str:
        """Write the page to a path or fsspec URL, and return this path."""
        write_bytes(out, self.html.encode())
        return out


def render_page(template: str, *, names: tuple[str, ...], **values: Any) -> Page:
    """Fill a template. The position of a head or method in ``names`` decides its color."""
    figures: list[ShownFigure] = []
    palette = [light for light, _ in head_colors(names).values()]

    def record_figure(name: str, section: Section, has_lines: bool = False) -> str:
        """Templates call this, because only they know which figures they show."""
        if section.panels:
            colors = {each: palette[index] for each, index in section.legend}
            figures.append(ShownFigure(name=name, section=section, colors=colors, has_lines=has_lines))
        return ""

    environment = jinja2.Environment(
        autoescape=True,
        undefined=jinja2.StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        loader=jinja2.FunctionLoader(
            lambda name: resources.files("gblend.report").joinpath("templates", name).read_text("utf-8")
        ),
    )
    environment.filters |= {"code": with_code, "with_menu": with_menu}
    environment.globals |= {"record_figure": record_figure}
    html = environment.get_template(template).render(palettes=palettes_of(names), **values)
    return Page(html=html, names=names, figures=tuple(figures))


def palettes_of(names: tuple[str, ...]) -> tuple[Markup, ...]:
    """Return `palette_css` for a light page, and for a dark one."""
    return tuple(Markup(palette_css(names, dark=dark)) for dark in (False, True))


def write_page(out: str, template: str, *, names: tuple[str, ...], **values: Any) -> str:
    """Fill a template and write the page to a path or fsspec URL. Return this path."""
    return render_page(template, names=names, **values).write(out)


def with_menu(content: str) -> Markup:
    """Add links to all sections of a page below its first header, unless it has only a few."""
    sections = re.findall(r'<section id="([^"]+)">\s*<h2>(.*?)</h2>', content)
    if len(sections) < MENU_SECTIONS:
        return Markup(content)
    links = "".join(f'<a href="#{key}">{title}</a>\n' for key, title in sections)
    header, end, rest = str(content).partition("</header>")
    return Markup(f'{header}{end}\n<nav aria-label="Sections">\n{links}</nav>{rest}')


def with_code(text: str) -> Markup:
    """Escape a message, and render its backtick spans as code.

    >>> print(with_code("try `a <b>`"))
    try <code>a &lt;b&gt;</code>
    """
    return Markup(re.sub(r"`([^`]+)`", r"<code>\1</code>", str(Markup.escape(text))))


def settings(configs: Sequence[Mapping[str, Any]]) -> list[tuple[str, str]]:
    """List the settings of all runs by dotted name, with every value that occurs. Unset ones are left out.

    >>> settings([{"optim": {"lr": 0.1}, "seed": 0, "cap": None}, {"optim": {"lr": 0.1}, "seed": 1, "cap": None}])
    [('optim.lr', '0.1'), ('seed', '0 · 1')]
    """
    values: dict[str, dict[str, None]] = {}  # The inner dictionary is an ordered set.
    for config in configs:
        for name, value in setting_texts(config).items():
            values.setdefault(name, {})[value] = None
    return [(name, " · ".join(of_name)) for name, of_name in values.items() if not set(of_name) <= NOT_SET]


def setting_texts(settings: Mapping[str, Any]) -> dict[str, str]:
    """Return settings with dotted names and values as text."""
    return {
        name: value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
        for name, value in flatten_settings(settings).items()
    }


def versions() -> dict[str, str]:
    """Return the versions of Python, gblend and its main dependencies."""
    installed = {"python": platform.python_version()}
    for name in ("gblend", "torch", "ray", "matplotlib"):
        try:
            installed[name] = metadata.version(name)
        except metadata.PackageNotFoundError:
            continue
    return installed
