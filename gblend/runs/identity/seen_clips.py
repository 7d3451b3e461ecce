"""Which clips a model has seen: ``seen_clips.parquet`` has keys of the training clips of a run and its sources.

Media files are known by their contents, and by their names where contents cannot be compared. Tensors of the user are
known by their values, because their ids may be row numbers.

All keys of a run are one sorted column, of which Parquet stores the differences. That takes
about 5 bytes per key, and a clip has three to five keys. Among two million clips on both sides, none matches by chance.
"""

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from jaxtyping import Int64

from gblend.data.json_texts import json_rows
from gblend.data.run_data import RunData, join_clips
from gblend.data.sorting import sorted_unique
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.data.text_column import CHUNK_ROWS
from gblend.errors import InputError
from gblend.pipelines.media.digests import NO_DIGEST, VARIABLE_RATE, Digest, samples_of, stores_of
from gblend.pipelines.media.names import is_frame_folder
from gblend.pipelines.shards.media_digests import read_digests_of
from gblend.process.progress import counted_lines
from gblend.runs.identity.repeated_values import Repeats
from gblend.runs.identity.seen_keys import ABSENT, Keys, Mask, are_categories, hash_keys, stored_tensor_keys
from gblend.runs.identity.youtube_origins import file_name, named_origin, stored_origins
from gblend.schemas import Task
from gblend.schemas.tables import pc
from gblend.schemas.task import class_names, with_items
from gblend.storage.documents import DAMAGED
from gblend.storage.files import Store, read_bytes, write_bytes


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
    repeats: Mapping[str, Repeats] = field(default_factory=dict)
    """In train, for each of the ``tensors``. Releases up to 0.17.0 did not store them."""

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
        if modalities := self.shared_tensors(clips):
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
        for name in self.shared_tensors(clips):
            was_held_out |= self._count("held out", map(str, clips.tensors[name])) > 0
        return was_held_out

    def shared_tensors(self, clips: ScoredClips) -> list[str]:
        """Return the modalities by whose values these clips are compared."""
        return [name for name in self.tensors if name in clips.tensors]

    def has_values(self, clips: ScoredClips) -> Mask:
        """Return a mask of the clips whose `shared_tensors` all occur in training clips, also as a category."""
        keys = np.stack([clips.tensors[name] for name in self.shared_tensors(clips)], axis=1)
        return ((self._occurrences(keys) > 0) | (keys == ABSENT)).all(axis=1) & (keys != ABSENT).any(axis=1)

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
        # A value that different training clips share, such as that of a category, identifies none of them.
        return self.has_values(clips) & (self._occurrences(keys) == 1).any(axis=1)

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

    def _count(self, kind: str, texts: Iterable[str]) -> np.ndarray:
        return self._occurrences(hash_keys(kind, texts))

    def _occurrences(self, keys: np.ndarray) -> np.ndarray:
        return np.searchsorted(self.keys, keys, "right") - np.searchsorted(self.keys, keys, "left")


def identify_stored_clips(clips: StoredClipDataset, runs: Sequence[SeenClips]) -> ScoredClips:
    """Return what these runs need to recognize the clips of a dataset."""
    has_files = any(run.stores for run in runs)
    modalities = [name for name in clips.columns if any(name in run.tensors for run in runs)]
    digests: dict[str, Digest] = {}
    if has_files and clips.reader.info.features.modalities:
        table = read_digests_of(Store(clips.reader.files.data), clips.index.uris.array.unique())
        digests = dict(zip(table["uri"].to_pylist(), map(Digest.parse, table["digest"].to_pylist()), strict=True))
    return ScoredClips(
        clip_ids=list(clips.index.clip_ids),
        uris=list(clips.index.uris),
        digests=digests,
        tensors=dict(zip(modalities, stored_tensor_keys(clips, modalities).T, strict=True)),
        origins=list(stored_origins(clips)) if has_files else (),
    )


def label_texts(labels: Mapping[str, pa.Array], tasks: Mapping[str, Task]) -> list[str]:
    """Return the class names of each clip as one text, given its labels by task key.

    >>> label_texts({"": pa.array([[0, 1], None])}, {"": Task(name="a", kind="multi", classes=("y", "x"))})
    ['[["x", "y"]]', '[null]']
    """
    return json_rows([_sorted_names(labels[key], task) for key, task in tasks.items()]).to_pylist()


