"""Byte ranges of S3 objects through presigned URLs, in a fraction of the CPU time that s3fs takes for a request.

botocore builds, signs and parses every request anew, which takes longer than decoding several frames. Here the client
of s3fs signs one URL for each object, with its credentials, region and endpoint, and `http.client` requests ranges of
it over connections that stay open. urllib3 would escape the long URL again for each request. No URL leaves the process.

This is only a shortcut. After any failure, s3fs makes the request, so its retries and errors apply. s3fs makes all
requests if the user has a proxy, or settings of fsspec that a presigned URL does not carry.
"""

import logging
import os
import ssl
import threading
import time
from collections import OrderedDict, defaultdict, deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cache, lru_cache, partial
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any

from gblend.storage.store_errors import S3

logger = logging.getLogger(__name__)

URL_S = 600
"""How long a URL is used. botocore renews temporary credentials at least so long before they expire."""

MAX_URLS = 16_384
"""URLs that a process keeps. With a session token, each takes up to 2 KB."""

MAX_FAILURES = 8
"""After so many new URLs in a row have failed where s3fs has not, s3fs makes all requests for `URL_S`."""

FOLLOWED_SETTINGS = frozenset(
    (
        *("anon", "key", "secret", "token", "profile", "endpoint_url", "use_ssl"),
        *("use_listings_cache", "max_concurrency", "fixed_upload_size", "default_block_size", "default_cache_type"),
        *("client_kwargs.endpoint_url", "client_kwargs.region_name", "client_kwargs.aws_access_key_id"),
        *("client_kwargs.aws_secret_access_key", "client_kwargs.aws_session_token"),
        *("config_kwargs.s3", "config_kwargs.signature_version", "config_kwargs.retries"),
        *("config_kwargs.max_pool_connections", "config_kwargs.region_name"),
    )
)
"""Arguments of s3fs that a presigned URL honors, or that do not affect a range request."""


def read_range(fs: Any, path: str, start: int, end: int) -> bytes:
    """Return the bytes [start, end) of a file, as ``fs.cat_file`` does."""
    reader = _reader_of(fs, id(fs), os.getpid()) if isinstance(fs.protocol, tuple) and fs.protocol[0] in S3 else None
    return fs.cat_file(path, start=start, end=end) if reader is None else reader.read(fs, path, start, end)


def follows_settings(options: Mapping[str, Any]) -> bool:
    """Whether presigned URLs honor all arguments of a file system.

    >>> follows_settings({"profile": "lab", "client_kwargs": {"region_name": "eu-west-1"}})
    True
    >>> follows_settings({"requester_pays": True}), follows_settings({"client_kwargs": {"verify": "lab.pem"}})
    (False, False)
    """
    sections = ("client_kwargs", "config_kwargs")
    nested = {f"{section}.{name}" for section in sections for name in options.get(section) or ()}
    return FOLLOWED_SETTINGS.issuperset({*options, *nested}.difference(sections))


@lru_cache(maxsize=16)
def _reader_of(fs: Any, identity: int, process: int) -> "_SignedReader | None":
    """Return the presigned-URL reader of a file system; None if its settings or a proxy rule out presigned URLs.

    A file system with new credentials equals the one that it replaces, but needs new URLs. A fork needs its own
    connections.
    """
    from botocore.utils import get_environ_proxies  # Only S3 needs botocore.

    is_plain = follows_settings(fs.storage_options) and not get_environ_proxies(fs.s3.meta.endpoint_url)
    return _SignedReader(fs) if is_plain else None


def _keep_version_4(signature_version: Any, **_: Any) -> str | None:
    """Presign with Signature Version 4, like other requests.

    botocore would use version 2, which new buckets reject.
    """
    return "s3v4-query" if signature_version in ("v4-query", "s3v4-query") else None


_Origin = tuple[str, str]
"""Scheme, and host with port."""


@dataclass(frozen=True, kw_only=True, slots=True)
class _SignedUrl:
    origin: _Origin
    target: str = field(repr=False)
    used_until_s: float


