"""Which clips a model has seen: ``seen_clips.parquet`` has keys of the training clips of a run and its sources.

Media files are known by their contents, and by their names where contents cannot be compared. Tensors of the user are
known by their values, because their ids may be row numbers.

A key is a hash of 56 bits. All keys of a run are one sorted column, of which Parquet stores the differences. That takes
about 5 bytes per key, and a clip has three to five keys. Among two million clips on both sides, none matches by chance.
"""

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import sha256

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from jaxtyping import Bool, Int64

from gblend.data.run_data import RunData, join_clips
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.errors import InputError
from gblend.pipelines.media.digests import NO_DIGEST, VARIABLE_RATE, Digest
from gblend.pipelines.media.names import is_frame_folder
from gblend.pipelines.shards.media_digests import read_digests
from gblend.runs.identity.youtube_origins import file_name, named_origin, stored_origins
from gblend.schemas import Task
from gblend.schemas.layout import feature_file
from gblend.schemas.task import class_names
from gblend.storage.documents import DAMAGED
from gblend.storage.files import Store, read_bytes, write_bytes

KEY_BYTES = 7

ABSENT = -1
"""Stands for the key of a tensor that a clip lacks."""

MAX_COPIES = 4
MAX_CATEGORY_VALUES = 7
"""Clips with equal tensors are copies, unless there are more than `MAX_COPIES` of them and the tensors have at most
this many distinct values, as one-hot codes and ratings do."""

Mask = Bool[np.ndarray, " _clips"]
Keys = Int64[np.ndarray, " _clips"]


@dataclass(frozen=True, kw_only=True, slots=True, eq=False)
class ScoredClips:
    """What identifies some clips that are about to be scored."""

    clip_ids: Sequence[str]
    uris: Sequence[str]
    """The file of each clip."""
    digests: Mapping[str, Digest]
    """By file. Files on web servers and rows of tables have none."""
    tensors: Mapping[str, Keys] = field(default_factory=dict)
    """By modality, the key of each clip's values."""
    origins: Sequence[str] = ()
    """The result of `segment_origins`."""
    labels: Sequence[str] = ()
    """The result of `label_texts`."""


@dataclass(frozen=True, kw_only=True, slots=True, eq=False)
class Matches:
    """How scored clips compare with the training clips of a run. A clip is in one of the masks at most."""

    same: Mask
    """The clip has the contents of a training clip."""
    same_samples: Mask
    """Only samples of its bytes can be compared, and several training files have them, such as silent WAV files."""
    same_origin: Mask
    """It has the YouTube id and the start of a training clip, as in another download. That proves nothing,
    because a name such as ``recording01_000000_000010`` looks the same."""
    same_name: Mask
    """Its contents cannot be compared, and a training file has its name."""
    incomparable: Mask
    """Neither its contents can be compared, nor does its name tell anything."""


