"""Build a clip manifest from annotations and the files below a video root.

Missing files are counted and listed, not an error, because real datasets lose videos all the time. Whole columns are
compared at once, so two million clips take seconds and less than a gigabyte.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Literal

import numpy as np
import pyarrow as pa

from gblend.errors import InputError
from gblend.pipelines.annotations.audio_files import pair_audio
from gblend.pipelines.annotations.class_names import class_notes
from gblend.pipelines.annotations.columns import fill_missing, make_clip_ids, release_memory, to_array, to_mask
from gblend.pipelines.annotations.frame_folders import explain_frames
from gblend.pipelines.annotations.frame_rates import frame_rates
from gblend.pipelines.annotations.labels import LABEL_SEPARATOR
from gblend.pipelines.annotations.lengths import SourceLengths, file_lengths_s, length_notes
from gblend.pipelines.annotations.match_files import match_files, similar_files, stems
from gblend.pipelines.annotations.media_extensions import (
    are_audio,
    are_clips,
    are_media,
    clip_paths,
    count_other_files,
    explain_files,
    to_paths,
)
from gblend.pipelines.annotations.notes import LeftOutNote, WarningNote
from gblend.pipelines.annotations.source_names import copy_note, leak_notes
from gblend.pipelines.annotations.table import FIELDS, OWN_PREFIX, Annotations, BadRows, check_bad_rows
from gblend.pipelines.annotations.text_files import BadRow, counted
from gblend.pipelines.manifest import repeated_rows
from gblend.pipelines.manifest_report import ManifestReport
from gblend.pipelines.media.names import IMAGE_EXTENSIONS, is_table
from gblend.pipelines.media.root import MediaRoot
from gblend.pipelines.settings import TENSOR_EXTENSIONS
from gblend.schemas.tables import ANNOTATED_LENGTH, AUDIO_REPLACES, AUDIO_URI, FRAME_RATE, SPLITS, manifest_schema, pc
from gblend.schemas.task import Task


class ConflictingRowsError(InputError):
    """Two rows have one clip id, and different contents."""


def find_conflicts(
    annotations: Annotations, uri: Any, clip_id: Any, repeats: np.ndarray, firsts: np.ndarray, *, is_public: bool
) -> dict[int, BadRow]:
    """Find rows that share their clip id with an earlier row but have other contents, which would be lost silently.

    A public dataset may have a table with and without its labels, and the second loses nothing.
    """
    table = annotations.table
    conflicts: dict[int, BadRow] = {}
    compared = [name for name in FIELDS if name not in ("name", "clip_id", "source", "line")]
    columns = {"uri": uri, **{name: to_array(table[name]) for name in compared}}
    columns |= {task.column: to_array(table[task.column]) for task in annotations.tasks}
    tasks = {task.column: task for task in annotations.tasks}
    for name, column in columns.items():
        first_cells, repeat_cells = column.take(pa.array(firsts)), column.take(pa.array(repeats))
        if repeat_cells.equals(first_cells):
            continue
        for position, first, repeat in zip(
            repeats.tolist(), first_cells.to_pylist(), repeat_cells.to_pylist(), strict=True
        ):
            if first == repeat or position in conflicts or (is_public and name in tasks and repeat is None):
                continue
            first, repeat = (_with_class_names(value, tasks.get(name)) for value in (first, repeat))
            conflicts[position] = annotations.bad_row(
                position,
                f"two rows share the clip id {clip_id[position].as_py()!r} but differ in {name}: "
                f"{first!r} and {repeat!r}; ids are unique, and several labels of one clip go into one cell, "
                f"separated by {LABEL_SEPARATOR!r}",
            )
    return dict(sorted(conflicts.items()))


def labelled_first(annotations: Annotations, repeats: np.ndarray, firsts: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the result of `repeated_rows`, in which the first row of a clip that has a label counts as its first."""
    has_label = np.zeros(annotations.table.num_rows, bool)
    for task in annotations.tasks:
        has_label |= to_mask(pc.is_valid(annotations.table[task.column]))
    candidates = np.flatnonzero(has_label[repeats] & ~has_label[firsts])
    unlabelled, earliest = np.unique(firsts[candidates], return_index=True)
    labelled = repeats[candidates[earliest]]
    swapped = np.arange(len(has_label))
    swapped[unlabelled] = labelled
    swapped[labelled] = unlabelled
    return swapped[repeats], swapped[firsts]


