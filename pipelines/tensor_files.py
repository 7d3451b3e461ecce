"""Reads files of tensors: ``.npz`` with an array per modality, or ``.npy`` with one array.

Instead of a directory of such files, the root can be one table (`gblend.pipelines.feature_table`).

The files may be damaged or malicious. No object is unpickled, and sizes are checked before memory is allocated.
"""

import io
import re
import zipfile
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import pyarrow as pa
from jaxtyping import Float32, Int

from gblend.errors import InputError
from gblend.pipelines.decoding.clip_types import DecodeLimits
from gblend.pipelines.decoding.errors import DecodeError, TooLargeError, UnreadableError
from gblend.pipelines.media.root import MediaEntry, MediaRoot
from gblend.schemas.tensor import TensorForm, is_custom_name
from gblend.storage.files import Store

PART_BYTES = 16 << 20
"""About how many bytes of tensors are in memory at a time while a shard is written."""


@dataclass(frozen=True, kw_only=True, slots=True)
class TensorColumn:
    """The tensors that some clips have of a modality."""

    values: Float32[np.ndarray, " numbers"]
    """The tensors, one after another, in row-major order."""
    sizes: Int[np.ndarray, " clips"]
    """Number of values of each clip; 0 if it lacks the modality."""

    @classmethod
    def of(cls, tensors: Sequence[np.ndarray | None]) -> "TensorColumn":
        """Join tensors. None stands for a clip that lacks the modality."""
        values = [np.empty(0, np.float32), *(tensor.ravel() for tensor in tensors if tensor is not None)]
        sizes = [0 if tensor is None else tensor.size for tensor in tensors]
        return cls(values=np.concatenate(values), sizes=np.array(sizes, np.int64))


@dataclass(frozen=True, kw_only=True, slots=True)
class CheckedClips:
    """What a source of tensors says of some clips."""

    errors: dict[int, DecodeError]
    """Why clips cannot be read, by their position."""
    notes: dict[int, str]
    """What is left out of other clips, by their position."""
    forms: dict[str, TensorForm]
    """What the tensors of each modality have in common that the others have."""


def modality_name(array: str) -> str:
    """Return the name of the modality for an array. It must not be a name of gblend's own.

    >>> modality_name("view2"), modality_name("audio"), modality_name("I3D-rgb")
    ('view2', 'audio_features', 'I3D_rgb')
    """
    name = re.sub(r"\W", "_", array, flags=re.ASCII).lstrip("_") or "features"
    for candidate in (name, f"{name}_features", f"features_{name}"):
        if is_custom_name(candidate):
            return candidate
    raise UnreadableError(f"array {array!r} cannot be the name of a modality; rename it")


