"""Digests, which tell an entry from another one with the same name and time. Those of local entries are computed here.

A local digest covers the size and three samples of the bytes. That is enough for large files with a variable bit rate,
whose size changes with an edit, and which take as long to read as to decode. All other files are also hashed whole.
Earlier releases did not do that, so two digests are compared by the parts that both have.

The digest of a remote file has the size and the ETag or checksum that the store lists.

A folder of frames counts as one file: its samples are the numbers and sizes of all frames, and the bytes of three
frames.
"""

import os
import re
import stat
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cache
from hashlib import blake2b, file_digest

import pyarrow as pa

from gblend.pipelines.decoding.errors import DecodeError
from gblend.pipelines.media.local_files import local_frames, resolve
from gblend.pipelines.media.names import is_frame_folder
from gblend.process.system import read_at
from gblend.process.threads import map_in_threads
from gblend.schemas.tables import pc
from gblend.storage.files import sha256_of

LOCAL = "local"

TIME_STAMPS = ("mtime", "created")

SAMPLE_BYTES = 16 << 10

SMALL_BYTES = 1 << 20
"""Files up to this size are hashed whole, which takes about as long as seeking to the samples."""

VARIABLE_RATE = (
    *(".mp4", ".m4v", ".mov", ".mkv", ".webm", ".m4a", ".flac", ".ogg", ".opus"),
    *(".jpg", ".jpeg", ".png", ".webp", ".heic", ".heif", ".hif", ".avif"),
)

UNCOMPRESSED_IN_MATROSKA = (b"A_PCM/", b"V_UNCOMPRESSED")
UNCOMPRESSED_IN_MP4 = (
    *(b"sowt", b"twos", b"lpcm", b"ipcm", b"fpcm", b"in24", b"in32", b"fl32"),
    *(b"raw ", b"2vuy", b"v210"),
)

RESERVED_ZEROS = re.compile(rb"\0\0\0\0\0\0\0*")
"""In MP4, six zeros follow the name of a codec. They are spelled out, because `re` finds a literal prefix quickly."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Digest:
    """The digest of an entry. ``str`` gives the text that is stored. Only those of one ``store`` can be compared."""

    store: str
    """`LOCAL`, or the name of a remote store's stamp, such as ``ETag``. Empty without a digest or a stamp."""
    value: str
    """The hash of the samples, or the stamp."""
    whole: str = ""
    """The hash of all bytes of a local entry, if it was computed."""
    size: int | None = None
    """The bytes of a remote entry."""

    @classmethod
    def parse(cls, text: str) -> "Digest":
        """Read a stored digest: ``SAMPLES``, ``SAMPLES+WHOLE`` or ``SIZE STORE STAMP``.

        >>> Digest.parse("5 ETag a")
        Digest(store='ETag', value='a', whole='', size=5)
        >>> [str(Digest.parse(text)) for text in ("0f3a", "0f3a+77", "5  ", "")]
        ['0f3a', '0f3a+77', '5  ', '']
        """
        if " " in text:
            size, store, value = text.split(" ", 2)
            return cls(store=store, value=value, size=int(size))
        samples, _, whole = text.partition("+")
        return cls(store=LOCAL if text else "", value=samples, whole=whole)

    def __str__(self) -> str:
        if self.size is not None:
            return f"{self.size} {self.store} {self.value}"
        return f"{self.value}+{self.whole}" if self.whole else self.value

    @property
    def is_of_contents(self) -> bool:
        """Whether a copy of the file has the same digest. Some stores list only a time."""
        return self.store not in ("", *TIME_STAMPS)

    @property
    def is_of_whole_file(self) -> bool:
        """Whether it is known to cover more than samples of the bytes."""
        return self.store != LOCAL or bool(self.whole)

    def of_samples(self) -> "Digest":
        """Return the digest without `whole`."""
        return Digest(store=self.store, value=self.value) if self.whole else self

    def differs_from(self, other: "Digest") -> bool | None:
        """Whether two digests are of different files. None if that is unknown, because they are of different stores.

        >>> others = ("5 ETag a", "5 ETag b", "6 crc32c b", "5 crc32c b", "0f3a")
        >>> [Digest.parse("5 ETag a").differs_from(Digest.parse(text)) for text in others]
        [False, True, True, None, None]
        """
        if self.size is not None and other.size is not None and self.size != other.size:
            return True
        if self.store != other.store:
            return None
        if self.whole and other.whole:
            return self != other
        return self.value != other.value


NO_DIGEST = Digest(store="", value="")
"""Stands for the digest of a file on a web server, or of a row of a table."""


def stores_of(texts: pa.Array) -> pa.Array:
    """Return `Digest.store` of stored digests, without an object for each.

    >>> stores_of(pa.array(["0f3a+77", "5 ETag a b", "5  ", ""])).to_pylist()
    ['local', 'ETag', '', '']
    """
    remote = pc.list_element(pc.split_pattern(pc.binary_join_element_wise(texts, " ", ""), " ", max_splits=2), 1)
    return pc.if_else(pc.or_(pc.match_substring(texts, " "), pc.equal(texts, "")), remote, LOCAL)


