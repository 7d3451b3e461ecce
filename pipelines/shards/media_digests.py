"""``media.parquet`` has the digest of every entry that the clips of a dataset come from.

So a job notices media files that were replaced by others with the same name and an old time, as in another folder. A
file is marked as outdated if stored clips may be older than its digest, as after a download that was completed.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass

import pyarrow as pa
import pyarrow.parquet as pq

from gblend.errors import InputError
from gblend.pipelines.media.digests import Digest
from gblend.schemas.tables import pc
from gblend.storage.files import Store

MEDIA_FILE = "media.parquet"

OUTDATED = "outdated"
"""Column with the marks. It is missing if no file has one."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ComparedDigests:
    """How the files of a manifest relate to their stored digests."""

    equal: set[str]
    """Files with exactly the stored digest, and without a mark."""
    replaced: set[str]
    marked: set[str]
    alike: set[str]
    """Files that agree with a stored digest of fewer bytes, as earlier releases took it."""
    moved: int
    """Number of files that cannot be compared, because they were in another store."""


def read_digests(store: Store) -> dict[str, Digest]:
    """Return the stored digests by file. Datasets of earlier releases may have none."""
    texts, _ = _read_texts(store)
    return {uri: Digest.parse(text) for uri, text in texts.items()}


def read_digests_of(store: Store, uris: pa.Array) -> pa.Table:
    """Return ``uri`` and ``digest`` of some distinct files, in any order. The text is empty if a file has no digest."""
    table = _read_table(store).select(["uri", "digest"])
    table = table.filter(pc.is_in(table["uri"], value_set=uris))
    if len(table) == len(uris):
        return table
    others = uris.filter(pc.invert(pc.is_in(uris, value_set=table["uri"])))
    return pa.concat_tables([table, pa.table([others, pa.repeat("", len(others))], schema=table.schema)])


def compare_digests(store: Store, now: Mapping[str, Digest]) -> ComparedDigests:
    """Compare the present digests of some files with the stored ones."""
    texts, marked = _read_texts(store)
    equal, replaced, alike = set[str](), set[str](), set[str]()
    moved = 0
    for uri, text in texts.items():
        if uri not in now:
            continue
        if str(now[uri]) == text:
            equal.add(uri)
            continue
        differs = now[uri].differs_from(Digest.parse(text))
        if differs is None:
            moved += 1
        elif differs:
            replaced.add(uri)
        else:
            alike.add(uri)
    return ComparedDigests(
        equal=equal - marked, replaced=replaced, marked=marked & now.keys(), alike=alike, moved=moved
    )


def _read_table(store: Store) -> pa.Table:
    stored = store.read(MEDIA_FILE)
    if stored is None:
        return pa.table({"uri": pa.array([], pa.string()), "digest": pa.array([], pa.string())})
    try:
        return pq.ParquetFile(pa.BufferReader(stored)).read(use_threads=False)
    except (pa.ArrowInvalid, OSError) as error:
        raise InputError(f"{store.url}/{MEDIA_FILE} is damaged ({error}); delete it and rerun") from None


def _read_texts(store: Store) -> tuple[dict[str, str], set[str]]:
    """Return the digests as they are stored, and the marked files. Parsing millions of digests takes seconds."""
    table = _read_table(store)
    marked = table["uri"].filter(table[OUTDATED]).to_pylist() if OUTDATED in table.column_names else ()
    return dict(zip(table["uri"].to_pylist(), table["digest"].to_pylist(), strict=True)), set(marked)


def write_digests(
    store: Store, now: Mapping[str, Digest], *, kept: Collection[str] = (), outdated: Collection[str] = ()
) -> None:
    """Store the current digests, and mark those of ``outdated`` files. Files in ``kept`` stay as they are stored."""
    if not now:
        return
    texts, marked = _read_texts(store)
    new = {uri: str(digest) for uri, digest in now.items() if uri not in kept}
    new_marks = {uri for uri in marked if uri not in new} | {uri for uri in outdated if uri in new}
    if new_marks != marked or not new.items() <= texts.items():
        _write_texts(store, texts | new, new_marks)


def erase_digests(store: Store, *, files: Collection[str]) -> None:
    """Remove the digests of all but some files."""
    texts, marked = _read_texts(store)
    kept = {uri: text for uri, text in texts.items() if uri in files}
    if len(kept) < len(texts):
        _write_texts(store, kept, marked & kept.keys())


def _write_texts(store: Store, texts: Mapping[str, str], marked: Collection[str]) -> None:
    uris, file = sorted(texts), pa.BufferOutputStream()
    columns = {"uri": pa.array(uris, pa.string()), "digest": pa.array([texts[uri] for uri in uris], pa.string())}
    if marked:
        columns[OUTDATED] = pa.array([uri in marked for uri in uris])
    pq.write_table(pa.table(columns), file)
    store.write(MEDIA_FILE, file.getvalue().to_pybytes())
