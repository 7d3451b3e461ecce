"""The key of a clip to predict: a checksum of the clip and of the versions of its files.

It does not depend on the other clips, so adding or deleting a file costs no other prediction.
"""

import json
from collections import defaultdict
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from hashlib import sha256
from itertools import chain

from gblend.inference.inputs.sources import Source
from gblend.pipelines.annotations.media_extensions import is_media
from gblend.pipelines.media.digests import Digest, FileVersion
from gblend.pipelines.media.root import MediaEntry, MediaRoot
from gblend.process.progress import counted_lines
from gblend.storage.files import REQUESTS_IN_FLIGHT
from gblend.storage.urls import whole_link


@dataclass(frozen=True, kw_only=True, slots=True)
class Clip:
    """A clip of the job."""

    source: Source
    versions: list[FileVersion | None]
    """Versions of the clip's files (`Source.files`); None for a missing file, or if its store has no version."""
    key: str


def identify_clips(sources: Sequence[Source], *, with_text: bool) -> list[Clip]:
    """Return the clips with absolute roots and their keys."""
    located = [replace(source, entry=source.entry.absolute()) for source in sources]
    files = [source.files(with_text=with_text) for source in located]
    by_root = defaultdict[MediaRoot, list[str]](list)
    for file in chain.from_iterable(files):
        by_root[file.root].append(file.uri)
    add = counted_lines("keys of the clips", "files", total=sum(map(len, files)))
    by_file = {}
    with ThreadPoolExecutor(REQUESTS_IN_FLIGHT) as pool:
        for root, versions in zip(by_root, pool.map(lambda root: root.versions(by_root[root]), by_root), strict=True):
            by_file[root] = versions
            add(len(by_root[root]))
    clips = []
    for source, of_source in zip(located, files, strict=True):
        versions = [by_file[file.root].get(file.uri) for file in of_source]
        clips.append(Clip(source=source, versions=versions, key=clip_key(source, versions)))
    return clips


def clip_key(source: Source, versions: Sequence[FileVersion | None]) -> str:
    """Return the key of a clip with these versions of its files."""
    paths = [_identity(file) for file in source.files(with_text=True)[: len(versions)]]  # Texts come last.
    replaces = source.audio and source.audio.replaces_track
    texts = [None if version is None else str(version) for version in versions]
    decisive = [paths, texts, replaces, source.start_s, source.end_s, source.text]
    if source.entry.frame_rate_hz is not None:  # Files keep their stored keys.
        decisive.append(source.entry.frame_rate_hz)
    return sha256(json.dumps(decisive).encode()).hexdigest()[:16]


def local_digests(clips: Iterable[Clip]) -> dict[MediaRoot, dict[str, Digest]]:
    """Return the digests that `identify_clips` has found of local files, by root and path."""
    digests = defaultdict[MediaRoot, dict[str, Digest]](dict)
    for clip in clips:
        # Texts come last, and have versions only if the model reads them.
        for file, version in zip(clip.source.files(with_text=True), clip.versions, strict=False):
            if version is not None:
                digests[file.root][file.uri] = version.digest
    return {root: of_root for root, of_root in digests.items() if root.is_local}


def _identity(file: MediaEntry) -> str:
    """Return a file's URL for a clip key, without the signature unless only the signed URL identifies the file."""
    root, link = file.root.url, whole_link(file.root.url)
    if link != root and not is_media(file.uri):  # In this order, because `is_media` takes milliseconds.
        root = link
    return f"{root}/{file.uri}"
