"""The page about runs on different datasets: the report of each dataset in turn, and nothing across them."""

import re
from collections.abc import Mapping
from dataclasses import replace

from markupsafe import Markup

from gblend.report.page import Page, palettes_of, render_page


def join_pages(pages: Mapping[str, Page], *, title: str, intro: str) -> Page:
    """Join the reports, given by the paths of their datasets. The ids and figures of each get its number."""
    numbered = list(enumerate(pages.items(), 1))
    parts = [
        {"data": data, "content": _content(page, prefix=f"d{number}-"), "palettes": palettes_of(page.names)}
        for number, (data, page) in numbered
    ]
    figures = [replace(each, name=f"{number}-{each.name}") for number, (_, page) in numbered for each in page.figures]
    joined = render_page("datasets.html.jinja", names=(), title=title, intro=intro, parts=parts)
    return replace(joined, figures=tuple(figures))


def _content(page: Page, *, prefix: str) -> Markup:
    """Return what a page shows, with a prefix for its ids and the links to them. Users' text is never a tag."""
    content = page.html.partition("<main>")[2].rpartition("</main>")[0]
    references = re.compile(r'(\sid="|\shref="#|\sclip-path="url\(#)')
    return Markup(re.sub(r"<[^<]*>", lambda tag: references.sub(rf"\g<1>{prefix}", tag[0]), content))
