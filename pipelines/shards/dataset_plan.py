"""Compares a job with the dataset in its output directory: the shards to keep or write, and changed annotations.

A finished shard stays if it was made with the same settings. It may hold clips that the manifest no longer has, and
other annotations than the manifest: the dataset has its annotations beside the shards. While ``dataset.json`` exists, a
job only adds modalities to the shards that it names. New clips, and failed clips that may succeed now, go to additional
shards. So the dataset stays readable until ``dataset.json`` is replaced. The only file that is replaced before
that is ``rgb.arrow`` of a shard with wrong colors (`gblend.pipelines.shards.color_repair`).

The driver looks at all shards before a job begins, and the task that writes a shard looks at it again, because a task
of a stopped job may have finished it in the meantime.
"""

import logging
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from typing import Any

import numpy as np
import pyarrow as pa
from jaxtyping import Bool, Int

from gblend.errors import InputError
from gblend.pipelines.manifest import CheckedManifest
from gblend.pipelines.media.copies import MAX_ENTRIES
from gblend.pipelines.media.digests import Digest
from gblend.pipelines.media.remote_files import ListedFile
from gblend.pipelines.settings import PreprocessConfig
from gblend.pipelines.shards.cold_storage import require_restored
from gblend.pipelines.shards.color_repair import is_being_repaired
from gblend.pipelines.shards.finished_shards import (
    THREADS,
    FinishedShard,
    add_stored_modalities,
    adopt_format,
    clips_to_retry,
    find_differences,
    find_newer_media,
    is_made_of,
    is_whole,
    match_clips,
    read_ledgers,
    stored_modalities,
)
from gblend.pipelines.shards.media_digests import compare_digests
from gblend.pipelines.shards.plan import ShardPlan, is_shard_name, plan_shards, shard_index
from gblend.pipelines.shards.tensors import find_changed_features
from gblend.schemas.features import FeatureSpec
from gblend.schemas.indexes import DATASET_INDEX_FILE
from gblend.schemas.layout import DATASET_FILE, DONE_FILE, DatasetInfo
from gblend.schemas.tables import AUDIO_URI, FRAME_RATE, SPLITS, own_columns, pc
from gblend.schemas.task import Task, class_names
from gblend.storage.dataset_files import find_dataset_info, find_done
from gblend.storage.files import Store
from gblend.storage.upgrades import stored_annotations
from gblend.storage.wrong_colors import find_wrong_rows, has_h264, listed_rows

logger = logging.getLogger(__name__)


class ChangedDatasetError(InputError):
    """The output directory holds another dataset: its shards were made with other settings, or from other clips.

    Its arguments are the problem, and the remedy for users of `preprocess`.
    """

    @property
    def problem(self) -> str:
        """The message without the remedy."""
        return self.args[0]

    def __str__(self) -> str:
        return "; ".join(self.args)


@dataclass(frozen=True, kw_only=True, slots=True)
class DatasetPlan:
    """The shards of a dataset after a job: shards that stay, and shards to write or to complete."""

    config: PreprocessConfig
    manifest: CheckedManifest
    store: Store
    features: FeatureSpec
    """Features of the dataset after the job: the requested features, and the features that are stored already."""
    info: DatasetInfo | None
    """Contents of ``dataset.json`` before the job; None if the dataset is not finished."""
    shards: list[ShardPlan]
    """Every shard of the dataset after the job, in order."""
    unused: list[str]
    """Shards that the dataset will not need. They are removed after the job."""
    digests: Mapping[str, Digest] = field(default_factory=dict)
    """Digests of the media files, by path (`gblend.pipelines.shards.media_digests`)."""
    checksums: Mapping[str, str] = field(default_factory=dict)
    """What a store lists for the files, by path, if they are few enough to look for copies."""
    newer_media: tuple[str, ...] = ()
    """Media files that have changed since their clips were made. The job makes these clips again if
    ``config.on_change`` is "redo"."""

    @property
    def todo(self) -> list[ShardPlan]:
        """The shards to write or to complete."""
        return [plan for plan in self.shards if plan.work != "keep"]


