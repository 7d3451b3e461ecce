"""Compute optical flow between stored frames and quantise it to 8 bits.

Displacements are measured in pixels of the stored frame. They are clipped to [-bound, bound] and mapped linearly to
0..255, as in TSN, I3D and denseflow. With a bound of 20 px one level is 0.157 px, and no motion is level 128. N frames
give N - stride flow images, because the last frames have no partner. OpenCV's algorithms read gray frames, RAFT color.

The preset ``auto`` of DIS scales the frames to 128 px and matches patches there. With OpenCV's presets, DIS shrinks
both frames of a pair, matches patches, refines the flow with a variational method and enlarges it. OpenCV does this for
pair after pair. Here each frame is shrunk once. If the frames are small, the refinement's time is mostly setup. So
several pairs are then refined side by side, as one wide image, which saves a quarter of the time. Neighbours change the
flow by 0.01 to 0.02 px on average, as much as another video decoder does.
"""

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import groupby
from typing import Any

import cv2
import numpy as np
from jaxtyping import Float32, UInt8

from gblend.errors import InputError
from gblend.pipelines.decoding.pair_sampler import FramePair
from gblend.pipelines.features.flow_timing import FieldPair
from gblend.schemas.flow import PAIR_RATE_HZ, FlowSpec

Frames = Sequence[UInt8[np.ndarray, "height width 3"]]
"""Frames whose channels are blue, green, red."""
FlowPx = Float32[np.ndarray, "height width 2"]
"""Displacement to the right and downwards, in pixels."""

MAX_ENLARGEMENT = 2
"""Largest upscaling factor.
Beyond it, a DIS patch covers too few pixels of the stored frame to be matched."""


def quantise(flow_px: Float32[np.ndarray, "*shape"], *, bound_px: float) -> UInt8[np.ndarray, "*shape"]:
    """Map displacements to levels: round(255 (v + B) / 2B), clipped to 0..255.

    >>> quantise(np.array([-99.0, -20.0, 0.0, 10.0, 20.0], np.float32), bound_px=20.0)
    array([  0,   0, 128, 191, 255], dtype=uint8)
    """
    # OpenCV scales, shifts, rounds half to even and clips in one pass, which takes half of NumPy's time.
    levels = cv2.addWeighted(flow_px, 255 / (2 * bound_px), flow_px, 0.0, 127.5, dtype=cv2.CV_8U)
    return levels.reshape(flow_px.shape)


def dequantise(levels: UInt8[np.ndarray, "*shape"], *, bound_px: float) -> Float32[np.ndarray, "*shape"]:
    """Map levels back to displacements: 2B u / 255 - B.

    >>> dequantise(np.array([0, 128, 255], np.uint8), bound_px=20.0).round(3).tolist()
    [-20.0, 0.078..., 20.0]
    """
    return levels.astype(np.float32) * np.float32(2 * bound_px / 255) - np.float32(bound_px)


def flow_images(
    frames: Frames, spec: FlowSpec, starts: Sequence[int] | None = None
) -> list[UInt8[np.ndarray, "height2 width"]]:
    """Return one gray image for each pair of frames, 2 height x width: the horizontal component above the vertical one.

    Both components share an image, so that a reader decodes one JPEG for each pair. ``starts`` are the numbers of the
    first frames of the pairs, in order. None: all pairs. Height and width are those of `FlowSpec.stored_size`.
    """
    starts = range(len(frames) - spec.stride) if starts is None else starts
    return flow_of_fields(frames, spec, [FieldPair(first=at, second=at + spec.stride) for at in starts])


def flow_of_fields(
    frames: Frames, spec: FlowSpec, pairs: Sequence[FieldPair]
) -> list[UInt8[np.ndarray, "height2 width"]]:
    """Return `flow_images` for frames that are unevenly spaced in time (`gblend.pipelines.features.flow_timing`)."""
    if not pairs:
        return []
    height, width = frames[0].shape[:2]
    images = []
    for pair, flow_px in zip(pairs, _flows_px(frames, spec, pairs), strict=True):
        to_frame = (width / flow_px.shape[1], height / flow_px.shape[0])
        if (to_frame, pair.scale) != ((1, 1), 1):
            flow_px = cv2.transform(flow_px, np.diag(to_frame) * pair.scale)
        images.append(_to_image(_resize(flow_px, spec.stored_size(height, width)), spec))
    return images