def find_contested(
    annotations: Annotations, clip_id: Any, repeats: np.ndarray, firsts: np.ndarray
) -> dict[int, BadRow]:
    """Find all rows of the clip ids that have different labels. Nothing tells which of them is that of the file."""
    differs = np.zeros(len(repeats), bool)
    for task in annotations.tasks:
        first_cells, repeat_cells = (annotations.table[task.column].take(at).to_pylist() for at in (firsts, repeats))
        pairs = zip(first_cells, repeat_cells, strict=True)
        differs |= np.array([None not in (first, repeat) and first != repeat for first, repeat in pairs], bool)
    positions = np.union1d(firsts[differs], repeats[np.isin(firsts, firsts[differs])]).tolist()
    return {
        at: annotations.bad_row(at, f"another row gives {clip_id[at].as_py()!r} another label, so both are left out")
        for at in positions
    }


def _with_class_names(value: Any, task: Task | None) -> Any:
    """Replace class indices by class names in a cell of a label column."""
    if task is None or value is None:
        return value
    return [task.classes[index] for index in value] if isinstance(value, list) else task.classes[value]


def videos_in_several_splits(table: pa.Table, uri: Any, unique: np.ndarray) -> dict[str, tuple[str, ...]]:
    """Map each source video that has clips in several splits to these splits."""
    split = pc.index_in(to_array(table["split"]), pa.array(SPLITS)).to_numpy()[unique]
    videos = fill_missing(to_array(table["video"]), uri).filter(pa.array(unique)).dictionary_encode()
    has_split = np.zeros((len(videos.dictionary), len(SPLITS)), bool)
    has_split[videos.indices.to_numpy(), split] = True
    shared = np.flatnonzero(has_split.sum(axis=1) > 1)
    names = videos.dictionary.take(pa.array(shared)).to_pylist()
    return {
        name: tuple(split for split, has in zip(SPLITS, row, strict=True) if has)
        for name, row in sorted(zip(names, has_split[shared].tolist(), strict=True))
    }


def count_clips(tasks: tuple[Task, ...], manifest: pa.Table) -> dict[str, dict[str, dict[str, int]]]:
    """Count the clips of every task, split and class."""
    histogram: dict[str, dict[str, dict[str, int]]] = {task.name: {} for task in tasks}
    for split in SPLITS:
        in_split = pc.equal(to_array(manifest["split"]), split)
        for task in tasks:
            labels = to_array(manifest[task.column]).filter(in_split)
            values = (labels.flatten() if task.kind == "multi" else labels).drop_null()
            counts = np.bincount(values.to_numpy(), minlength=len(task.classes))
            by_class = sorted((name, int(count)) for name, count in zip(task.classes, counts, strict=True) if count)
            if by_class:
                histogram[task.name][split] = dict(by_class)
    return histogram


SharedVideos = Literal["report", "refuse"]
"""List source videos that have clips in several splits in the report, or refuse them."""


