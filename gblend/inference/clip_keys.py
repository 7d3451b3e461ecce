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

from gblend.inference.sources import Source
from gblend.pipelines.annotations.files import is_media
from gblend.pipelines.shards.media_digests import media_versions
from gblend.storage.files import REQUESTS_IN_FLIGHT, is_local
from gblend.storage.paths import absolute
from gblend.storage.urls import whole_link


@dataclass(frozen=True, kw_only=True, slots=True)
class Clip:
    """A clip of the job."""

    source: Source
    versions: list[str | None]
    """Version strings of the clip's files (`Source.files`); None for a missing file, or if its store has no version."""
    key: str


def identify_clips(sources: Sequence[Source], *, with_text: bool) -> list[Clip]:
    """Return the clips with absolute roots and their keys."""
    located = [replace(source, root=absolute(source.root)) for source in sources]
    files, by_root = [source.files(with_text=with_text) for source in located], defaultdict[str, list[str]](list)
    for root, uri in chain.from_iterable(files):
        by_root[root].append(uri)
    with ThreadPoolExecutor(REQUESTS_IN_FLIGHT) as pool:
        found = pool.map(
            lambda root: media_versions(root, by_root[root], follow_links=located[0].follow_links), by_root
        )
        by_file = dict(zip(by_root, found, strict=True))
    clips = []
    for source, of_source in zip(located, files, strict=True):
        versions = [by_file[root].get(uri) for root, uri in of_source]
        clips.append(Clip(source=source, versions=versions, key=clip_key(source, versions)))
    return clips


def clip_key(source: Source, versions: Sequence[str | None]) -> str:
    """Return the key of a clip with these versions of its files."""
    paths = [_identity(*file) for file in source.files(with_text=True)[: len(versions)]]  # Texts come last.
    replaces = source.audio and source.audio.replaces_track
    rate = [] if source.frame_rate_hz is None else [source.frame_rate_hz]  # Files keep their stored keys.
    decisive = json.dumps([paths, versions, replaces, source.start_s, source.end_s, source.text, *rate])
    return sha256(decisive.encode()).hexdigest()[:16]


def local_digests(clips: Iterable[Clip]) -> dict[str, dict[str, str]]:
    """Return the digests that `identify_clips` has found of local files, by root and path."""
    digests = defaultdict[str, dict[str, str]](dict)
    for clip in clips:
        # Texts come last, and have versions only if the model reads them.
        for (root, uri), version in zip(clip.source.files(with_text=True), clip.versions, strict=False):
            if version is not None:
                digests[root][uri] = version.partition(" ")[0]
    return {root: of_root for root, of_root in digests.items() if is_local(root)}


def _identity(root: str, uri: str) -> str:
    """Return a file's URL for a clip key, without the signature unless only the signed URL identifies the file."""
    return f"{root if is_media(uri) else whole_link(root)}/{uri}"
