"""The child process that decodes clips: it reads requests from standard input and writes results to standard output.

It is the only process that opens media files. `gblend.pipelines.decoding.subprocess_client` starts it and handles its
death. `gblend.pipelines.decoding.subprocess_pipe` describes the messages.
"""

import gc
import importlib.metadata
import json
import math
import os
import signal
from contextlib import suppress
from dataclasses import asdict
from typing import Any, BinaryIO

import av
import cv2
import numpy as np
import pyarrow as pa
from av.error import FFmpegError

from gblend.pipelines.decoding.clip_types import ClipFailure, ClipResult, DecodeJob, DecodeLimits, EncodedClip
from gblend.pipelines.decoding.errors import DecodeError
from gblend.pipelines.decoding.frame_folder import measure_frames
from gblend.pipelines.decoding.image_file import is_image, measure_image
from gblend.pipelines.decoding.media_file import MediaFile
from gblend.pipelines.decoding.subprocess_pipe import GRACE_S, LENGTH, entry_from_json, pack_json, request_from_json
from gblend.pipelines.features.flow import warm_up
from gblend.pipelines.features.make_clips import make_clips
from gblend.pipelines.media.root import MediaEntry
from gblend.process.system import allocated_bytes, limit_allocations
from gblend.schemas.features import FeatureSpec


def main() -> None:
    """Serve requests until standard input ends."""
    requests = os.fdopen(os.dup(0), "rb")
    results = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)  # Text that libraries print must not mix with the results.
    pa.array(np.zeros(1))  # The first array makes Arrow import modules, whose memory must not count for a clip.
    results.write(pack_json({"ready": True, "versions": library_versions()}))
    results.flush()
    while (length := requests.read(LENGTH.size)) != b"":
        response(json.loads(requests.read(*LENGTH.unpack(length))), results)


def response(message: dict[str, Any], results: BinaryIO) -> None:
    """Write the results of one request."""
    if "measure" in message:
        results.write(pack_json(_measure(entry_from_json(message["measure"]))))
        results.flush()
        return
    job = DecodeJob(
        features=FeatureSpec.from_json(message["features"]),
        limits=DecodeLimits(**message["limits"]),
        window_s=message["window_s"],
    )
    request = request_from_json(message["request"])
    if "flow" in request.modalities:
        with suppress(ValueError):  # If the weights cannot be loaded, the ledger says so for every clip.
            warm_up(job.features.flow)
    _limit_memory(job.limits.max_memory_gib)
    # The alarm ends this process even if C code hangs and the worker no longer exists.
    alarm_s = math.ceil(job.limits.max_decode_s + 2 * GRACE_S)
    signal.alarm(alarm_s)
    for result in make_clips(request, job):
        signal.alarm(0)  # The worker may take its time to read. If it is gone, writing fails.
        _write(result, results)
        signal.alarm(alarm_s)
    signal.alarm(0)
    results.write(pack_json({"end": True}))
    results.flush()


def _measure(entry: MediaEntry) -> dict[str, Any]:
    """Return the length of a local file; an empty dictionary if the file cannot be opened."""
    signal.alarm(math.ceil(2 * GRACE_S))
    try:
        with entry.on_disk() as path:
            if entry.kind == "frames":
                return asdict(measure_frames(path, entry.frame_rate_hz))
            if is_image(path, entry):
                return asdict(measure_image(path))
            with MediaFile(path, media=("video", "audio")) as file:
                return asdict(file.length)
    except (DecodeError, FFmpegError):
        return {}
    finally:
        signal.alarm(0)


def _limit_memory(max_gib: float) -> None:
    """Limit what this process may allocate on top of its memory before the first clip. This needs Linux."""
    global _memory_at_start
    _memory_at_start = _memory_at_start or allocated_bytes() or 0
    if _memory_at_start:
        limit_allocations(_memory_at_start + int(max_gib * 2**30))


_memory_at_start = 0
"""Bytes in use before the first clip."""


def _write(result: ClipResult[EncodedClip], results: BinaryIO) -> None:
    clip = result.outcome
    if isinstance(clip, ClipFailure):
        results.write(pack_json({"index": result.index, "failure": asdict(clip)}))
        results.flush()
        return
    buffers = [(modality, batch.serialize()) for modality, batch in clip.batches.items()]
    head = {"index": result.index, "presence": clip.presence, "notes": [asdict(note) for note in clip.notes]}
    results.write(pack_json({**head, "batches": [[modality, buffer.size] for modality, buffer in buffers]}))
    for _, buffer in buffers:
        results.write(memoryview(buffer))
    results.flush()


def library_versions() -> dict[str, str]:
    """Return the versions of the libraries that affect the stored values."""
    # The modules know their version; the package of OpenCV may have any of four names.
    modules = {"av": av, "numpy": np, "opencv": cv2, "pyarrow": pa}
    versions = {name: str(module.__version__) for name, module in modules.items()}
    # Only RAFT uses torch, and importing it takes a second.
    versions["torch"] = importlib.metadata.version("torch")
    return {**versions, "libavcodec": ".".join(str(part) for part in av.library_versions["libavcodec"])}


if __name__ == "__main__":
    gc.freeze()  # Collections stay frequent, because cycles may hold frames, but skip what the imports have made.
    try:
        main()
    except BrokenPipeError:
        os._exit(1)  # The worker is gone. A normal exit would flush the buffers and fail again.