@dataclass(frozen=True, kw_only=True, slots=True, eq=False)
class SeenClips:
    """The clips of the training split of one run, and of the splits that it was refitted on."""

    run: str = ""
    """The run directory. The file omits the directory of its own run, which may move."""
    is_known: bool = True
    """False for a run of an earlier release whose dataset is gone."""
    stores: Sequence[str] = ()
    """The `Digest.store` values of the training files."""
    tensors: Sequence[str] = ()
    """Modalities that are known by their values."""
    has_labels: bool = False
    """Whether the names of the files are known with their labels. Releases up to 0.15.0 stored only the names."""
    keys: Int64[np.ndarray, " keys"] = field(default_factory=lambda: np.empty(0, np.int64))
    """Sorted. A key that several clips or files share is repeated."""

    def match(self, clips: ScoredClips) -> Matches:
        """Compare clips with the training clips.

        >>> seen = seen_files({"cat/a.jpg": Digest.parse("1f"), "cat/b.jpg": Digest.parse("2f")})
        >>> texts = {"copy.jpg": "1f", "a.jpg": "3f", "b.jpg": "9 ETag 4f", "c.jpg": "9 ETag 5f"}
        >>> digests = {uri: Digest.parse(text) for uri, text in texts.items()}
        >>> matches = seen.match(ScoredClips(clip_ids="wxyz", uris=[*digests], digests=digests))
        >>> [mask.nonzero()[0].tolist() for mask in (matches.same, matches.same_name, matches.incomparable)]
        [[0], [2], [3]]
        """
        nothing = np.zeros(len(clips.uris), bool)
        digests = [clips.digests.get(uri, NO_DIGEST) for uri in clips.uris]
        same, same_samples = self._match_digests(clips.uris, digests)
        if modalities := self._shared_tensors(clips):
            same |= self._match_values(clips, modalities)
            return Matches(
                same=same, same_samples=nothing, same_origin=nothing, same_name=nothing, incomparable=nothing
            )

        same_name = nothing.copy()
        # A run that knows only tensors cannot recognize clips without them.
        incomparable = np.full(len(clips.uris), bool(self.tensors) and not self.stores)
        for store in self.stores:
            is_same_store = np.array([digest.store == store for digest in digests], bool)
            is_comparable = is_same_store & np.array([digest.is_of_contents for digest in digests], bool)
            if not is_comparable.all():
                same_name |= ~is_comparable & self._has_name(clips.uris, store)
            incomparable |= ~is_same_store
        same_origin = self._has_origin(clips) & ~(same | same_samples)
        same_name &= ~(same | same_samples | same_origin)
        incomparable &= ~(same | same_samples | same_origin | same_name)
        return Matches(
            same=same,
            same_samples=same_samples,
            same_origin=same_origin,
            same_name=same_name,
            incomparable=incomparable,
        )

    def has_name(self, clips: ScoredClips) -> Mask:
        """Return a mask of the clips whose media file has the name of a training file."""
        is_file = np.array([clips.digests.get(uri, NO_DIGEST) != NO_DIGEST for uri in clips.uris], bool)
        return is_file & np.any([np.zeros_like(is_file), *(self._has_name(clips.uris, s) for s in self.stores)], axis=0)

    def has_name_and_label(self, clips: ScoredClips) -> Mask:
        """Return a mask of the clips that have the file name and the label of a training clip. See `has_labels`."""
        return self._count("labelled", _labelled_names(clips.uris, clips.labels)) > 0

    def was_held_out(self, clips: ScoredClips) -> Mask:
        """Return a mask of the seen clips that were held out: they measured losses, and trained no parameter."""
        if not self.tensors:
            return self._count("held out", clips.clip_ids) > 0
        was_held_out = np.zeros(len(clips.uris), bool)
        for name in self._shared_tensors(clips):
            was_held_out |= self._count("held out", map(str, clips.tensors[name])) > 0
        return was_held_out

    def _match_digests(self, uris: Sequence[str], digests: Sequence[Digest]) -> tuple[Mask, Mask]:
        """Return `Matches.same` and `Matches.same_samples`."""
        same, same_samples = np.zeros(len(uris), bool), np.zeros(len(uris), bool)
        texts = [str(digest) for digest in digests]
        equal_counts = self._count("file", texts)
        # Digests of earlier releases lack the part that covers the whole file, on either side.
        samples = [str(digest.of_samples()) for digest in digests]
        sample_counts = self._count("file", samples) + self._count("samples", texts)
        for row in np.flatnonzero(equal_counts + sample_counts).tolist():
            uri, digest = uris[row], digests[row]
            has_variable_rate = is_frame_folder(uri) or uri.lower().endswith(VARIABLE_RATE)
            if not digest.is_of_contents:  # Other files may have the same size and time.
                same[row] = bool(digest.store) and self._has_name([uri], digest.store)[0]
            elif equal_counts[row] and (digest.is_of_whole_file or has_variable_rate):
                same[row] = True
            else:
                same[row] = sample_counts[row] == 1
                same_samples[row] = sample_counts[row] > 1
        return same, same_samples

    def _match_values(self, clips: ScoredClips, modalities: Sequence[str]) -> Mask:
        keys = np.stack([clips.tensors[name] for name in modalities], axis=1)
        counts = self._occurrences(keys)
        are_all_known = ((counts > 0) | (keys == ABSENT)).all(axis=1)
        # A value that different training clips share, such as that of a category, identifies none of them.
        return are_all_known & (counts == 1).any(axis=1)

    def _has_origin(self, clips: ScoredClips) -> Mask:
        uris = clips.uris
        origins = {row: origin for row, uri in enumerate(uris) if (origin := named_origin(uri))}
        rows = [*origins]
        has_origin = np.zeros(len(uris), bool)
        has_origin[rows] = self._count("origin", origins.values()) > 0
        for store in self.stores:  # Runs up to 0.11.0 have only the names.
            has_origin[rows] |= self._has_name([uris[row] for row in rows], store)
        if clips.origins:
            has_origin |= self._count("origin", clips.origins) > 0
        return has_origin

    def _has_name(self, uris: Sequence[str], store: str) -> Mask:
        # Runs up to 0.7.0 have the paths below the root instead of the names.
        return (self._count(f"name {store}", map(file_name, uris)) > 0) | (self._count(f"path {store}", uris) > 0)

    def _shared_tensors(self, clips: ScoredClips) -> list[str]:
        return [name for name in self.tensors if name in clips.tensors]

    def _count(self, kind: str, texts: Iterable[str]) -> np.ndarray:
        return self._occurrences(_keys(kind, texts))

    def _occurrences(self, keys: np.ndarray) -> np.ndarray:
        return np.searchsorted(self.keys, keys, "right") - np.searchsorted(self.keys, keys, "left")