def build_manifest(
    annotations: Annotations,
    *,
    files: Iterable[str] | pa.Array,
    window_s: float = 1.0,
    shared_videos: SharedVideos = "report",
    bad_rows: BadRows = "refuse",
    copies: Mapping[str, str] | None = None,
    media: MediaRoot | None = None,
    lengths: SourceLengths | None = None,
    is_public: bool = False,
) -> tuple[pa.Table, ManifestReport]:
    """Return the manifest of all annotated clips whose file exists, and a report.

    The manifest keeps the order of the annotations. ``files`` are the paths of all files below the video root. The
    report lists clips that are shorter than a training window. ``copies`` are the result of
    `MediaRoot.find_copies`: such files count as one source video. The frame rate of ``media`` applies to the folders of
    frames without an annotated rate. ``lengths`` are compared with the annotated lengths.

    A row that repeats an earlier one exactly is left out. A row with the same clip id but other contents is a bad row.
    The user cannot correct annotations that are public, so their clips with several different labels are left out.
    """
    paths = to_paths(files)
    table = annotations.table
    total = table.num_rows + len(annotations.bad) + len(annotations.duplicates)
    matches = match_files(annotations, paths)
    release_memory()
    exists = matches.position >= 0
    if not exists.any():
        raise InputError(_nothing_found_text(table["name"].slice(0, 3).to_pylist(), total, paths, annotations.root))
    # A clip without a file keeps its annotated name as path, so that repeated rows are found all the same.
    uri = fill_missing(paths.take(pa.array(matches.position, mask=~exists)), to_array(table["name"]))
    clip_id = fill_missing(to_array(table["clip_id"]), make_clip_ids(uri, table["start_s"], table["end_s"]))
    repeats, firsts = repeated_rows(clip_id)
    release_memory()
    contested = {}
    if is_public and len(repeats):
        repeats, firsts = labelled_first(annotations, repeats, firsts)
        contested = find_contested(annotations, clip_id, repeats, firsts)
    is_settled = ~np.isin(repeats, [*contested])
    repeats, firsts = repeats[is_settled], firsts[is_settled]
    conflicts = find_conflicts(annotations, uri, clip_id, repeats, firsts, is_public=is_public)
    if conflicts and bad_rows == "refuse":
        raise ConflictingRowsError(str(next(iter(conflicts.values()))))
    unique = np.ones(table.num_rows, bool)
    unique[repeats] = False
    unique[list(contested)] = False
    rates_hz, bad_rates = frame_rates(annotations, uri, unique & exists, media or MediaRoot())
    unique[list(bad_rates)] = False
    kept = np.flatnonzero(unique & exists)
    if contested:
        check_bad_rows([*contested.values()], sources=annotations.sources, has_good=len(kept) > 0, bad_rows="report")
    if bad_rates:
        check_bad_rows([*bad_rates.values()], sources=annotations.sources, has_good=len(kept) > 0, bad_rows=bad_rows)
    rates = pa.array(rates_hz[kept], from_pandas=True)  # NaN becomes null.
    del rates_hz
    source = _replace_copies(uri, copies or {})
    splits_by_video = videos_in_several_splits(table, source, unique)
    release_memory()
    if splits_by_video and shared_videos == "refuse":
        video, splits = next(iter(splits_by_video.items()))
        raise InputError(
            f"{len(splits_by_video)} videos have clips in several splits, such as {video} in {' and '.join(splits)}; "
            "correct the annotations, or accept the leak with --shared-videos report"
        )
    used = np.zeros(len(paths), bool)
    used[matches.position[exists]] = True
    if annotations.left_out:
        names = stems(paths) if annotations.matched_by == "stem" else paths
        used |= pc.is_in(names, pa.array(annotations.left_out, pa.string())).to_numpy(zero_copy_only=False)
    missing = _sorted_names(pc.unique(uri.filter(pa.array(unique & ~exists))))
    ambiguous = _sorted_names(uri.filter(pa.array(matches.ambiguous & unique)))
    duplicates = clip_id.take(pa.array([p for p in repeats.tolist() if p not in conflicts], pa.int64())).to_pylist()
    kept_uri = uri.take(pa.array(kept))
    kept_id = kept_uri if clip_id is uri else clip_id.take(pa.array(kept))
    kept_source = kept_uri if source is uri else source.take(pa.array(kept))
    del uri, clip_id, source  # Free millions of paths before the other columns are copied.
    release_memory()
    has_stems = annotations.matched_by == "stem"
    manifest = _make_manifest(annotations, kept, clip_id=kept_id, uri=kept_uri, source=kept_source)
    audio = pair_audio(annotations, kept, kept_uri, paths)
    if (has_audio := audio.position >= 0).any():
        used[audio.position[has_audio]] = True
        manifest = manifest.append_column(AUDIO_URI, paths.take(pa.array(audio.position, mask=~has_audio)))
        replaces = pa.array(np.full(len(kept), audio.replace_track), mask=~has_audio)
        manifest = manifest.append_column(AUDIO_REPLACES, replaces)
    if rates.null_count < len(rates):
        manifest = manifest.append_column(FRAME_RATE, rates)
    lengths_s = pa.array(file_lengths_s(annotations, kept), from_pandas=True)
    if lengths_s.null_count < len(lengths_s):
        manifest = manifest.append_column(ANNOTATED_LENGTH, lengths_s)
    source_notes = length_notes(annotations, kept, kept_uri, rates, lengths or SourceLengths())
    if annotations.sources or has_stems:  # A tree of folders has its own note.
        source_notes += _unread_frames(paths, missing, kept_uri)
    unused = ~used & are_clips(paths)
    length_s = to_array(table["length_s"]).to_numpy(zero_copy_only=False)[kept]
    histogram = count_clips(annotations.tasks, manifest)
    report = ManifestReport(
        annotated=total,
        found=manifest.num_rows,
        missing_clips=int(np.count_nonzero(unique & ~exists)),
        missing=missing,
        similar={} if has_stems else similar_files(missing, paths),
        duplicates=(*annotations.duplicates, *duplicates),
        ignored=_sorted_names(paths.filter(pa.array(unused))),
        other_files=count_other_files(paths.filter(pa.array(~used & ~unused))),
        bad=(*annotations.bad, *contested.values(), *conflicts.values(), *bad_rates.values()),
        window_s=window_s,
        short=tuple(kept_id.filter(pa.array(length_s < window_s)).to_pylist()),
        knows_lengths=not np.isnan(length_s).any(),
        ambiguous=ambiguous,
        shared_videos=splits_by_video,
        histogram=histogram,
        notes=(
            *annotations.notes,
            *counted(len(contested), "rows are left out as bad rows, because they give one clip different labels"),
            *audio.notes,
            *source_notes,
            *_lost_splits(annotations, exists),
            *_notes(annotations, manifest, histogram, copies or {}),
        ),
    )
    return manifest, report


