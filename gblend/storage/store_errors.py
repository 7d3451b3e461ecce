"""Errors of remote stores: those that another attempt may mend, and one line with a hint for the others.

Every client library has its own exceptions, and some of their messages contain the endpoint or the key. Therefore the
explanations use only the code of an error, not its message.
"""

import errno
import logging
import socket
import ssl
import time
from collections.abc import Callable, Iterator
from typing import Any, TypeVar

from gblend.errors import StoreError
from gblend.storage.urls import WEB, SignedUrl

logger = logging.getLogger(__name__)

Response = TypeVar("Response")

WAITS_S = (1.0, 4.0, 16.0, 16.0, 30.0, 30.0)
"""Seconds to wait before each repetition of a failed request. Together, they outlast an outage of 90 s."""

PATIENCE_S = 120.0
"""No wait begins later than this after the first failure. Clients repeat a request themselves, Azure's for a minute."""

NOTED_ATTEMPT = 3
"""After so many attempts, the log says why the job waits."""

PROGRAM_ERRORS = (TypeError, AttributeError, NotImplementedError, MemoryError)
"""Errors that are not retried, because they lie in gblend or in a client and would occur again."""

DISK_FAULTS = frozenset(
    {errno.EIO, errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.ESTALE, errno.EROFS, errno.ENOTCONN, errno.ETIMEDOUT}
)
"""Codes of a full or failing disk, or of a lost mount."""

S3, GOOGLE, AZURE = frozenset({"s3", "s3a"}), frozenset({"gs", "gcs"}), frozenset({"abfs", "abfss", "az"})
OBJECT_STORES = S3 | GOOGLE | AZURE
"""URL schemes of object stores. They have no directories, and creating one would create a bucket."""

PACKAGES = {
    **dict.fromkeys(S3, "gblend[s3]"),
    **dict.fromkeys(GOOGLE, "gblend[gcs]"),
    **dict.fromkeys(AZURE, "gblend[azure]"),
}
"""Package to install for each URL scheme."""

ARCHIVED = frozenset({"InvalidObjectState", "BlobArchived", "BlobBeingRehydrated"})
"""Error codes for objects in cold storage. That of Google Cloud can be read at once."""

RESTORE = "restore from cold storage first (aws s3api restore-object, az storage blob set-tier), and run again"

PASSING_STATUSES = frozenset({408, 409, 410, 412, 425, 429, 499})
"""HTTP statuses below 500 after which another attempt may succeed. 410 ends an upload to Google Cloud."""

WRONG_REGION = frozenset(
    {"NoRegionError", "InvalidRegionError", "InvalidRegionName", "AuthorizationHeaderMalformed", "PermanentRedirect"}
)

ROLE_PROVIDERS = ("container-role", "EcsContainer", "Ec2InstanceMetadata")
"""Sources of credentials that botocore asks over the network, and that may have an outage."""

HINTS = {
    **dict.fromkeys(ARCHIVED, f"the file is archived; {RESTORE}"),
    "KeyTooLongError": "the store takes no name of this length",
    "RequestTimeTooSkewed": "the clock of this machine is wrong; set it, on Ray's nodes too",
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
    "NoCredentialsError": "there are no credentials; give them in the environment or as a role, on Ray's nodes too "
    "(a public bucket needs none, if it can be reached)",
    "ParamValidationError": "the store takes no such name; correct the URL",
    "InvalidBucketName": "a bucket cannot have this name; correct the URL",
    "PartialCredentialsError": "there are only half the credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
    "ProfileNotFound": "there are no credentials for this AWS_PROFILE; choose one of `aws configure list-profiles` or "
    "unset it, on Ray's nodes too",
    **dict.fromkeys(
        ("SSOTokenLoadError", "UnauthorizedSSOTokenError", "TokenRetrievalError"),
        "the credentials need a login; run `aws sso login`, on Ray's nodes too, and run again",
    ),
    **dict.fromkeys(
        ("LoginTokenLoadError", "LoginRefreshRequired", "LoginInsufficientPermissions"),
        "the credentials need a login; run `aws login`, on Ray's nodes too, and run again",
    ),
    **dict.fromkeys(
        ("ConfigParseError", "InvalidConfigError", "InfiniteLoopConfigError", "InvalidRetryModeError"),
        "the profile with the credentials is malformed or incomplete; correct ~/.aws/config and ~/.aws/credentials",
    ),
    "CredentialRetrievalError": "the source of the credentials gives none; check credential_process or "
    "credential_source in ~/.aws/config",
    **dict.fromkeys(
        WRONG_REGION, "the region is missing or wrong; set AWS_DEFAULT_REGION to the bucket's, on Ray's nodes too"
    ),
    "DefaultCredentialsError": "there are no credentials; set GOOGLE_APPLICATION_CREDENTIALS or use a role, on Ray's "
    "nodes too",
    "RefreshError": "Google does not renew the credentials; log in again or check GOOGLE_APPLICATION_CREDENTIALS, on "
    "Ray's nodes too",
    "ClientAuthenticationError": "Azure does not know the credentials; check AZURE_STORAGE_CONNECTION_STRING or the "
    "role, on Ray's nodes too",
}
"""Explanations and hints by error code or exception class. Another attempt does not help against these errors."""

