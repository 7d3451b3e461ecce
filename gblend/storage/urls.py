"""Secrets in URLs, and URLs that were mangled into local paths.

A password is refused. A signed HTTP URL becomes a `SignedUrl`: its string value lacks the signature, so code that
prints, stores or compares the URL is safe without knowing about signatures. Only a request sends the whole URL.
"""

import os
import re
from collections.abc import Iterable, Mapping
from hashlib import sha256
from typing import Any, Self

from gblend.errors import InputError
from gblend.storage.secret_masking import mask_secrets

WEB = ("http://", "https://")

CREDENTIALS = re.compile(r"://[^/@]*:[^/@]*@|\bs3a?://(?!arn:)[^/]*:")
"""Finds a password in a URL. A secret key for S3 may contain slashes, but the name of a bucket contains no colon."""

SECRET = re.compile(
    r"(?i)[^=]*(signature|token|secret|credential|password|hmac|jwt)[^=]*="
    r"|[^=]*(sig|key|auth|authorization)=|(sign|hdnts|hdnea|md5|verify)="
)
"""Matches the parameters of a query that grant access, in the clouds and in content delivery networks."""

KEY = re.compile(r"(?i)(?![^=]*(api|app|access|auth|secret|sig|token|private|subscription|pass))[^=]*key=")
"""Matches ``key`` parameters that may select the file instead of granting access, unless the path names a file."""

FILE_NAME = re.compile(
    r"(?i)\.(mp[34g]|m4[av]|mov|mkv|web[mp]|avif?|m?ts|3gp|wav|flac|og[gv]|opus|aac|jpe?g|png|gif|hei[cf]"
    r"|[ct]sv|parquet|pth?|ckpt|bin|safetensors)$"
)
"""Finds the extension of a media file, a table or weights."""

SIGNING = re.compile(
    r"(?i)(x-(amz|goog|oss)-[^=]*|(aws|oss)accesskeyid|googleaccessid|expires|policy|key-pair-id|keyname"
    r"|s[eiprstv]|s(pr|ip|rt|dd|es)|sk(oid|tid|[estv]))="
)
"""Matches the parameters that accompany a signature and do not select the file.
The short names are Azure's."""

QUERY = re.compile(r"(:/[^\s?]*)\?([^\s\"<>\\]*[^\s\"<>\\',.;:)\]])")
"""Finds the query of a URL in a text."""

COLLAPSED = re.compile(r"(^|/)(s3a?|gs|gcs|abfss?|az|adl|https?|hf|hdfs|s?ftp|oss|r2|memory):/(?!/)")
"""Finds a URL scheme whose double slash ``pathlib`` or ``os.path`` has collapsed."""


class SignedUrl(str):
    """A URL string without its signature.

    Copies and pickles, as for workers, keep the signed URL; JSON does not.
    """

    link: str

    def __new__(cls, link: str) -> Self:
        """Wrap a link with a signature."""
        url = super().__new__(cls, _unsigned(link))
        url.link = link
        return url

    def __reduce__(self) -> tuple[Any, ...]:
        return SignedUrl, (self.link,)


def hide_signature(url: str) -> str:
    """Return a signed HTTP URL as a `SignedUrl`, and any other path or URL as it is.

    >>> url = hide_signature("https://host/a.pt?versionId=7&Expires=9&Signature=abc")
    >>> url, whole_link(url)
    ('https://host/a.pt?versionId=7', 'https://host/a.pt?versionId=7&Expires=9&Signature=abc')
    """
    return SignedUrl(url) if url.startswith(WEB) and _unsigned(url) != url else url


def whole_link(url: str) -> str:
    """Return a URL with its signature, for a request."""
    return url.link if isinstance(url, SignedUrl) else url


def without_signatures(text: str) -> str:
    """Remove the signatures of all URLs in a text.

    >>> without_signatures("'https://host/a.mp4?sv=2&sig=abc%3D' is not below https://host/v?page=2.")
    "'https://host/a.mp4' is not below https://host/v?page=2."
    """
    return QUERY.sub(lambda match: _unsigned(match[0]), text)


def without_secrets(text: str, environment: Mapping[str, str]) -> str:
    """Remove signatures and passwords of URLs from a text, and the values of variables whose names suggest a secret.

    >>> without_secrets("401 for abcd1234 at https://me:pw@host/a?sig=1", {"HF_TOKEN": "abcd1234", "A": "https://"})
    '401 for *** at https://***@host/a'
    """
    return without_signatures(mask_secrets(text, environment))


def without_keys(url: str) -> str:
    """Return a URL without the parameters of `KEY`, as runs without checksums of their weights have stored it."""
    address, _, query = url.partition("?")
    return _joined(address, (each for each in query.split("&") if not KEY.match(each)))


def _unsigned(url: str) -> str:
    address, _, query = url.partition("?")
    parameters = query.split("&")
    public = [_public_part(each, address) for each in parameters]
    return url if public == parameters else _joined(address, (each for each in public if not SIGNING.match(each)))


def _public_part(parameter: str, address: str) -> str:
    """Return the public form of a query parameter.

    A key that may be a secret, or select the file, becomes a digest.

    >>> [_public_part(key, "https://host/get") for key in ("key=a.mp4", "key=8f3k", "api_key=8f3k")]
    ['key=a.mp4', 'key=sha256-...', '']
    """
    if not KEY.match(parameter) or FILE_NAME.search(address.partition("//")[2].partition("/")[2]):
        return "" if SECRET.match(parameter) else parameter
    name, _, value = parameter.partition("=")
    is_public = FILE_NAME.search(value) or re.fullmatch("sha256-[0-9a-f]{12}", value)
    return parameter if is_public else f"{name}=sha256-{sha256(value.encode(errors='replace')).hexdigest()[:12]}"


def _joined(address: str, parameters: Iterable[str]) -> str:
    query = "&".join(filter(None, parameters))
    return f"{address}?{query}" if query else address


def check_url(url: str) -> None:
    """Raise `InputError` if a URL contains credentials, which the error omits, or if it has become a local path."""
    scheme, is_url, _ = url.partition("://")
    if CREDENTIALS.search(url) or (is_url and not url.startswith(WEB) and _unsigned(url) != url):
        raise InputError(
            f"a URL must not hold credentials ({scheme}://...); give them in the environment, such as "
            "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY or AZURE_STORAGE_SAS_TOKEN, or use a role"
        )
    collapsed = None if is_url else COLLAPSED.search(url)
    # A folder that does have such a name can be given as ./s3: or by its absolute path.
    if collapsed and not (collapsed[1] and os.path.isdir(url[: collapsed.end()])):
        meant = _unsigned(f"{collapsed[2]}://{url[collapsed.end() :]}")
        check_url(meant)
        raise InputError(
            f"{_unsigned(url)} is a local path, as pathlib.Path makes of a URL; give the string {meant!r} instead"
        )
