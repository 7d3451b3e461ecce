"""Which rows of a directory of predictions still hold for the clips of a job.

A part has a key for each row in its schema metadata: a checksum of the clip and of the versions of its files. The key
does not depend on the other clips, so adding or deleting a file costs no other prediction.
"""

import json
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from hashlib import sha256
from itertools import chain
from typing import Any

import pyarrow as pa

from gblend.inference.prediction_directory import PredictionDirectory, write_part
from gblend.inference.sources import Source
from gblend.pipelines.annotations.files import is_media
from gblend.pipelines.shards.media_digests import media_versions, of_samples
from gblend.schemas.tables import REASONS
from gblend.storage.documents import read_object, write_json
from gblend.storage.files import REQUESTS_IN_FLIGHT, exists, is_local
from gblend.storage.paths import absolute
from gblend.storage.urls import whole_link

INPUTS_KEY, LIMITS_KEY = b"gblend.inputs", b"gblend.limits"
"""Schema metadata: the keys of the rows, and the limits of decoding under which clips have failed."""

FORMER_KEYS_FILE = "_inputs.json"
"""Keys of the parts that release 0.3.0 wrote without any, by part. So these parts need not be written again."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Clip:
    """A clip of the job."""

    source: Source
    versions: list[str | None]
    """Of its files (`Source.files`); None for one that is missing, or whose store tells none."""
    key: str

    @property
    def sampled_versions(self) -> list[str | None]:
        """The versions as releases up to 0.5.0 knew them, which hashed no file whole."""
        return [version and of_samples(version) for version in self.versions]


@dataclass(frozen=True, kw_only=True, slots=True)
class StoredPart:
    """A part from before the job."""

    name: str
    positions: list[int]
    """For each row, the position of its clip in the job; -1 if the clip is gone, or is predicted again."""
    failed: Counter[str]
    """Failed clips among the rows that stay, by reason."""
    is_current: bool
    """Whether all rows stay as they are."""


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
        clips.append(Clip(source=source, versions=versions, key=_key(source, versions)))
    return clips


def _key(source: Source, versions: Sequence[str | None]) -> str:
    paths = [_identity(*file) for file in source.files(with_text=True)[: len(versions)]]  # Texts come last.
    replaces = source.audio and source.audio.replaces_track
    decisive = json.dumps([paths, versions, replaces, source.start_s, source.end_s, source.text])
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
    """Name a file. A new signature leaves it the same, unless only a token tells which file a link means."""
    return f"{root if is_media(uri) else whole_link(root)}/{uri}"


def keys_metadata(keys: Iterable[str]) -> dict[bytes, bytes]:
    """Return the schema metadata of a part whose rows have these keys."""
    return {INPUTS_KEY: " ".join(keys).encode()}


def match_parts(directory: PredictionDirectory, clips: Sequence[Clip], *, limits: bytes) -> list[StoredPart]:
    """Give every clip at most one stored row. Failed clips that may succeed now get none."""
    waiting = defaultdict[str, list[int]](list)
    for position in reversed(range(len(clips))):
        waiting[clips[position].key].append(position)
    columns = ["row", "file", "clip_id", "start_s", "end_s", "reason"]
    with ThreadPoolExecutor(REQUESTS_IN_FLIGHT) as pool:
        tables = dict(
            zip(directory.parts, pool.map(lambda n: directory.read(n, columns), directory.parts), strict=True)
        )
    former, parts = _former_keys(directory, tables, clips), []
    upgraded = {_key(clip.source, clip.sampled_versions): clip.key for clip in clips} if tables else {}
    for name, table in tables.items():
        rows, metadata = table.to_pylist(), table.schema.metadata
        keys = metadata.get(INPUTS_KEY, b"").decode().split() or former.get(name) or [""] * len(rows)
        positions, failed, is_current = list[int](), Counter[str](), True
        for row, key in zip(rows, keys, strict=True):
            same = waiting.get(upgraded.get(key, key))
            if not same or _may_succeed(row["reason"], clips[same[-1]], same_limits=metadata.get(LIMITS_KEY) == limits):
                positions.append(-1)
                is_current = False
                continue
            positions.append(same.pop())
            failed.update(filter(None, [row["reason"]]))
            is_current = is_current and _names_of(positions[-1], clips).items() <= row.items()
        parts.append(StoredPart(name=name, positions=positions, failed=failed, is_current=is_current))
    return parts


def _may_succeed(reason: str | None, clip: Clip, *, same_limits: bool) -> bool:
    cases = {"always": True, "with other limits": not same_limits, "if changed": clip.versions[0] is None}
    return reason is not None and reason in REASONS and cases[REASONS[reason].tried_again]


def _names_of(position: int, clips: Sequence[Clip]) -> dict[str, Any]:
    """Return the cells of a row that may change while its prediction holds."""
    return {"row": position, "file": clips[position].source.name, "clip_id": clips[position].source.clip_id}


def update_part(directory: PredictionDirectory, part: StoredPart, clips: Sequence[Clip]) -> None:
    """Write a part again with the rows that stay, at the present positions of their clips."""
    kept = [position for position in part.positions if position >= 0]
    table = directory.read(part.name).filter(pa.array([position >= 0 for position in part.positions]))
    rows = [_names_of(position, clips) for position in kept]
    for name in rows[0]:
        column = pa.array([row[name] for row in rows], table[name].type)
        table = table.set_column(table.schema.get_field_index(name), name, column)
    write_part(directory.store, part.name, table, keys_metadata(clips[position].key for position in kept))


def _former_keys(
    directory: PredictionDirectory, tables: Mapping[str, pa.Table], clips: Sequence[Clip]
) -> dict[str, list[str]]:
    """Return the keys of the parts of release 0.3.0 whose clips are unchanged, as the checksum in their name shows."""
    path = f"{directory.path}/{FORMER_KEYS_FILE}"
    known = read_object(path) if exists(path) else {}
    unknown = {
        name: each for name, each in tables.items() if INPUTS_KEY not in each.schema.metadata and name not in known
    }
    by_name = {(each.source.name, each.source.start_s, each.source.end_s): each for each in clips} if unknown else {}
    added = {}
    for name, table in unknown.items():
        named = ((row, by_name.get((row["file"], row["start_s"], row["end_s"]))) for row in table.to_pylist())
        pairs = [(row, clip) for row, clip in named if clip is not None]
        text = ", ".join(_former_text(row, clip) for row, clip in pairs)
        if sha256(f"[{text}]".encode()).hexdigest()[:16] in name:
            # It knew no versions of remote files, and so tried the failed ones again.
            added[name] = ["" if row["reason"] and not is_local(clip.source.root) else clip.key for row, clip in pairs]
    if added:
        write_json(path, known | added)
    return known | added


def _former_text(row: Mapping[str, Any], clip: Clip) -> str:
    """Return what release 0.3.0 hashed of a clip: the ``repr`` of its classes at that time."""
    each, paired = clip.source, clip.source.audio
    audio = paired and f"AudioFile(uri={paired.uri!r}, replaces_track={paired.replaces_track}, root={paired.root!r})"
    versions = clip.sampled_versions if is_local(each.root) else [None] * len(clip.versions)
    return (
        f"({row['row']}, Source(name={each.name!r}, root={each.root!r}, uri={each.uri!r}, audio={audio}, "
        f"follow_links={each.follow_links}, contents=None, clip_id={row['clip_id']!r}, start_s={each.start_s}, "
        f"end_s={each.end_s}, text={each.text!r}), {versions})"
    )
