"""Finished shards: which modalities and clips of a job they hold, and which failed clips may succeed now.

A shard holds a clip if id, media files and span are the same, whatever the manifest was when the shard was made. A clip
that could not be decoded counts as held too, so that it is not tried in vain again.
"""

import os
import stat
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from typing import Any

import numpy as np
import pyarrow as pa
from jaxtyping import Bool, Int

from gblend.config.feature_differences import described_differences
from gblend.config.settings import setting_differences
from gblend.pipelines.decoding.clip_types import AudioFile
from gblend.pipelines.decoding.errors import OutsideRootError
from gblend.pipelines.manifest import CheckedManifest
from gblend.pipelines.media.root import MediaRoot
from gblend.pipelines.settings import PreprocessConfig
from gblend.schemas.clip_notes import ClipNoteKind
from gblend.schemas.features import (
    READABLE_FORMATS,
    STORED_MODALITIES,
    VISUAL,
    FeatureSpec,
    FlowSpec,
    LogmelSpec,
    RgbSpec,
    StoredModality,
    WaveformSpec,
    fingerprint_of,
)
from gblend.schemas.layout import CLIPS_FILE, SHARD_LEDGER_FILE, ShardDone, feature_file
from gblend.schemas.tables import (
    AUDIO_REPLACES,
    AUDIO_URI,
    FRAME_RATE,
    REASONS,
    SOURCE_COLUMNS,
    has_modality,
    make_clip_id,
    pc,
)
from gblend.schemas.task import decode_tasks
from gblend.storage.dataset_files import read_shard_table
from gblend.storage.files import Store
from gblend.storage.shard_files import ShardFiles
from gblend.storage.store_errors import ObjectError, is_object_store
from gblend.storage.upgrades import notes_by_row

THREADS = 16
"""Number of shards that are read at a time."""


@dataclass(frozen=True, kw_only=True, slots=True)
class FinishedShard:
    """A shard that is finished, as its directory describes it."""

    name: str
    """Directory of the shard, relative to the dataset."""
    done: ShardDone
    ledger: pa.Table
    """A row for each of the shard's manifest rows, with the outcome of the clip."""
    lost: frozenset[str] = frozenset()
    """Its missing and damaged files, as far as the plan of a job has found them."""
    new_ledger: bytes = b""
    """The file of a ledger that was made again, and is yet to be written."""

    @property
    def has_lost_tables(self) -> bool:
        """Whether it has lost both ``clips.arrow`` and its ledger, so that it may not know which clips it holds."""
        return bool(self.new_ledger) and CLIPS_FILE in self.lost


def rows_hash(rows: pa.Table) -> str:
    """Return the SHA-256 of manifest rows and their tasks. It does not depend on the file or the version of Arrow."""
    tasks = decode_tasks(rows.schema.metadata, what="manifest rows")
    values = rows.to_pylist()
    for group in SOURCE_COLUMNS:  # Whether other rows of the manifest need these columns changes nothing.
        if group[0].name in rows.column_names:
            for row in (row for row in values if row[group[0].name] is None):
                for column in group:
                    del row[column.name]
    contents = {"rows": values, "tasks": [[t.name, t.kind, list(t.classes)] for t in tasks]}
    return fingerprint_of(contents)


def audio_file(row: Mapping[str, Any]) -> AudioFile | None:
    """Return the audio file in a row of a manifest or of ``clips.arrow``, if it has one."""
    return AudioFile(uri=row[AUDIO_URI], replaces_track=bool(row[AUDIO_REPLACES])) if row.get(AUDIO_URI) else None


def stored_modalities(done: ShardDone, features: FeatureSpec) -> tuple[StoredModality, ...]:
    """Return the modalities that a finished shard holds with exactly these settings."""
    return tuple(m for m in features.modalities if done.fingerprints.get(m) == features.fingerprint(m))