WRONG_URL = frozenset({"NoSuchBucket", "ContainerNotFound", "ParamValidationError", "InvalidBucketName", *WRONG_REGION})
"""Those of them that are about the URL."""

WITHOUT_BODY = frozenset({"400", "403"})
"""Those that do not tell the cause."""


class RefusedError(StoreError):
    """A store denies access: credentials are missing, wrong or expired, or they lack a right."""


class ObjectError(StoreError):
    """One file cannot be used, and no wait would help. Other files of the store may be fine."""


class DeniedError(RefusedError, ObjectError):
    """A store denies this request, and has no complaint about the credentials themselves."""


class ArchivedError(ObjectError):
    """An object is in cold storage."""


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
    deadline_s = None
    for attempt, wait_s in enumerate((*WAITS_S, None), start=1):
        try:
            return request()
        except (StoreError, *PROGRAM_ERRORS):
            raise
        except Exception as error:  # Clients raise errors of their own, which share no class.
            cause = None if isinstance(url, SignedUrl) else error  # Its message has the whole link.
            if is_missing(error):
                if cause is None:
                    raise FileNotFoundError(errno.ENOENT, "No such file", str(url)) from None
                raise
            if isinstance(error, ValueError) and "support range requests" in str(error):  # fsspec has no class for it.
                raise no_ranges_error(url) from cause
            if is_permanent(error) or (url.startswith(WEB) and _is_bad_link(error)):
                raise _lasting_error(error, url) from cause
            deadline_s = deadline_s or time.monotonic() + PATIENCE_S
            if wait_s is None or time.monotonic() > deadline_s:
                raise StoreError(f"{url} cannot be used, {attempt} attempts failed: {error_text(error)}") from cause
            if attempt == NOTED_ATTEMPT:
                _note_wait(url, error)
            time.sleep(wait_s)
    raise AssertionError("the last attempt returns or raises")


_quiet_until_s = 0.0


def _note_wait(url: str, error: BaseException) -> None:
    """Log an outage once, however many threads meet it."""
    global _quiet_until_s
    if time.monotonic() >= _quiet_until_s:
        _quiet_until_s = time.monotonic() + PATIENCE_S
        logger.warning(f"note: {url} fails ({_error_name(error)}); trying again for about two minutes")


def _is_bad_link(error: BaseException) -> bool:
    """Whether a link of the web is malformed, or its host does not exist or has a bad certificate."""
    return type(error).__name__ in ("InvalidURL", "InvalidUrlClientError", "TooManyRedirects") or any(
        isinstance(each, ssl.SSLCertVerificationError)
        or (isinstance(each, socket.gaierror) and each.errno == socket.EAI_NONAME)
        for each in _with_causes(error)
    )


def _lasting_error(error: BaseException, url: str) -> StoreError:
    """Return the error for a failure that no attempt can mend. Its class says what it concerns."""
    code, start = _error_code(error), f"{url} cannot be used: "
    if url.startswith(WEB):
        if not _is_denied(error):
            return ObjectError(f"{start}{_error_name(error)}; check the link")
        return DeniedError(
            f"{start}access is denied ({_error_name(error)}); a link must be public, or signed and not expired. For a "
            "private dataset, run or table of videos, use the URL of the bucket, such as s3://bucket/folder"
        )
    if code in ARCHIVED:
        kind = ArchivedError
    elif is_about_credentials(error):
        kind = RefusedError if (code in HINTS and code != "403") or http_status(error) == 401 else DeniedError
    else:
        kind = StoreError if code in WRONG_URL else ObjectError
    return kind(start + error_text(error))


def is_object_store(fs: Any) -> bool:
    """Whether a file system is an object store: no directories, and a file appears only after its complete upload."""
    return not OBJECT_STORES.isdisjoint((fs.protocol,) if isinstance(fs.protocol, str) else fs.protocol)


def lists_checksums(fs: Any) -> bool:
    """Whether the listings of a file system have checksums of the contents."""
    return not (S3 | GOOGLE).isdisjoint((fs.protocol,) if isinstance(fs.protocol, str) else fs.protocol)


def missing_client_text(url: str, error: ImportError) -> str:
    """Explain that the client library for a URL is not installed."""
    package = PACKAGES.get(url.partition("://")[0])
    hint = f"pip install '{package}', on Ray's nodes too" if package else "install it, on Ray's nodes too"
    return f"{url} cannot be used: {str(error).rstrip('.') or 'its client is not installed'}: {hint}"


def _with_causes(error: BaseException | None) -> Iterator[BaseException]:
    while error is not None:
        yield error
        error = error.__cause__


def _error_code(error: BaseException) -> str:
    """Return the store's error code if there is one, otherwise the name of the exception class."""
    for each in _with_causes(error):
        if (provider := getattr(each, "kwargs", {}).get("provider")) in ROLE_PROVIDERS:
            return provider
        of_azure, response = getattr(each, "error_code", None), getattr(each, "response", None)
        for code in (getattr(of_azure, "value", of_azure), type(each).__name__):
            if code in HINTS:
                return code
        if isinstance(response, dict) and (code := response.get("Error", {}).get("Code")):
            return str(code)
    return type(error).__name__