def plan_dataset(manifest: CheckedManifest, config: PreprocessConfig) -> DatasetPlan:
    """Plan the shards of a dataset around the existing shards in the output directory, without changing any file."""
    store = Store(config.out)
    # The directories are listed, because a killed run has written no dataset.json.
    present = [f"{split}/{name}" for split in SPLITS for name in store.directories(split)]
    present = [name for name in present if is_shard_name(name)]
    with ThreadPoolExecutor(THREADS) as pool:
        found = dict(zip(present, pool.map(lambda name: find_done(store, name), present), strict=True))
    documents = {name: done for name, done in found.items() if done is not None}
    features = adopt_format(config.features, documents.values())
    if config.on_change == "redo" and not features.rules.is_kept_by_redo:
        features = config.features
    for done in documents.values():
        features = add_stored_modalities(features, done)
    conflicts = {name: lines for name, done in documents.items() if (lines := find_differences(done, features))}
    changed: dict[str, list[str]] = {}
    if not config.features.modalities:
        changed = find_changed_features(store, documents, config)
        conflicts |= changed
    if conflicts and config.on_change == "refuse":
        how = "with other settings"
        hint = "repeat the settings it was made with, write to another directory, or replace it with --on-change redo"
        if changed:
            how, conflicts = "from other features", changed
            hint = "write to another directory, or make such shards again with --on-change redo"
        name, differences = next(iter(conflicts.items()))
        more = f" (and {len(conflicts) - 1} more shards)" if len(conflicts) > 1 else ""
        raise ChangedDatasetError(f"{config.out} was made {how}: shard {name}{more}: {'; '.join(differences)}", hint)
    finished = read_ledgers(store, {name: done for name, done in documents.items() if name not in conflicts})
    paired = AUDIO_URI in manifest.table.column_names
    if config.features.modalities:
        media = _changed_media(store, manifest, config, finished)
    else:
        media = _feature_files(manifest, config)
    newer = media.newer
    if config.on_change == "redo":
        changed |= newer
        finished = {name: shard for name, shard in finished.items() if name not in newer}
    info = find_dataset_info(store.url)
    named = {shard.name for shard in info.shards} if info is not None else set()

    of_dataset = {name: shard for name, shard in finished.items() if name in named}
    with ThreadPoolExecutor(THREADS) as pool:  # Some of their files are read for that.
        masks = pool.map(lambda shard: clips_to_retry(store, shard, config, replaced=media.replaced), finished.values())
        retries = dict(zip(finished, masks, strict=True))
    held, plans = _plan_around(store, manifest, config, features, of_dataset, retries)
    resumed = {p.name for p in plans if p.name in finished and is_made_of(finished[p.name], manifest, p.positions)}
    if {name for name, shard in finished.items() if shard.done.clips} - named - resumed:
        # The manifest has changed since a job was stopped. Its shards are as good as those of a finished dataset.
        held, plans = _plan_around(store, manifest, config, features, finished, retries)
        resumed = set[str]()
    if held and config.on_change == "refuse" and not any((plan.positions >= 0).any() for plan in held):
        audio = " with their audio files" if paired else ""
        rates = " at their frame rates" if FRAME_RATE in manifest.table.column_names else ""
        raise ChangedDatasetError(
            f"{config.out} has none of the clips of {config.manifest}{audio}{rates}",
            "write to another directory, or replace it with --on-change redo",
        )
    shards = [*held]
    for plan in plans:
        if plan.name in changed:
            shards.append(replace(plan, work="repeat"))
        elif plan.name in resumed:
            as_it_is = _plan_finished(finished[plan.name], plan.positions, features)
            # A shard that lacks modalities is completed even if a failed clip may succeed now: making it again would
            # replace what is stored.
            repeats = as_it_is.work == "keep" and retries[plan.name].any()
            shards.append(replace(plan, work="repeat") if repeats else as_it_is)
        else:
            shards.append(plan)
    if has_h264(features):
        examined = set[str]() if info is None or info.wrong_color_clips is None else named
        with ThreadPoolExecutor(THREADS) as pool:
            shards = list(pool.map(lambda plan: _with_repair(store, plan, is_examined=plan.name in examined), shards))
    if media.cold:
        todo = (
            manifest.table["uri"].take(p.positions[p.positions >= 0])
            for p in shards
            if p.work not in ("keep", "repair")
        )
        uris, allowed = [uri for each in todo for uri in each.to_pylist()], config.max_error_rate * len(manifest.table)
        require_restored(config.media, uris, cold=media.cold, allowed=allowed)
    planned = {plan.name for plan in shards}
    return DatasetPlan(
        config=config,
        manifest=manifest,
        store=store,
        features=features,
        info=info,
        shards=sorted(shards, key=lambda plan: (SPLITS.index(plan.split), shard_index(plan.name))),
        unused=[name for name in present if name not in planned],
        digests=media.digests,
        checksums=media.checksums,
        newer_media=tuple(sorted({file for files in newer.values() for file in files})),
    )