def _sorted_names(labels: pa.Array, task: Task) -> pa.Array:
    names = class_names(labels, task)
    if task.kind == "single":
        return names
    ranks = np.argsort(sorted(range(len(task.classes)), key=task.classes.__getitem__))
    order = np.lexsort((ranks[labels.flatten().to_numpy()], pc.list_parent_indices(names).to_numpy()))
    return with_items(names, names.flatten().take(order))


def _labelled_names(uris: Iterable[str], labels: Iterable[str]) -> list[str]:
    return [f"{file_name(uri)}\0{label}" for uri, label in zip(uris, labels, strict=True)]


def tensor_keys(clips: Iterable[Mapping[str, np.ndarray]]) -> dict[str, Keys]:
    """Return `ScoredClips.tensors`, given the tensors of each clip by modality."""
    rows = []
    for tensors in clips:
        rows.append({name: hash_keys(f"tensor {name}", [values.tobytes()])[0] for name, values in tensors.items()})
    modalities = {name for row in rows for name in row}
    return {name: np.array([row.get(name, ABSENT) for row in rows], np.int64) for name in modalities}


def copies_of_tensors(clips: StoredClipDataset) -> Int64[np.ndarray, " clips"]:
    """Return a number for each clip, which clips share whose tensors are copies of each other."""
    keys = stored_tensor_keys(clips, list(clips.columns))
    _, firsts, sets, sizes = np.unique(keys, axis=0, return_index=True, return_inverse=True, return_counts=True)
    sets = sets.reshape(-1)
    is_category = are_categories(clips, list(clips.columns), firsts=firsts, counts=sizes)
    return np.where(is_category[sets], np.arange(len(keys)), firsts[sets])


def seen_files(files: Mapping[str, Digest], *, run: str = "", origins: Iterable[str] = ()) -> SeenClips:
    """Describe training files, given each path's digest or `NO_DIGEST`, and the `segment_origins` of their clips."""
    columns = {"uri": pa.array(files, pa.string()), "digest": pa.array(map(str, files.values()), pa.string())}
    return replace(_describe_files([pa.record_batch(columns)], [hash_keys("origin", filter(None, origins))]), run=run)


def _describe_files(chunks: Iterable[pa.RecordBatch], of_clips: Iterable[Keys]) -> SeenClips:
    """Describe distinct files, given as by `read_digests_of`, in chunks. ``of_clips`` are further keys."""
    stores: set[str] = set()
    # The number of files with a digest tells a copy from a coincidence. Every other key is stored once.
    counted, once = list[Keys](), list[Keys]()
    for files in chunks:
        uris, texts, of_file = files["uri"], files["digest"], stores_of(files["digest"])
        counted.append(hash_keys("file", filter(None, texts.to_pylist())))
        counted.append(hash_keys("samples", samples_of(texts).to_pylist()))
        once.append(hash_keys("origin", filter(None, map(named_origin, uris.to_pylist()))))
        for store in of_file.unique().to_pylist():
            stores.add(store)
            once.append(hash_keys(f"name {store}", map(file_name, uris.filter(pc.equal(of_file, store)).to_pylist())))
    distinct = sorted_unique(np.concatenate([*once, *of_clips]))
    once.clear()
    return SeenClips(stores=sorted(stores), keys=np.sort(np.concatenate([*counted, distinct])))


