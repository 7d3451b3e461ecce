"""Which clips a model has seen: ``seen_clips.parquet`` has digests of the training clips of a run and its sources.

Media files are known by their contents, and by their paths where contents cannot be compared. Tensors of the user are
known by their values, because their ids may be row numbers.

All digests of a run are one sorted column of 56-bit numbers, of which Parquet stores the differences. That takes about
5 bytes per digest, and a clip has two or three digests. Among two million clips on both sides, none matches by chance.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import sha256

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from jaxtyping import Bool, Int64

from gblend.data.run_data import RunData, join_clips
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.errors import InputError
from gblend.pipelines.shards.media_digests import of_samples, read_digests
from gblend.schemas.layout import feature_file
from gblend.storage.documents import DAMAGED
from gblend.storage.files import Store, read_bytes, write_bytes

DIGEST_BYTES = 7

ABSENT = -1
"""Stands for the digest of a tensor that a clip lacks."""

Mask = Bool[np.ndarray, " clips"]


@dataclass(frozen=True, kw_only=True, slots=True, eq=False)
class SeenClips:
    """The clips of the training split of one run, and of the splits that it was refitted on."""

    run: str = ""
    """The run directory.
    The file omits the directory of its own run, which may move."""
    is_known: bool = True
    """False for a run of an earlier release whose dataset is gone."""
    stores: Sequence[str] = ()
    """The kinds of digests that the training files had (`_store_of`)."""
    tensors: Sequence[str] = ()
    """Modalities that are known by their values."""
    digests: Int64[np.ndarray, " digests"] = field(default_factory=lambda: np.empty(0, np.int64))
    """Sorted.
    A digest that several clips or files share is repeated."""

    def match_files(self, files: Mapping[str, str]) -> tuple[set[str], set[str]]:
        """Return the files with the contents of a training file, and the files for which a match cannot be decided.

        Undecided files have the path of a training file that cannot be compared with them, or a digest that several
        training files share. A digest may cover only samples of a file, which are all equal in WAV files that are
        padded with silence.

        >>> seen_files({"a": "1", "other": "4", "old": ""}).match_files({"copy": "1", "other": "2", "old": "3"})
        ({'copy'}, {'old'})
        >>> seen_files({"a.wav": "1", "b.wav": "1"}).match_files({"new.wav": "1"})
        (set(), {'new.wav'})
        >>> seen_files({"a.wav": "0" * 16 + "+1f"}).match_files({"of an older dataset": "0" * 16})
        ({'of an older dataset'}, set())
        """
        uris, now = np.array([*files], dtype=object), [*files.values()]
        samples = [*map(of_samples, now)]
        has_whole = np.array([one != other for one, other in zip(now, samples, strict=True)], bool)
        matches = self._count("file", samples) + self._count("samples", now)
        same = (matches == 1) | (has_whole & (self._count("file", now) > 0))
        unsure = matches > 1
        for store in self.stores:
            is_comparable = np.array([bool(store) and _store_of(digest) == store for digest in now], bool)
            unsure |= ~is_comparable & (self._count(f"path {store}", files) > 0)
        return {*uris[same]}, {*uris[unsure & ~same]}

    def match_clips(self, clips: StoredClipDataset) -> Mask:
        """Return a mask of the clips of a dataset that the run has seen."""
        known = np.zeros(len(clips.index), bool)
        if self.stores:
            digests = read_digests(Store(clips.reader.files.data))
            same, unsure = self.match_files({uri: digests.get(uri, "") for uri in clips.index.uris})
            uris = np.array([*unsure], dtype=object)
            named = [uri for store in self.stores for uri in uris[self._count(f"path {store}", uris) > 0]]
            known |= clips.index.uris.is_in([*same, *named])
        if shared := [name for name in self.tensors if name in clips.columns]:
            values = _tensor_digests(clips, shared)
            counts = self._occurrences(values)
            # A value that different training clips share, such as that of a category, identifies none of them.
            known |= ((counts > 0) | (values == ABSENT)).all(axis=1) & (counts == 1).any(axis=1)
        return known

    def was_held_out(self, clips: StoredClipDataset) -> Mask:
        """Return a mask of the seen clips that were held out: they measured losses, and trained no parameter."""
        if not self.tensors:
            return self._count("held out", clips.index.clip_ids) > 0
        values = _tensor_digests(clips, [name for name in self.tensors if name in clips.columns])
        return self._count("held out", map(str, values.flat)).reshape(values.shape).sum(axis=1) > 0

    def _count(self, kind: str, texts: Iterable[str]) -> np.ndarray:
        return self._occurrences(_digests(kind, texts))

    def _occurrences(self, digests: np.ndarray) -> np.ndarray:
        return np.searchsorted(self.digests, digests, "right") - np.searchsorted(self.digests, digests, "left")


def seen_files(files: Mapping[str, str], *, run: str = "") -> SeenClips:
    """Describe training files, given each path's digest (`gblend.pipelines.shards.media_digests`) or empty string."""
    stores = sorted({*map(_store_of, files.values())})
    parts = [
        _digests("file", filter(None, files.values())),
        _digests("samples", (part for digest in files.values() if (part := of_samples(digest)) != digest)),
        *(_digests(f"path {store}", (uri for uri in files if _store_of(files[uri]) == store)) for store in stores),
    ]
    return SeenClips(run=run, stores=stores, digests=np.sort(np.concatenate(parts)))