@dataclass(frozen=True, kw_only=True, slots=True)
class _Media:
    """The media files of a manifest, as they are now."""

    digests: dict[str, Digest] = field(default_factory=dict)
    checksums: dict[str, str] = field(default_factory=dict)
    newer: dict[str, list[str]] = field(default_factory=dict)
    """By shard, the files that have changed or may have."""
    replaced: set[str] = field(default_factory=set)
    cold: set[str] = field(default_factory=set)
    """Files in a storage class for archives."""


def _feature_files(manifest: CheckedManifest, config: PreprocessConfig) -> _Media:
    """Return the checksums of files of features. They need no digests: `find_changed_features` compares them."""
    uris = pc.unique(manifest.table["uri"])
    if not config.media.lists_checksums or len(uris) > MAX_ENTRIES:
        return _Media()
    return _Media(checksums=_checksums(manifest, config.media.listed_files(uris.to_pylist())))


def _checksums(manifest: CheckedManifest, listed: Mapping[str, ListedFile]) -> dict[str, str]:
    """Return the checksums that a store lists; none if there are too many files to look for copies."""
    if not listed or pc.count_distinct(manifest.table["uri"]).as_py() > MAX_ENTRIES:
        return {}
    return {uri: file.checksum for uri, file in listed.items()}


def _changed_media(
    store: Store, manifest: CheckedManifest, config: PreprocessConfig, finished: dict[str, FinishedShard]
) -> _Media:
    """Compare the media files with the files that the finished shards were made from."""
    columns = [name for name in ("uri", AUDIO_URI) if name in manifest.table.column_names]
    uris = [uri for name in columns for uri in pc.unique(manifest.table[name].drop_null()).to_pylist()]
    media = config.media
    listed = media.listed_files(uris)  # A store is listed once, for digests, checksums and storage classes.
    digests = media.digests(uris) if media.is_local else {uri: file.digest for uri, file in listed.items()}
    replaced, moved = compare_digests(store, digests)
    if finished and moved:
        logger.warning(
            f"note: {moved} files were in another kind of store when {config.out} was made, so their contents are not "
            "compared; if they are other files, write to another directory"
        )
    newer = find_newer_media(store, finished, media, with_audio_files=len(columns) > 1, replaced=replaced)
    stale = replaced & {file for files in newer.values() for file in files}
    for ledger in (finished[name].ledger for name in finished if stale):
        # A file with failed clips has probably been completed, which `clips_to_retry` follows.
        stale -= {*ledger["uri"].filter(pa.array(~is_whole(ledger))).to_pylist()}
    if config.on_change == "refuse" and stale:
        raise ChangedDatasetError(
            f"{config.out} was made from other files with the same names: {len(stale)}, such as {min(stale)}",
            "write to another directory, or make their shards again with --on-change redo",
        )
    cold = {uri for uri, file in listed.items() if file.is_cold}
    return _Media(digests=digests, checksums=_checksums(manifest, listed), newer=newer, replaced=replaced, cold=cold)


def _plan_around(
    store: Store,
    manifest: CheckedManifest,
    config: PreprocessConfig,
    features: FeatureSpec,
    finished: dict[str, FinishedShard],
    retries: Mapping[str, Bool[np.ndarray, " rows"]],
) -> tuple[list[ShardPlan], list[ShardPlan]]:
    """Return these finished shards, and the shards to write for the clips that they do not hold.

    Shards of which the dataset uses no clip stay too, so that clips can be left out and put back in seconds, unless
    ``config.on_change`` is "redo".
    """
    held, missing = [], np.ones(manifest.table.num_rows, dtype=bool)
    for name, positions in match_clips(store, manifest, finished).items():
        shard = finished[name]
        positions = np.where(retries[name], -1, positions)
        is_used, plan = positions >= 0, _plan_finished(shard, positions, features)
        if config.on_change == "redo":
            # A shard that was made from other rows cannot be made again if a clip can no longer be decoded.
            stays = is_used.all() if plan.work == "extend" else is_used.any()
        else:
            stays = is_used.any() or shard.done.clips > 0
        if stays:
            held.append(plan)
            missing[positions[is_used]] = False
    return held, plan_shards(manifest, clips_per_shard=config.clips_per_shard, held=~missing, taken=finished)


def _plan_finished(shard: FinishedShard, positions: Int[np.ndarray, " rows"], features: FeatureSpec) -> ShardPlan:
    """Plan to keep a finished shard, or to add the modalities that it lacks."""
    is_complete = stored_modalities(shard.done, features) == features.modalities
    return ShardPlan(
        name=shard.name,
        split=shard.name.split("/")[0],
        positions=positions,
        work="keep" if is_complete else "extend",
        finished=shard,
    )


