"""Measures what each algorithm of optical flow shows, with the flow as the loader returns it, and what a field costs.

    python -m benchmarks.flow VIDEO VIDEO [VIDEO ...] [--middlebury FOLDER] [--check]

Pairs of frames become lossless videos, which ``preprocess`` stores with the default flags and with those of the guides:

- A square of one video's frame moves over another's still frame, by 2.2 % of the height. The table has the mean flow on
  the square, in percent of its motion, for squares of 10, 20 and 40 % of the height.
- The pairs of the Middlebury benchmark give the mean endpoint error, in pixels of the source. FOLDER has
  ``other-data`` and ``other-gt-flow`` of https://vision.middlebury.edu/flow/data/.
- Still frames with noise of 2 levels at the stored size are the control: their mean flow, in pixels of that size.

The time is that of a field of 4:3 frames, with its quantisation. RAFT is measured if its weights can be loaded.

The default must keep 75 % of the motion. At 128 px, it may have 1.2 times the error of TV-L1, in a twentieth of the
time, and 0.3 px in still frames.
"""

import argparse
import statistics
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import av
import cv2
import numpy as np

import gblend as gb
from benchmarks.shared.table import table
from gblend.pipelines.features.flow import flow_images, resolve_flow_spec
from gblend.schemas import FlowSpec, RgbSpec

HEIGHT_PX, WIDTH_PX, STEP_PX, TOP_PX, LEFT_PX = 512, 680, 11, 160, 240
FRACTIONS, NOISE_LEVELS, FPS = (0.1, 0.2, 0.4), 2.0, 15

MIN_KEPT, MAX_ERROR, MAX_TIME, MAX_STILL_PX = 75.0, 1.2, 0.05, 0.3
"""Limits of the default: percent kept, error and time over those of TV-L1, and flow of still frames at 128 px."""

DEFAULT, TVL1 = "dis, auto (default)", "tvl1"

ALGORITHMS = {
    DEFAULT: FlowSpec(),
    **{f"dis, {preset}": FlowSpec(preset=preset) for preset in ("ultrafast", "fast", "medium")},
    "farneback": FlowSpec(algorithm="farneback"),
    TVL1: FlowSpec(algorithm="tvl1"),
    "raft": FlowSpec(algorithm="raft"),
}

SIZES = {128: 1, 256: 2}
"""Short side and ``--flow.downscale``: the defaults, and the flags of the guides."""

Pair = Sequence[np.ndarray]


@dataclass(frozen=True, kw_only=True, slots=True)
class Quality:
    """A row of the table."""

    kept_percent: Sequence[float]
    error_px: float | None
    still_px: float
    field_ms: float


