"""What the clips of `auto` show before any model is trained: shortcuts, near-duplicates and skipped frames."""

import math
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace

import numpy as np
import pyarrow as pa

from gblend.data.clip_contents import muted_ids, read_contents
from gblend.data.clip_index import ClipIndex
from gblend.data.embedding_source import read_embedding_sources
from gblend.data.folds import group_folds, strata_codes
from gblend.data.run_data import RunData
from gblend.data.split import label_values, open_split, strata
from gblend.embedding.source_frames import SourceFrames
from gblend.inspection.file_properties import are_portrait, file_properties, length_property
from gblend.inspection.near_duplicates import find_near_duplicates
from gblend.pipelines.media.root import MediaRoot
from gblend.results.model_score import ScoreWarning
from gblend.results.score_warnings import FileProperty, class_masks, shortcut_warnings
from gblend.runs.identity.seen_clips import copies_of_tensors
from gblend.schemas import Task
from gblend.schemas.bursts import FRAME_INTERVAL_S
from gblend.schemas.embedding_source import EmbeddingSource
from gblend.schemas.heads import tasks_by_key
from gblend.storage.dataset_files import read_dataset_info
from gblend.training.feature_pass import mean_features
from gblend.workers.cross_validation import all_clips

MEASURED_CLIPS = 5000
"""Of more clips, about as many of each class are searched for shortcuts, because each file must be opened."""

FOLDS = 5

SILENT_FRACTION = 0.25
"""Fewer silent clips of a class are taken as muted."""