def identify_stored_clips(clips: StoredClipDataset, runs: Sequence[SeenClips]) -> ScoredClips:
    """Return what these runs need to recognize the clips of a dataset."""
    has_files = any(run.stores for run in runs)
    modalities = [name for name in clips.columns if any(name in run.tensors for run in runs)]
    return ScoredClips(
        clip_ids=list(clips.index.clip_ids),
        uris=list(clips.index.uris),
        digests=read_digests(Store(clips.reader.files.data))
        if has_files and clips.reader.info.features.modalities
        else {},
        tensors=dict(zip(modalities, _stored_tensor_keys(clips, modalities).T, strict=True)),
        origins=stored_origins(clips) if has_files else (),
    )


def label_texts(labels: Mapping[str, pa.Array], tasks: Mapping[str, Task]) -> list[str]:
    """Return the class names of each clip as one text, given its labels by task key."""
    columns = [class_names(labels[key], task).to_pylist() for key, task in tasks.items()]
    return [json.dumps([sorted(c) if isinstance(c, list) else c for c in row]) for row in zip(*columns, strict=True)]


def _labelled_names(uris: Iterable[str], labels: Iterable[str]) -> list[str]:
    return [f"{file_name(uri)}\0{label}" for uri, label in zip(uris, labels, strict=True)]


def tensor_keys(clips: Iterable[Mapping[str, np.ndarray]]) -> dict[str, Keys]:
    """Return `ScoredClips.tensors`, given the tensors of each clip by modality."""
    rows = []
    for tensors in clips:
        rows.append({name: _keys(f"tensor {name}", [values.tobytes()])[0] for name, values in tensors.items()})
    modalities = {name for row in rows for name in row}
    return {name: np.array([row.get(name, ABSENT) for row in rows], np.int64) for name in modalities}


def copies_of_tensors(clips: StoredClipDataset) -> Int64[np.ndarray, " clips"]:
    """Return a number for each clip, which clips share whose tensors are copies of each other."""
    keys = _stored_tensor_keys(clips, list(clips.columns))
    _, firsts, sets, sizes = np.unique(keys, axis=0, return_index=True, return_inverse=True, return_counts=True)
    sets = sets.reshape(-1)
    is_category = _are_categories(clips, list(clips.columns), firsts=firsts, counts=sizes)
    return np.where(is_category[sets], np.arange(len(keys)), firsts[sets])


def _are_categories(clips: StoredClipDataset, modalities: Sequence[str], *, firsts: Keys, counts: Keys) -> Mask:
    """Return which sets of equal clips only share a category, given the first clip and the size of each set."""
    is_category = counts > MAX_COPIES
    frequent = np.flatnonzero(is_category)
    values: list[set[float]] = [set() for _ in frequent]
    if len(frequent):
        for _, rows, tensors in _stored_tensors(clips.with_index(clips.index.take(firsts[frequent])), modalities):
            for row, tensor in zip(rows.tolist(), tensors, strict=True):
                values[row].update(np.unique(tensor)[: MAX_CATEGORY_VALUES + 1].tolist())
    is_category[frequent] = [len(distinct) <= MAX_CATEGORY_VALUES for distinct in values]
    return is_category


def seen_files(files: Mapping[str, Digest], *, run: str = "", origins: Iterable[str] = ()) -> SeenClips:
    """Describe training files, given each path's digest or `NO_DIGEST`, and the `segment_origins` of their clips."""
    names_by_store: dict[str, list[str]] = {}
    for uri, digest in files.items():
        names_by_store.setdefault(digest.store, []).append(file_name(uri))
    digests = [str(digest) for digest in files.values() if digest != NO_DIGEST]
    samples = [str(digest.of_samples()) for digest in files.values() if digest.whole]
    known_origins = {*map(named_origin, files), *origins} - {""}
    parts = [_keys("file", digests), _keys("samples", samples), _keys("origin", known_origins)]
    parts += [_keys(f"name {store}", set(names)) for store, names in names_by_store.items()]
    return SeenClips(run=run, stores=sorted(names_by_store), keys=np.sort(np.concatenate(parts)))