def _lost_splits(annotations: Annotations, exists: np.ndarray) -> list[str]:
    """Return a warning for each annotated split that has no file at all."""
    table = annotations.table
    lost = {*pc.unique(table["split"]).to_pylist()} - {*pc.unique(table["split"].filter(exists)).to_pylist()}
    notes = []
    for split in sorted(lost - {*annotations.drawn}):
        example = table["name"][pc.index(table["split"], split).as_py()]
        note = (
            f"No clip of {split} has a file, so that split is missing. Put its files below --videos, or rename them "
            f"like {example}; or leave its annotations out."
        )
        notes.append(WarningNote(note))
    return notes


def _unread_frames(paths: Any, missing: tuple[str, ...], uri: Any) -> list[str]:
    """Return a note about folders of frames with the names of clips that have no video."""
    if not are_media(paths, IMAGE_EXTENSIONS).any():
        return []
    names = pa.concat_arrays([pa.array(missing, pa.string()), stems(uri.filter(pa.array(are_audio(uri))))])
    frames = explain_frames(paths, names)
    return [LeftOutNote(f"clips that are missing or have audio alone are there as {frames}")] if frames else []


def _replace_copies(uri: Any, copies: Mapping[str, str]) -> Any:
    if not copies:
        return uri
    originals = pa.array(list(copies.values()), pa.string())
    return fill_missing(originals.take(pc.index_in(uri, value_set=pa.array(list(copies), pa.string()))), uri)


def _note_without_val(manifest: pa.Table, tasks: Sequence[Task]) -> str:
    is_test = pc.equal(manifest["split"], "test")
    if any(pc.count(manifest[task.column].filter(is_test)).as_py() for task in tasks):
        return (
            "no clip is in val, on which gblend compare chooses the method that it recommends; move some of train there"
        )
    # That is how a model for a leaderboard is trained.
    return "no clip is in val, and test has no labels: gblend train takes these clips, but compare and tune do not"


