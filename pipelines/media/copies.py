"""Find entries with the same contents, which people sort into two classes or splits.

On a disk, most entries differ in size, so few are read. In a store, nothing is downloaded: the checksums of its listing
are compared.
"""

import os
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from functools import partial

from gblend.process.threads import map_in_threads
from gblend.storage.files import sha256_of

MAX_ENTRIES = 200_000
"""Among more entries, copies are not looked for: a network drive needs minutes to tell their sizes."""

PROBE_BYTES = 4096
"""Files of equal size are read whole only if this many bytes in their middle are equal."""


def local_copies(uris: Iterable[str], paths_of: Callable[[str], Sequence[str]]) -> dict[str, str]:
    """Map each copy of an earlier entry to the first one. ``paths_of`` returns the local files of an entry."""
    groups = [sorted(uris)]
    for key in (_sizes, _middle, _checksums):
        suspects = [uri for group in groups for uri in group]
        keys = map_in_threads(partial(_key_of, key, paths_of), suspects, title="search for copies")
        by_uri = dict(zip(suspects, keys, strict=True))
        groups = [same for group in groups for same in _split(group, by_uri.get)]
    return _to_first(groups)


def _key_of(key: Callable[[Sequence[str]], Hashable], paths_of: Callable[[str], Sequence[str]], uri: str) -> Hashable:
    try:
        return key(paths_of(uri))
    except OSError:  # Whoever decodes the entry says what is wrong with it.
        return None


def remote_copies(checksums: Mapping[str, str]) -> dict[str, str]:
    """Map each copy of an earlier entry to the first one, given the checksum of each entry.

    >>> remote_copies({"c.mp4": "1f", "a.mp4": "1f", "b.mp4": "2f", "d.mp4": "", "e.mp4": ""})
    {'c.mp4': 'a.mp4'}
    """
    return _to_first(_split(sorted(checksums), checksums.get))


def _to_first(groups: Iterable[Sequence[str]]) -> dict[str, str]:
    return {copy: first for first, *copies in sorted(map(list, groups)) for copy in copies}


def _split(uris: Iterable[str], key: Callable[[str], Hashable]) -> list[list[str]]:
    """Return the groups of several entries that have the same key. An empty key equals no other."""
    groups: dict[Hashable, list[str]] = defaultdict(list)
    for uri in uris:
        groups[key(uri)].append(uri)
    return [group for value, group in groups.items() if value and len(group) > 1]


def _sizes(paths: Sequence[str]) -> tuple[int, ...]:
    """Return the number of files and the sizes of up to three; nothing if these are empty."""
    if not paths:
        return ()
    sizes = [os.path.getsize(paths[at]) for at in sorted({0, len(paths) // 2, len(paths) - 1})]
    return (len(paths), *sizes) if any(sizes) else ()


def _middle(paths: Sequence[str]) -> bytes:
    path = max(paths[0], paths[len(paths) // 2], paths[-1], key=os.path.getsize)
    with open(path, "rb") as file:
        file.seek(os.path.getsize(path) // 2)
        return file.read(PROBE_BYTES)


def _checksums(paths: Sequence[str]) -> tuple[str, ...]:
    # Opening a pipe would block for ever.
    return tuple(map(sha256_of, paths)) if all(map(os.path.isfile, paths)) else ()
