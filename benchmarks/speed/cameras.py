"""CPU time of decoding for `auto` and `predict`, on videos as cameras write them. The files take 2 GB.

    python -m benchmarks.cameras [--files DIRECTORY] [--runs MODEL ...] [--check]

"in full" is the sampling of release 0.4.0, without skipping. "skipping" gives the same frames, for directories and
models of that release. TorchCodec, if it is installed, reads the frames of the bursts. Audio is left out of all.

These are the median CPU seconds of three rounds on one hyperthread of an AMD EPYC. Key frames are 1 s apart, unless the
row has another interval. In MPEG-TS, gblend cannot seek, and so decodes all frames.

    video                                      in full   TorchCodec   bursts
    H.264, 1080p, 10 s                             3.8          1.8     0.92
    H.264, 1080p, 60 s                            22.4          3.9      2.1
    HEVC with HLG, 1080p, 60 s                    20.7          7.0      3.5
    H.264, 720p, key frames 5 s apart, 10 s       0.64          1.4     0.55
    the same, 60 s                                 3.7          4.5      2.3
    H.264 in MPEG-TS, 720p, 10 s                  1.04          2.2     1.07

Decoding the bursts takes as long for a ten-minute video as for a one-minute video. `predict` with audio (``--runs``)
takes 1.0 to 1.4 times as long, the more so the longer the model's clips are.
"""

import argparse
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any
from unittest.mock import patch

import psutil

import gblend
from benchmarks.shared.camera_files import FPS, Camera
from benchmarks.shared.table import table
from benchmarks.speed.rivals import needs_torchcodec
from gblend.embedding.presets import FAST, stored_features
from gblend.pipelines.decoding.clip_types import ClipRequest, DecodeJob, EncodedClip, SourceRequest
from gblend.pipelines.decoding.decode_frames import decode_clips
from gblend.pipelines.decoding.pair_sampler import PairRequest
from gblend.pipelines.features.make_clips import make_clips
from gblend.pipelines.media.root import MediaRoot
from gblend.schemas.features import FeatureSpec, RgbSpec

PHONE = Camera(name="H.264 1080p", mbit_per_s=17)
HLG = Camera(name="HEVC 1080p HLG", mbit_per_s=9, b_frames=3, is_hlg=True)
SITE = Camera(name="H.264 720p, key frames 5 s apart", height_px=720, mbit_per_s=2, key_interval_s=5, b_frames=3)
STREAM = Camera(name="H.264 720p, MPEG-TS", height_px=720, mbit_per_s=4, b_frames=2, extension="ts")

ROWS = ((PHONE, 10, 2), (PHONE, 60, 5), (HLG, 10, 2), (HLG, 60, 5), (SITE, 10, 1), (SITE, 60, 1), (STREAM, 10, 0.9))
"""Camera, seconds, and the least speed-up of bursts. MPEG-TS is decoded in full either way, so it has 1 with noise."""

MAX_GROWTH = 2.0
"""Limit for ten minutes over one minute."""

BURSTS = stored_features(FAST)
GUIDES = FeatureSpec(modalities=("rgb", "logmel"), rgb=RgbSpec(fps=15, short_side_px=256, codec="h264"))
WHOLE = ClipRequest(clip_id="", start_s=None, end_s=None)


def decode(path: Path, features: FeatureSpec, *, skips: bool = True) -> Any:
    """Return the frames and pairs of a file. Dense ones have the colors of release 0.4.0."""
    with nullcontext() if skips else patch("gblend.pipelines.decoding.clip_builder.MAX_SKIPPING_FPS", 0):
        results: Any = decode_clips(
            str(path),
            [WHOLE],
            rgb=features.rgb,
            sample_rate_hz=16_000,
            media=("video",),
            format_version=features.format_version if features.is_sparse else 5,
            pairs=PairRequest(flow=features.flow),
        )
        return next(results).outcome.video


def decode_by_torchcodec(path: Path, frames: Sequence[int]) -> None:
    """Decode and scale some frames on one thread."""
    decoders, transforms = import_module("torchcodec.decoders"), import_module("torchcodec.transforms")
    resize = transforms.Resize((112, 200))
    decoders.VideoDecoder(path, num_ffmpeg_threads=1, seek_mode="approximate", transforms=[resize]).get_frames_at(
        frames
    )


