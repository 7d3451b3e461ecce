"""Errors of decoding. Each has the ``stage`` and the ``reason`` that the ledger shows for the clip.

DecodeError
├── OutsideRootError, MissingFileError, NotAFileError, UnavailableError, UnreadableError    the file cannot be read
├── BadSpanError, TooLargeError, TooLongError, TooSlowError, OutOfMemoryError               the clip is out of bounds
└── DecoderCrashError                                                                       the child process died
"""

from collections.abc import Iterator
from contextlib import contextmanager

from gblend.errors import JobError
from gblend.schemas.tables import Stage


class DecodeError(Exception):
    """A clip cannot be decoded. The message is one line for the ledger."""

    stage: Stage = "open"
    reason: str = "unreadable"


class OutsideRootError(DecodeError):
    """The path is absolute, contains ``..`` or leaves the video root through a link."""

    reason = "outside-root"


class MissingFileError(DecodeError):
    """The file does not exist."""

    reason = "missing-file"


class NotAFileError(DecodeError):
    """The path leads to a directory, pipe, socket or device."""

    reason = "not-a-file"


class UnavailableError(DecodeError):
    """The file exists but cannot be read now, for example because of permissions or cold storage."""

    reason = "unavailable"


class UnreadableError(DecodeError):
    """FFmpeg cannot open the file as one of the allowed formats."""


class BadSpanError(DecodeError):
    """The clip is empty: its end is not after its start."""

    stage: Stage = "plan"
    reason = "bad-span"


class TooLargeError(DecodeError):
    """A source frame or the stored frames have too many pixels, or a download has too many bytes."""

    reason = "too-large"


class TooLongError(DecodeError):
    """The clip is longer than the limit."""

    stage: Stage = "video"
    reason = "too-long"


class TooSlowError(DecodeError):
    """Decoding took longer than the limit."""

    stage: Stage = "video"
    reason = "too-slow"


class OutOfMemoryError(DecodeError):
    """Decoding needed more memory than the limit."""

    stage: Stage = "video"
    reason = "out-of-memory"


class DecoderCrashError(DecodeError):
    """The child process died twice while it decoded this clip."""

    stage: Stage = "video"
    reason = "decoder-crash"


class DecoderStartError(JobError, RuntimeError):
    """The child process cannot be started. No clip is the cause, so this is not a `DecodeError`."""


def note_stage(error: Exception, stage: Stage) -> None:
    """Give an error that nobody expected the ``stage`` that the ledger shows. The first stage that it gets counts."""
    if not hasattr(error, "stage"):
        setattr(error, "stage", stage)  # noqa: B010 - the classes of such errors do not know it


@contextmanager
def at_stage(stage: Stage) -> Iterator[None]:
    """Apply `note_stage` to errors in a ``with`` block."""
    try:
        yield
    except Exception as error:
        note_stage(error, stage)
        raise