def seen_in_training(data: RunData, refit_splits: Sequence[str]) -> SeenClips:
    """Describe the clips that a run on these data sees."""
    train = data.train
    heldout = data.heldout
    val = data.splits.get("val")
    if data.inputs is None or not isinstance(train, StoredClipDataset) or not isinstance(heldout, StoredClipDataset):
        return SeenClips(is_known=False)
    if isinstance(val, StoredClipDataset):  # V may be a part of it.
        heldout = heldout.with_index(heldout.index.take(~heldout.index.clip_ids.is_in(val.index.clip_ids)))
    refitted = [clips for name in refit_splits if isinstance(clips := data.splits.get(name), StoredClipDataset)]
    sets = [train, heldout, *refitted]

    has_media = bool(data.inputs.features.modalities)
    files = _seen_media(sets) if has_media else SeenClips()
    parts = [files.keys]

    reads_media = has_media and data.inputs.not_in_videos != data.inputs.modalities
    tensors = [] if reads_media else list(data.inputs.columns)
    has_held_out = not refit_splits and not data.trains_on_heldout
    repeats = {}
    if tensors:
        clips = join_clips(sets)
        all_rows = stored_tensor_keys(clips, tensors)
        parts.append(_identifying_keys(clips, tensors, all_rows))
        repeats = {name: Repeats.of(all_rows[: len(train), at]) for at, name in enumerate(tensors)}
        if has_held_out:
            of_heldout = np.unique(all_rows[len(train) :])
            is_trained = np.isin(of_heldout, sorted_unique(all_rows[: len(train)].ravel()), assume_unique=True)
            parts.append(hash_keys("held out", map(str, of_heldout[~is_trained & (of_heldout != ABSENT)])))
    elif has_held_out:
        parts.append(hash_keys("held out", heldout.index.clip_ids))
    keys = np.sort(np.concatenate(parts))
    return SeenClips(stores=files.stores, tensors=tensors, has_labels=True, keys=keys, repeats=repeats)


def _seen_media(sets: Sequence[StoredClipDataset]) -> SeenClips:
    """Describe the media files of some sets of clips of one dataset, which may overlap."""
    uris = pa.chunked_array([clips.index.uris.array for clips in sets]).unique()
    add = counted_lines("keys of the clips", "files and labels", total=len(uris) + sum(map(len, sets)))

    def files() -> Iterator[pa.RecordBatch]:
        for chunk in read_digests_of(Store(sets[0].reader.files.data), uris).to_batches(CHUNK_ROWS):
            yield chunk
            add(len(chunk))

    def of_clips() -> Iterator[Keys]:
        for clips in sets:
            yield hash_keys("origin", filter(None, stored_origins(clips)))
            for start in range(0, len(clips), CHUNK_ROWS):
                labels = {key: column.slice(start, CHUNK_ROWS) for key, column in clips.index.labels.items()}
                names = _labelled_names(clips.index.uris[start : start + CHUNK_ROWS], label_texts(labels, clips.tasks))
                yield hash_keys("labelled", names)
                add(len(names))

    return _describe_files(files(), of_clips())


def _identifying_keys(clips: StoredClipDataset, tensors: Sequence[str], all_rows: np.ndarray) -> np.ndarray:
    """Return the keys of each distinct clip, given those of every clip."""
    rows, firsts, counts = np.unique(all_rows, axis=0, return_index=True, return_counts=True)
    is_category = are_categories(clips, tensors, firsts=firsts, counts=counts)
    keys = np.concatenate([rows, rows[is_category]])  # A repeated key identifies no clip.
    return keys[keys != ABSENT]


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
    # Releases up to 0.17.0 refuse further entries in `about`.
    repeats = [{name: asdict(each) for name, each in seen.repeats.items()} for seen in runs]
    metadata = {"runs": json.dumps(about)} | ({"repeats": json.dumps(repeats)} if any(repeats) else {})
    table = pa.table({"digest": np.concatenate([seen.keys for seen in runs])}, metadata=metadata)
    file = pa.BufferOutputStream()
    pq.write_table(table, file, use_dictionary=False, column_encoding="DELTA_BINARY_PACKED", compression="none")
    write_bytes(path, file.getvalue().to_pybytes())


def read_seen(path: str) -> list[SeenClips]:
    """Read the seen clips from a file of `write_seen`."""
    stored = read_bytes(path)
    try:
        table = pq.ParquetFile(pa.BufferReader(stored)).read(use_threads=False)
        keys, start, runs = table["digest"].to_numpy(), 0, []
        metadata = table.schema.metadata
        counts = iter(json.loads(metadata.get(b"repeats", "[]")))
        for about in json.loads(metadata[b"runs"]):
            repeats = {name: Repeats(**each) for name, each in next(counts, {}).items()}
            end = start + about.pop("rows")
            runs.append(SeenClips(**about, keys=keys[start:end], repeats=repeats))
            start = end
        return runs
    except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
        raise InputError(f"{path} is damaged ({error}); {DAMAGED}") from None
