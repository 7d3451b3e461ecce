"""Byte ranges of S3 objects through obstore, in a sixth of the CPU time that s3fs takes for a request.

botocore builds, signs and parses every request in Python, which takes longer than decoding several frames. obstore
gets the credentials, the region, the address and the certificates from s3fs, and looks for none by itself.

This is only a shortcut. After any failure, s3fs makes the request, so its retries and errors apply. s3fs makes all
requests if the user has a proxy or settings of fsspec that obstore does not get, and in a fork of a process with
obstore, which would wait forever for threads that the fork has not copied.
"""

import logging
import os
import re
import sys
import threading
import time
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from functools import lru_cache, partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import fsspec.asyn

from gblend.storage.store_errors import S3

logger = logging.getLogger(__name__)

IDLE_S = 10.0
"""An idle connection is closed after this time, as in s3fs, because firewalls forget one without telling either end."""

CREDENTIALS_S = 600.0
"""How long credentials count as valid. botocore renews temporary ones at least so long before they expire."""

MAX_FAILURES = 8
"""After so many requests in a row have failed where s3fs has not, s3fs makes all requests for a while."""

FIRST_PAUSE_S, NOTED_PAUSE_S, LONGEST_PAUSE_S = 1.0, 60.0, 600.0
"""That while doubles until a request succeeds. So throttling costs a moment, and only a lasting fault is logged."""

FOLLOWED_SETTINGS = frozenset(
    (
        *("anon", "key", "secret", "token", "profile", "endpoint_url", "use_ssl", "requester_pays"),
        *("use_listings_cache", "max_concurrency", "fixed_upload_size", "default_block_size", "default_cache_type"),
        *("client_kwargs.endpoint_url", "client_kwargs.region_name", "client_kwargs.aws_access_key_id"),
        *("client_kwargs.aws_secret_access_key", "client_kwargs.aws_session_token"),
        *("config_kwargs.s3", "config_kwargs.signature_version", "config_kwargs.retries"),
        *("config_kwargs.max_pool_connections", "config_kwargs.region_name"),
    )
)
"""Arguments of s3fs that reach obstore, or that do not affect a range request."""

GLOBAL_ENDPOINT = re.compile(r"s3(-fips\.us-east-1)?\.amazonaws\.com$")
"""The end of the host in botocore's presigned URLs. It does not serve the regions that AWS opened after March 2019."""

_has_inherited_obstore = False


def _after_fork() -> None:
    global _has_inherited_obstore
    _has_inherited_obstore = "obstore" in sys.modules


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)


def read_range(fs: Any, path: str, start: int, end: int) -> bytes:
    """Return the bytes [start, end) of a file, as ``fs.cat_file`` does."""
    is_s3 = isinstance(fs.protocol, tuple) and fs.protocol[0] in S3
    reader = _reader_of(fs, id(fs)) if is_s3 and not _has_inherited_obstore else None
    return fs.cat_file(path, start=start, end=end) if reader is None else reader.read(path, start, end)


def follows_settings(options: Mapping[str, Any]) -> bool:
    """Whether obstore honors all arguments of a file system.

    >>> follows_settings({"profile": "lab", "client_kwargs": {"region_name": "eu-west-1"}})
    True
    >>> follows_settings({"version_aware": True}), follows_settings({"client_kwargs": {"verify": "lab.pem"}})
    (False, False)
    """
    sections = ("client_kwargs", "config_kwargs")
    nested = {f"{section}.{name}" for section in sections for name in options.get(section) or ()}
    return FOLLOWED_SETTINGS.issuperset({*options, *nested}.difference(sections))


@lru_cache(maxsize=16)
def _reader_of(fs: Any, identity: int) -> "_Reader | None":
    """Return the reader of a file system; None if its settings or a proxy rule out obstore.

    A file system with new credentials equals the one that it replaces, but has another ``identity``.
    """
    from botocore.utils import get_environ_proxies  # Only S3 needs botocore.

    is_plain = follows_settings(fs.storage_options) and not get_environ_proxies(fs.s3.meta.endpoint_url)
    return _Reader(fs) if is_plain else None


def forget_readers() -> None:
    """Drop all readers, which keep their file systems alive, after one of these has been replaced."""
    _reader_of.cache_clear()