def _with_repair(store: Store, plan: ShardPlan, *, is_examined: bool) -> ShardPlan:
    """Add the repair of wrong colors to the plan of a finished shard that needs it.

    ``is_examined`` tells that an earlier job has looked at the shard, so that its ``done.json`` lists such clips.
    """
    if plan.finished is None:
        return plan
    done = plan.finished.done
    listed = listed_rows(done)
    if listed is None:
        rows = [] if is_examined else find_wrong_rows(store.url, plan.name, done)
    else:
        rows = listed if is_being_repaired(done) or len(plan.positions_of(listed)) else []
    if not rows:
        return plan
    return replace(plan, work="repair" if plan.work == "keep" else plan.work, wrong_color_rows=tuple(rows))


def remove_outdated(dataset_plan: DatasetPlan) -> None:
    """Remove the files that would make readers take outdated shards for finished ones."""
    info = dataset_plan.info
    named = {shard.name for shard in info.shards} if info is not None else set()
    if info is not None and any(plan.wrong_color_rows for plan in dataset_plan.shards):
        # The index has the checksums of the files to replace. Without it, readers take those of each done.json.
        dataset_plan.store.remove(DATASET_INDEX_FILE)
    if any(plan.name in named and plan.finished is None for plan in dataset_plan.shards):
        # Without dataset.json nobody reads a dataset while its shards change.
        dataset_plan.store.remove(DATASET_FILE)
    for plan in dataset_plan.shards:
        if plan.work == "repeat":
            dataset_plan.store.remove(f"{plan.name}/{DONE_FILE}")


def find_changes(store: Store, info: DatasetInfo, manifest: CheckedManifest) -> list[str]:
    """Return a line for every column of the annotations that changes, and for clips that are added or left out."""
    old, old_tasks = stored_annotations(store, info), info.tasks
    rows = pc.index_in(manifest.table["clip_id"].combine_chunks(), value_set=old["clip_id"].combine_chunks())
    before, now = old.take(rows.drop_null()), manifest.table.filter(rows.is_valid())
    own_before, own_now = own_columns(before, old_tasks), manifest.columns
    own_now = own_now.filter(rows.is_valid()) if own_now.num_columns else own_now
    pairs = {name: (before[name], now[name]) for name in ("split", "group", "uri")}
    pairs |= {name: (_as_text(before, name, 0), _as_text(now, name, 0)) for name in ("start_s", "end_s")}
    for name in dict.fromkeys(task.column for task in (*manifest.tasks, *old_tasks)):
        pairs[name] = (_class_names(before, old_tasks, name), _class_names(now, manifest.tasks, name))
    for name in dict.fromkeys((*own_now.column_names, *own_before.column_names)):
        pairs[name] = (_as_text(own_before, name, now.num_rows), _as_text(own_now, name, now.num_rows))
    lines = []
    has_annotations = before["group"].is_valid().to_numpy()
    for name, columns in pairs.items():
        first, second = (pc.fill_null(column, "") for column in columns)
        differs = np.flatnonzero(pc.not_equal(first, second).to_numpy(zero_copy_only=False) & has_annotations)
        if len(differs):
            clip = now["clip_id"][int(differs[0])].as_py()
            values = " -> ".join(column[int(differs[0])].as_py() or "nothing" for column in (first, second))
            lines.append(f"{name} changed: {len(differs)}, such as {clip} ({values})")
    added, left_out = manifest.table.num_rows - now.num_rows, old.num_rows - len(pc.unique(rows.drop_null()))
    lines += [f"clips added: {added}"] if added else []
    return lines + ([f"clips left out: {left_out}"] if left_out else [])


def _class_names(table: pa.Table, tasks: tuple[Task, ...], column: str) -> Any:
    """Return the class names in a label column as text; null for a task that the table lacks."""
    task = next((task for task in tasks if task.column == column), None)
    if task is None:
        return pa.nulls(table.num_rows, pa.string())
    names = class_names(table[column].combine_chunks(), task)
    return names if task.kind == "single" else pc.binary_join(names, "|")


def _as_text(table: pa.Table, name: str, rows: int) -> Any:
    """Return a column as text; ``rows`` nulls if the table lacks the column."""
    if name not in table.column_names:
        return pa.nulls(rows, pa.string())
    if pa.types.is_nested(table[name].type):
        return pa.array([None if value is None else str(value) for value in table[name].to_pylist()], pa.string())
    return table[name].cast(pa.string())