class _SignedReader:
    """The URLs and connections of a process. Threads share them."""

    def __init__(self, fs: Any) -> None:
        from botocore.httpsession import get_cert_path

        bundle = fs.session.get_config_variable("ca_bundle") or os.environ.get("REQUESTS_CA_BUNDLE")  # As botocore.
        self._tls = cache(lambda: ssl.create_default_context(cafile=get_cert_path(bundle or True)))
        self._connect_s, self._read_s = fs.connect_timeout, fs.read_timeout
        self._idle: defaultdict[_Origin, deque[HTTPConnection]] = defaultdict(deque)
        self._urls: OrderedDict[str, _SignedUrl] = OrderedDict()
        self._lock = threading.Lock()
        self._failures, self._paused_until_s = 0, 0.0

    def read(self, fs: Any, path: str, start: int, end: int) -> bytes:
        """Return a byte range. ``fs`` has the present credentials."""
        now_s = time.monotonic()
        if now_s < self._paused_until_s:
            return fs.cat_file(path, start=start, end=end)
        known = self._urls.get(path)
        if known is not None and now_s >= known.used_until_s:
            known = None
        try:
            status, data = self._get(known or self._sign(fs, path), {"Range": f"bytes={start}-{end - 1}"})
        except Exception as error:  # Signing raises the errors of botocore and of its providers of credentials.
            failure = type(error).__name__  # Its message may have the signature.
        else:
            if status == HTTPStatus.PARTIAL_CONTENT:
                self._failures = 0
                return data
            failure = f"HTTP {status}"
        with self._lock:
            self._urls.pop(path, None)
        data = fs.cat_file(path, start=start, end=end)
        if known is None:
            self._count_failure(failure)
        return data

    def _get(self, url: _SignedUrl, headers: dict[str, str]) -> tuple[int, bytes]:
        """Return the HTTP status and the body of a range request.

        The connection is reused if the body has arrived.
        """
        idle = self._idle[url.origin]
        try:
            connection, is_new = idle.pop(), False
        except IndexError:
            connection, is_new = self._connect(*url.origin), True
        try:
            connection.request("GET", url.target, headers=headers)
            response = connection.getresponse()
            data = response.read() if response.status == HTTPStatus.PARTIAL_CONTENT else b""
        except (HTTPException, OSError) as error:
            connection.close()
            if is_new or not isinstance(error, ConnectionError | ssl.SSLEOFError):
                raise
            return self._get(url, headers)  # Stores close idle connections.
        if data and not response.will_close:
            idle.append(connection)
        else:
            response.close()
            connection.close()
        return response.status, data

    def _connect(self, scheme: str, host: str) -> HTTPConnection:
        make = partial(HTTPSConnection, context=self._tls()) if scheme == "https" else HTTPConnection
        connection = make(host, timeout=self._connect_s)
        connection.connect()
        connection.sock.settimeout(self._read_s)
        return connection

    def _sign(self, fs: Any, path: str) -> _SignedUrl:
        with self._lock:
            fs.s3.meta.events.register("choose-signer.s3.GetObject", _keep_version_4, unique_id=__name__)
        scheme, _, host, target = fs.sign(path, expiration=2 * URL_S).split("/", 3)
        url = _SignedUrl(origin=(scheme.rstrip(":"), host), target=f"/{target}", used_until_s=time.monotonic() + URL_S)
        with self._lock:
            self._urls[path] = url
            if len(self._urls) > MAX_URLS:
                self._urls.popitem(last=False)
        return url

    def _count_failure(self, failure: str) -> None:
        with self._lock:
            self._failures += 1
            if self._failures < MAX_FAILURES or time.monotonic() < self._paused_until_s:
                return
            is_first = not self._paused_until_s
            self._failures, self._paused_until_s = 0, time.monotonic() + URL_S
        if is_first:
            logger.warning(
                f"note: the store refuses presigned URLs ({failure}), so reading windows takes more CPU time; on AWS, "
                "set AWS_DEFAULT_REGION to the bucket's, on Ray's nodes too"
            )
