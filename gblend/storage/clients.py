"""The clients of stores: how they are set up, and which one makes a request.

- A forked process gets a client of its own, because that of its parent needs a thread that the fork has not copied.
- A client reads its keys once, so one whose keys are refused is replaced.
- A read that is still refused is tried without credentials, for public buckets. This is remembered by bucket, and never
  applies to writing. So a public source works together with a private output.
"""

import gc
import logging
import os
import string
import tarfile
import threading
import zipfile
import zlib
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import cache
from typing import Any, TypeVar
from urllib.parse import quote

import fsspec
import fsspec.config

from gblend.errors import InputError, StoreError
from gblend.storage.s3_ranges import forget_readers
from gblend.storage.store_errors import (
    AZURE,
    S3,
    ObjectError,
    http_status,
    is_about_credentials,
    is_missing,
    is_object_store,
    lacks_credentials,
    may_be_public,
    may_pass,
    missing_client_text,
)
from gblend.storage.urls import WEB, check_url, hide_signature, whole_link

Response = TypeVar("Response")

REQUESTS_IN_FLIGHT = 32
"""Requests of a process to a store at a time. With a latency of 50 ms, that allows 640 a second."""

SILENCE_S = 60.0
"""A request fails if a web server sends nothing for this long."""

ARCHIVE_ERRORS = (tarfile.TarError, zipfile.BadZipFile, zlib.error, EOFError, RuntimeError, ValueError)
"""What the readers of archives raise for a member that is damaged, encrypted or no regular file."""

# These log a traceback of the errors that they raise, which Python prints unless the logger has a handler.
for _name in ("gcsfs", "aiobotocore.credentials", "aiobotocore.tokens"):
    logging.getLogger(_name).addHandler(logging.NullHandler())

_public: set[str] = set()
"""The buckets that this process reads without credentials."""


def open_fs(url: str, **options: Any) -> tuple[Any, str]:
    """Return the file system of a path or URL, and the path within it. That of the web lacks the query."""
    check_url(url)
    url = hide_signature(url)
    address = url.partition("?")[0] if url.startswith(WEB) else url
    try:
        return fsspec.core.url_to_fs(address, use_listings_cache=False, **_fs_options(url), **options)
    except ImportError as error:
        raise StoreError(missing_client_text(url, error)) from error
    except ValueError as error:
        hint = "give a path, or a URL such as s3://bucket/folder"
        if url.partition("://")[0] in AZURE:
            hint = "set AZURE_STORAGE_ACCOUNT_NAME or AZURE_STORAGE_CONNECTION_STRING, on Ray's nodes too"
        raise InputError(f"{url} cannot be used ({error}); {hint}") from error
    except (tarfile.TarError, zipfile.BadZipFile) as error:
        raise StoreError(f"{url} cannot be read as an archive ({error}); unpack it") from error


def _fs_options(url: str) -> dict[str, Any]:
    """Return the arguments for a file system.

    By default, s3fs transfers ten parts of 50 MiB at once, and every worker of a node would need that memory. It would
    also ask for the size of every object before reading it, have only ten connections, and upload parts of different
    sizes, which Cloudflare R2 refuses. aiohttp would end every download after five minutes, ignore ``https_proxy``, and
    change the escapes of a link or a redirect, which may be signed as it is.
    """
    scheme, settings = url.partition("://")[0], fsspec.config.conf
    if "://" in url and scheme in S3:
        _check_s3_endpoint()
        config = {"max_pool_connections": REQUESTS_IN_FLIGHT, **settings.get("s3", {}).get("config_kwargs", {})}
        return {"max_concurrency": 1, "fixed_upload_size": True, "config_kwargs": config}
    if url.startswith(WEB):
        from aiohttp import ClientTimeout  # Not at the top, because most jobs do not need its 0.2 s.

        of_user = {**settings.get("http", {}), **settings.get("https", {})}.get("client_kwargs", {})
        timeout, link = ClientTimeout(sock_connect=SILENCE_S, sock_read=SILENCE_S), whole_link(url)
        as_it_is = {"encoded": True} if "?" in link and link.isascii() and " " not in link else {}
        session = {"timeout": timeout, "trust_env": True, "requote_redirect_url": False, "middlewares": (_escape_url,)}
        return {"client_kwargs": session | of_user, **as_it_is}
    return {}