def add_stored_modalities(features: FeatureSpec, done: ShardDone) -> FeatureSpec:
    """Add the modalities that a shard holds and the job did not ask for: no run removes a modality from a dataset."""
    stored: dict[str, dict[str, Any]] = {name: done.specs[name] for name in STORED_MODALITIES if name in done.specs}
    extra = [name for name in stored if name not in features.modalities]
    if "rgb" in extra:
        rgb = RgbSpec(**{**stored["rgb"]["rgb"], "fixed_size_px": features.rgb.fixed_size_px})
        sampling = {name: getattr(features.rgb, name) for name in ("fps", "short_side_px", "max_frames", "min_frames")}
        features = replace(features, rgb=replace(rgb, **sampling))
    if "flow" in extra:
        features = replace(features, flow=FlowSpec.from_description(stored["flow"]["flow"]))
    if "logmel" in extra:
        features = replace(features, logmel=LogmelSpec.from_description(stored["logmel"]["logmel"]))
    if "waveform" in extra:
        features = replace(features, waveform=WaveformSpec(**stored["waveform"]["waveform"]))
    return replace(features, modalities=tuple(m for m in STORED_MODALITIES if m in features.modalities or m in extra))


def adopt_format(features: FeatureSpec, finished: Iterable[ShardDone]) -> FeatureSpec:
    """Return the features in the format of the finished shards, so that all clips of a dataset are decoded alike.

    If their formats differ, an earlier job was replacing them and has stopped. The newest format is returned then, and
    `find_differences` names the older shards.
    """
    formats = [done.sampling.get("format_version") for done in finished]
    readable = [version for version in READABLE_FORMATS if version in formats]
    features = replace(features, format_version=readable[-1]) if readable else features
    if features.flow.working_side_px and not features.rules.has_fine_flow:
        return replace(features, flow=replace(features.flow, preset="fast"))
    return features


def adopt_frame_size(features: FeatureSpec, finished: Iterable[ShardDone]) -> FeatureSpec:
    """Return features without frames or flow with the size that their shards name, which is part of fingerprints."""
    named = next((done.sampling["rgb"] for done in finished if "rgb" in done.sampling), None)
    return features.with_frame_size(named) if named and VISUAL.isdisjoint(features.modalities) else features


def find_differences(done: ShardDone, features: FeatureSpec) -> list[str]:
    """Describe why a finished shard does not fit a job; empty if it can stay, with or without added modalities."""
    differences = setting_differences(features.sampling_as(done.sampling, done.specs), features.describe_clips())
    for modality in features.modalities:
        if modality in done.specs:
            changes = described_differences(done.specs[modality], features.describe(modality))
            differences += [change for change in changes if change not in differences]
    return differences


def match_clips(
    store: Store,
    manifest: CheckedManifest,
    finished: Mapping[str, FinishedShard],
    annotations_of: Callable[[str], pa.Table | None],
) -> dict[str, Int[np.ndarray, " rows"]]:
    """Return for each of these shards the manifest row of each row of its ledger; -1 if the manifest lacks the clip.

    ``annotations_of`` returns those of a shard's clips in use, which tell their spans if it has lost ``clips.arrow``.
    """
    if not finished:
        return {}
    shards, ends = [*finished.values()], np.cumsum([shard.ledger.num_rows for shard in finished.values()])
    clip_ids = pa.concat_arrays([chunk for shard in shards for chunk in shard.ledger["clip_id"].chunks])
    rows = pc.fill_null(pc.index_in(clip_ids, value_set=manifest.table["clip_id"].combine_chunks()), -1)
    by_shard = np.split(rows.to_numpy().astype(np.int64), ends[:-1])

    def match(shard: FinishedShard, positions: np.ndarray) -> np.ndarray:
        if is_made_of(shard, manifest, positions):
            return positions
        if CLIPS_FILE in shard.lost:
            return _annotated_clips(manifest, shard, positions, annotations_of(shard.name))
        return _same_clips(store, manifest, shard, positions)

    with ThreadPoolExecutor(THREADS) as pool:
        return dict(zip(finished, pool.map(match, shards, by_shard), strict=True))