class TensorFiles:
    """A directory with a file of tensors for each clip. It has the methods of `gblend.pipelines.feature_table`."""

    def __init__(self, root: MediaRoot, limits: DecodeLimits) -> None:
        self._root, self._limits = root, limits
        self._shapes: dict[str, tuple[int, ...]] = {}

    def clip_bytes(self, clips: pa.ChunkedArray) -> float:
        """Return about how large the file of a clip is, from a few of them."""
        store, chosen = Store(self._root.url), np.unique(np.linspace(0, len(clips) - 1, 8, dtype=np.int64))
        sizes = [store.size(uri) for uri in clips.take(chosen).to_pylist()]
        return float(np.mean([size for size in sizes if size] or [1]))

    def check(self, clips: Sequence[str]) -> CheckedClips:
        """Read clips to find out which are good. All tensors of a modality need the form that most of them have."""
        errors, notes, shapes = dict[int, DecodeError](), dict[int, str](), dict[int, dict[str, tuple[int, ...]]]()
        for position, uri in enumerate(clips):
            try:
                tensors, left_out = read_tensors_of_clip(self._root.entry(uri), self._limits)
            except DecodeError as error:
                errors[position] = error
                continue
            shapes[position] = {name: tensor.shape for name, tensor in tensors.items()}
            if left_out:
                notes[position] = f"arrays left out, because they are no features: {', '.join(left_out)}"
        for name in {name: None for of_clip in shapes.values() for name in of_clip}:
            known = [of_clip[name] for of_clip in shapes.values() if name in of_clip]
            ((usual, _),) = Counter(map(TensorForm.of, known)).most_common(1)
            self._shapes[name] = next(shape for shape in known if TensorForm.of(shape) == usual)
        for position, of_clip in shapes.items():
            for name, shape in of_clip.items():
                if TensorForm.of(shape) != TensorForm.of(self._shapes[name]):
                    errors[position] = UnreadableError(other_form_text(name, shape, self._shapes[name]))
        forms = {name: TensorForm.of(shape) for name, shape in self._shapes.items()}
        return CheckedClips(errors=errors, notes=notes, forms=forms)

    def read(self, clips: Sequence[str]) -> Iterator[tuple[slice, dict[str, TensorColumn]]]:
        """Yield the tensors of neighbouring clips by modality, with the positions of these clips: one at a time."""
        for position, uri in enumerate(clips):
            try:
                tensors, _ = read_tensors_of_clip(self._root.entry(uri), self._limits)
            except DecodeError as error:
                raise InputError(f"{uri} changed while it was read ({error}); run the job again") from None
            forms = {name: TensorForm.of(tensor.shape) for name, tensor in tensors.items()}
            if any(name not in self._shapes or TensorForm.of(self._shapes[name]) != forms[name] for name in forms):
                raise InputError(f"{uri} changed while it was read; run the job again")
            yield slice(position, position + 1), {name: TensorColumn.of([each]) for name, each in tensors.items()}


def non_finite_text(name: str, tensor: np.ndarray) -> str:
    """Describe the first value of a tensor that is not finite, and what to do.

    >>> non_finite_text("a", np.array([[0, 1], [2, -np.inf]])).partition(";")[0]
    'a is not finite in single precision at index [1, 1] (counted from 0), where it is -inf'
    """
    index = np.argwhere(~np.isfinite(tensor))[0].tolist()
    value = float(tensor[*index])
    found = "missing, NaN or no number" if np.isnan(value) else value
    return (
        f"{name} is not finite in single precision at index {index} (counted from 0), where it is {found}; replace "
        "such values with a finite number, or remove this feature from all clips"
    )


def other_form_text(name: str, shape: tuple[int, ...], other: tuple[int, ...]) -> str:
    """Describe how the tensors of two clips differ, and whether their axes are probably in another order.

    >>> other_form_text("a", (64, 11), (64, 10))
    'a has the shape (64, 11), that of another clip (64, 10): the time seems to be the last axis; save it as the first'
    >>> other_form_text("a", (9, 5), (7, 4))
    'a has the shape (9, 5), that of another clip (7, 4); all clips need the same one but for the time, the first axis'
    """
    text = f"{name} has the shape {shape}, that of another clip {other}"
    if len(shape) == len(other) == 1:
        return f"{text}; if these are steps in time, save them with a second axis, as {(*shape, 1)}"
    differing = [axis for axis, (size, its) in enumerate(zip(shape, other, strict=False)) if size != its]
    if len(shape) == len(other) and len(differing) == 1:
        place = "last axis" if differing[0] == len(shape) - 1 else f"axis {differing[0]}"
        ones = " and remove those of length 1" if 1 in shape else ""
        return f"{text}: the time seems to be the {place}; save it as the first{ones}"
    return f"{text}; all clips need the same one but for the time, the first axis"