def samples_of(texts: pa.Array) -> pa.Array:
    """Return `Digest.of_samples` of those stored digests that have `Digest.whole`.

    >>> samples_of(pa.array(["0f3a+77", "1f", "5 ETag a+b"])).to_pylist()
    ['0f3a']
    """
    has_whole = pc.and_not(pc.match_substring(texts, "+"), pc.match_substring(texts, " "))
    return pc.list_element(pc.split_pattern(texts.filter(has_whole), "+"), 0)


@dataclass(frozen=True, kw_only=True, slots=True)
class FileVersion:
    """What changes when an entry is written again. ``str`` gives the text in the keys of stored predictions."""

    digest: Digest
    modified_ns: int | None = None
    """The latest mtime of the files of a local entry."""

    def __str__(self) -> str:
        if self.modified_ns is None:
            return f"{self.digest.size} {self.digest.value}"
        return f"{self.digest} {self.modified_ns}"


def digest_local(folder: str, uris: Iterable[str], *, follow_links: bool, only_samples: bool) -> dict[str, Digest]:
    """Return the digests of the readable entries among ``uris`` below a local folder."""
    root, names = os.path.realpath(folder), list(dict.fromkeys(uris))
    real_folder = cache(os.path.realpath)  # It takes a call for each part of the path.
    below_root = os.path.join(root, "")

    def real_file(uri: str) -> str | None:
        """Return the real path of a regular file. Each call of the file system hands the GIL to another thread."""
        parent, name = os.path.split(os.path.join(root, uri))
        path = os.path.normpath(os.path.join(real_folder(parent), name))
        mode = os.lstat(path).st_mode
        if stat.S_ISLNK(mode):
            path = os.path.realpath(path)
            mode = os.stat(path).st_mode
        return path if stat.S_ISREG(mode) else None

    def digest(uri: str) -> Digest | None:
        try:
            if is_frame_folder(uri):
                return _digest_frames(resolve(root, uri, follow_links=follow_links), only_samples=only_samples)
            path = real_file(uri)
            if path is None or not (follow_links or path == root or path.startswith(below_root)):
                return None
            return _digest_file(path, uri, only_samples=only_samples)
        except (OSError, ValueError, DecodeError):  # Decoding reports why. A path with a null byte is a ValueError.
            return None

    digests = map_in_threads(digest, names, title="digests")
    return {uri: each for uri, each in zip(names, digests, strict=True) if each is not None}


def covers_file(path: str) -> bool:
    """Whether a local file is so small that its samples are all of its bytes."""
    return os.path.isfile(path) and os.path.getsize(path) <= 2 * SAMPLE_BYTES


def has_uncompressed_track(samples: bytes) -> bool:
    r"""Whether some bytes of a Matroska or MP4 file name an uncompressed codec.

    One pattern for all names would be tried at every byte, which takes twenty times as long.

    >>> has_uncompressed_track(b"..sowt" + bytes(8)), has_uncompressed_track(b"..sowt..avc1" + bytes(8))
    (True, False)
    """
    if any(name in samples for name in UNCOMPRESSED_IN_MATROSKA):
        return True
    ends = (zeros.start() for zeros in RESERVED_ZEROS.finditer(samples))
    return any(samples.endswith(UNCOMPRESSED_IN_MP4, 0, end) for end in ends)


def _digest_file(path: str, uri: str, *, only_samples: bool) -> Digest:
    with open(path, "rb", buffering=0) as file:
        size = os.fstat(file.fileno()).st_size
        starts = sorted({0, size // 2, max(0, size - SAMPLE_BYTES)})
        samples = b"".join([read_at(file.fileno(), start, SAMPLE_BYTES) for start in starts])
        digest = blake2b(size.to_bytes(8) + samples, digest_size=8).hexdigest()
        if only_samples or size <= 2 * SAMPLE_BYTES:  # The samples cover such a tiny file.
            return Digest(store=LOCAL, value=digest)
        if size > SMALL_BYTES and uri.lower().endswith(VARIABLE_RATE) and not has_uncompressed_track(samples):
            return Digest(store=LOCAL, value=digest)
        file.seek(0)
        return Digest(store=LOCAL, value=digest, whole=file_digest(file, "sha256").hexdigest()[:16])


def _digest_frames(folder: str, *, only_samples: bool) -> Digest:
    numbers, names = zip(*local_frames(folder), strict=True)
    paths = [os.path.join(folder, name) for name in names]
    sizes = [*map(os.path.getsize, paths)]
    samples = [_digest_file(paths[at], "", only_samples=True).value for at in (0, len(paths) // 2, -1)]
    digest = blake2b(repr((numbers, sizes, samples)).encode(), digest_size=8).hexdigest()
    if only_samples or (sum(sizes) > SMALL_BYTES and all(name.lower().endswith(VARIABLE_RATE) for name in names)):
        return Digest(store=LOCAL, value=digest)
    whole = blake2b("".join(map(sha256_of, paths)).encode(), digest_size=8).hexdigest()
    return Digest(store=LOCAL, value=digest, whole=whole)
