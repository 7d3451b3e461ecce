"""Size and CPU time of frames and flow, as JPEG and in compact storage.

    python -m benchmarks.storage VIDEO [VIDEO ...]

Each video first becomes a clip like those of Kinetics: looped or cut to 10 s, with 340 x 256 px and 30 frames/s.
The table has the least and the greatest value over the videos.

The clip is encoded without audio, by x264 with ``veryfast`` and CRF 18. The videos for the figures below are
``demo.mp4`` and ``test.mp4`` of MMAction2, ``00018.mp4`` of Synchformer, and ``v_GGSY1Qvo990.mp4`` of video_features.

Their files have 0.33 to 1.4 MB. On an AMD EPYC and with ``--rgb.fps 30 --rgb.short-side-px 256``:

    per clip                                        JPEG, full-size flow    compact
    rgb, MB                                         4.4 to 5.8              0.34 to 1.1
    flow, MB                                        2.5 to 4.7              1.0 to 2.0
    CPU seconds to preprocess                       1.2 to 1.5              1.2 to 1.9
    CPU ms to decode 16 frames, every second one    5 to 6                  10 to 13

``logmel`` adds 0.08 MB.
"""

import argparse
import tempfile
import time
from itertools import cycle, islice
from pathlib import Path

import av
import cv2

from benchmarks.shared.table import table
from benchmarks.speed.cameras import store
from gblend.data.image_reader import ImageReader
from gblend.data.stored_clip import decode_clip_rows
from gblend.schemas.features import FeatureSpec, FlowSpec, RgbSpec

FPS, FRAMES, WIDTH_PX, HEIGHT_PX = 30, 300, 340, 256

JPEG = FeatureSpec(modalities=("rgb", "flow"), rgb=RgbSpec(fps=FPS, short_side_px=HEIGHT_PX))
COMPACT = FeatureSpec(
    modalities=("rgb", "flow"), rgb=RgbSpec(fps=FPS, short_side_px=HEIGHT_PX, codec="h264"), flow=FlowSpec(downscale=2)
)


def write_source(video: Path, path: Path) -> Path:
    """Encode the frames of a video as a clip of 10 s."""
    with av.open(video) as source, av.open(path, "w") as target:
        stream = target.add_stream("h264", rate=FPS, options={"preset": "veryfast", "crf": "18"})
        stream.width, stream.height = WIDTH_PX, HEIGHT_PX
        images = (each.to_ndarray(width=WIDTH_PX, height=HEIGHT_PX, format="rgb24") for each in source.decode(video=0))
        for image in islice(cycle(images), FRAMES):
            target.mux(stream.encode(av.VideoFrame.from_ndarray(image)))
        target.mux(stream.encode())
    return path


def measure(path: Path, features: FeatureSpec) -> dict[str, float]:
    """Preprocess a clip, and decode windows at every distance from a key frame."""
    started_s = time.process_time()
    rows = {str(name): row for name, row in store(path, features).batches.items()}
    stored_s = time.process_time()
    clip, starts = decode_clip_rows(rows, {}), range(0, 16 * 17, 17)
    for start in starts:
        frames = ImageReader(clip, "rgb", features)
        for at in range(start, start + 32, 2):
            frames[at]  # Indexing decodes the frame.
    return {
        "source, MB": path.stat().st_size / 1e6,
        **{f"{name}, MB": row.nbytes / 1e6 for name, row in rows.items()},
        "both, over the source": sum(row.nbytes for row in rows.values()) / path.stat().st_size,
        "CPU seconds to preprocess": stored_s - started_s,
        "CPU ms to decode 16 frames, every second one": 1000 * (time.process_time() - stored_s) / len(starts),
    }


def ranges(sources: list[Path], features: FeatureSpec) -> dict[str, str]:
    """Return the range of each figure over the clips."""
    measure(sources[0], features)  # It loads the libraries.
    clips = [measure(path, features) for path in sources]
    values = {name: [clip[name] for clip in clips] for name in clips[0]}
    return {name: f"{min(each):.2f} to {max(each):.2f}" for name, each in values.items()}


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("videos", nargs="+", type=Path)
    videos = parser.parse_args().videos
    cv2.setNumThreads(1)
    with tempfile.TemporaryDirectory() as folder:
        sources = [write_source(video, Path(folder, f"{at}.mp4")) for at, video in enumerate(videos)]
        jpeg, compact = ranges(sources, JPEG), ranges(sources, COMPACT)
    print(table(["per clip", "JPEG", "compact"], [[name, jpeg[name], compact[name]] for name in jpeg]))


if __name__ == "__main__":
    main()