def middle_frame(video: Path) -> np.ndarray:
    """Return a frame of a video as blue, green, red."""
    with av.open(video) as file:
        frames = [*file.decode(video=0)]
    return cv2.resize(frames[len(frames) // 2].to_ndarray(format="bgr24"), (WIDTH_PX, HEIGHT_PX))


def moving_square(scene: np.ndarray, other: np.ndarray, fraction: float) -> Pair:
    """Return two frames in which a square of ``other`` moves to the right."""
    side, pair = round(HEIGHT_PX * fraction), [scene.copy(), scene.copy()]
    for frame, left in zip(pair, (LEFT_PX, LEFT_PX + STEP_PX), strict=True):
        frame[TOP_PX : TOP_PX + side, left : left + side] = other[200 : 200 + side, 300 : 300 + side]
    return pair


def shrink(frame: np.ndarray, side_px: int) -> np.ndarray:
    """Return a frame with this height."""
    return cv2.resize(frame, (2 * round(WIDTH_PX * side_px / HEIGHT_PX / 2), side_px), interpolation=cv2.INTER_AREA)


def still(scene: np.ndarray, side_px: int, seed: int) -> Pair:
    """Return two frames that differ only by gray noise."""
    frame = shrink(scene, side_px)
    noise = np.random.default_rng(seed).normal(0, NOISE_LEVELS, (2, *frame.shape[:2], 1))
    return [*(frame + noise).round().clip(0, 255).astype(np.uint8)]


def write_pairs(pairs: Mapping[str, Pair], folder: Path) -> gb.Manifest:
    """Write each pair as a lossless video."""
    folder.mkdir()
    for name, frames in pairs.items():
        with av.open(folder / f"{name}.mkv", "w") as file:
            stream = file.add_stream("ffv1", rate=FPS)
            stream.height, stream.width, stream.pix_fmt = *frames[0].shape[:2], "bgr0"
            for frame in frames:
                file.mux(stream.encode(av.VideoFrame.from_ndarray(frame, format="bgr24")))
            file.mux(stream.encode())
    (folder / "clips.csv").write_text("path,label,split\n" + "".join(f"{name}.mkv,a,train\n" for name in pairs))
    return gb.Manifest.from_table(folder / "clips.csv", videos=folder)


def loaded_flow(manifest: gb.Manifest, out: Path, side_px: int, spec: FlowSpec) -> dict[str, np.ndarray]:
    """Return the field of each pair, (height, width, 2)."""
    gb.preprocess(manifest, out=out, modalities=["flow"], rgb=RgbSpec(short_side_px=side_px), flow=spec)
    clips = gb.ClipDataset(str(out), split="train", window=None)
    samples = (clips[at] for at in range(len(clips)))
    return {each["clip_id"].partition(".")[0]: each["inputs"]["flow"][0].permute(1, 2, 0).numpy() for each in samples}


def kept_percent(flow_px: np.ndarray, fraction: float) -> float:
    """Return the mean flow on the square, relative to its motion."""
    scale = len(flow_px) / HEIGHT_PX
    top, left, side = (round(each * scale) for each in (TOP_PX, LEFT_PX, HEIGHT_PX * fraction))
    return 100 * float(flow_px[top : top + side, left : left + side, 0].mean()) / (STEP_PX * scale)


def endpoint_error_px(flow_px: np.ndarray, truth_px: np.ndarray) -> float:
    """Return the mean distance from the true flow, where that is known."""
    size = np.array(truth_px.shape[1::-1])
    enlarged_px = cv2.resize(flow_px, size.tolist()) * (size / flow_px.shape[1::-1])
    return float(np.linalg.norm(enlarged_px - truth_px, axis=2)[np.abs(truth_px).max(axis=2) < 1e6].mean())


def field_ms(pair: Pair, side_px: int, spec: FlowSpec) -> float:
    """Return the CPU time of a field within a clip."""
    frames = [shrink(frame, side_px) for frame in pair] * (2 if spec.algorithm in ("tvl1", "raft") else 40)
    flow_images(frames[:2], spec)
    started_s = time.process_time()
    count = len(flow_images(frames, spec))
    return 1e3 * (time.process_time() - started_s) / count


def measure(scenes: Sequence[np.ndarray], middlebury: Path | None, side_px: int, work: Path) -> dict[str, Quality]:
    """Return the rows of all algorithms for one size."""
    others, numbers = [*scenes[1:], scenes[0]], range(len(scenes))
    pairs = {
        f"square-{100 * fraction:.0f}-{at}": moving_square(scenes[at], others[at], fraction)
        for fraction in FRACTIONS
        for at in numbers
    }
    pairs |= {f"still-{at}": still(scenes[at], side_px, at) for at in numbers}
    files = sorted(middlebury.glob("other-gt-flow/*/flow10.flo")) if middlebury else []
    truths = {file.parent.name: cv2.readOpticalFlow(str(file)) for file in files}
    for name in truths:
        paths = (f"{middlebury}/other-data/{name}/frame{at}.png" for at in (10, 11))
        pairs[name] = [np.asarray(cv2.imread(path)) for path in paths]
    manifest, rows = write_pairs(pairs, work / f"videos-{side_px}"), {}
    for at, (name, spec) in enumerate(ALGORITHMS.items()):
        try:
            spec = resolve_flow_spec(replace(spec, downscale=SIZES[side_px]))
        except (gb.InputError, gb.StoreError) as error:
            print(f"{name} is left out: {error}", file=sys.stderr)
            continue
        flow = loaded_flow(manifest, work / f"data-{side_px}-{at}", side_px, spec)
        errors_px = [endpoint_error_px(flow[pair], truth_px) for pair, truth_px in truths.items()]
        rows[name] = Quality(
            kept_percent=[
                statistics.mean(kept_percent(flow[f"square-{100 * fraction:.0f}-{n}"], fraction) for n in numbers)
                for fraction in FRACTIONS
            ],
            error_px=statistics.mean(errors_px) if errors_px else None,
            still_px=statistics.mean(float(np.linalg.norm(flow[f"still-{n}"], axis=2).mean()) for n in numbers),
            field_ms=field_ms(pairs["square-20-0"], side_px, spec),
        )
    return rows


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.flow", description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("videos", nargs="+", type=Path, help="real videos, of which one frame each is used")
    parser.add_argument("--middlebury", type=Path, help="folder of the Middlebury benchmark")
    parser.add_argument("--without", nargs="*", default=[], choices=("raft", "farneback"), help="algorithms to skip")
    parser.add_argument("--check", action="store_true", help="exit with 1 if the default misses a limit")
    options = parser.parse_args()
    if options.middlebury and not (options.middlebury / "other-gt-flow").is_dir():
        parser.error(f"--middlebury {options.middlebury} has no directory other-gt-flow")
    for name in options.without:
        del ALGORITHMS[name]
    scenes = [*map(middle_frame, options.videos)]
    with tempfile.TemporaryDirectory() as folder:
        sizes = {side_px: measure(scenes, options.middlebury, side_px, Path(folder)) for side_px in SIZES}
    headers = ["px", "algorithm", *(f"% kept, {fraction:.0%}" for fraction in FRACTIONS), "error px", "still px", "ms"]
    lines = [
        [side_px, name, *map(round, row.kept_percent), row.error_px or "-", row.still_px, row.field_ms]
        for side_px, rows in sizes.items()
        for name, row in rows.items()
    ]
    print(table(headers, lines))
    ours, tvl1 = sizes[128][DEFAULT], sizes[128][TVL1]
    holds = all(rows[DEFAULT].kept_percent[0] >= MIN_KEPT for rows in sizes.values()) and ours.still_px <= MAX_STILL_PX
    holds &= ours.field_ms <= MAX_TIME * tvl1.field_ms and (ours.error_px or 0) <= MAX_ERROR * (tvl1.error_px or 0)
    print(f"the default keeps its limits: {'yes' if holds else 'NO'}")
    return int(options.check and not holds)


if __name__ == "__main__":
    sys.exit(main())
