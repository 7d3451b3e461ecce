"""Lets `embed` read more frames than the dataset of `auto` stores, whose directory knows where the videos are."""

import os
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import groupby
from typing import Any

from gblend.data.stored_clip import StoredClip
from gblend.embedding.clip_encoder import reads_frames
from gblend.embedding.extractor import run_of
from gblend.embedding.finished_dataset import FinishedDataset
from gblend.embedding.source_frames import SourceFrames
from gblend.embedding.video_models import usual_frames
from gblend.errors import InputError
from gblend.pipelines.decoding.clip_types import ClipFailure
from gblend.pipelines.decoding.stored_shape import stored_count
from gblend.pipelines.media.root import MediaRoot
from gblend.pipelines.shards.media_digests import read_digests
from gblend.schemas.bursts import MIN_FRAMES
from gblend.schemas.embedding_options import EmbeddingOptions
from gblend.schemas.layout import CLIPS_FILE
from gblend.schemas.run import AUTO_DATA, AUTO_FILE
from gblend.storage.dataset_files import read_dataset_info, read_shard_table
from gblend.storage.documents import read_object
from gblend.storage.files import Store, exists
from gblend.storage.rows_in_use import used_rows


def lacks_frames(dataset: FinishedDataset, encoder: str, *, fps: float, options: EmbeddingOptions) -> bool:
    """Tell whether an encoder asks for frames that lie between the bursts of a dataset."""
    rgb = dataset.info.features.rgb
    if not rgb.max_frames or "rgb" not in dataset.info.features.modalities or run_of(encoder):
        return False  # A run reads the stored frames, as it does when it is evaluated here.
    least = options.frames or usual_frames(encoder)
    is_within = (
        least and least <= max(MIN_FRAMES, rgb.min_frames or 0) and (options.max_frames or least) <= rgb.max_frames
    )
    if (is_within and fps >= rgb.fps) or not reads_frames(encoder):
        return False
    tables = (
        read_shard_table(dataset.store, shard, CLIPS_FILE).take(used.rows) for shard, used in dataset.used.items()
    )
    rows = (row for table in tables for row in table.select(["frames", "duration_s"]).to_pylist())
    return any(0 < row["frames"] < stored_count(row["duration_s"], rgb.fps) for row in rows)


def videos_of_auto(data: str) -> str:
    """Return the root of the videos if a dataset is that of `auto`, and otherwise an empty text."""
    store = Store(data)
    folder, _, name = (os.path.realpath(store.root) if store.is_local else data.rstrip("/")).rpartition("/")
    settings = f"{folder}/{AUTO_FILE}"
    return read_object(settings).get("videos", "") if name == AUTO_DATA and exists(settings) else ""


class DenseShards:
    """The clips of shards with all frames at ``rgb.fps``. Clips that the dataset no longer uses need no video."""

    def __init__(self, data: str, videos: str) -> None:
        self._store, info = Store(data), read_dataset_info(data)
        self._used = partial(used_rows, data, info)
        self._max_frames = info.features.rgb.max_frames
        self._digests = read_digests(self._store)
        # Only files with a stored digest are decoded, and `preprocess` has none of those behind a forbidden link.
        self._media = MediaRoot(url=videos, follow_links=True)
        self._frames = SourceFrames(self._media, info.features)

    def require_videos(self, shards: Iterable[str]) -> None:
        """Raise `InputError` unless the videos of some shards are those that they were made of."""
        uris = {row["uri"] for shard in shards for row in self._rows(shard, self._used(shard)) if row is not None}
        now = self._media.digests(uris)
        is_local = self._media.is_local  # Other stores may list nothing.
        for uri in sorted(uris):
            is_known = uri in now and uri in self._digests
            if now[uri].differs_from(self._digests[uri]) if is_known else is_local:
                raise self._error(uri, "has changed" if uri in now else "is missing")

    def clips(self, shard: str, numbers: Sequence[int]) -> Iterator[StoredClip]:
        """Yield the clips in some rows of a shard, in order."""
        if self._media.is_local:
            self.require_videos([shard])  # This node may have other files than the driver.
        for uri, rows in groupby(self._rows(shard, numbers), key=lambda row: "" if row is None else row["uri"]):
            if not uri:
                yield from (StoredClip() for _ in rows)
                continue
            for clip in self._frames.decode([*filter(None, rows)]):
                if isinstance(clip, ClipFailure):
                    raise self._error(uri, f"cannot be decoded ({clip.message})")
                yield clip

    def _rows(self, shard: str, numbers: Sequence[int]) -> list[dict[str, Any] | None]:
        rows = read_shard_table(self._store, shard, CLIPS_FILE).to_pylist()
        return [rows[at] if rows[at]["has_rgb"] else None for at in numbers]

    def _error(self, uri: str, problem: str) -> InputError:
        return InputError(
            f"{self._store.url} stores fewer frames than this encoder reads, and the video {self._media.url}/{uri} "
            f"{problem}; put it back, repeat `gblend auto` with today's videos, or let an encoder of images "
            f"read the stored frames with --frames {MIN_FRAMES} --max-frames {self._max_frames}"
        )