def seen_in_training(data: RunData, refit_splits: Sequence[str]) -> SeenClips:
    """Describe the clips that a run on these data sees."""
    train = data.train
    heldout = data.heldout
    val = data.splits.get("val")
    refitted = [data.splits[name] for name in refit_splits if name in data.splits]
    if data.inputs is None or not isinstance(train, StoredClipDataset) or not isinstance(heldout, StoredClipDataset):
        return SeenClips(is_known=False)
    if isinstance(val, StoredClipDataset):  # V may be a part of it.
        heldout = heldout.with_index(heldout.index.take(~heldout.index.clip_ids.is_in(val.index.clip_ids)))
    clips = join_clips([train, heldout, *refitted])

    has_media = bool(data.inputs.features.modalities)
    digests = read_digests(Store(clips.reader.files.data))
    by_file = {uri: digests.get(uri, NO_DIGEST) for uri in clips.index.uris if has_media}
    files = seen_files(by_file, origins=stored_origins(clips) if by_file else ())
    parts = [files.keys]

    if has_media:
        parts.append(
            _keys("labelled", set(_labelled_names(clips.index.uris, label_texts(clips.index.labels, clips.tasks))))
        )

    reads_media = has_media and data.inputs.not_in_videos != data.inputs.modalities
    tensors = [] if reads_media else list(data.inputs.columns)
    if tensors:
        all_rows = _stored_tensor_keys(clips, tensors)
        rows, firsts, counts = np.unique(all_rows, axis=0, return_index=True, return_counts=True)
        is_category = _are_categories(clips, tensors, firsts=firsts, counts=counts)
        keys = np.concatenate([rows, rows[is_category]])  # A repeated key identifies no clip.
        parts.append(keys[keys != ABSENT])

    if not refit_splits and not data.trains_on_heldout:
        if tensors:
            held_out = np.setdiff1d(_stored_tensor_keys(heldout, tensors), _stored_tensor_keys(train, tensors))
            parts.append(_keys("held out", map(str, held_out[held_out != ABSENT])))
        else:
            parts.append(_keys("held out", heldout.index.clip_ids))
    return SeenClips(stores=files.stores, tensors=tensors, has_labels=True, keys=np.sort(np.concatenate(parts)))


def _keys(kind: str, values: Iterable[str] | Iterable[bytes]) -> Int64[np.ndarray, " values"]:
    start = f"{kind}\0".encode()
    hashes = (sha256(start + (each.encode() if isinstance(each, str) else each)).digest() for each in values)
    return np.fromiter((int.from_bytes(each[:KEY_BYTES]) for each in hashes), np.int64)


def _stored_tensor_keys(clips: StoredClipDataset, modalities: Sequence[str]) -> Int64[np.ndarray, "clips modalities"]:
    keys = np.full((len(clips.index), len(modalities)), ABSENT)
    for name, rows, tensors in _stored_tensors(clips, modalities):
        keys[rows, modalities.index(name)] = _keys(f"tensor {name}", (tensor.tobytes() for tensor in tensors))
    return keys


def _stored_tensors(
    clips: StoredClipDataset, modalities: Sequence[str]
) -> Iterator[tuple[str, np.ndarray, list[np.ndarray]]]:
    """Yield a modality, positions of clips and their values, shard by shard, which is much faster than clip by clip."""
    index = clips.index
    shards = index.shards.codes()
    order = np.argsort(shards, kind="stable")
    for of_shard in np.split(order, np.flatnonzero(np.diff(shards[order])) + 1):
        for name in modalities:
            present = of_shard[index.present[name][of_shard]]
            if not len(present):
                continue
            table = clips.reader.files.read_table(index.shards[int(present[0])], feature_file(name))
            column = table["values"].combine_chunks()
            values = column.values.to_numpy()
            starts = column.offsets.to_numpy()
            yield name, present, [values[starts[row] : starts[row + 1]] for row in index.rows[present].tolist()]


def write_seen(path: str, runs: Sequence[SeenClips]) -> None:
    """Write the seen clips of a run, followed by the seen clips of its source runs."""
    about = [
        {
            "run": seen.run,
            "is_known": seen.is_known,
            "stores": seen.stores,
            "tensors": seen.tensors,
            "has_labels": seen.has_labels,
            "rows": len(seen.keys),
        }
        for seen in runs
    ]
    table = pa.table({"digest": np.concatenate([seen.keys for seen in runs])}, metadata={"runs": json.dumps(about)})
    file = pa.BufferOutputStream()
    pq.write_table(table, file, use_dictionary=False, column_encoding="DELTA_BINARY_PACKED", compression="none")
    write_bytes(path, file.getvalue().to_pybytes())


def read_seen(path: str) -> list[SeenClips]:
    """Read the seen clips from a file of `write_seen`."""
    stored = read_bytes(path)
    try:
        table = pq.ParquetFile(pa.BufferReader(stored)).read(use_threads=False)
        keys, start, runs = table["digest"].to_numpy(), 0, []
        for about in json.loads(table.schema.metadata[b"runs"]):
            end = start + about.pop("rows")
            runs.append(SeenClips(**about, keys=keys[start:end]))
            start = end
        return runs
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise InputError(f"{path} is damaged ({error}); {DAMAGED}") from None
