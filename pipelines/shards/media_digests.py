"""``media.parquet`` has the digest of every entry that the clips of a dataset come from.

So a job notices media files that were replaced by others with the same name and an old time, as in another folder.
"""

from collections.abc import Collection, Mapping

import pyarrow as pa
import pyarrow.parquet as pq

from gblend.errors import InputError
from gblend.pipelines.media.digests import Digest
from gblend.storage.files import Store

MEDIA_FILE = "media.parquet"


def read_digests(store: Store) -> dict[str, Digest]:
    """Return the stored digests by file. Datasets of earlier releases may have none."""
    return {uri: Digest.parse(text) for uri, text in _read_texts(store).items()}


def compare_digests(store: Store, now: Mapping[str, Digest]) -> tuple[set[str], int]:
    """Return the files that were replaced, and how many cannot be compared, because they were in another store."""
    replaced, moved = set[str](), 0
    for uri, text in _read_texts(store).items():
        if uri not in now or str(now[uri]) == text:
            continue
        differs = now[uri].differs_from(Digest.parse(text))
        if differs is None:
            moved += 1
        elif differs:
            replaced.add(uri)
    return replaced, moved


def _read_texts(store: Store) -> dict[str, str]:
    """Return the digests as they are stored. Parsing millions of them takes seconds, and most are only compared."""
    stored = store.read(MEDIA_FILE)
    if stored is None:
        return {}
    try:
        table = pq.ParquetFile(pa.BufferReader(stored)).read(use_threads=False)
    except (pa.ArrowInvalid, OSError) as error:
        raise InputError(f"{store.url}/{MEDIA_FILE} is damaged ({error}); delete it and rerun") from None
    return dict(zip(table["uri"].to_pylist(), table["digest"].to_pylist(), strict=True))


def write_digests(store: Store, now: Mapping[str, Digest], *, kept: Collection[str] = ()) -> None:
    """Store the current digests.

    Files in ``kept`` keep their stored digest, until their clips are made again.
    """
    texts, has_changed = _read_texts(store) if now else {}, False
    for uri, digest in now.items():
        text = str(digest)
        if uri not in texts or (uri not in kept and texts[uri] != text):
            texts[uri], has_changed = text, True
    if has_changed:
        uris, file = sorted(texts), pa.BufferOutputStream()
        pq.write_table(pa.table({"uri": uris, "digest": [texts[uri] for uri in uris]}), file)
        store.write(MEDIA_FILE, file.getvalue().to_pybytes())