def seen_in_training(data: RunData, refit_splits: Sequence[str]) -> SeenClips:
    """Describe the clips that a run on these data sees."""
    heldout, val = data.heldout, data.splits.get("val")
    parts = [data.train, *(data.splits[name] for name in refit_splits if name in data.splits)]
    stored = [each for each in parts if isinstance(each, StoredClipDataset)]
    if data.inputs is None or not isinstance(heldout, StoredClipDataset) or len(stored) < len(parts):
        return SeenClips(is_known=False)
    if isinstance(val, StoredClipDataset):  # V may be a part of it.
        heldout = heldout.with_index(heldout.index.take(~heldout.index.clip_ids.is_in(val.index.clip_ids)))
    clips = join_clips([stored[0], heldout, *stored[1:]])
    digests, has_media = read_digests(Store(clips.reader.files.data)), bool(data.inputs.features.modalities)
    files = seen_files({uri: digests.get(uri, "") for uri in clips.index.uris if has_media or uri in digests})
    by_values = not has_media or data.inputs.not_in_videos == data.inputs.modalities
    tensors = [*data.inputs.columns] if by_values else []
    values = np.unique(_tensor_digests(clips, tensors), axis=0) if tensors else np.empty(0, np.int64)
    held_out: Iterable[str] = ()
    if not (refit_splits or data.trains_on_heldout):
        held_out = heldout.index.clip_ids
        if tensors:
            held_out = map(str, np.setdiff1d(_tensor_digests(heldout, tensors), _tensor_digests(stored[0], tensors)))
    joined = np.concatenate([files.digests, values[values != ABSENT], _digests("held out", held_out)])
    return SeenClips(stores=files.stores, tensors=tensors, digests=np.sort(joined))


def _store_of(digest: str) -> str:
    """Return the kind of a digest: ``local``, the name of a store's stamp, or empty.

    Only equal kinds are compared.
    """
    return digest and [*digest.split(" "), "local"][1]


def _digests(kind: str, values: Iterable[str] | Iterable[bytes]) -> Int64[np.ndarray, " values"]:
    start = f"{kind}\0".encode()
    hashes = (sha256(start + (each.encode() if isinstance(each, str) else each)).digest() for each in values)
    return np.fromiter((int.from_bytes(each[:DIGEST_BYTES]) for each in hashes), np.int64)


def _tensor_digests(clips: StoredClipDataset, modalities: Sequence[str]) -> Int64[np.ndarray, "clips modalities"]:
    """Hash the stored values shard by shard, which is much faster than reading each clip."""
    index, shards = clips.index, clips.index.shards.codes()
    digests, order = np.full((len(index), len(modalities)), ABSENT), np.argsort(shards, kind="stable")
    for of_shard in np.split(order, np.flatnonzero(np.diff(shards[order])) + 1):
        for at, name in enumerate(modalities):
            if len(present := of_shard[index.present[name][of_shard]]):
                table = clips.reader.files.read_table(index.shards[int(present[0])], feature_file(name))
                column = table["values"].combine_chunks()
                values, starts = column.values.to_numpy(), column.offsets.to_numpy()
                rows = (values[starts[row] : starts[row + 1]].tobytes() for row in index.rows[present].tolist())
                digests[present, at] = _digests(f"tensor {name}", rows)
    return digests


def write_seen(path: str, runs: Sequence[SeenClips]) -> None:
    """Write the seen clips of a run, followed by the seen clips of its source runs."""
    about = [
        {name: getattr(each, name) for name in ("run", "is_known", "stores", "tensors")} | {"rows": len(each.digests)}
        for each in runs
    ]
    table = pa.table({"digest": np.concatenate([each.digests for each in runs])}, metadata={"runs": json.dumps(about)})
    file = pa.BufferOutputStream()
    pq.write_table(table, file, use_dictionary=False, column_encoding="DELTA_BINARY_PACKED", compression="none")
    write_bytes(path, file.getvalue().to_pybytes())


def read_seen(path: str) -> list[SeenClips]:
    """Read the seen clips from a file of `write_seen`."""
    stored = read_bytes(path)
    try:
        table = pq.ParquetFile(pa.BufferReader(stored)).read(use_threads=False)
        about = json.loads(table.schema.metadata[b"runs"])
        parts = np.split(table["digest"].to_numpy(), np.cumsum([each.pop("rows") for each in about])[:-1])
        return [SeenClips(**each, digests=digests) for each, digests in zip(about, parts, strict=True)]
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise InputError(f"{path} is damaged ({error}); {DAMAGED}") from None
