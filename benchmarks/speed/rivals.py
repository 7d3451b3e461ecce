"""Preprocesses videos with another tool, for the comparison in `benchmarks.speed.preprocess`.

    python -m benchmarks.rivals NAME VIDEOS OUT PROCESSES

No tool does exactly the same work as gblend; `OTHER_TOOLS` describes what each one does. They are set up as in their
documentation, with the same frame rate and size and one thread per process. gblend does not need any of them. The
benchmark skips tools that are not installed: ffmpeg, decord, torchcodec and video2dataset.
"""

import argparse
import importlib.util
import json
import math
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any

FPS, SHORT_SIDE_PX = 15, 128


@dataclass(frozen=True, kw_only=True, slots=True)
class Tool:
    """Another tool for preprocessing."""

    does: str
    """Description of its work, for the table."""
    missing: Callable[[], str | None]
    """Return why the tool cannot run here, or None if it can."""
    run: Callable[[Path, Path, int], None]
    """Preprocess a directory of videos into an output directory with a number of processes."""


def ffmpeg() -> str | None:
    """Return the path of ffmpeg, from PATH or the package imageio-ffmpeg."""
    path = shutil.which("ffmpeg")
    if path is None and importlib.util.find_spec("imageio_ffmpeg"):
        import imageio_ffmpeg  # pyright: ignore[reportMissingImports]

        return imageio_ffmpeg.get_ffmpeg_exe()
    return path


def _needs_ffmpeg() -> str | None:
    return None if ffmpeg() else "no ffmpeg on the PATH and no package imageio-ffmpeg"


def needs_torchcodec() -> str | None:
    if importlib.util.find_spec("torchcodec") is None:
        return "the package torchcodec is not installed"
    # The import succeeds without the FFmpeg libraries, and the first file fails.
    code = "from torchcodec.decoders import VideoDecoder; VideoDecoder(b'')"
    result = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    return "torchcodec finds no shared FFmpeg libraries" if "Could not load" in result.stderr else None


def _needs_decord() -> str | None:
    return None if importlib.util.find_spec("decord") else "the package decord is not installed"


def _needs_video2dataset() -> str | None:
    if shutil.which("video2dataset") is None:
        return "no video2dataset on the PATH"
    return _needs_ffmpeg()


def _run_ffmpeg(videos: Path, out: Path, processes: int) -> None:
    """Write the frames (JPEG) and audio (WAV) of a clip with ffmpeg, then compute flow and log-mel in Python."""
    _run_shares("ffmpeg", videos, out, processes)


def _ffmpeg_share(videos: Path, out: Path, share: int, shares: int) -> None:
    import cv2
    import numpy as np

    from benchmarks.speed.bare_loop import FLOW_QUALITY, Loop

    cv2.setNumThreads(1)
    binary, loop = str(ffmpeg()), Loop()
    for path in sorted(videos.iterdir())[share::shares]:
        folder = out / path.stem
        folder.mkdir(parents=True)
        scale = f"fps={FPS},scale=-2:{SHORT_SIDE_PX}:flags=area"
        command = [binary, "-nostdin", "-loglevel", "error", "-threads", "1", "-i", str(path)]
        image = ["-map", "0:v:0", "-vf", scale, "-q:v", "3", "-threads", "1", str(folder / "%05d.jpg")]
        audio = ["-map", "0:a:0", "-ac", "1", "-ar", "16000", str(folder / "sound.wav")]
        subprocess.run([*command, *image, *audio], check=True)
        gray: list[Any] = [cv2.imread(str(name), cv2.IMREAD_GRAYSCALE) for name in sorted(folder.glob("*.jpg"))]
        for i, (first, second) in enumerate(pairwise(gray)):
            field = loop._flow(first, second)
            cv2.imwrite(str(folder / f"flow{i:05d}.jpg"), field, [cv2.IMWRITE_JPEG_QUALITY, FLOW_QUALITY])
        samples = np.fromfile(folder / "sound.wav", np.int16, offset=44).astype(np.float32) / 32_768
        np.save(folder / "mel.npy", loop._mel(samples, len(samples) / 16_000))


def _run_torchcodec(videos: Path, out: Path, processes: int) -> None:
    _run_shares("torchcodec", videos, out, processes)


def _torchcodec_share(videos: Path, out: Path, share: int, shares: int) -> None:
    import cv2
    import numpy as np
    import torch
    from torchcodec.decoders import VideoDecoder  # pyright: ignore

    torch.set_num_threads(1)
    cv2.setNumThreads(1)
    out.mkdir(parents=True, exist_ok=True)
    with (out / f"{share}.bin").open("wb") as file:
        for path in sorted(videos.iterdir())[share::shares]:
            decoder: Any = VideoDecoder(str(path), num_ffmpeg_threads=1, dimension_order="NHWC")
            times_s = [i / FPS for i in range(math.ceil(decoder.metadata.duration_seconds * FPS - 1e-3))]
            for frame in decoder.get_frames_played_at(times_s).data.numpy():
                scale = SHORT_SIDE_PX / min(frame.shape[:2])
                size = (2 * round(frame.shape[1] * scale / 2), 2 * round(frame.shape[0] * scale / 2))
                small = cv2.resize(np.ascontiguousarray(frame), size, interpolation=cv2.INTER_AREA)
                file.write(cv2.imencode(".jpg", cv2.cvtColor(small, cv2.COLOR_RGB2BGR))[1].tobytes())


