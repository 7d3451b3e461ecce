"""Tells the users of a dataset about clips that release 0.7.0 stored with wrong colors, and about the remedy."""

from collections.abc import Collection
from functools import partial

from gblend.data.embedding_source import read_embedding_sources
from gblend.errors import InputError
from gblend.schemas import DatasetInfo
from gblend.schemas.embedding_source import EmbeddingSource
from gblend.storage.dataset_files import read_done
from gblend.storage.files import Store
from gblend.storage.rows_in_use import rows_in_use
from gblend.storage.shard_files import ShardFiles
from gblend.storage.store_errors import NoRangesError
from gblend.storage.wrong_colors import OF_WRONG_COLORS_KEY, find_wrong_rows, has_h264, needs_examination


def wrong_color_notes(data: str, info: DatasetInfo, modalities: Collection[str]) -> list[str]:
    """Return sentences on those of the modalities that have wrong colors, or were embedded from such frames."""
    if not has_h264(info.features):
        return []
    sources = read_embedding_sources(data, info) if info.columns.keys() & set(modalities) else {}
    embedded = {name: source for name, source in sources.items() if name in modalities and source.reads == "rgb"}
    if "rgb" not in modalities and not embedded:
        return []
    notes = []
    try:
        clips = count_wrong_colors(data, info)
    except (InputError, NoRangesError) as error:  # The job may need no frames, or read them from its cache.
        clips = 0
        notes.append(f"The frames could not be checked for the wrong colors that gblend 0.7.0 stored: {error}.")
    if clips:
        subject = "1 clip has" if clips == 1 else f"{clips} clips have"
        remedy = "Repeat the `gblend preprocess` command that made the dataset, which rewrites only their shards."
        if info.wrong_color_clips:
            remedy = "Put their videos back, and repeat the `gblend preprocess` command that made the dataset."
        notes.append(f"{subject} wrong colors, because gblend 0.7.0 stored H.264 of their height wrongly. {remedy}")
    for name in _embedded_before_repair(data, info, embedded):
        command = embedded[name].commands(data=data, name=name)
        notes.append(f"The modality {name} was embedded from frames with wrong colors. Run `{command}` again.")
    return notes


def count_wrong_colors(data: str, info: DatasetInfo) -> int:
    """Count the clips of a dataset that have wrong colors."""
    if not needs_examination(info):
        return info.wrong_color_clips or 0
    used = rows_in_use(data, info)
    rows_by_shard = zip(used, ShardFiles(data).map(partial(_wrong_rows, data), used), strict=True)
    return sum(len(set(rows) & set(used[shard].rows.tolist())) for shard, rows in rows_by_shard)


def _wrong_rows(data: str, shard: str) -> list[int]:
    done = read_done(Store(data), shard)
    return [] if done is None else find_wrong_rows(data, shard, done)  # A copy of a dataset may lack done.json.


def _embedded_before_repair(data: str, info: DatasetInfo, embedded: dict[str, EmbeddingSource]) -> list[str]:
    if not embedded:
        return []
    documents = ShardFiles(data).map(partial(read_done, Store(data)), rows_in_use(data, info))
    specs = (item for done in documents if done is not None for item in done.specs.items())
    return sorted({name for name, spec in specs if name in embedded and OF_WRONG_COLORS_KEY in spec})
