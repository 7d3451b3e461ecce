"""Optical flow settings: the algorithm, its parameters and the meaning of a stored level.

The parameters are constants here, because OpenCV may change its defaults. They are passed to the algorithm and written
to the schema metadata for readers of the file. An option that belongs to another algorithm is an error.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from typing import Any, Literal, get_args

from gblend.errors import InputError
from gblend.schemas.checks import require, require_number, require_one_of, require_whole
from gblend.schemas.stored_fields import stored_fields

Algorithm = Literal["dis", "farneback", "tvl1", "raft"]
Preset = Literal["auto", "ultrafast", "fast", "medium"]

_DIS_COMMON = {
    "patch_size": 8,
    "use_mean_normalization": True,
    "use_spatial_propagation": True,
    "variational_refinement_alpha": 20.0,
    "variational_refinement_gamma": 10.0,
    "variational_refinement_delta": 5.0,
}

DIS: dict[Preset, dict[str, Any]] = {
    "auto": {
        "finest_scale": 0,
        "patch_stride": 5,
        "gradient_descent_iterations": 12,
        "variational_refinement_iterations": 0,
        **_DIS_COMMON,
    },
    "ultrafast": {
        "finest_scale": 2,
        "patch_stride": 4,
        "gradient_descent_iterations": 12,
        "variational_refinement_iterations": 0,
        **_DIS_COMMON,
    },
    "fast": {
        "finest_scale": 2,
        "patch_stride": 4,
        "gradient_descent_iterations": 16,
        "variational_refinement_iterations": 5,
        **_DIS_COMMON,
    },
    "medium": {
        "finest_scale": 1,
        "patch_stride": 3,
        "gradient_descent_iterations": 25,
        "variational_refinement_iterations": 5,
        **_DIS_COMMON,
    },
}
"""Parameters of the presets; all but ``auto`` are OpenCV's. OpenCV derives the coarsest scale from the frame size,
which may lower the finest."""

AUTO_SIDE_PX = 128
"""The preset ``auto`` scales frames to this short side. A patch must be smaller than an object to follow it."""

FARNEBACK: dict[str, Any] = {
    "num_levels": 5,
    "pyr_scale": 0.5,
    "fast_pyramids": False,
    "win_size": 13,
    "num_iters": 10,
    "poly_n": 5,
    "poly_sigma": 1.1,
    "flags": 0,
}
"""Parameters of ``farneback``: OpenCV's defaults."""

TVL1: dict[str, Any] = {
    "tau": 0.25,
    "lambda": 0.15,
    "theta": 0.3,
    "scales_number": 5,
    "scale_step": 0.8,
    "warpings_number": 5,
    "epsilon": 0.01,
    "inner_iterations": 30,
    "outer_iterations": 10,
    "median_filtering": 5,
    "gamma": 0.0,
    "use_initial_flow": False,
}
"""Parameters of ``tvl1``: the defaults of OpenCV's contrib modules."""

RAFT: dict[str, Any] = {"updates": 12, "multiple_px": 8, "least_side_px": 128}
"""Parameters of ``raft``: torchvision's number of flow updates, and the frame sizes that the model accepts. Other
frames are padded to such a size by repeating their border, and the flow is cropped."""

MEANING = {
    "unit": "pixels of the stored frame (height x width of the row)",
    "level": "displacement = level * 2 * bound_px / 255 - bound_px",
    "image": "horizontal component (right is positive) above the vertical one (down is positive)",
}
"""Meaning of a stored level, written to the schema metadata."""

PAIR_RATE_HZ = 10.0
"""With `FlowSpec.pairs`, flow is the displacement in 1 / this rate seconds, whatever the frame rate of the file."""

_ALGORITHM_OF_OPTION: dict[str, Algorithm] = {
    "preset": "dis",
    "raft_model": "raft",
    "raft_weights": "raft",
    "raft_weights_sha256": "raft",
}
"""Fields of `FlowSpec` that only one algorithm reads."""


def kept_pairs(count: int, most: int) -> range:
    """Return the indices of the flow fields that remain after dropping every second one until at most ``most`` remain.

    >>> list(kept_pairs(10, 4)), list(kept_pairs(3, 4))
    ([0, 4, 8], [0, 1, 2])
    """
    kept = range(count)
    while len(kept) > most:
        kept = kept[::2]
    return kept


FIRST_FIELDS = (
    "algorithm",
    "preset",
    "raft_model",
    "raft_weights",
    "raft_weights_sha256",
    "stride",
    "bound_px",
    "codec",
    "jpeg_quality",
)