def choose_rows(
    finished: Mapping[str, FinishedShard],
    matched: Mapping[str, Int[np.ndarray, " _"]],
    retries: Mapping[str, Bool[np.ndarray, " _"]],
) -> dict[str, Int[np.ndarray, " _"]]:
    """Return `match_clips` for the rows that the dataset uses, and -1 for the others and for those to retry.

    If several shards hold a clip, the first shard is used. If no shard holds it whole, the last attempt counts.
    """
    if not finished:
        return {}
    positions, retry = (np.concatenate([each[name] for name in finished]) for each in (matched, retries))
    whole = np.concatenate([is_whole(shard.ledger) for shard in finished.values()]) & ~retry
    order, ends = np.arange(len(positions)), np.cumsum([shard.ledger.num_rows for shard in finished.values()])
    # Sorted by preference: whole clips from the first shard to the last, then others from the last to the first.
    preferred = np.lexsort((np.where(whole, order, -order), ~whole))
    _, first = np.unique(positions[preferred], return_index=True)
    used = np.zeros(len(positions), dtype=bool)
    used[preferred[first]] = True
    return dict(zip(finished, np.split(np.where(used & ~retry, positions, -1), ends[:-1]), strict=True))


def _same_clips(
    store: Store, manifest: CheckedManifest, shard: FinishedShard, positions: np.ndarray
) -> Int[np.ndarray, " rows"]:
    """Return the manifest row of each row of a shard's ledger; -1 for clips whose file or span has changed."""
    ledger = shard.ledger
    rows = manifest.table.take(pa.array(np.maximum(positions, 0)))
    stored = iter(read_shard_table(store, shard.name, CLIPS_FILE, shard.done).to_pylist())
    same = []
    for row, status, uri in zip(rows.to_pylist(), ledger["status"].to_pylist(), ledger["uri"].to_pylist(), strict=True):
        span = {"start_s": row["start_s"], "end_s": row["end_s"]}
        # The span of a failed clip is only known from its id, if gblend has made that. Its frame rate is not known.
        failed_alike = row["clip_id"] == make_clip_id(uri, **span) and row.get(FRAME_RATE) is None
        is_same = is_stored_as(next(stored), row) if status == "ok" else failed_alike
        same.append(is_same and row["uri"] == uri)
    return np.where(same, positions, -1)


def _annotated_clips(
    manifest: CheckedManifest, shard: FinishedShard, positions: np.ndarray, annotations: pa.Table | None
) -> Int[np.ndarray, " rows"]:
    """Return `_same_clips` as far as the annotations of the dataset tell. Other clips are decoded as new ones."""
    stored = {} if annotations is None else {row["ledger.row"]: row for row in annotations.to_pylist()}
    rows, same = manifest.table.take(pa.array(np.maximum(positions, 0))).to_pylist(), []
    for row, at in zip(rows, shard.ledger["row"].to_pylist(), strict=True):
        names = ("clip_id", "uri", "start_s", "end_s")
        is_same = at in stored and all(stored[at][name] == row[name] for name in names)
        same.append(is_same and all(stored[at].get(c.name) == row.get(c.name) for of in SOURCE_COLUMNS for c in of))
    return np.where(same, positions, -1)


def is_stored_as(stored: Mapping[str, Any], row: Mapping[str, Any]) -> bool:
    """Whether a stored clip has span, frame rate and audio of a manifest row. An unused audio file is no change."""
    had, has = audio_file(stored), audio_file(row)
    is_unused = (
        had is None and has is not None and not has.replaces_track and stored["has_audio"] and not stored["silent"]
    )
    is_same = all(stored.get(name) == row.get(name) for name in ("start_s", "end_s", FRAME_RATE))
    return is_same and (had == has or is_unused)


