"""Normalize the paths and URLs that users type. No other code does this.

The rest of the code joins and compares paths as text. In a bucket, ``run//config.json`` is another key than
``run/config.json``, and ``s3://bucket/data/`` would count as another dataset than ``s3://bucket/data``.
"""

import os
from typing import Any

from gblend.errors import InputError
from gblend.storage.urls import SignedUrl, check_url, hide_signature

FORMATS = (
    *(".csv", ".tsv", ".json", ".jsonl", ".ndjson", ".parquet", ".feather", ".arrow", ".xls", ".xlsx", ".ods"),
    *(".html", ".htm", ".pdf", ".md", ".docx", ".odt", ".txt", ".png", ".jpg", ".svg", ".yaml", ".yml"),
    *(".npy", ".npz", ".pkl", ".pt", ".zip"),
)
"""File names that promise a format."""


PathLike = str | os.PathLike[str]
"""A path or a URL."""


def path_text(path: Any) -> str:
    """Return a path as text. Anything else is mostly data in memory, so the error names the way to use them."""
    if not isinstance(path, str | os.PathLike):
        raise InputError(
            f"a path or URL is needed, got a {type(path).__name__}; for features in memory, "
            'gblend.Dataset.from_arrays({"audio": X_audio, "video": X_video}, y, out="data") writes a dataset'
        )
    return hide_signature(os.fspath(path))


def absolute(path: Any) -> str:
    """Make a local path absolute, because Ray's workers run in other directories, or remove the slash at a URL's end.

    On a cluster, give absolute paths that all machines share, or URLs. A relative path of a submitted job would lie in
    Ray's temporary copy of the working directory.

    Raises:
        InputError: It is no path, or a URL that `check_url` refuses.

    >>> absolute("s3://bucket/data/"), absolute("file:///"), absolute("/data//runs/")
    ('s3://bucket/data', 'file:///', '/data/runs')
    """
    path = path_text(path)
    check_url(path)
    if isinstance(path, SignedUrl):
        return path
    scheme, separator, rest = path.partition("://")
    if not separator:
        return os.path.abspath(path)
    return f"{scheme}://{rest.rstrip('/') or rest}"


def require_suffix(out: str, *allowed: str, holds: str) -> None:
    """Raise `InputError` if the name of a file promises another format than it gets, or is that of a folder.

    >>> require_suffix("answers", ".jsonl", holds="JSON lines"), require_suffix("a/b.JSON", ".json", holds="JSON")
    (None, None)
    >>> require_suffix("scores.csv", ".json", holds="JSON")
    Traceback (most recent call last):
        ...
    gblend.errors.InputError: scores.csv would hold JSON; let its name end with .json
    """
    check_url(out)
    if out.endswith("/") or os.path.isdir(out):
        raise InputError(f"{out} is a folder; name a file in it that ends with {' or '.join(allowed)}")
    suffix = os.path.splitext(out)[1].lower()
    if suffix in FORMATS and suffix not in allowed:
        raise InputError(f"{out} would hold {holds}; let its name end with {' or '.join(allowed)}")
