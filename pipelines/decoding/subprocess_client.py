"""Have clips decoded in a child process, so that no media file can end the worker.

A crash, a hang in C code or a lack of memory costs one clip, and the ledger names it. A Ray task that dies does not say
which clip was the cause, and a thread cannot be stopped. The child process costs about 3 % of the CPU time.

All clips of a file are requested together. If the child process dies, they are requested together once more. If it was
killed from outside, for example for lack of memory, the retry gives the same shard. If it dies again at the same clip,
or hangs, every clip without a result is requested alone, so that only the clip that is the cause fails.
"""

import atexit
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, replace
from functools import partial
from typing import Any

import pyarrow as pa

from gblend.errors import InputError
from gblend.pipelines.decoding.clip_types import (
    ClipFailure,
    ClipResult,
    DecodeJob,
    DecodeLimits,
    EncodedClip,
    SourceRequest,
    VideoLength,
)
from gblend.pipelines.decoding.downloads import hold_download
from gblend.pipelines.decoding.errors import DecodeError, DecoderCrashError, OutOfMemoryError, TooSlowError
from gblend.pipelines.decoding.subprocess_pipe import GRACE_S, ChildDiedError, ChildHungError, ChildProcess, pack_json
from gblend.pipelines.media.root import MediaEntry
from gblend.schemas.clip_notes import ClipNote
from gblend.schemas.features import StoredModality
from gblend.schemas.tables import feature_schema

ATTEMPTS_AT_ONE_CLIP = 2
"""How often clips are requested together if every attempt fails at the same clip."""

MAX_ATTEMPTS = 5
"""How often clips are requested together, wherever the attempts fail."""

MAX_HANGS = 2
"""After this many clips of a file have hung, its other clips fail untried.
Each would take the whole time limit."""