def store(path: Path, features: FeatureSpec) -> EncodedClip:
    """Do all that `preprocess` does for a clip."""
    request = SourceRequest(
        entry=MediaRoot(url=str(path.parent)).entry(path.name), clips=(WHOLE,), modalities=features.modalities
    )
    (result,) = make_clips(request, DecodeJob(features=features))
    assert isinstance(result.outcome, EncodedClip), result.outcome
    return result.outcome


def cpu_s() -> float:
    """Return the CPU time of this process and its decoders."""
    return time.process_time() + sum(sum(child.cpu_times()[:2]) for child in psutil.Process().children())


def in_turns(ways: Mapping[Any, Callable[[], object]], rounds: int) -> dict[Any, float]:
    """Return the median CPU seconds of each way."""
    times_s: dict[Any, list[float]] = {name: [] for name in ways}
    for name in [*ways] * rounds:
        start_s = cpu_s()
        ways[name]()
        times_s[name].append(cpu_s() - start_s)
    return {name: statistics.median(each) for name, each in times_s.items()}


def compare_samplings(folder: Path, rounds: int) -> bool:
    """Print the table of `ROWS`, and return whether bursts are fast enough."""
    rows, is_met, why_not = [], True, needs_torchcodec()
    for camera, seconds, least in ROWS:
        path = camera.file(folder, seconds)
        ways: dict[str, Callable[[], object]] = {
            "full": partial(decode, path, BURSTS.as_dense(), skips=False),
            "skipping": partial(decode, path, BURSTS.as_dense()),
            "bursts": partial(decode, path, BURSTS),
        }
        if why_not is None:
            video = decode(path, BURSTS)
            times_s = (*video.pts_s, *(pts_s for pair in video.pairs for pts_s in pair.pts_s))
            ways["peer"] = partial(decode_by_torchcodec, path, sorted({round(FPS * each) for each in times_s}))
            decode_by_torchcodec(path, [0])
        took_s = in_turns(ways, rounds)
        gain = took_s["full"] / took_s["bursts"]
        is_met &= gain >= least and took_s["bursts"] <= took_s.get("peer", took_s["bursts"])
        rows.append([path.stem, *(took_s.get(way, "-") for way in ("full", "skipping", "peer", "bursts")), gain, least])
    print(table(["CPU seconds", "in full", "skipping", "TorchCodec", "bursts", "speed-up", "at least"], rows))
    print(why_not or "", flush=True)
    return is_met


def compare_lengths(folder: Path, runs: Sequence[str], rounds: int) -> bool:
    """Print the cost of one minute and of ten, and return whether it grows little enough."""
    jobs: dict[str, Callable[[Path], object]] = {"frames of auto": partial(decode, features=BURSTS)}
    for run in map(gblend.load_run, runs):
        run.predict(PHONE.file(folder, 10))  # It loads the encoders.
        jobs[f"predict with {run.path}, audio included"] = run.predict
    rows = []
    for name, job in jobs.items():
        took_s = in_turns({seconds: partial(job, PHONE.file(folder, seconds)) for seconds in (60, 600)}, rounds)
        rows.append([name, took_s[60], took_s[600], took_s[600] / took_s[60], MAX_GROWTH])
    print(table([PHONE.name, "1 minute", "10 minutes", "ratio", "at most"], rows), end="\n\n")
    return all(row[3] <= MAX_GROWTH for row in rows)


def main() -> int:
    """Print the tables."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--files", type=Path, help="a folder that keeps the videos for the next run")
    parser.add_argument("--runs", nargs="*", default=[], help="models whose predictions are timed, too")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--check", action="store_true", help="exit with 1 if a limit is missed")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        folder = (args.files or Path(directory)).resolve()
        folder.mkdir(parents=True, exist_ok=True)
        is_met = compare_samplings(folder, args.rounds) & compare_lengths(folder, args.runs, args.rounds)
        small = Camera(name="H.264 256p", height_px=252, mbit_per_s=1, key_interval_s=5, b_frames=3)
        ways = {each.name: partial(store, each.file(folder, 10), GUIDES) for each in (small, SITE, PHONE, HLG)}
        print(table(["preprocess of 10 s with the guides' flags", "CPU seconds"], [*in_turns(ways, 1).items()]))
    return int(args.check and not is_met)


if __name__ == "__main__":
    sys.exit(main())