def _error_name(error: BaseException) -> str:
    status = http_status(error)
    return f"HTTP {status}" if status else _error_code(error)


def lacks_cause(error: BaseException) -> bool:
    """Whether S3 has refused a HEAD request, whose reply cannot say why."""
    return _error_code(error) in WITHOUT_BODY


def is_missing(error: BaseException) -> bool:
    """Whether an error means that a file does not exist. A missing bucket is another error: the URL is wrong.

    Only s3fs tells the two apart in every request. With gcsfs and adlfs, a missing bucket shows at the first write.
    """
    is_not_found = isinstance(error, FileNotFoundError | NotADirectoryError)
    return is_not_found and _error_code(error) != "NoSuchBucket" and not is_lost_upload(error)


def is_lost_upload(error: BaseException) -> bool:
    """Whether S3 no longer knows a multipart upload, which must then begin anew.

    If the reply to a completion is lost, the client repeats the request, and servers such as MinIO answer like this.
    """
    return _error_code(error) == "NoSuchUpload"


def is_storage_fault(error: BaseException) -> bool:
    """Whether a disk or a store has failed, and may work again later. A missing file stays missing."""
    return isinstance(error, StoreError) or (isinstance(error, OSError) and error.errno in DISK_FAULTS)


def is_refused(error: BaseException) -> bool:
    """Whether a disk or a store denies access, unlike one that fails for a while."""
    return isinstance(error, PermissionError | RefusedError)


def http_status(error: BaseException) -> int | None:
    """Return the HTTP status of an error. Clients name it differently.

    >>> http_status(OSError("Forbidden: https://storage.googleapis.com/b/o"))
    403
    """
    if any(type(each).__module__ == "aiohttp.http_exceptions" for each in _with_causes(error)):
        return None  # aiohttp gives a reply that breaks off the code 400, which no server has sent.
    for each in _with_causes(error):
        response = getattr(each, "response", None)
        of_s3 = response.get("ResponseMetadata", {}).get("HTTPStatusCode") if isinstance(response, dict) else None
        # With other statuses, S3's code decides: a timeout has 400. s3fs knows the refusals of AWS, but not of others.
        if of_s3 in (401, 403) and not isinstance(error, PermissionError):
            return of_s3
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
    code = _error_code(error)
    return code not in {*ARCHIVED, *WRONG_URL, "KeyTooLongError"} and (code in HINTS or _is_denied(error))


def lacks_credentials(error: BaseException) -> bool:
    """Whether a client has found no credentials for the store."""
    return _error_code(error) in ("NoCredentialsError", "ClientAuthenticationError")


def may_pass(error: BaseException, *, refusal: BaseException) -> bool:
    """Whether the failure of a first read without credentials is worth a wait, after the ``refusal`` of one with them.

    It is not if the machine is plainly not set up for the store: its keys are wrong, or it has none and no connection.
    """
    has_wrong_keys = _error_code(refusal) in ("InvalidAccessKeyId", "SignatureDoesNotMatch")
    has_nothing = lacks_credentials(refusal) and _error_code(error) == "EndpointConnectionError"
    return not (is_permanent(error) or has_wrong_keys or has_nothing)


def may_be_public(error: BaseException) -> bool:
    """Whether a read may succeed without credentials: there are none, or they do not count for this bucket."""
    return lacks_credentials(error) or (is_about_credentials(error) and _is_denied(error))


def _is_rejected(error: BaseException) -> bool:
    status = http_status(error) or 0
    return 400 <= status < 500 and status not in PASSING_STATUSES


def is_permanent(error: BaseException) -> bool:
    """Whether another attempt cannot help."""
    if is_lost_upload(error):
        return False
    return (
        isinstance(error, FileNotFoundError) or _is_denied(error) or _is_rejected(error) or _error_code(error) in HINTS
    )


def error_text(error: BaseException) -> str:
    """Explain an error in one line, with the hint."""
    code = _error_code(error)
    if code in HINTS:
        return HINTS[code]
    # Callers handle missing files, and gcsfs drops the reason of a 404.
    if isinstance(error, FileNotFoundError) and not is_lost_upload(error):
        return "there is no such bucket or container; make it or correct the URL"
    if http_status(error) == 401:
        return "access is denied (HTTP 401): the store does not know the credentials; check them, on Ray's nodes too"
    if _is_denied(error):
        return (
            f"access is denied ({_error_name(error)}); the credentials must be allowed to "
            "list, read, write and delete there (S3: s3:ListBucket, s3:GetObject, s3:PutObject, s3:DeleteObject; "
            "Google Cloud: the role Storage Object User; Azure: the role Storage Blob Data Contributor)"
        )
    if _is_rejected(error):
        return f"the store rejects the request ({_error_name(error)}); check the URL and the settings of the client"
    return f"{_error_name(error)}; check the network and the address, and run again: what is finished is kept"