def is_made_of(shard: FinishedShard, manifest: CheckedManifest, positions: Int[np.ndarray, " rows"]) -> bool:
    """Whether a shard was made of exactly these manifest rows, with the same annotations."""
    return bool((positions >= 0).all()) and rows_hash(manifest.table.take(positions)) == shard.done.manifest


def read_ledgers(store: Store, documents: Mapping[str, ShardDone]) -> dict[str, FinishedShard]:
    """Return finished shards by name, given their ``done.json``, after reading their ledgers."""
    shards = {}
    for name, done in documents.items():
        ledger = read_shard_table(store, name, SHARD_LEDGER_FILE, done)
        shards[name] = FinishedShard(name=name, done=done, ledger=_in_directory(ledger, name))
    return shards


def _in_directory(ledger: pa.Table, name: str) -> pa.Table:
    """Return a shard's ledger with the directory that it lies in, which users may have renamed."""
    if pc.unique(ledger["shard"].drop_null()).to_pylist() in ([], [name]):
        return ledger
    shards = pc.if_else(ledger["shard"].is_valid(), name, ledger["shard"])
    return ledger.set_column(ledger.schema.get_field_index("shard"), ledger.schema.field("shard"), shards)


def is_stored(ledger: pa.Table) -> Bool[np.ndarray, " rows"]:
    """Return the mask of the clips that have a row in the files of a shard."""
    return pc.equal(ledger["status"], "ok").to_numpy()


def is_whole(ledger: pa.Table) -> Bool[np.ndarray, " rows"]:
    """Return the mask of the clips that are stored and whose file could be read to its end."""
    return is_stored(ledger) & ~_has_note(ledger, "breaks-off")


def _has_note(ledger: pa.Table, kind: ClipNoteKind) -> Bool[np.ndarray, " rows"]:
    mask = np.zeros(ledger.num_rows, dtype=bool)
    mask[[row for row, notes in notes_by_row(ledger).items() for note in notes if note.kind == kind]] = True
    return mask


def clips_to_retry(
    store: Store,
    shard: FinishedShard,
    config: PreprocessConfig,
    *,
    replaced: Collection[str] = (),
    is_unchanged: Callable[[str], bool] = lambda _: False,
) -> Bool[np.ndarray, " rows"]:
    """Return the mask of a finished shard's failed clips that may succeed now, and of its clips that lack a modality.

    A clip may succeed if the reason was temporary, if the clip exceeded a limit and the limits have changed, if its
    file was missing and exists now, or if the file has changed since. A clip whose file breaks off is stored, but
    counts as failed here. Made again, it loses the user's own modalities. So if its shard has custom modalities, a new
    ctime is not enough unless ``config.on_change`` is "redo": copying a file or changing its permissions changes the
    ctime too. No time counts for it if its contents are known to be the same, or if the job erases clips.

    A clip that took too long is tried again only with other limits or another file. Otherwise every run would spend the
    whole time limit on it again.
    """
    ledger, media = shard.ledger, config.media
    retry, has_other_limits = np.zeros(ledger.num_rows, dtype=bool), shard.done.limits != asdict(config.limits)
    failed, in_audio_file = np.flatnonzero(~is_whole(ledger)), _has_note(ledger, "audio-file")
    rows = ledger.take(failed).select(["uri", "reason"]).to_pylist()
    uris = [row["uri"] for row in rows]
    changed = changed_files(store, shard.name, media, uris)
    if config.on_change == "refuse" and not shard.done.present.keys() <= {*STORED_MODALITIES}:
        is_failed = np.array([row["reason"] is not None for row in rows], dtype=bool)
        changed &= is_failed | changed_files(store, shard.name, media, uris, contents=True)
    for index, row, has_changed in zip(failed, rows, changed, strict=True):
        tried_again = "" if row["reason"] is None else REASONS[row["reason"]].tried_again
        if (
            tried_again == "always"
            or (tried_again == "with other limits" and has_other_limits)
            or (row["reason"] == OutsideRootError.reason and media.follow_links)
        ):
            retry[index] = True
        elif in_audio_file[index]:
            retry[index] = tried_again != "with other limits"  # The ledger does not tell whether that file has changed.
        elif row["reason"] == "missing-file" and not media.is_table:
            with suppress(OSError if media.is_local else ObjectError):  # An outage must not leave it missing.
                retry[index] = media.entry(row["uri"]).exists()
        elif row["reason"] is None and (config.erase_removed or is_unchanged(row["uri"])):
            retry[index] = row["uri"] in replaced
        else:
            retry[index] = has_changed or row["uri"] in replaced
    return retry | _lacks_modality(store, shard)