class DecoderClient(ChildProcess):
    """A child process that makes clips."""

    def clips(self, request: SourceRequest, job: DecodeJob) -> Iterator[ClipResult[EncodedClip]]:
        """Yield a result for every clip of a request, in the order in which they are complete.

        If the child process cannot be started, no media file can be the cause, and `DecoderStartError` is raised.
        """
        if request.entry.root.is_local:
            yield from self._local_clips(request, job)
            return
        with hold_download(request.entry) as download:
            audio, has_video = request.audio if "audio" in request.media else None, False
            fetch = partial(download.fetch, job.limits, on_chunk=self._require_not_stopped)
            try:
                entry = request.entry.copied_to(fetch())
                has_video = True
                if audio is not None:
                    audio = audio.copied_to(fetch(audio_uri=audio.uri))
            except DecodeError as error:
                failure = ClipFailure.from_error(error)
                outcome = failure.of_audio_file() if has_video else failure
                yield from (ClipResult(index=index, outcome=outcome) for index in range(len(request.clips)))
            else:
                yield from self._local_clips(replace(request, entry=entry, audio=audio), job)

    def _local_clips(self, request: SourceRequest, job: DecodeJob) -> Iterator[ClipResult[EncodedClip]]:
        waiting = list(range(len(request.clips)))
        for result in self._request_with_retries(request, job):
            waiting.remove(result.index)
            yield result
        hangs = 0
        for index in waiting:
            if hangs >= MAX_HANGS:
                yield _failed(index, TooSlowError(f"not tried: {hangs} clips of this file took more than the limit"))
                continue
            (result,) = self._request_with_retries(replace(request, clips=(request.clips[index],)), job)
            yield replace(result, index=index)
            hangs += isinstance(result.outcome, ClipFailure) and result.outcome.reason == TooSlowError.reason

    @contextmanager
    def measured(self, entry: MediaEntry, limits: DecodeLimits) -> Iterator[VideoLength | ClipFailure]:
        """Yield a file's stated length, or the failure to fetch the file.

        Requests within the block share its download.
        """
        if entry.root.is_local:
            yield self.measure(entry)
            return
        with hold_download(entry) as download:
            try:
                path = download.fetch(limits, on_chunk=self._require_not_stopped)
            except DecodeError as error:
                yield ClipFailure.from_error(error)
            else:
                yield self.measure(entry.copied_to(path))

    def measure(self, entry: MediaEntry) -> VideoLength:
        """Return the length that a local file's header states.

        The file may be damaged, so the child process reads it.
        """
        self.start()
        message = {"measure": asdict(entry.absolute())}
        try:
            self.write(pack_json(message), GRACE_S)
            return VideoLength(**self.read_json(GRACE_S))
        except (ChildDiedError, ChildHungError, TypeError):
            self.close()
            return VideoLength()

    def _request_with_retries(self, request: SourceRequest, job: DecodeJob) -> Iterator[ClipResult[EncodedClip]]:
        """Yield results for the clips of a request, and start a new process if the old one dies.

        A clip that is requested alone always gets a result, because nothing else can be the cause of a failure. Of
        several clips, the clips that may be the cause get no result.
        """
        waiting = set(range(len(request.clips)))
        failures: dict[int, ClipResult[EncodedClip]] = {}
        attempts: Counter[int] = Counter()  # By the number of results that came before the failure.
        while max(attempts.values(), default=0) < ATTEMPTS_AT_ONE_CLIP and attempts.total() < MAX_ATTEMPTS:
            received = 0
            try:
                # A retry requests all clips again, also those with a result. The noise that some audio decoders add
                # depends on where they start, and so on the clips that are decoded together.
                for result in self._request(request, job):
                    received += 1
                    if isinstance(result.outcome, ClipFailure) and result.outcome.reason == OutOfMemoryError.reason:
                        failures[result.index] = result  # Earlier clips may have used up the memory.
                    elif result.index in waiting:
                        waiting.remove(result.index)
                        yield result
            except ChildHungError:
                error = TooSlowError(f"decoding took more than {job.limits.max_decode_s:g} s, the decoder was ended")
                failures.update({index: _failed(index, error) for index in waiting})
                break
            except ChildDiedError as death:
                error = DecoderCrashError(f"the decoder process died of this clip: {death}")
                failures.update({index: _failed(index, error) for index in waiting})
            if not waiting:
                return
            self.close()
            attempts[received] += 1  # A kill from outside comes at any clip, a crash always at the same one.
        if len(request.clips) == 1:
            yield from (failures[index] for index in waiting)

    def _request(self, request: SourceRequest, job: DecodeJob) -> Iterator[ClipResult[EncodedClip]]:
        self.start()
        message = {
            # The child process outlives a job, and stays in the directory in which it was started.
            "request": asdict(replace(request, entry=request.entry.absolute())),
            "features": job.features.to_json(),
            "limits": asdict(job.limits),
            "window_s": job.window_s,
        }
        timeout_s = job.limits.max_decode_s + GRACE_S
        ended = False
        try:
            self.write(pack_json(message), timeout_s)
            while not (head := self.read_json(timeout_s)).get("end"):
                yield self._read_result(head, request, job, timeout_s)
            ended = True
        finally:
            if not ended:
                self.close()  # Otherwise results that nobody has read would be taken for those of the next request.

    def _read_result(
        self, head: dict[str, Any], request: SourceRequest, job: DecodeJob, timeout_s: float
    ) -> ClipResult[EncodedClip]:
        """Read the record batches after a message.

        Everything is validated, because the child's memory may be damaged.
        """
        try:
            index = range(len(request.clips)).index(head["index"])
            clip = request.clips[index]
            if "failure" in head:
                return ClipResult(index=index, outcome=ClipFailure(**head["failure"]))
            batches: dict[StoredModality, pa.RecordBatch] = {}
            for modality, size in head["batches"]:
                if not 0 <= size <= job.limits.max_memory_gib * 2**30:
                    raise InputError(f"a batch of {size} bytes")
                schema = feature_schema(modality, job.features)
                batch = pa.ipc.read_record_batch(pa.py_buffer(self.read(size, timeout_s)), schema)
                batch.validate(full=True)
                if batch.num_rows != 1 or batch["clip_id"][0].as_py() != clip.clip_id:
                    raise InputError("another clip than asked for")
                batches[modality] = batch
            notes = tuple(ClipNote(**values) for values in head["notes"])
            encoded = EncodedClip(presence=head["presence"], batches=batches, notes=notes)
            return ClipResult(index=index, outcome=encoded)
        except (EOFError, KeyError, OSError, OverflowError, TypeError, ValueError, pa.ArrowException) as error:
            raise ChildDiedError(f"its response made no sense: {error}") from error


class _ThreadClient(threading.local):
    """A decoder client for each thread.

    A child process takes seconds to start, so it serves shard after shard.
    """

    def __init__(self) -> None:
        self.client = DecoderClient()


_of_thread = _ThreadClient()


def shared_decoder() -> DecoderClient:
    """Return the client of this thread."""
    return _of_thread.client


atexit.register(shared_decoder().close)


def in_order(responses: Iterator[ClipResult[EncodedClip]]) -> Iterator[ClipResult[EncodedClip]]:
    """Sort responses by index. Few have to wait, because the plan lists clips in the order in which decoding ends."""
    waiting: dict[int, ClipResult[EncodedClip]] = {}
    index = 0
    for response in responses:
        waiting[response.index] = response
        while index in waiting:
            yield waiting.pop(index)
            index += 1
    assert not waiting, "every clip has one response"


def _failed(index: int, error: DecodeError) -> ClipResult[EncodedClip]:
    return ClipResult(index=index, outcome=ClipFailure.from_error(error))