async def _escape_url(request: Any, send: Callable[[Any], Any]) -> Any:
    """Escape only what no request may contain. Some servers redirect to names with spaces or accents."""
    escaped = quote(str(request.url), safe=string.punctuation, errors="surrogateescape")
    request.url = type(request.url)(escaped, encoded=True)
    return await send(request)


def _check_s3_endpoint() -> None:
    """Refuse an endpoint without a scheme. botocore raises a plain `ValueError`, which would count as an outage."""
    name = next(filter(os.environ.get, ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL")), "")
    if name and not os.environ[name].strip().lower().startswith(WEB):
        raise StoreError(f"{name} must begin with https:// or http://, got {os.environ[name]!r}; correct or unset it")


@cache
def _replacing_client(process: int) -> AbstractContextManager[Any]:
    """Return the lock of a process. A forked one must not inherit it, because another thread may hold it."""
    return threading.Lock()


class Client:
    """Makes single attempts at requests to the store of a URL. fsspec shares the connections within a process."""

    def __init__(self, url: str) -> None:
        self._fs, self.path = open_fs(url)
        self._url, self._process = url, os.getpid()

    @property
    def fs(self) -> Any:
        """The file system of this process, with the user's credentials."""
        if self._process != os.getpid():
            self._fs, self._process = open_fs(self._url)[0], os.getpid()
        return self._fs

    def read(self, request: Callable[[Any], Response]) -> Response:
        """Make a request that changes nothing, with or without credentials."""
        scheme, _, path = self._url.partition("://")
        bucket = f"{scheme}://{path.partition('/')[0]}"
        if bucket in _public:
            try:
                return request(self._anonymous())
            except Exception as error:  # Clients raise errors of their own, which share no class.
                if not is_about_credentials(error):  # Otherwise, only a part of the bucket is public.
                    raise
                denial = error
            try:
                return self.authorized(request)
            except Exception as error:
                if not lacks_credentials(error):
                    raise
            raise denial  # It concerns this file. The job needs no credentials for the others.
        try:
            return self.authorized(request)
        except Exception as error:
            if scheme not in S3 | AZURE or not may_be_public(error):  # gcsfs does without credentials by itself.
                raise
            refusal = error
        try:
            response = request(self._anonymous())
        except Exception as error:
            # To strangers, Azure calls a private container missing, which adlfs may turn into an empty listing.
            if may_pass(error, refusal=refusal) or (scheme in S3 and is_missing(error)):
                raise
        else:
            if response or scheme in S3:
                _public.add(bucket)
                return response
        raise refusal

    def authorized(self, request: Callable[[Any], Response]) -> Response:
        """Make a request. If the credentials are refused, try again with those that the user has now."""
        fs = self.fs
        try:
            return request(fs)
        except Exception as error:
            if fs.protocol in ("zip", "tar") and isinstance(error, ARCHIVE_ERRORS):
                raise ObjectError(f"{self._url} cannot be read as an archive ({error}); unpack it") from error
            # fsspec calls a file of the web missing after any error, also during an outage.
            hidden = error.__cause__ if self._url.startswith(WEB) and isinstance(error, FileNotFoundError) else None
            if hidden is not None and http_status(hidden) not in (404, 410):
                raise hidden from hidden.__cause__
            if not (is_object_store(fs) and is_about_credentials(error)):
                raise
        if not self._replace(fs):
            fs = self._fs
            try:
                return request(fs)
            except Exception as error:
                if not is_about_credentials(error):
                    raise
            self._replace(fs)  # The keys have been renewed again while this client rested.
        del fs
        response = request(self._fs)
        # A client of S3 holds 13 MiB in cycles, which gblend's processes may not collect for days. The first collection
        # runs the finalizer of the old file system, which holds its session until then.
        gc.collect()
        gc.collect()
        return response

    def _replace(self, refused: Any) -> bool:
        """Take another file system. Return whether it is new; otherwise another thread or `Client` has made it."""
        with _replacing_client(os.getpid()):
            if is_new := open_fs(self._url)[0] is refused:
                refused.clear_instance_cache()
                forget_readers()
            self._fs = open_fs(self._url)[0]
        return is_new

    def _anonymous(self) -> Any:
        if self._url.partition("://")[0] in S3:
            return open_fs(self._url, anon=True)[0]
        # adlfs prefers a key in the environment to ``anon``, but a connection string to both.
        endpoint = self.fs.service_client.url.partition("?")[0]
        return open_fs(self._url, anon=True, connection_string=f"BlobEndpoint={endpoint}")[0]
