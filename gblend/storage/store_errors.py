"""Errors of remote stores: those that another attempt may mend, and one line with a hint for the others.

Every client library has its own exceptions, and some of their messages contain the endpoint or the key. Therefore the
explanations use only the code of an error, not its message.
"""

import errno
import re
import time
from collections.abc import Callable
from typing import Any, TypeVar

from gblend.errors import InputError, StoreError

Response = TypeVar("Response")

WAITS_S = (1.0, 4.0, 16.0)
"""Seconds to wait before each repetition of a failed request. s3fs and gcsfs already repeat a request a few times
within seconds; other file systems of fsspec do not."""

PROGRAM_ERRORS = (TypeError, AttributeError, NotImplementedError, MemoryError)
"""Errors that are not retried, because they lie in gblend or in a client and would occur again."""

DISK_FAULTS = frozenset(
    {errno.EIO, errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.ESTALE, errno.EROFS, errno.ENOTCONN, errno.ETIMEDOUT}
)
"""Codes of a full or failing disk, or of a lost mount."""

OBJECT_STORES = frozenset({"s3", "s3a", "gs", "gcs", "abfs", "abfss", "az"})
"""URL schemes of object stores. They have no directories, and creating one would create a bucket."""

CREDENTIALS = re.compile(r"://[^/@]*:[^/@]*@|\bs3a?://(?!arn:)[^/]*:")
"""Finds a password in a URL. A secret key for S3 may contain slashes, but the name of a bucket contains no colon."""

PACKAGES = {
    **dict.fromkeys(("s3", "s3a"), "gblend[s3]"),
    **dict.fromkeys(("gs", "gcs"), "gcsfs"),
    **dict.fromkeys(("abfs", "abfss", "az"), "adlfs"),
}
"""Package to install for each URL scheme."""

HINTS = {
    "NoSuchBucket": "there is no such bucket; make it or correct the URL (AWS_ENDPOINT_URL and AWS_DEFAULT_REGION say "
    "where it is looked for)",
    "ContainerNotFound": "there is no such container; make it or correct the URL",
    "InvalidAccessKeyId": "the access key is not known there; check AWS_ACCESS_KEY_ID, on Ray's nodes too",
    "SignatureDoesNotMatch": "the secret key is wrong; check AWS_SECRET_ACCESS_KEY, on Ray's nodes too",
    "ExpiredToken": "the credentials have expired; renew them and run again: what is finished is kept",
    "TokenRefreshRequired": "the credentials have expired; renew them and run again: what is finished is kept",
    "InvalidToken": "the session token is not valid; renew it or unset AWS_SESSION_TOKEN, on Ray's nodes too",
    # A reply to HEAD has no body, so its status stands in for the code.
    "400": "S3 rejects the request (HTTP 400), mostly because the credentials have expired; renew them, check "
    "AWS_DEFAULT_REGION, and run again: what is finished is kept",
    "403": "access is denied (HTTP 403); check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and that they allow "
    "s3:ListBucket, s3:GetObject, s3:PutObject and s3:DeleteObject there",
    "NoCredentialsError": "there are no credentials; give them in the environment or as a role, on Ray's nodes too",
    "ParamValidationError": "the store takes no such name; correct the URL",
    "InvalidBucketName": "a bucket cannot have this name; correct the URL",
    "PartialCredentialsError": "there are only half the credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
    "DefaultCredentialsError": "there are no credentials; set GOOGLE_APPLICATION_CREDENTIALS or use a role, on Ray's "
    "nodes too",
    "RefreshError": "Google does not renew the credentials; log in again or check GOOGLE_APPLICATION_CREDENTIALS, on "
    "Ray's nodes too",
    "ClientAuthenticationError": "Azure does not know the credentials; check AZURE_STORAGE_CONNECTION_STRING or the "
    "role, on Ray's nodes too",
}
"""Explanations and hints by error code or exception class. Another attempt does not help against these errors."""

WRONG_URL = frozenset({"NoSuchBucket", "ContainerNotFound", "ParamValidationError", "InvalidBucketName"})
"""Those of them that are not about the credentials."""


class NoRangesError(StoreError):
    """A web server sends whole files instead of the byte ranges that were asked for."""


def no_ranges_error(url: str) -> NoRangesError:
    """Return the error for a file on a web server that ignores byte ranges."""
    return NoRangesError(
        f"{url} cannot be used: its web server does not support byte ranges; use one that does, such as nginx, or "
        "download the files. Training also works with a --cache-gib that holds the whole dataset"
    )