class _Reader:
    """The clients of obstore for one file system, by bucket. Threads share them."""

    def __init__(self, fs: Any) -> None:
        self._fs, self._lock = fs, threading.Lock()
        self._clients: dict[str, Any] = {}
        self._failures, self._pause_s, self._paused_until_s = 0, FIRST_PAUSE_S, 0.0
        self._has_noted = False

    def read(self, path: str, start: int, end: int) -> bytes:
        """Return a byte range."""
        began_s = time.monotonic()
        if began_s < self._paused_until_s:
            return self._fs.cat_file(path, start=start, end=end)
        bucket, key, _ = self._fs.split_path(path)
        try:
            data = bytes(self._client(bucket).get_range(key, start=start, end=end))
        except Exception as error:  # Of obstore, of botocore and of its providers of credentials.
            failure = type(error).__name__  # Its message may have the key.
        else:
            self._failures, self._pause_s = 0, FIRST_PAUSE_S
            return data
        data = self._fs.cat_file(path, start=start, end=end)
        self._count_failure(failure, began_s=began_s)
        return data

    def _client(self, bucket: str) -> Any:
        with self._lock:
            if bucket not in self._clients:
                self._clients[bucket] = _client_like(self._fs, bucket)
            return self._clients[bucket]

    def _count_failure(self, failure: str, *, began_s: float) -> None:
        with self._lock:
            if began_s < self._paused_until_s:  # It was in flight together with those that caused the last pause.
                return
            self._failures += 1
            if self._failures < MAX_FAILURES:
                return
            if self._pause_s >= NOTED_PAUSE_S and not self._has_noted:
                self._has_noted = True
                logger.warning(
                    f"note: obstore cannot read from the store ({failure}), so windows take more CPU time; install "
                    "'gblend[s3]', and on AWS set AWS_DEFAULT_REGION to the bucket's, on Ray's nodes too"
                )
            self._failures, self._paused_until_s = 0, time.monotonic() + self._pause_s
            self._pause_s = min(2 * self._pause_s, LONGEST_PAUSE_S)


def _client_like(fs: Any, bucket: str) -> Any:
    """Return a client of obstore that reaches a bucket as a file system of s3fs does."""
    from botocore.httpsession import get_cert_path
    from obstore.store import S3Store

    address = _address_of(fs, bucket)
    bundle = fs.session.get_config_variable("ca_bundle") or os.environ.get("REQUESTS_CA_BUNDLE")  # As botocore.
    region = fs.s3.meta.region_name
    options: Any = {
        "allow_http": address.startswith("http://"),
        "connect_timeout": timedelta(seconds=fs.connect_timeout),
        "read_timeout": timedelta(seconds=fs.read_timeout),
        "pool_idle_timeout": timedelta(seconds=IDLE_S),
        # botocore has found that no proxy applies. obstore reads the variables by other rules, unless it is given a
        # proxy. So it gets one that no request uses.
        "proxy_url": address,
        "proxy_excludes": urlsplit(address).hostname,
    }
    if address.startswith("https://"):
        options["root_certificate"] = Path(get_cert_path(bundle or True)).read_bytes()
    return S3Store(
        bucket,
        aws_endpoint_url_s3=address,  # Of the names for an endpoint, this one precedes all variables.
        virtual_hosted_style_request=True,  # The address has the bucket.
        region="us-east-1" if region in (None, "aws-global") else region,
        skip_signature=bool(fs.anon),
        request_payer=bool(fs.requester_pays),
        credential_provider=partial(_credentials, fs),
        client_options=options,
        retry_config={"max_retries": 0},
    )


def _address_of(fs: Any, bucket: str) -> str:
    """Return the URL at which s3fs reads a bucket."""
    # botocore decides whether the bucket is a part of the host or of the path.
    signed = urlsplit(fs.sign(f"{bucket}/key"))
    host = GLOBAL_ENDPOINT.sub(urlsplit(fs.s3.meta.endpoint_url).netloc, signed.netloc)
    return f"{signed.scheme}://{host}{signed.path.removesuffix('/key')}"


def _credentials(fs: Any) -> Any:
    """Return the present credentials of s3fs: its arguments, or else what its session has found or renewed."""
    key = fs.key or fs.client_kwargs.get("aws_access_key_id")
    secret = fs.secret or fs.client_kwargs.get("aws_secret_access_key")
    token = fs.token or fs.client_kwargs.get("aws_session_token")
    if not key:
        found: Any = fsspec.asyn.sync(fs.loop, fs.session.get_credentials)
        frozen: Any = fsspec.asyn.sync(fs.loop, found.get_frozen_credentials)
        key, secret, token = frozen.access_key, frozen.secret_key, frozen.token
    expires_at = datetime.now(UTC) + timedelta(seconds=CREDENTIALS_S)
    return {"access_key_id": key, "secret_access_key": secret, "token": token, "expires_at": expires_at}
