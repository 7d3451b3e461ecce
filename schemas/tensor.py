"""Custom modalities: one tensor per clip in an additional file ``<name>.arrow`` per shard.

The last axis of the tensor is the channel axis: (channels), (time, channels) or more axes before them. The file has one
record batch per clip. Its schema metadata has a `TensorSpec` if the tensors were added to a dataset, and a `TensorForm`
if the dataset was made of files of tensors. Such tensors may differ in their first axis, the time.
"""

import json
import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Literal

import pyarrow as pa

from gblend.errors import InputError
from gblend.schemas.features import SPEC_KEY, STORED_MODALITIES, fingerprint_of
from gblend.schemas.tables import Column, arrow_fields

TENSOR_FORMAT = 3
"""Format of ``<name>.arrow``. It does not depend on the format of the dataset, because no media file is decoded."""

CLIP_TENSOR_FORMAT = 4
"""The same for tensors that came with the clips."""

MOST_STEPS = 256
"""Longer tensors are shortened to this number of steps when a model reads them."""

GBLEND_NAMES = (*STORED_MODALITIES, "audio", "clips", "ledger", "fused", "mean", "stack", "refit")
"""gblend's own names of files, heads, presence flags and predictors, which a custom modality must not have."""

TORCH_ATTRIBUTES = (
    "T_destination add_module apply bfloat16 buffers call_super_init children clear compile cpu cuda double "
    "dump_patches eval extra_repr float forward get_buffer get_extra_state get_parameter get_submodule half ipu items "
    "keys load_state_dict modules mtia named_buffers named_children named_modules named_parameters parameters pop "
    "register_backward_hook register_buffer register_forward_hook register_forward_pre_hook "
    "register_full_backward_hook register_full_backward_pre_hook register_load_state_dict_post_hook "
    "register_load_state_dict_pre_hook register_module register_parameter register_state_dict_post_hook "
    "register_state_dict_pre_hook requires_grad_ set_extra_state set_submodule share_memory smart_apply state_dict "
    "to to_empty train training type update values xpu zero_grad"
)
"""Attributes of torch's modules. A model stores each encoder under the name of its modality, which therefore must not
be one of these. They are listed here because schemas do not import torch. transformers adds `smart_apply`."""

TORCH_NAMES = frozenset(TORCH_ATTRIBUTES.split())


@dataclass(frozen=True, kw_only=True, slots=True)
class TensorSpec:
    """Shape of a custom modality, statistics to standardize it, and checksum of its values."""

    shape: tuple[int, ...]
    """Shape of one clip's tensor, with the channels last."""
    mean: tuple[float, ...]
    """Mean of each channel over the training clips. Readers standardize each channel with it."""
    sd: tuple[float, ...]
    """Standard deviation of each channel over the training clips; 1 if all values are the same."""
    sha256: str
    """Checksum of the values of all clips. It tells whether two columns are the same. Empty if the dataset was made of
    files of tensors; ``shape`` then has the number of steps to which all tensors are stretched."""
    averaged: bool = False
    """Whether a tensor with more steps is shortened by averaging. Earlier releases interpolated it, which their
    datasets and runs keep doing. A dataset sets it if it has such tensors, and a run for those that it may predict."""

    def __post_init__(self) -> None:
        if not self.shape or min(self.shape) < 1:
            raise InputError(f"a tensor column's shape must be one positive number or more, got {list(self.shape)}")
        for name, values in (("mean", self.mean), ("sd", self.sd)):
            if len(values) != self.channels or not all(map(math.isfinite, values)):
                raise InputError(f"{name} must be {self.channels} finite numbers, one per channel")

    @property
    def channels(self) -> int:
        """Number of channels: the length of the last axis."""
        return self.shape[-1]

    @property
    def size(self) -> int:
        """Number of values in one clip's tensor.

        >>> TensorSpec(shape=(4, 3), mean=(0.0,) * 3, sd=(1.0,) * 3, sha256="").size
        12
        """
        return math.prod(self.shape)

    def describe(self) -> dict[str, Any]:
        """Return the spec and the format version as plain JSON values."""
        return {"format_version": TENSOR_FORMAT, "column": self.to_json()}

    def fingerprint(self) -> str:
        """Return the SHA-256 of `describe`. Files with equal fingerprints are interchangeable."""
        return fingerprint_of(self.describe())

    def to_json(self) -> dict[str, Any]:
        """Return plain JSON values for `from_json`."""
        values = {"shape": [*self.shape], "mean": [*self.mean], "sd": [*self.sd], "sha256": self.sha256}
        return values | ({"averaged": True} if self.averaged else {})  # `asdict` would copy every number.

    @classmethod
    def from_json(cls, values: Mapping[str, Any]) -> "TensorSpec":
        """Read the result of `to_json`.

        >>> spec = TensorSpec(shape=(2,), mean=(0.5, 0.0), sd=(1.0, 2.0), sha256="ab")
        >>> TensorSpec.from_json(spec.to_json()) == spec
        True
        """
        tuples = {name: tuple(values[name]) for name in ("shape", "mean", "sd")}
        return cls(sha256=values["sha256"], averaged=values.get("averaged", False), **tuples)


