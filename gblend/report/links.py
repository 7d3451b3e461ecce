"""Links from a page to media files."""

import os
from urllib.parse import quote

from gblend.storage.files import is_local

PLAYED = (".mp4", ".m4v", ".mov", ".webm", ".mkv", ".ogv", ".ogg", ".oga", ".opus", ".wav", ".mp3", ".m4a", ".flac")
SHOWN = (".jpg", ".jpeg", ".jfif", ".png", ".apng", ".webp", ".gif", ".bmp", ".avif")
"""Extensions of files that browsers open. They would download others, or run them if they are pages."""


def link_to(video: str, page: str) -> str:
    """Return a link from a page to a video; empty if there is none that a browser could open.

    >>> link_to("/videos/a b#1.mp4", "/pages/x.html"), link_to("s3://bucket/a.mp4", "x.html")
    ('../videos/a%20b%231.mp4', '')
    """
    if video.startswith(("http://", "https://")):
        return video
    if not (is_local(video) and is_local(page)):
        return ""
    return quote(os.path.relpath(os.path.abspath(video), os.path.dirname(os.path.abspath(page))))


def link_to_clip(root: str, uri: str, page: str, *, start_s: float | None, end_s: float | None) -> str:
    """Return a link that plays a clip from its start; empty if no browser could.

    >>> [link_to_clip("/v", uri, "/x.html", start_s=61.5, end_s=63.0) for uri in ("javascript:a.mp4", "a.html")]
    ['v/javascript%3Aa.mp4#t=61.500,63.000', '']
    """
    if not root or not uri.lower().endswith((*PLAYED, *SHOWN)):
        return ""
    link = link_to(f"{root}/{uri if is_local(root) else quote(uri)}", page)
    times_s = [start_s or 0.0, end_s] if end_s else [start_s] if start_s else []
    return f"{link}#t={','.join(f'{each:.3f}' for each in times_s)}" if link and times_s else link