def _notes(
    annotations: Annotations,
    manifest: pa.Table,
    histogram: Mapping[str, Mapping[str, Mapping[str, int]]],
    copies: Mapping[str, str],
) -> list[str]:
    notes, uri = [], to_array(manifest["uri"])
    if annotations.matched_by == "path":
        unread = "" if is_table(annotations.root) else explain_files(uri)
        if unread and not (are_media(uri) | are_media(uri, (*TENSOR_EXTENSIONS, *IMAGE_EXTENSIONS))).any():
            raise InputError(f"no clip can be read, because these are {unread}")
        notes += [f"clips that cannot be read are {unread}"] if unread else []
        # Annotations without groups and source videos come from users' tables: names may still tell of a leak.
        if all(annotations.table[name].null_count == annotations.table.num_rows for name in ("group", "video")):
            notes += leak_notes(uri.to_pylist(), manifest["split"].to_pylist())
    if copies:
        labels = zip(*(manifest[task.column].to_pylist() for task in annotations.tasks), strict=True)
        notes += copy_note(copies, dict(zip(uri.to_pylist(), labels, strict=True)))
    if set(pc.unique(manifest["split"]).to_pylist()) == {"train", "test"}:
        notes.append(_note_without_val(manifest, annotations.tasks))
    for task in annotations.tasks:
        unlabelled = f"clips have no label for the task {task.name}, which is neither trained nor scored on them"
        notes += counted(manifest[task.column].null_count, unlabelled)
        # Only the lists of public datasets name their files by stems.
        notes += class_notes(task, histogram[task.name], is_official=annotations.matched_by == "stem")
    return notes


def _nothing_found_text(names: list[str], total: int, paths: Any, root: str) -> str:
    similar = [f"there is {path}" for path in similar_files(names, paths).values()]
    examples = paths if is_table(root) else clip_paths(paths)
    example = f"there is, for example, {examples[0].as_py()}" if len(examples) else "there is no media file"
    others = "" if len(examples) else explain_files(paths)
    wanted = pa.array(names, pa.string())
    may_be_frames = not are_media(paths).any() and not are_media(wanted, IMAGE_EXTENSIONS).any()
    if frames := explain_frames(paths, wanted) or (may_be_frames and explain_frames(paths)):
        similar, example, others = [], f"there are {frames}", ""
    there = similar[0] if similar else f"{example} but {others}" if others else example
    return (
        f"none of the {total} annotated files exists below the video root; looked for {', '.join(names)}"
        f"{', ...' if total > len(names) else ''}; {there}"
    )


def _make_manifest(annotations: Annotations, kept: np.ndarray, *, clip_id: Any, uri: Any, source: Any) -> pa.Table:
    """Return the manifest with the annotations at the positions ``kept``, whose ids, paths and sources are given."""
    table, positions = annotations.table, pa.array(kept)
    columns: dict[str, Any] = {name: to_array(table[name]).take(positions) for name in ("start_s", "end_s", "split")}
    columns |= {"clip_id": clip_id, "uri": uri, "group": fill_missing(to_array(table["group"]).take(positions), source)}
    columns |= {task.column: to_array(table[task.column]).take(positions) for task in annotations.tasks}
    schema = manifest_schema(annotations.tasks)
    manifest = pa.table([columns[name].cast(schema.field(name).type) for name in schema.names], schema=schema)
    for name in table.column_names:
        if name.startswith(OWN_PREFIX) and name != OWN_PREFIX + FRAME_RATE:  # `frame_rates` reads it.
            manifest = manifest.append_column(name.removeprefix(OWN_PREFIX), to_array(table[name]).take(positions))
    return manifest


def _sorted_names(names: Any) -> tuple[str, ...]:
    return tuple(names.take(pc.sort_indices(names)).to_pylist())