def changed_files(
    store: Store, shard: str, media: MediaRoot, uris: Sequence[str], *, contents: bool = False
) -> Bool[np.ndarray, " files"]:
    """Return the mask of the files that changed since a shard was made.

    Missing and remote files count as unchanged. With ``contents``, only the mtime counts: a copy with an old mtime is
    taken for the same file. If ``media`` is a table of features, that table is the file of all clips.
    """
    root = Store(media.url)
    if not (uris and root.is_local and (store.is_local or is_object_store(store.fs))):
        return np.zeros(len(uris), dtype=bool)
    made_s = _made_s(store, shard)
    if media.is_table:
        return np.full(len(uris), _changed_s(root.path(""), contents) > made_s)
    changed = {
        uri: any(_changed_s(root.path(file), contents) > made_s for file in media.entry(uri).files())
        for uri in dict.fromkeys(uris)
    }
    return np.array([changed[uri] for uri in uris], dtype=bool)


def _made_s(store: Store, shard: str) -> float:
    """Return when a shard was made, in seconds since 1970. Its ledger is written only with the clips."""
    ledger = f"{shard}/{SHARD_LEDGER_FILE}"
    try:
        if store.is_local:
            return os.stat(store.path(ledger)).st_mtime
        return (
            store.request(ledger, lambda fs, path: fs.modified(path)).timestamp() + 1
        )  # Stores round down to seconds.
    except FileNotFoundError:  # The job is about to write it again.
        return np.inf


def _changed_s(path: str, contents: bool) -> float:
    """Return when a file or the link to it last changed, in seconds since 1970; 0 if the file is missing.

    This is the ctime, or with ``contents`` the mtime. Copies and unpacked files often keep an old mtime, and so do
    files that are renamed.
    """
    try:
        if contents:
            return os.stat(path).st_mtime
        status = os.lstat(path)
        return max(status.st_ctime, os.stat(path).st_ctime) if stat.S_ISLNK(status.st_mode) else status.st_ctime
    except (OSError, ValueError):  # A path with a null byte is a ValueError.
        return 0.0


def _lacks_modality(store: Store, shard: FinishedShard) -> Bool[np.ndarray, " rows"]:
    """Return the mask of the stored clips without a modality that ``clips.arrow`` says they have.

    The dataset did not use these clips when the modality was added, and their files were gone.
    """
    lacking, done = np.zeros(shard.ledger.num_rows, dtype=bool), shard.done
    # Most shards have every modality of every clip, so that no file has to be read.
    names: list[StoredModality] = [
        name for name in STORED_MODALITIES if name in done.specs and done.present[name] < done.clips
    ]
    names = [name for name in names if feature_file(name) not in shard.lost]
    if names and CLIPS_FILE not in shard.lost:
        clips = read_shard_table(store, shard.name, CLIPS_FILE, done)
        features = add_stored_modalities(FeatureSpec(modalities=()), done)
        stored = np.flatnonzero(is_stored(shard.ledger))
        for name in names:
            has = np.array(has_modality(clips, name, features), dtype=bool)
            if done.present[name] < has.sum():
                file = ShardFiles(store.url).open(shard.name, feature_file(name), fields=[1]).read_all()
                lacking[stored] |= has & file.column(0).is_null().to_numpy()
    return lacking