def _run_read_videos(videos: Path, out: Path, processes: int) -> None:
    import ray.data

    from gblend.workers.session import connect

    with connect(num_cpus=processes):
        frames = ray.data.read_videos(str(videos), include_timestamps=False, include_paths=True)
        frames.map_batches(_shrink, batch_size=64).write_parquet(str(out))


def _shrink(batch: Any) -> Any:
    """Scale and encode every second frame of a video with 30 frames/s."""
    import cv2

    wanted = [i for i, number in enumerate(batch["frame_index"]) if number % 2 == 0]
    frames = [batch["frame"][i] for i in wanted]
    small = []
    for frame in frames:
        scale = SHORT_SIDE_PX / min(frame.shape[:2])
        size = (2 * round(frame.shape[1] * scale / 2), 2 * round(frame.shape[0] * scale / 2))
        resized = cv2.resize(frame, size, interpolation=cv2.INTER_AREA)
        small.append(cv2.imencode(".jpg", cv2.cvtColor(resized, cv2.COLOR_RGB2BGR))[1].tobytes())
    return {
        "path": [batch["path"][i] for i in wanted],
        "frame_index": [int(batch["frame_index"][i]) for i in wanted],
        "frame": small,
    }


V2D_CONFIG = """
subsampling: {subsampling}
reading: {{yt_args: {{}}, timeout: 60, sampler: null}}
storage: {{number_sample_per_shard: 4, oom_shard_count: 5, captions_are_subtitles: false}}
distribution: {{processes_count: {processes}, thread_count: 1, subjob_size: 1000, distributor: multiprocessing}}
"""

V2D_SUBSAMPLING = (
    f"{{ResolutionSubsampler: {{args: {{height: {SHORT_SIDE_PX}, resize_mode: scale}}}}, "
    f"FrameSubsampler: {{args: {{frame_rate: {FPS}}}}}}}"
)


def _run_video2dataset(videos: Path, out: Path, processes: int) -> None:
    """Store the files in tar shards, then write shards with smaller copies."""
    out.mkdir(parents=True)
    (out / "urls.csv").write_text("url\n" + "".join(f"{path}\n" for path in sorted(videos.iterdir())))
    (out / "tools").mkdir()  # video2dataset calls "ffmpeg" from PATH.
    (out / "tools" / "ffmpeg").symlink_to(str(ffmpeg()))
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    environment["PATH"] = f"{out / 'tools'}{os.pathsep}{environment['PATH']}"

    def stage(folder: str, subsampling: str, *options: str) -> None:
        config = out / f"{folder}.yaml"
        config.write_text(V2D_CONFIG.format(subsampling=subsampling, processes=processes))
        command = ["video2dataset", f"--output_folder={out / folder}", "--output_format=webdataset"]
        subprocess.run([*command, f"--config={config}", "--encode_formats={'video': 'mp4'}", *options], env=environment)

    stage("whole", "{}", f"--url_list={out}/urls.csv", "--input_format=csv", "--url_col=url")
    shards = sorted((out / "whole").glob("*.tar"))
    if shards:
        shards_pattern = f"{out}/whole/{{{shards[0].stem}..{shards[-1].stem}}}.tar"
        stage("small", V2D_SUBSAMPLING, f"--url_list={shards_pattern}", "--input_format=webdataset", "--stage=subset")
    # video2dataset exits with 0 even if all shards have failed.
    statistics = [json.loads(path.read_text()) for path in (out / "small").glob("*_stats.json")]
    stored, wanted = sum(stats["successes"] for stats in statistics), sum(1 for _ in videos.iterdir())
    if stored < wanted:
        raise SystemExit(f"video2dataset stored {stored} of {wanted} files")


def _run_shares(name: str, videos: Path, out: Path, processes: int) -> None:
    out.mkdir(parents=True, exist_ok=True)
    command = [sys.executable, "-m", "benchmarks.speed.rivals", name, str(videos), str(out), str(processes)]
    running = [subprocess.Popen([*command, "--share", str(i)]) for i in range(processes)]
    if any([process.wait() for process in running]):
        raise SystemExit(1)


OTHER_TOOLS = {
    "ffmpeg": Tool(
        does="ffmpeg writes JPEG frames and WAV, Python computes flow and log-mel; one file per frame",
        missing=_needs_ffmpeg,
        run=_run_ffmpeg,
    ),
    "ray.data.read_videos": Tool(
        does="all frames at full size in the object store, then scaled JPEG in Parquet; no flow, no audio",
        missing=_needs_decord,
        run=_run_read_videos,
    ),
    "torchcodec": Tool(
        does="scaled JPEG frames at 15 frames/s; no flow, no audio",
        missing=needs_torchcodec,
        run=_run_torchcodec,
    ),
    "video2dataset": Tool(
        does="mp4 at 128 px and 15 frames/s in tar shards; no decoded frames, no flow, no log-mel",
        missing=_needs_video2dataset,
        run=_run_video2dataset,
    ),
}
"""Tools by name."""

_SHARES = {"ffmpeg": _ffmpeg_share, "torchcodec": _torchcodec_share}


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.rivals", description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("name", choices=OTHER_TOOLS)
    parser.add_argument("videos", type=Path, help="directory of video files")
    parser.add_argument("out", type=Path, help="directory for the output")
    parser.add_argument("processes", type=int)
    parser.add_argument("--share", type=int, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.share is not None:
        _SHARES[args.name](args.videos, args.out, args.share, args.processes)
    else:
        OTHER_TOOLS[args.name].run(args.videos, args.out, args.processes)


if __name__ == "__main__":
    main()
