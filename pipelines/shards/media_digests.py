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
    stored = store.read(MEDIA_FILE)
    if stored is None:
        return {}
    try:
        table = pq.ParquetFile(pa.BufferReader(stored)).read(use_threads=False)
    except (pa.ArrowInvalid, OSError) as error:
        raise InputError(f"{store.url}/{MEDIA_FILE} is damaged ({error}); delete it and rerun") from None
    return dict(zip(table["uri"].to_pylist(), map(Digest.parse, table["digest"].to_pylist()), strict=True))


def write_digests(store: Store, now: Mapping[str, Digest], *, kept: Collection[str] = ()) -> None:
    """Store the current digests.

    Files in ``kept`` keep their stored digest, until their clips are made again.
    """
    stored = read_digests(store) if now else {}
    digests = {**stored, **{uri: digest for uri, digest in now.items() if uri not in kept or uri not in stored}}
    if digests != stored:
        uris, file = sorted(digests), pa.BufferOutputStream()
        pq.write_table(pa.table({"uri": uris, "digest": [str(digests[uri]) for uri in uris]}), file)
        store.write(MEDIA_FILE, file.getvalue().to_pybytes())