MAX_LOOP_S = 30
"""Encoders cut longer audio into pieces, whose positions begin anew."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ClipChecks:
    """Findings about all labelled clips."""

    index: ClipIndex
    duplicates: np.ndarray
    """A number for each clip, which near-duplicates share."""
    similar: np.ndarray | None = None
    """The same for videos that may be copies. They change no fold."""
    shortcuts: Mapping[str, list[ScoreWarning]] = field(default_factory=dict)
    """By task key."""
    notes: tuple[str, ...] = ()
    is_silence_a_class: bool = False
    """Whether silence is the true audio of some class."""
    muted: frozenset[str] = frozenset()
    """Ids of the videos with silent audio."""


def check_clips(run_data: RunData, *, data: str, media: MediaRoot) -> ClipChecks:
    """Check the clips of a dataset of media files. ``media`` is their root, without a URL if it is unknown."""
    clips, info = all_clips(run_data), read_dataset_info(data)
    if not info.features.modalities:  # Features have no files, and no known scale on which two are nearly the same.
        return ClipChecks(index=clips.index, duplicates=copies_of_tensors(clips))
    contents, sources = read_contents(data, clips.index), read_embedding_sources(data, info)

    def measure(rows: pa.Table, index: ClipIndex) -> list[FileProperty]:
        return file_properties(rows, index.uris, media=media, is_portrait=are_portrait(data, info, index))

    with ThreadPoolExecutor(max_workers=1) as pool:  # It mostly waits for the process that opens the files.
        shortcuts = pool.submit(_shortcuts, clips.index, contents, run_data.tasks, measure)
        source = SourceFrames(media, info.features) if media.url else None
        alike = find_near_duplicates(clips.index, mean_features(clips), contents, data=data, info=info, source=source)
    flag = "--max-frames" if media.url else "embed --max-frames"
    if info.features.rgb.min_frames:
        flag = f"an encoder of images with {flag}"
    return ClipChecks(
        index=clips.index,
        duplicates=alike.duplicates,
        similar=alike.similar,
        shortcuts=shortcuts.result(),
        is_silence_a_class=is_silence_a_class(contents["silent"].to_numpy(), strata_codes(strata(clips.index))),
        muted=muted_ids(contents),
        notes=(
            *_skipped_frames(contents, sources, flag=flag),
            *_skipped_audio(contents, info.features.waveform.max_duration_s),
        ),
    )


def is_silence_a_class(is_silent: np.ndarray, classes: np.ndarray) -> bool:
    """Tell whether a class has so many silent clips that a model learns what silence means.

    >>> classes = np.arange(40) // 20
    >>> [is_silence_a_class(np.arange(40) < count, classes) for count in (0, 3, 15)]
    [False, False, True]
    """
    return bool((np.bincount(classes, is_silent) >= np.maximum(2, SILENT_FRACTION * np.bincount(classes))).any())


def length_to_loop_s(data: str) -> int | None:
    """Return the length up to which audio is repeated if the length of the training clips predicts their class."""
    info = read_dataset_info(data)
    index = open_split(data, info, "train", (), missing="keep", unlabelled="keep").stored
    contents = read_contents(data, index)
    found = _shortcuts(index, contents, tasks_by_key(info.tasks), lambda some, _: [length_property(some)])
    has_audio = contents["has_audio"].to_numpy()
    lengths_s, classes = contents["duration_s"].to_numpy()[has_audio], strata_codes(strata(index))[has_audio]
    if not any(found.values()) or not (lengths_s < MAX_LOOP_S).any():
        return None
    # A rare class may be the long one, but one long file must not make all expensive.
    medians_s = (float(np.median(lengths_s[classes == each])) for each in np.unique(classes))
    return min(math.ceil(max(float(np.quantile(lengths_s, 0.95)), *medians_s)), MAX_LOOP_S)


def _shortcuts(
    index: ClipIndex,
    contents: pa.Table,
    tasks: Mapping[str, Task],
    measure: Callable[[pa.Table, ClipIndex], list[FileProperty]],
) -> dict[str, list[ScoreWarning]]:
    """Return the warnings of shortcuts by task key."""
    classes = strata_codes(strata(index))
    draws = np.random.default_rng(0).random(len(index)) * np.bincount(classes)[classes]
    rows = np.sort(np.argsort(draws)[:MEASURED_CLIPS])
    index, groups = index.take(rows), index.groups.codes()[rows]
    folds = group_folds(strata(index), groups, FOLDS, seed=0)
    properties, found = measure(contents.take(rows), index), {}
    for key, task in tasks.items():
        labels, is_labelled = label_values(index.labels[key], task), np.asarray(index.labels[key].is_valid())
        truth = class_masks(labels > 0 if task.kind == "multi" else labels, len(task.classes))
        labelled = [replace(each, values=np.where(is_labelled, each.values, np.nan)) for each in properties]
        found[key] = [warning for each in labelled for warning in shortcut_warnings(each, truth, folds, task.classes)]
    return found


def _skipped_frames(contents: pa.Table, sources: Mapping[str, EmbeddingSource], *, flag: str) -> Iterator[str]:
    lengths_s = contents["duration_s"].filter(contents["has_rgb"]).to_numpy()
    for limit in {each.options.max_frames or each.options.frames for each in sources.values()}:
        if limit and (count := int((lengths_s > (limit + 1) * FRAME_INTERVAL_S).sum())):
            yield (
                f"Only {limit} frames are encoded of clips longer than {(limit + 1) * FRAME_INTERVAL_S:g} s "
                f"({count} of {len(lengths_s)}), so short events may be missed; {flag} "
                f"{math.ceil(lengths_s.max() / FRAME_INTERVAL_S)} encodes one every {FRAME_INTERVAL_S:g} s."
            )


def _skipped_audio(contents: pa.Table, limit_s: int | None) -> Iterator[str]:
    lengths_s = contents["duration_s"].filter(contents["has_audio"]).to_numpy()
    if limit_s and len(longer_s := lengths_s[lengths_s > limit_s + 1]):
        yield (
            f"Only {limit_s} s of audio are encoded of longer clips ({len(longer_s)} of {len(lengths_s)}), in evenly "
            f"spread excerpts, which is {100 * limit_s / longer_s.mean():.0f} % of their audio; to read all, list "
            "shorter segments in a table with the columns start and end."
        )
