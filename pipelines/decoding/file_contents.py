"""Describe what a file is that FFmpeg cannot open. Downloads often leave something else under the name of a video."""

import errno
import re
from contextlib import suppress

from av.error import FFmpegError

from gblend.pipelines.decoding.errors import UnavailableError, UnreadableError

UNAVAILABLE_ERRNOS = frozenset({errno.EACCES, errno.EMFILE, errno.ENFILE, errno.ESTALE})
"""Errors that do not come from the contents of the file. EIO is missing, because demuxers return it for damage."""

HEAD_BYTES = 4096
"""Bytes at the start of a file that are looked at."""

TEXTS = (
    (r"version https://git-lfs\.github\.com/spec/", "a git-lfs pointer, not the video itself; run `git lfs pull`"),
    (r"(\.\./|/)*(\.git/)?annex/objects/", "a git-annex pointer, not the video itself; run `git annex get`"),
    (r"(<\?xml[^>]*>\s*)?(<!--.*?-->\s*)*<(!doctype html|html|head|body|script)\b", "a web page; download it again"),
    (r"(<\?xml[^>]*>\s*)?<Error>", "an error message of the server; download it again: {line}"),
    (
        r"#EXTM3U|ffconcat version|\[playlist\]|(<\?xml[^>]*>\s*)?<(MPD|smil)\b",
        "a playlist that names other files; give the files themselves",
    ),
    (r"\{|\[|<", "text, perhaps an error message of the server; download it again: {line}"),
)
"""Patterns for the start of text files, and what such a file is."""

AN_IMAGE = "an image, not a video; end its name as that of one, such as .jpg"
"""What an image is that has the name of a video."""

A_DAMAGED_VIDEO = "an MP4 file whose index is missing or damaged, as after an interrupted recording or download"

SIGNATURES = (
    (rb"\x1f\x8b", "compressed by gzip; unpack it"),
    (
        rb"PK\x03\x04.{26}[^\0]*data\.pkl|\x80\x02\x8a\nl\xfc\x9cF\xf9 j\xa8P\x19",
        "written by torch.save; save the features of each clip as .npy or .npz",
    ),
    (rb"\x80[\x02-\x05]", "a pickle; save the features of each clip as .npy or .npz"),
    (rb"\x89HDF|MATLAB", "an HDF5 or MATLAB file; save the features of each clip as .npy or .npz"),
    (rb".{4}\0{4}\{\"", "a safetensors file; save the features of each clip as .npy or .npz"),
    (rb"\x93NUMPY|PK\x03\x04.{26}[^\0]*\.npy", "a file of NumPy; give its name the extension .npy or .npz"),
    (rb"PK\x03\x04", "a zip archive; unpack it"),
    (rb"Rar!", "a RAR archive; unpack it"),
    (rb"7z\xbc\xaf", "a 7z archive; unpack it"),
    (rb"BZh", "compressed by bzip2; unpack it"),
    (rb"\xfd7zXZ", "compressed by xz; unpack it"),
    (rb"\x28\xb5\x2f\xfd", "compressed by zstd; unpack it"),
    (rb".{257}ustar", "a tar archive; unpack it"),
    (rb"%PDF", "a PDF document, not a video"),
    (rb"\x89PNG|\xff\xd8\xff|RIFF....WEBP|....ftyp(avif|heic|heix|mif1)", AN_IMAGE),
    (rb"....(ftyp|moov|mdat|wide|free|skip)", A_DAMAGED_VIDEO),
)
"""Patterns for the start of binary files, and what such a file is."""


def open_error(path: str, error: FFmpegError) -> Exception:
    """Explain why a file cannot be opened."""
    if error.errno == errno.ENOMEM:
        return MemoryError()  # A second try in a new process shows whether the file is the cause.
    if error.errno in UNAVAILABLE_ERRNOS:
        return UnavailableError(f"it cannot be opened now: {error.strerror}")
    with suppress(OSError):
        if kind := describe_file(path):
            return UnreadableError(f"this is {kind}")
    return UnreadableError(f"FFmpeg cannot open it: {error.strerror}")


def describe_file(path: str) -> str | None:
    """Describe what an unreadable file is and what to do; None if it may be a damaged video."""
    with open(path, "rb") as file:
        return describe_head(file.read(HEAD_BYTES))


def describe_head(head: bytes) -> str | None:
    """Describe what a file is that starts with these bytes.

    >>> describe_head(b"")
    'empty (0 bytes); copy or download it again'
    >>> describe_head(b"<!DOCTYPE html><html><title>404</title>")
    'a web page; download it again'
    >>> describe_head(b'{"error": "quota"}')
    'text, perhaps an error message of the server; download it again: {"error": "quota"}'
    """
    if not head:
        return "empty (0 bytes); copy or download it again"
    if not head.strip(b"\0"):
        return "full of zero bytes, as after an interrupted copy; copy or download it again"
    for signature, meaning in SIGNATURES:
        if re.match(signature, head, re.DOTALL):
            return meaning
    text = _as_text(head)
    if text is None:
        return None
    line = " ".join(text.split())[:100]
    for pattern, meaning in TEXTS:
        if re.match(pattern, text, re.IGNORECASE | re.DOTALL):
            return meaning.replace("{line}", line)
    return f"text, not a video: {line}"


def _as_text(head: bytes) -> str | None:
    """Return the start of a text file, or None for binary data."""
    encoding = "utf-16" if head[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8-sig"
    text = head.decode(encoding, "replace").strip()
    odd = sum(character == "\ufffd" or not (character.isprintable() or character.isspace()) for character in text)
    return text if odd <= 0.05 * len(text) else None
