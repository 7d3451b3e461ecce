"""Reads how the embedded modalities of a dataset were made."""

from gblend.schemas import DatasetInfo
from gblend.schemas.embedding_source import EmbeddingSource
from gblend.storage.dataset_files import read_done
from gblend.storage.files import Store


def read_embedding_sources(data: str, info: DatasetInfo) -> dict[str, EmbeddingSource]:
    """Return the sources of the embedded modalities of a dataset by name. Modalities from elsewhere are left out."""
    unknown = {name for name, spec in info.columns.items() if not spec.sha256}
    store, sources = Store(data), {}
    for shard in info.shards:
        if not unknown:
            break
        done = read_done(store, shard.name)
        if done is None:  # Readers need only the other files, so a copy may lack it.
            continue
        for name in sorted(unknown):
            source = done.specs.get(name, {}).get("source")
            if source is not None:
                sources[name] = EmbeddingSource.from_json(source)
            # Shards that were added after `gblend embed` have no source, and no clip with features.
            if source is not None or done.present.get(name):
                unknown.remove(name)
    return dict(sorted(sources.items()))