def _resize(image: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    if image.shape[:2] == size:
        return image
    is_smaller = min(size) < min(image.shape[:2])
    return cv2.resize(image, size[::-1], interpolation=cv2.INTER_AREA if is_smaller else cv2.INTER_LINEAR)


def flow_of_pairs(pairs: Sequence[FramePair], spec: FlowSpec) -> list[UInt8[np.ndarray, "height2 width"]]:
    """Return `flow_images` for `FlowSpec.pairs`.

    Each pair is computed alone, whichever other pairs are kept.
    """
    images = []
    for _, group in groupby(pairs, key=lambda pair: pair.pts_s):  # At low frame rates, instants share their frames.
        pair, *repeats = group
        exposures = [cv2.cvtColor(each, cv2.COLOR_GRAY2BGR) for each in pair.exposures()]
        (flow_px,) = _flows_px(exposures, spec, [FieldPair(first=0, second=1)])
        scale = np.float32(spec.downscale / (pair.interval_s * PAIR_RATE_HZ))
        images += [_to_image(flow_px * scale, spec)] * (1 + len(repeats))
    return images


def _flows_px(frames: Frames, spec: FlowSpec, pairs: Sequence[FieldPair]) -> Iterator[FlowPx]:
    """Yield the flow of each pair at the algorithm's working resolution, in pixels of that resolution."""
    if spec.algorithm != "raft":
        return _opencv(frames, spec, pairs)
    from gblend.pipelines.features.raft import raft_flow  # Importing torchvision takes a second.

    return raft_flow(frames, spec, [pair.first for pair in pairs], [pair.second for pair in pairs])


def _to_image(flow_px: FlowPx, spec: FlowSpec) -> UInt8[np.ndarray, "height2 width"]:
    return np.concatenate(cv2.split(quantise(flow_px, bound_px=spec.bound_px)))


def resolve_flow_spec(spec: FlowSpec) -> FlowSpec:
    """Check that the algorithm is available, and add the checksum of RAFT's weights.

    A job calls this once, before the first clip.

    Raises:
        InputError: This OpenCV lacks the algorithm, or RAFT's weights cannot be loaded.
    """
    if spec.algorithm == "raft":
        from gblend.pipelines.features.raft import pin_weights

        return pin_weights(spec)
    _solver(spec.algorithm)
    return spec


def warm_up(spec: FlowSpec) -> None:
    """Load the algorithm before the first clip, so that loading does not count towards the limits of that clip."""
    if spec.algorithm == "raft":
        from gblend.pipelines.features.raft import load_network

        load_network(spec)
    else:
        _solver(spec.algorithm)


def _opencv(frames: Frames, spec: FlowSpec, pairs: Sequence[FieldPair]) -> Iterator[FlowPx]:
    cv2.setNumThreads(1)
    solver = _solver(spec.algorithm)
    # DIS needs contiguous arrays, which the conversion to gray returns.
    used = {at for pair in pairs for at in (pair.first, pair.second)}
    gray = {at: cv2.cvtColor(frames[at], cv2.COLOR_BGR2GRAY) for at in sorted(used)}
    if spec.working_side_px:
        size = working_size(*frames[0].shape[:2], side_px=spec.working_side_px)
        gray = {at: _resize(frame, size) for at, frame in gray.items()}
    images = [(gray[pair.first], gray[pair.second]) for pair in pairs]
    if spec.algorithm == "dis" and not spec.working_side_px:
        _set_parameters(solver, spec)
        first_px = solver.calc(*images[0], None)  # Always, because it shows the finest scale.
        if pairs[0].first == 0:
            yield first_px
            pairs, images = pairs[1:], images[1:]
        if pairs and solver.getFinestScale() == spec.parameters["finest_scale"]:
            yield from _dis_flow(gray, pairs, solver)
            return
    for first, second in images:
        _set_parameters(solver, spec)  # DIS lowers its finest scale for a small frame and keeps it.
        yield solver.calc(first, second, None)


def working_size(height: int, width: int, *, side_px: int) -> tuple[int, int]:
    """Return the size at which flow is computed. Frames are enlarged at most `MAX_ENLARGEMENT` times.

    >>> [working_size(*size, side_px=128) for size in ((256, 454), (96, 72), (32, 32))]
    [(128, 227), (171, 128), (64, 64)]
    """
    factor = min(MAX_ENLARGEMENT, side_px / min(height, width))
    return round(height * factor), round(width * factor)


def _set_parameters(solver: Any, spec: FlowSpec) -> None:
    for name, value in spec.parameters.items():
        getattr(solver, "set" + name.title().replace("_", ""))(value)


@lru_cache
def _solver(algorithm: str) -> Any:
    """Create OpenCV's solver for an algorithm, once per process: that costs as much as the flow of two small frames."""
    makers: dict[str, Callable[[], Any]] = {
        "dis": cv2.DISOpticalFlow.create,
        "farneback": cv2.FarnebackOpticalFlow.create,
        "tvl1": _make_tvl1,
    }
    return makers[algorithm]()


def _make_tvl1() -> Any:
    if not hasattr(cv2, "optflow"):
        raise InputError(
            "flow.algorithm tvl1 needs OpenCV's contrib modules, which this OpenCV lacks; uninstall the other opencv "
            "packages and reinstall opencv-contrib-python-headless"
        )
    return cv2.optflow.createOptFlow_DualTVL1()


_PAIRS = 8
"""Number of pairs that are refined together."""

_MARGIN_PX = 2
"""Width of the margin that repeats the first and the last column of an image, to keep its neighbours away."""

_Gray = UInt8[np.ndarray, "height width"]


def frames_for_field(field: int, spec: FlowSpec, *, ahead: int | None = None) -> range:
    """Return the frames that are needed to compute one flow field with the same values as within its whole clip.

    ``ahead`` is `gblend.pipelines.features.flow_timing.frames_ahead`. None is the stride, as for evenly spaced frames.

    >>> fast = FlowSpec(preset="fast")
    >>> frames_for_field(0, fast), frames_for_field(12, fast), frames_for_field(12, FlowSpec(), ahead=17)
    (range(0, 2), range(9, 18), range(12, 30))
    """
    count = _PAIRS if field and spec.algorithm == "dis" and not spec.working_side_px else 1
    first = field - (field - 1) % count
    return range(first, first + count + (ahead or spec.stride))


def _dis_flow(gray: Mapping[int, _Gray], fields: Sequence[FieldPair], solver: Any) -> Iterator[FlowPx]:
    """Yield the flow between some gray frames, in pixels.

    ``solver`` is OpenCV's object, with the parameters of a preset. The frames are large enough for its finest scale.
    """
    height, width = gray[fields[0].first].shape
    scale = 1 << solver.getFinestScale()
    small = {at: _shrink(frame, scale) for at, frame in gray.items()}
    pairs = [(small[field.first], small[field.second]) for field in fields]
    has_one_scale = _coarsest_scale(*pairs[0][0].shape, patch_px=solver.getPatchSize()) == 0
    solver.setFinestScale(0)
    iterations = solver.getVariationalRefinementIterations()
    if has_one_scale and iterations:
        solver.setVariationalRefinementIterations(0)
        refiner = _refiner(solver, iterations=iterations)
        groups = (pairs[start : start + _PAIRS] for start in range(0, len(pairs), _PAIRS))
        flows_px = (flow_px for group in groups for flow_px in _match_and_refine(group, solver, refiner))
    else:
        flows_px = (solver.calc(first, second, None) for first, second in pairs)
    for flow_px in flows_px:
        rows, columns, _ = flow_px.shape
        yield cv2.resize(flow_px * np.float32(scale), (scale * columns, scale * rows))[:height, :width]


def _shrink(frame: _Gray, scale: int) -> UInt8[np.ndarray, "rows columns"]:
    """Return the mean over squares of ``scale`` pixels. The last row and column are repeated to fill them.

    DIS squeezes frames instead if their size is no multiple of the scale, which takes ten times as long. The flow is as
    close to the motion in both cases.

    >>> _shrink(np.array([[0, 4, 8], [4, 8, 8]], np.uint8), 2).tolist()
    [[4, 8]]
    """
    height, width = frame.shape
    filled = cv2.copyMakeBorder(frame, 0, -height % scale, 0, -width % scale, cv2.BORDER_REPLICATE)
    return cv2.resize(filled, None, fx=1 / scale, fy=1 / scale, interpolation=cv2.INTER_AREA)


def _coarsest_scale(height: int, width: int, *, patch_px: int) -> int:
    """Return how often DIS halves the frames for its first scale. OpenCV has no function that tells.

    >>> _coarsest_scale(128, 170, patch_px=8), _coarsest_scale(256, 340, patch_px=8)
    (2, 3)
    """
    by_motion = int(math.log2(max(height, width) / (4 * patch_px)) + 0.5)
    return min(by_motion, int(math.log2(min(height, width) / patch_px)))


def _refiner(solver: Any, *, iterations: int) -> Any:
    refiner: Any = cv2.VariationalRefinement.create()
    refiner.setFixedPointIterations(iterations)
    for name in ("Alpha", "Gamma", "Delta", "Epsilon"):
        getattr(refiner, f"set{name}")(getattr(solver, f"getVariationalRefinement{name}")())
    return refiner


def _match_and_refine(pairs: Sequence[tuple[_Gray, _Gray]], solver: Any, refiner: Any) -> Iterator[FlowPx]:
    """Yield the flow of small frames, which are refined as one image."""
    margin_px = _MARGIN_PX if len(pairs) > 1 else 0
    flow_px = _side_by_side([solver.calc(first, second, None) for first, second in pairs], margin_px=margin_px)
    first, second = (_side_by_side(frames, margin_px=margin_px) for frames in zip(*pairs, strict=True))
    refiner.calc(first, second, flow_px)
    for part in np.split(flow_px, len(pairs), axis=1):
        yield part[:, margin_px : part.shape[1] - margin_px]


def _side_by_side(images: Sequence[np.ndarray], *, margin_px: int) -> np.ndarray:
    """Join images of equal size to a wide one, each between its margins.

    >>> _side_by_side([np.array([[1, 2]], np.uint8), np.array([[7, 8]], np.uint8)], margin_px=1).tolist()
    [[1, 1, 2, 2, 7, 7, 8, 8]]
    """
    margins = 0, 0, margin_px, margin_px
    return np.concatenate([cv2.copyMakeBorder(image, *margins, cv2.BORDER_REPLICATE) for image in images], axis=1)