@dataclass(frozen=True, kw_only=True, slots=True)
class TensorForm:
    """What the tensors of a dataset that was made of files of tensors have in common."""

    time: Literal["any", "none"]
    """``any``: the first axis is the time, of any length."""
    shape: tuple[int, ...]
    """Shape without the time, with the channels last."""

    @classmethod
    def of(cls, shape: tuple[int, ...]) -> "TensorForm":
        """Return the form of a tensor with this shape.

        >>> TensorForm.of((7, 128)).shape, TensorForm.of((128,)).time
        ((128,), 'none')
        """
        return cls(time="none", shape=shape) if len(shape) == 1 else cls(time="any", shape=shape[1:])

    def describe(self) -> dict[str, Any]:
        """Return the form as plain JSON values."""
        return {"format_version": CLIP_TENSOR_FORMAT, "tensors": {"time": self.time, "shape": list(self.shape)}}

    def fingerprint(self) -> str:
        """Return the SHA-256 of `describe`."""
        return fingerprint_of(self.describe())


def tensor_columns(name: str) -> tuple[Column, ...]:
    """Return the columns of ``<name>.arrow``."""
    return (
        Column(name="clip_id", type=pa.string(), nullable=False, meaning="name of the clip"),
        Column(name=f"has_{name}", type=pa.bool_(), nullable=False, meaning="the clip has the tensor"),
        Column(name="values", type=pa.list_(pa.float32()), meaning="row-major; the shape is in the schema metadata"),
    )


def tensor_schema(name: str, spec: TensorSpec | TensorForm) -> pa.Schema:
    """Return the schema of ``<name>.arrow``. Its metadata holds the description of the spec."""
    description = json.dumps(spec.describe(), sort_keys=True).encode()
    return pa.schema(list(arrow_fields(tensor_columns(name))), metadata={SPEC_KEY: description})


def read_tensor_spec(schema: pa.Schema, *, what: str) -> TensorSpec:
    """Read the spec from the schema metadata of ``<name>.arrow``. ``what`` names the file in the error."""
    try:
        return TensorSpec.from_json(json.loads((schema.metadata or {})[SPEC_KEY])["column"])
    except (KeyError, TypeError, ValueError) as error:
        raise InputError(
            f"{what} has no readable description of its tensors ({error!r}); add it again with `gblend column`"
        ) from None


def is_custom_name(name: str) -> bool:
    """Whether a custom modality can have this name, which becomes part of the names of files and parameters.

    >>> is_custom_name("pose"), is_custom_name("rgb"), is_custom_name("1st"), is_custom_name("values")
    (True, False, False, False)
    """
    return (
        name.isascii()
        and name.isidentifier()
        and not name.startswith("_")
        and name not in {*GBLEND_NAMES, *TORCH_NAMES}
    )


def require_custom_name(name: str, *, what: str) -> None:
    """Raise `InputError` unless a custom modality can have this name. ``what`` names the setting in the error."""
    if name in TORCH_NAMES:
        raise InputError(
            f"{what} must not be {name!r}, which torch has its own use for; choose another, such as my_{name}"
        )
    if not is_custom_name(name):
        raise InputError(
            f"{what} must begin with a letter, hold letters, digits and underscores and be none of "
            f"{', '.join(GBLEND_NAMES)}; got {name!r}"
        )