@dataclass(frozen=True, kw_only=True, slots=True)
class FlowSpec:
    """Optical flow between stored frames, quantised to 8 bits. N frames give N - stride flow fields."""

    algorithm: Algorithm = "dis"
    """``dis`` (dense inverse search), ``farneback`` and ``tvl1`` of OpenCV, or torchvision's model ``raft``."""
    preset: Preset = "auto"
    """Setting of ``dis``. ``auto`` computes at a short side of 128 px, whatever the stored size. OpenCV's ``ultrafast``
    and ``fast`` compute at a quarter of the stored size, which loses small objects, and ``medium`` at half of it.
    With ``pairs``, and in a dataset of format 9 or less, ``auto`` means ``fast``."""
    raft_model: Literal["small", "large"] = "small"
    """Model of ``raft``."""
    raft_weights: str | None = field(default=None, compare=False)
    """Path or URL of weights for ``raft``, readable from every node; by default torchvision's are downloaded. The file
    is a torchvision state dict. A dataset names its checksum, not its path."""
    raft_weights_sha256: str | None = None
    """Checksum that these weights must have. By default any weights are accepted."""
    stride: int = 1
    """Distance between the two frames of a pair, in stored frames. Flow is the motion in ``stride / rgb.fps`` s."""
    bound_px: float = 20.0
    """Largest displacement that is stored, in pixels of the stored frame; larger ones are clipped."""
    codec: Literal["jpeg", "raw"] = "jpeg"
    """How the gray image of each pair is stored: ``jpeg`` or ``raw``. The horizontal component is on top."""
    jpeg_quality: int = 95
    """1 to 100, for the codec ``jpeg``."""
    downscale: int = 1
    """Flow is stored with sides this many times shorter than a frame's, and enlarged when it is read. Displacements
    stay in pixels of the frame. Keep a short side of about 128 px, as with 2 for frames of 256 px."""
    pairs: int | None = None
    """Store at most this number of fields, spread over the clip, instead of one for each stored frame. Each is the
    displacement in 0.1 s, whatever the frame rates, and is computed at its stored size. Extractors read such flow;
    networks do not."""

    def __post_init__(self) -> None:
        require_one_of("flow.algorithm", self.algorithm, get_args(Algorithm))
        if self.preset in ("auto", "fast") and (self.algorithm != "dis" or self.pairs):  # ``fast`` was the default.
            object.__setattr__(self, "preset", "fast" if self.algorithm == "dis" else "auto")
        for item in fields(self):
            algorithm = _ALGORITHM_OF_OPTION.get(item.name, self.algorithm)
            value = getattr(self, item.name)
            if algorithm != self.algorithm and value != item.default:
                raise InputError(
                    f"flow.{item.name} is an option of the algorithm {algorithm}, got {value!r} with {self.algorithm}; "
                    f"leave it out or set flow.algorithm to {algorithm}"
                )
        require_one_of("flow.preset", self.preset, get_args(Preset))
        require_one_of("flow.raft_model", self.raft_model, ("small", "large"))
        checksum = self.raft_weights_sha256
        if checksum is not None and re.fullmatch("[0-9a-f]{64}", checksum) is None:
            raise InputError(f"flow.raft_weights_sha256 must be 64 lower-case hexadecimal digits, got {checksum!r}")
        require_whole("flow.stride", self.stride, minimum=1, maximum=1000)
        require_number("flow.bound_px", self.bound_px, maximum=8192.0)
        require_one_of("flow.codec", self.codec, ("jpeg", "raw"))
        require_whole("flow.jpeg_quality", self.jpeg_quality, minimum=1, maximum=100)
        require_whole("flow.downscale", self.downscale, minimum=1, maximum=16)
        if self.pairs is not None:
            require_whole("flow.pairs", self.pairs, minimum=1, maximum=10_000)
            require(self.stride == 1, "flow.stride", "1 with flow.pairs, whose frames are 0.1 s apart", self.stride)

    def stored_size(self, height: int, width: int) -> tuple[int, int]:
        """Return the height and width of a stored component, for frames of this size.

        >>> FlowSpec(downscale=4).stored_size(256, 342)
        (64, 86)
        """
        return -(-height // self.downscale), -(-width // self.downscale)

    @property
    def parameters(self) -> dict[str, Any]:
        """Parameters of the algorithm. For ``dis``, ``farneback`` and ``tvl1`` they have OpenCV's names."""
        if self.pairs and self.algorithm == "dis":
            return {**DIS[self.preset], "finest_scale": 0}  # The decoder has shrunk the frames.
        return {"dis": DIS[self.preset], "farneback": FARNEBACK, "tvl1": TVL1, "raft": RAFT}[self.algorithm]

    @property
    def working_side_px(self) -> int | None:
        """Short side to which frames are scaled for the algorithm.

        None: the algorithm gets the stored frames.
        """
        return AUTO_SIDE_PX if (self.algorithm, self.preset) == ("dis", "auto") else None

    @property
    def wants_gpu(self) -> bool:
        """Whether a GPU makes the algorithm faster.

        OpenCV's algorithms run on the CPU only.
        """
        return self.algorithm == "raft"

    @property
    def unread_options(self) -> set[str]:
        """Fields that only other algorithms read."""
        return {name for name, algorithm in _ALGORITHM_OF_OPTION.items() if algorithm != self.algorithm}

    def to_json(self) -> dict[str, Any]:
        """Return the fields that the algorithm reads.

        >>> FlowSpec(algorithm="tvl1").to_json()
        {'algorithm': 'tvl1', 'stride': 1, 'bound_px': 20.0, 'codec': 'jpeg', 'jpeg_quality': 95}
        """
        stored = stored_fields(self, always=FIRST_FIELDS)
        return {name: value for name, value in stored.items() if name not in self.unread_options}

    @classmethod
    def from_description(cls, described: Mapping[str, Any]) -> "FlowSpec":
        """Read the result of `describe`, which does not contain the path of the weights.

        >>> FlowSpec.from_description(FlowSpec(stride=2).describe()).stride
        2
        """
        names = {item.name for item in fields(cls)}
        return cls(**{name: value for name, value in described.items() if name in names})

    def describe(self) -> dict[str, Any]:
        """Return all settings that the stored values depend on, and the meaning of a level."""
        if self.algorithm == "raft" and self.raft_weights_sha256 is None:
            raise InputError(
                "flow.raft_weights_sha256 is not known yet, and the flow depends on it; "
                "call gblend.pipelines.features.flow.resolve_flow_spec first"
            )
        described = {**self.to_json(), "parameters": self.parameters, **MEANING}
        described.pop("raft_weights", None)
        return described | ({"working_side_px": self.working_side_px} if self.working_side_px else {})
