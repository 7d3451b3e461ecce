"""Read the files to predict, ahead of the model: media with `FileDecoder`, tensors, and the texts beside them."""

import math
from collections import defaultdict, deque
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from itertools import groupby

from gblend.inference.clip_windows import DecodedWindows
from gblend.inference.feature_prediction import FeatureClip
from gblend.inference.file_decoding import DecodedFile, FileDecoder
from gblend.inference.inputs.sources import Source
from gblend.inference.prediction import Prediction
from gblend.pipelines.annotations.media_extensions import UNSEEKABLE_EXTENSIONS
from gblend.pipelines.annotations.text_beside import read_text_beside
from gblend.pipelines.decoding.clip_types import ClipFailure, DecodeLimits, EncodedClip
from gblend.pipelines.decoding.decoder_pool import DecoderPool
from gblend.pipelines.decoding.downloads import keep_download
from gblend.pipelines.decoding.errors import BadSpanError, DecodeError
from gblend.pipelines.decoding.subprocess_client import DecoderClient
from gblend.pipelines.read_ahead import read_ahead
from gblend.pipelines.tensor_files import read_tensors_of_clip

PASS_S, PASS_SEGMENTS = 30.0, 16
"""A decoder takes so many seconds of a file's segments, or so many segments, and leaves the next ones to other cores.
Each pass begins with a seek, which costs as much as a few seconds."""


@dataclass(frozen=True, kw_only=True, slots=True)
class DecodedSource:
    """All that a prediction needs of a clip. It can be sent to another machine."""

    source: Source
    """Its ``text`` is that of a file beside it, if the model reads one."""
    decoded: DecodedFile | FeatureClip
    text_note: str = ""
    """Why that text cannot be read."""

    @property
    def media(self) -> EncodedClip | DecodedWindows | None:
        """The frames and the audio; None for a failure, and for a file of tensors."""
        return self.decoded if isinstance(self.decoded, EncodedClip | DecodedWindows) else None


def by_file(sources: Iterable[Source]) -> Iterator[list[Source]]:
    """Group consecutive clips with the same `Source.shared_file`, so that it is read once."""
    groups = groupby(sources, key=lambda each: each.shared_file or object())
    return ([*clips] for _, clips in groups)


def predict_by_download(
    sources: Sequence[Source], predict: Callable[[list[Source]], Generator[Prediction, None, None]]
) -> Generator[Prediction, None, None]:
    """Let ``predict`` take all clips of a remote file in a row, and yield the predictions in the order of ``sources``.

    Predictions then wait in memory for their turn. Downloads that waited for later rows could fill the disk.
    """
    rows_by_file = defaultdict[object, list[int]](list)
    for row, source in enumerate(sources):
        rows_by_file[source.shared_file if source.is_remote else row].append(row)
    order = [row for rows in rows_by_file.values() for row in rows]
    waiting = dict[int, Prediction]()
    next_row = 0
    with closing(predict([sources[row] for row in order])) as predictions:
        for row, prediction in zip(order, predictions, strict=True):
            waiting[row] = prediction
            while next_row in waiting:
                yield waiting.pop(next_row)
                next_row += 1


def read_file(sources: Sequence[Source], reader: FileDecoder, decoder: DecoderClient) -> Iterator[DecodedSource]:
    """Yield the clips of a group of `by_file`."""
    if sources[0].is_tensors:
        yield from (DecodedSource(source=each, decoded=_read_tensors(each, reader.job.limits)) for each in sources)
        return
    for source, decoded in zip(sources, reader.decode(sources, decoder), strict=True):
        file = DecodedSource(source=source, decoded=decoded)
        if reader.reads_text and file.media is not None and source.text is None and source.contents is None:
            try:
                file = replace(file, source=replace(source, text=read_text_beside(source.named_entry)))
            except (ValueError, DecodeError) as error:
                file = replace(file, text_note=f"the text beside it cannot be read: {error}")
        yield file


