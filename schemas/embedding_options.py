"""Options of `gblend embed` that change the features. Their defaults are what earlier releases computed."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, fields
from typing import Any, Literal, get_args

from gblend.errors import InputError
from gblend.schemas.bursts import FRAME_INTERVAL_S
from gblend.schemas.checks import require, require_one_of, require_whole

Device = Literal["auto", "cpu", "cuda"]
Precision = Literal["fp32", "auto"]


@dataclass(frozen=True, kw_only=True, slots=True)
class EmbeddingOptions:
    """How an encoder is applied. `gblend.Dataset.embed` explains each option."""

    layers: tuple[int, ...] = ()
    frames: int | None = None
    max_frames: int | None = None
    size_px: int | None = None
    crop: bool = True
    deviation: bool = False
    padding: bool = True
    loop_s: int | None = None
    precision: Precision = "fp32"

    def __post_init__(self) -> None:
        for layer in self.layers:
            require_whole("layers", layer, minimum=1, maximum=1000)
        is_ascending = list(self.layers) == sorted(set(self.layers))
        require(is_ascending, "layers", "distinct and ascending", " ".join(map(str, self.layers)))
        if self.frames is not None:
            require_whole("frames", self.frames, minimum=1, maximum=100_000)
        if self.max_frames is not None:
            require(self.frames is not None, "frames", "given with max_frames", self.frames)
            require_whole("max_frames", self.max_frames, minimum=self.frames or 1, maximum=100_000)
        if self.size_px is not None:
            require_whole("size_px", self.size_px, minimum=16, maximum=8192)
        if self.loop_s is not None:
            require_whole("loop_s", self.loop_s, minimum=1, maximum=600)
        require_one_of("precision", self.precision, get_args(Precision))

    def frame_limit(self, length_s: float) -> int | None:
        """Return the most frames that are encoded of a clip; None if there is no limit.

        >>> [EmbeddingOptions(frames=4, max_frames=32).frame_limit(length_s) for length_s in (1.0, 30.0, 600.0)]
        [4, 15, 32]
        """
        if self.frames is None or self.max_frames is None:
            return self.frames
        return min(max(self.frames, int(length_s / FRAME_INTERVAL_S)), self.max_frames)

    @classmethod
    def from_json(cls, values: Mapping[str, Any]) -> "EmbeddingOptions":
        """Read what `to_json` returned."""
        known: dict[str, Any] = {**values, "layers": tuple(values.get("layers", ()))}
        return cls(**known)

    def to_json(self) -> dict[str, Any]:
        """Return the options that differ from their defaults, as plain JSON values."""
        changed = {each.name: value for each in fields(self) if (value := getattr(self, each.name)) != each.default}
        return {name: list(value) if isinstance(value, tuple) else value for name, value in changed.items()}

    def flags(self) -> list[str]:
        """Return the same as words of a command.

        >>> " ".join(EmbeddingOptions(layers=(2, 4), size_px=112, deviation=True, padding=False).flags())
        '--layers 2 4 --size-px 112 --deviation --no-padding'
        """
        return [word for name, value in self.to_json().items() for word in _words(name, value)]

    def require_only(self, allowed: Collection[str], *, encoder: str) -> None:
        """Raise `InputError` if an option is set that an encoder does not have. ``encoder`` describes it."""
        for name, value in self.to_json().items():
            if name not in allowed:
                raise InputError(f"{_words(name, value)[0]} is no option of {encoder}; leave it out")


def _words(name: str, value: Any) -> list[str]:
    flag = name.replace("_", "-")
    if isinstance(value, bool):
        return [f"--{flag}" if value else f"--no-{flag}"]
    return [f"--{flag}", *map(str, value if isinstance(value, list) else [value])]


DEFAULT_OPTIONS = EmbeddingOptions()
