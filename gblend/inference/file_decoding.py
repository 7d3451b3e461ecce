"""Decode as much of a file as a model reads.

The positions of the windows follow from the length that the file states. If decoding finds another length, the file is
decoded again, so a wrong header costs only time.
"""

import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, replace

from gblend.config import InputConfig
from gblend.data.choose_window import VISUAL, Views, choose_window, window_images
from gblend.data.run_dataset_info import RunDatasetInfo
from gblend.data.stored_clip import StoredClip
from gblend.inference.clip_windows import DecodedWindows, FileCut, cut_file
from gblend.inference.inputs.audio_beside import has_own_audio
from gblend.inference.inputs.sources import EMPTY_FOLDER, Source
from gblend.inference.video_parts import count_frames, first_frame
from gblend.pipelines.decoding.clip_types import (
    ClipFailure,
    ClipRequest,
    DecodeJob,
    EncodedClip,
    SourceRequest,
    VideoLength,
)
from gblend.pipelines.decoding.downloads import keep_download
from gblend.pipelines.decoding.pair_sampler import HELD_S
from gblend.pipelines.decoding.stored_shape import stored_count
from gblend.pipelines.decoding.subprocess_client import DecoderClient, in_order
from gblend.pipelines.features.flow import frames_for_field
from gblend.pipelines.features.flow_timing import frames_ahead
from gblend.pipelines.media.root import MediaEntry
from gblend.runs.trained_network import TrainedNetwork
from gblend.schemas.embedding_source import EmbeddingSource

SAME_LENGTH_S = 0.1
"""The stated length of an intact file differs from its decoded length by less than this."""

MAX_READ = 0.8
"""If a larger fraction of the frames is read, all are decoded."""

DecodedFile = EncodedClip | DecodedWindows | ClipFailure
Decode = Callable[[Sequence[ClipRequest]], Iterator[EncodedClip | ClipFailure]]