def _read_tensors(source: Source, limits: DecodeLimits) -> FeatureClip | ClipFailure:
    if source.start_s is not None or source.end_s is not None:
        return ClipFailure.from_error(BadSpanError("a file of tensors has no times; leave start and end empty"))
    try:
        with source.on_disk() as file:
            tensors, _ = read_tensors_of_clip(file.entry, limits)
    except DecodeError as error:
        return ClipFailure.from_error(error)
    return FeatureClip(name=source.name, tensors=tensors)


def _read_all(sources: Sequence[Source], reader: FileDecoder, decoders: DecoderPool) -> list[DecodedSource]:
    with decoders.borrow() as decoder:
        return [*read_file(sources, reader, decoder)]


def _read_segments(segments: Sequence[Source], reader: FileDecoder, decoders: DecoderPool) -> Iterator[DecodedSource]:
    with decoders.borrow(wait=False) as decoder:
        yield from read_file(segments, reader, decoder)


def read_one_by_one(
    sources: Iterable[Source], reader: FileDecoder, decoders: DecoderPool, *, looks_ahead: bool, only_remote: bool
) -> Iterator[DecodedSource]:
    """Yield the clips in order, with one decoder. With ``looks_ahead``, it decodes the next clip meanwhile.

    With ``only_remote``, local files are not decoded ahead: without a spare core, that takes a quarter more CPU time
    and ends no sooner.
    """
    waiting = deque[Future[list[DecodedSource]]]()

    def finished(*, leaving: int) -> Iterator[DecodedSource]:
        while len(waiting) > leaving:
            yield from waiting.popleft().result()

    with ThreadPoolExecutor(max_workers=1) as pool:
        for clips in by_file(sources) if looks_ahead else ([source] for source in sources):
            if len(clips) > 1:
                yield from finished(leaving=0)
                yield from read_ahead(_read_segments(clips, reader, decoders))
            else:
                waiting.append(pool.submit(_read_all, clips, reader, decoders))
                is_ahead = looks_ahead and (not only_remote or clips[0].is_remote)
                yield from finished(leaving=1 if is_ahead else 0)
        yield from finished(leaving=0)


def read_on_all_cores(
    sources: Iterable[Source], reader: FileDecoder, decoders: DecoderPool, *, cores: int
) -> Generator[DecodedSource, None, None]:
    """Yield the clips in order, while a decoder on each of some cores works on the next ones."""
    waiting, pool = deque[Future[list[DecodedSource]]](), ThreadPoolExecutor(cores)
    try:
        for clips in by_file(sources):
            # The passes over a remote file share its download, which is kept until the last one has ended.
            with keep_download(clips[0].entry):
                for of_pass in divide_into_passes(clips):
                    if len(of_pass) > PASS_SEGMENTS:  # So many clips must not wait in memory.
                        while waiting:
                            yield from waiting.popleft().result()
                        yield from read_ahead(_read_segments(of_pass, reader, decoders))
                        continue
                    kept = ExitStack()
                    kept.enter_context(keep_download(clips[0].entry))
                    waiting.append(pool.submit(_read_all, of_pass, reader, decoders))
                    waiting[-1].add_done_callback(lambda _, kept=kept: kept.close())
                    while waiting and (len(waiting) > 2 * cores or waiting[0].done()):
                        yield from waiting.popleft().result()
        while waiting:
            yield from waiting.popleft().result()
    finally:
        pool.shutdown(cancel_futures=True)


def divide_into_passes(segments: Sequence[Source]) -> Iterator[list[Source]]:
    """Divide the segments of a file among decoders, unless each of these would have to begin at its start."""
    if segments[0].entry.uri.lower().endswith(UNSEEKABLE_EXTENSIONS):
        yield [*segments]
        return
    of_pass, length_s = list[Source](), 0.0
    for segment in segments:
        of_pass.append(segment)
        length_s += math.inf if segment.end_s is None else segment.end_s - (segment.start_s or 0.0)
        if length_s >= PASS_S or len(of_pass) == PASS_SEGMENTS:
            yield of_pass
            of_pass, length_s = [], 0.0
    if of_pass:
        yield of_pass