def retry(request: Callable[[], Response], *, url: str) -> Response:
    """Return what ``request`` returns; repeat it if a remote store fails. That a file is missing is a response."""
    for wait_s in (*WAITS_S, None):
        try:
            return request()
        except Exception as error:  # Clients raise errors of their own, which share no class.
            if is_missing(error) or isinstance(error, (StoreError, *PROGRAM_ERRORS)):
                raise
            if is_permanent(error):
                raise StoreError(f"{url} cannot be used: {error_text(error)}") from error
            if wait_s is None:
                attempts = f"{len(WAITS_S) + 1} attempts failed"
                raise StoreError(f"{url} cannot be used, {attempts}: {error_text(error)}") from error
            time.sleep(wait_s)
    raise AssertionError("the last attempt returns or raises")


def refuse_credentials(url: str) -> None:
    """Raise `InputError` if a URL contains credentials, which would get into logs and files. The error omits them."""
    if CREDENTIALS.search(url):
        raise InputError(
            f"a URL must not hold credentials ({url.split('://')[0]}://...); give them in the environment "
            "(for S3: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or a role)"
        )


def is_object_store(fs: Any) -> bool:
    """Whether a file system is an object store: no directories, and a file appears only after its complete upload."""
    return not OBJECT_STORES.isdisjoint((fs.protocol,) if isinstance(fs.protocol, str) else fs.protocol)


def missing_client_text(url: str, error: ImportError) -> str:
    """Explain that the client library for a URL is not installed."""
    package = PACKAGES.get(url.partition("://")[0])
    hint = f"pip install '{package}', on Ray's nodes too" if package else "install it, on Ray's nodes too"
    return f"{url} cannot be used: {str(error).rstrip('.') or 'its client is not installed'}: {hint}"


def _error_code(error: BaseException) -> str:
    """Return the store's error code if there is one, otherwise the name of the exception class."""
    cause = error if hasattr(error, "response") else error.__cause__
    if getattr(cause, "error_code", None) == "ContainerNotFound":  # Azure's class is the same for a missing blob.
        return "ContainerNotFound"
    response = getattr(cause, "response", None)
    code = response.get("Error", {}).get("Code") if isinstance(response, dict) else None
    return str(code or type(error).__name__)


def is_missing(error: BaseException) -> bool:
    """Whether an error means that a file does not exist. A missing bucket is another error: the URL is wrong.

    Only s3fs tells the two apart in every request. With gcsfs and adlfs, a missing bucket shows at the first write.
    """
    return isinstance(error, FileNotFoundError | NotADirectoryError) and _error_code(error) != "NoSuchBucket"


def is_storage_fault(error: BaseException) -> bool:
    """Whether a disk or a store has failed, and may work again later. A missing file stays missing."""
    return isinstance(error, StoreError) or (isinstance(error, OSError) and error.errno in DISK_FAULTS)


def is_refused(error: BaseException) -> bool:
    """Whether a disk or a store denies access, unlike one that fails for a while."""
    return isinstance(error, PermissionError) or (error.__cause__ is not None and is_about_credentials(error.__cause__))


def http_status(error: BaseException) -> int | None:
    """Return the HTTP status of an error. Clients name it differently.

    >>> http_status(OSError("Forbidden: https://storage.googleapis.com/b/o"))
    403
    """
    for each in (error, error.__cause__):
        for name in ("status_code", "status", "code"):
            value = getattr(each, name, None)
            if isinstance(value, int) or (isinstance(value, str) and value.isdigit()):
                return int(value)
    # gcsfs raises a plain OSError for this status alone.
    return 403 if type(error) is OSError and str(error).startswith("Forbidden") else None


def _is_denied(error: BaseException) -> bool:
    """Whether the store knows the request and refuses it."""
    return isinstance(error, PermissionError) or http_status(error) in (401, 403)


def is_about_credentials(error: BaseException) -> bool:
    """Whether the error of a client means that its credentials are missing, wrong or expired."""
    return _is_denied(error) or _error_code(error) in HINTS.keys() - WRONG_URL


def is_permanent(error: BaseException) -> bool:
    """Whether another attempt cannot help."""
    return isinstance(error, FileNotFoundError) or _is_denied(error) or _error_code(error) in HINTS


def error_text(error: BaseException) -> str:
    """Explain an error in one line, with the hint."""
    code = _error_code(error)
    if code in HINTS:
        return HINTS[code]
    if isinstance(error, FileNotFoundError):  # Callers handle missing files, and gcsfs drops the reason of a 404.
        return "there is no such bucket or container; make it or correct the URL"
    if _is_denied(error):
        status = http_status(error)
        return (
            f"access is denied ({code if status is None else f'HTTP {status}'}); the credentials must be allowed to "
            "list, read, write and delete there (S3: s3:ListBucket, s3:GetObject, s3:PutObject, s3:DeleteObject; "
            "Google Cloud: the role Storage Object User)"
        )
    return f"{code}; check the network and the address, and run again: what is finished is kept"