@dataclass(frozen=True, kw_only=True, slots=True)
class FileDecoder:
    """Decodes files for one model. It lacks the parameters, so it is small enough for every task of a cluster."""

    inputs: RunDatasetInfo
    modalities: tuple[str, ...]
    """Those of the run's modalities that the model reads."""
    window: InputConfig
    job: DecodeJob
    views: Views

    @classmethod
    def of(cls, trained: TrainedNetwork, job: DecodeJob, views: Views) -> "FileDecoder":
        """Return the decoder for a model."""
        modalities, window = trained.model.modalities, trained.config.input
        return cls(inputs=trained.inputs, modalities=modalities, window=window, job=job, views=views)

    @property
    def reads_text(self) -> bool:
        """Whether the model reads a text that is no transcript."""
        return any(by.reads == "text" for by in self._encoders)

    @property
    def _encoders(self) -> list[EmbeddingSource]:
        return [by for name, by in self.inputs.encoders.items() if name in self.modalities]

    def _cut(self, duration_s: float) -> FileCut | None:
        return cut_file(duration_s, self.inputs, self.modalities, self.views)

    def decode(self, sources: Sequence[Source], decoder: DecoderClient) -> Iterator[DecodedFile]:
        """Decode the clips of one file in a separate process."""
        lookup = sources[0].lookup
        if lookup is None or lookup.is_free:
            yield from self._decode([source.paired() for source in sources], decoder)
            return
        with keep_download(sources[0].entry):
            decoded = [*self._decode(sources, decoder)]
            if not all(map(_has_own_audio, decoded)) and (paired := [each.paired() for each in sources])[0].audio:
                decoded = [*self._decode(paired, decoder)]
        yield from decoded

    def _decode(self, sources: Sequence[Source], decoder: DecoderClient) -> Iterator[DecodedFile]:
        if not sources[0].entry.uri:
            yield from (source.failure or EMPTY_FOLDER for source in sources)
            return
        clips = [ClipRequest(clip_id="clip", start_s=each.start_s, end_s=each.end_s) for each in sources]
        job = self.job
        with sources[0].on_disk() as file, self._measured(file.entry, decoder) as stated:
            if isinstance(stated, ClipFailure):
                yield from [stated] * len(sources)
                return
            request = SourceRequest(entry=file.entry, clips=(), modalities=job.features.modalities, audio=file.audio)

            def decode(some: Sequence[ClipRequest]) -> Iterator[EncodedClip | ClipFailure]:
                return self._request(replace(request, clips=tuple(some)), job, decoder)

            if len(clips) > 1 and not any(map(self._may_have_own_windows, clips)):
                yield from decode(clips)  # Segments share their pass.
                return
            for clip in clips:
                stated_s = min(stated.length_s or 0.0, clip.end_s or math.inf) - (clip.start_s or 0.0)
                stated_s = stated_s if 0 < stated_s <= job.limits.max_duration_s else 0.0
                yield (self._in_windows if job.features.is_sparse else self._in_frames)(clip, stated_s, decode)

    def _measured(self, entry: MediaEntry, decoder: DecoderClient) -> AbstractContextManager[VideoLength | ClipFailure]:
        """Open a file for its stated length, unless no frame can be skipped anyway, as for H.264."""
        features = self.job.features
        if features.rgb.codec == "h264" and not features.is_sparse and "flow" not in features.modalities:
            return nullcontext(VideoLength())
        return decoder.measured(entry, self.job.limits)

    def _request(
        self, request: SourceRequest, job: DecodeJob, decoder: DecoderClient
    ) -> Iterator[EncodedClip | ClipFailure]:
        """Yield the clips in order, with a second pass for encoders that read more frames than the bursts hold."""
        outcomes = (each.outcome for each in in_order(decoder.clips(request, job)))
        if not any(by.dense_frames for by in self._encoders):
            yield from outcomes
            return
        clips, job = [*outcomes], replace(job, features=job.features.as_dense())
        for clip, dense in zip(clips, in_order(decoder.clips(replace(request, modalities=("rgb",)), job)), strict=True):
            if isinstance(clip, EncodedClip) and isinstance(dense.outcome, EncodedClip):
                yield replace(clip, dense_rgb=dense.outcome.batches["rgb"])
            else:
                yield clip if isinstance(clip, ClipFailure) else dense.outcome

    def _may_have_own_windows(self, clip: ClipRequest) -> bool:
        longest_s = self.inputs.longest_uncut_s(self.modalities)
        return self.job.features.is_sparse and (clip.end_s or math.inf) - (clip.start_s or 0.0) > longest_s

    def _in_frames(self, clip: ClipRequest, stated_s: float, decode: Decode) -> DecodedFile:
        """Decode the clip for a model whose frames lie at fixed times, skipping the frames that no window reads."""
        frames = self._frames_read(stated_s)
        (decoded,) = decode([replace(clip, only_frames=frames)])
        if frames is not None and isinstance(decoded, EncodedClip) and decoded.presence["has_rgb"]:
            needed = self._frames_read(decoded.presence["duration_s"])
            if needed is None or not {*needed} <= {*frames}:
                (decoded,) = decode([replace(clip, only_frames=needed)])
        return decoded

    def _frames_read(self, duration_s: float) -> list[int] | None:
        """Return the frames that the prediction of a clip depends on; None for all."""
        features = self.job.features
        stored, fps = stored_count(duration_s, features.rgb.fps), features.rgb.fps
        of_frames = [by for by in self._encoders if by.reads in ("rgb", "flow")]
        if {"rgb", "flow"}.isdisjoint(features.modalities):
            return [0]
        if (cut := self._cut(duration_s)) is not None:
            # A window may take the embedding before it, or at the end of a slow video, the pair before it.
            lead_s = max((1 / by.fps for by in of_frames if by.fps and by.fps < fps), default=0.0)
            leads_s = [lead_s] * (len(cut.starts_s) - 1) + [max(lead_s, 2 * HELD_S * bool(features.flow.pairs))]
            read = {
                first_frame(start_s, fps) + at
                for start_s, each_s in zip(cut.starts_s, leads_s, strict=True)
                for at in range(-math.ceil(each_s * fps), count_frames(cut.length_s, fps) + 1)
            }
        elif of_frames:
            return None
        else:
            read = self._frames_of_views(stored)
        if "flow" in features.modalities and not features.flow.pairs:
            spans = (
                frames_for_field(field, features.flow, ahead=frames_ahead(features)) for field in read if field >= 0
            )
            read = {frame for span in spans for frame in span}
        frames = sorted(at for at in read if 0 <= at < stored)
        return frames if 0 < len(frames) < MAX_READ * stored else None

    def _frames_of_views(self, stored: int) -> set[int]:
        inputs, config = self.inputs, self.window
        rgb, flow = (inputs.features.count_images(n, stored) * (n in inputs.modalities) for n in ("rgb", "flow"))
        clip = StoredClip(rgb=[b""] * rgb or None, flow=[b""] * flow or None)
        windows = [
            choose_window(clip, config, None, spec=inputs.features, views=self.views, view=view)
            for view in range(self.views.count)
        ]
        return {
            int(at)
            for window in windows
            for name in VISUAL
            if clip.has(name)
            for at in window_images(clip, name, window, config, inputs.features)
        }

    def _in_windows(self, clip: ClipRequest, stated_s: float, decode: Decode) -> DecodedFile:
        """Decode a clip for a model of bursts and excerpts: whole or, if the clip is too long, window by window."""
        if (cut := self._cut(stated_s)) is not None:
            requests = self._window_requests(clip, cut)
            after_end = replace(clip, start_s=(clip.start_s or 0.0) + stated_s + SAME_LENGTH_S)
            *windows, rest = decode([*requests, after_end])
            whole = [each for each in windows if isinstance(each, EncodedClip) and not _breaks_off(each)]
            if len(whole) == len(windows) and not _goes_on(whole[-1], rest):
                return DecodedWindows(cut=cut, clips=tuple(whole))
        (decoded,) = decode([clip])
        if isinstance(decoded, ClipFailure):
            return decoded
        if (cut := self._cut(decoded.presence["duration_s"])) is None:
            return decoded
        windows = [*decode(self._window_requests(clip, cut))]
        good = [replace(each, notes=decoded.notes) for each in windows if isinstance(each, EncodedClip)]
        starts_s = [at_s for at_s, each in zip(cut.starts_s, windows, strict=True) if isinstance(each, EncodedClip)]
        return DecodedWindows(cut=replace(cut, starts_s=tuple(starts_s)), clips=tuple(good)) if good else windows[0]

    def _window_requests(self, clip: ClipRequest, cut: FileCut) -> list[ClipRequest]:
        fps, zero_s = self.job.features.rgb.fps, clip.start_s or 0.0
        starts_s = [zero_s + first_frame(start_s, fps) / fps for start_s in cut.starts_s]
        return [
            replace(clip, start_s=at_s, end_s=min(at_s + cut.length_s, zero_s + cut.duration_s)) for at_s in starts_s
        ]


def _has_own_audio(decoded: DecodedFile) -> bool:
    """Whether no part of a clip would take its audio from another file."""
    if isinstance(decoded, ClipFailure):
        return False
    clips = decoded.clips if isinstance(decoded, DecodedWindows) else [decoded]
    return all(map(has_own_audio, clips))


def _breaks_off(window: EncodedClip) -> bool:
    return any(note.kind in ("breaks-off", "cut-at-end") for note in window.notes)


def _goes_on(last: EncodedClip, rest: EncodedClip | ClipFailure) -> bool:
    """Return whether a file is longer than its header states.

    Audio after the last frame does not count.
    """
    return isinstance(rest, EncodedClip) and rest.presence["has_rgb"] == last.presence["has_rgb"]