def read_tensors_of_clip(source: MediaEntry, limits: DecodeLimits) -> tuple[dict[str, np.ndarray], list[str]]:
    """Return the tensors in a file as float32, by modality, and the names of the arrays that are left out.

    Text, single whole numbers and arrays with names such as ``label`` say what people know about a clip. A model that
    reads them would know the label.
    """
    # Imported here, because processes that decode videos do not need it.
    from gblend.pipelines.annotations.column_names import is_annotation

    uri, most_bytes = source.uri, int(limits.max_memory_gib * 2**30)
    with source.on_disk(max_bytes=most_bytes) as path, open(path, "rb") as file:
        start = file.read(100)
        file.seek(0)
        try:
            if start.startswith(b"\x93NUMPY"):
                return {"features": to_tensor("the array", _read_array(file, most_bytes))}, []
            with zipfile.ZipFile(file) as archive:
                if sum(entry.file_size for entry in archive.infolist()) > most_bytes:
                    raise TooLargeError(
                        f"{uri!r} has more than --limits.max-memory-gib {limits.max_memory_gib:g} allows"
                    )
                arrays = {}
                for entry in archive.infolist():
                    with archive.open(entry) as member:
                        arrays[entry.filename.removesuffix(".npy")] = _read_array(member, most_bytes)
        except DecodeError:
            raise
        except Exception as error:  # A damaged file can raise nearly anything.
            reason = _describe_other(start) or " ".join(str(error).split())
            raise UnreadableError(f"{uri!r} is not a whole .npy or .npz file: {reason}") from None
    left_out = [
        name
        for name, array in arrays.items()
        if is_annotation(name)
        # Any other array y has coordinates.
        or (name.lower() == "y" and (array.size == 1 or (array.ndim == 1 and np.isin(array, (0, 1)).all())))
        or array.dtype.kind in "US"
        or (array.size == 1 and array.dtype.kind in "iub")
    ]
    tensors = {modality_name(name): to_tensor(repr(name), arrays[name]) for name in arrays if name not in left_out}
    if not tensors:
        others = f" but {', '.join(left_out)}, which say what people know about the clip" if left_out else ""
        raise UnreadableError(f"{uri!r} has no array{others}")
    return tensors, left_out


def _describe_other(start: bytes) -> str | None:
    """Describe what a file is that begins neither like one array nor like an archive of arrays."""
    if start.startswith((b"\x93NUMPY", b"PK")) and b"data.pkl" not in start:
        return None
    # Imported here, because it loads FFmpeg.
    from gblend.pipelines.decoding.file_contents import describe_head

    kind = describe_head(start)
    return f"it is {kind}" if kind else None


def _read_array(file: Any, most_bytes: int) -> np.ndarray:
    """Read one array. Its header may lie about the size, so the data are read first."""
    data = file.read(most_bytes + 1)
    if len(data) > most_bytes:
        raise TooLargeError(f"an array has more than {most_bytes:,} bytes")
    stream = io.BytesIO(data)
    version = np.lib.format.read_magic(stream)
    read_header = np.lib.format.read_array_header_1_0 if version == (1, 0) else np.lib.format.read_array_header_2_0
    shape, fortran_order, dtype = read_header(stream)
    if dtype.hasobject:
        raise UnreadableError(
            "an array has Python objects, and only numbers can be tensors; save the arrays of a dict by "
            "np.savez(file, **arrays)"
        )
    if dtype.kind not in "fiubUS":
        raise UnreadableError(f"an array has {dtype}, and only numbers can be tensors; leave it out of the file")
    values = np.frombuffer(data, dtype, offset=stream.tell())
    return values.reshape(shape, order="F" if fortran_order else "C")


def to_tensor(what: str, array: np.ndarray) -> np.ndarray:
    """Return an array as float32 with at least one axis. All numbers must be finite."""
    if array.dtype.kind in "US":
        raise UnreadableError(f"{what} has text, and only numbers can be tensors")
    with np.errstate(over="ignore"):  # Values too large for single precision become infinite and are refused below.
        tensor = np.ascontiguousarray(array, dtype=np.float32).reshape(array.shape or (1,))
    if not tensor.size:
        raise UnreadableError(f"{what} is empty; leave it out of the file if the clip lacks it")
    if not np.isfinite(tensor).all():
        raise UnreadableError(non_finite_text(what, tensor))
    return tensor
