"""Decode the frames that a dataset of bursts does not store, from its source videos."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from gblend.data.stored_clip import StoredClip, decode_clip_rows
from gblend.pipelines.decoding.clip_types import SPARSE_LIMITS, ClipFailure, ClipRequest, DecodeJob, SourceRequest
from gblend.pipelines.decoding.decoder_pool import DecoderPool
from gblend.pipelines.decoding.subprocess_client import in_order
from gblend.pipelines.media.root import MediaRoot
from gblend.process.machine_limits import count_cores
from gblend.schemas import FeatureSpec
from gblend.schemas.tables import FRAME_RATE


class SourceFrames:
    """Decodes stored clips again, with all frames at ``rgb.fps``. Threads may share it."""

    def __init__(self, media: MediaRoot, features: FeatureSpec) -> None:
        self.features = replace(features.as_dense(), modalities=("rgb",))
        self._media, self._job = media, DecodeJob(features=self.features, limits=SPARSE_LIMITS)
        self._decoders = DecoderPool(count_cores())

    def decode(
        self, rows: Sequence[Mapping[str, Any]], *, only_frames: Sequence[int] | None = None
    ) -> Iterator[StoredClip | ClipFailure]:
        """Yield the clips of some rows of ``clips.arrow`` that have the same file."""
        names = ("clip_id", "start_s", "end_s", "duration_s")
        clips = tuple(ClipRequest(**{name: row[name] for name in names}, only_frames=only_frames) for row in rows)
        entry = self._media.entry(rows[0]["uri"], frame_rate_hz=rows[0].get(FRAME_RATE))
        request = SourceRequest(entry=entry, clips=clips, modalities=("rgb",))
        with self._decoders.borrow(wait=False) as decoder:
            for clip in (each.outcome for each in in_order(decoder.clips(request, self._job))):
                yield clip if isinstance(clip, ClipFailure) else decode_clip_rows({"rgb": clip.batches["rgb"]}, {})
