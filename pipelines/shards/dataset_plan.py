"""Compares a job with the dataset in its output directory, and plans the shards to keep, to complete or to write.

A finished shard stays if it was made with the same settings. It may hold clips that the manifest no longer has, and
other annotations than the manifest: the dataset has its annotations beside the shards. While ``dataset.json`` exists, a
job only adds modalities to the shards that it names. New clips, and failed clips that may succeed now, go to additional
shards, and a shard with changed or erased clips is replaced by a copy (`gblend.pipelines.shards.plan_copies`). So the
dataset stays readable until ``dataset.json`` is replaced. The only files that are replaced before that are missing or
damaged ones (`gblend.pipelines.shards.plan_restoring`), and ``rgb.arrow`` of a shard with wrong colors
(`gblend.pipelines.shards.color_repair`).

Shards with other settings are made again in their place, so that a dataset does not need its space twice, unless they
have added modalities to keep. ``dataset.json`` is removed before that.

The driver looks at all shards before a job begins, and the task that writes a shard looks at it again, because a task
of a stopped job may have finished it in the meantime.
"""

from collections.abc import Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from functools import partial

import numpy as np
import pyarrow as pa
from jaxtyping import Bool, Int

from gblend.errors import InputError
from gblend.pipelines.manifest import CheckedManifest
from gblend.pipelines.settings import PreprocessConfig
from gblend.pipelines.shards.changed_media import ComparedMedia, compare_media
from gblend.pipelines.shards.cold_storage import require_restored
from gblend.pipelines.shards.color_repair import is_being_repaired
from gblend.pipelines.shards.finished_shards import (
    THREADS,
    FinishedShard,
    add_stored_modalities,
    adopt_format,
    adopt_frame_size,
    choose_rows,
    clips_to_retry,
    find_differences,
    is_made_of,
    is_stored,
    is_whole,
    match_clips,
    stored_modalities,
)
from gblend.pipelines.shards.found_shards import FoundShards, find_shards
from gblend.pipelines.shards.lost_documents import annotations_of, files_to_write, read_shards, with_lost_documents
from gblend.pipelines.shards.plan import ShardPlan, place_of, plan_shards, shard_index
from gblend.pipelines.shards.plan_copies import plan_copies
from gblend.pipelines.shards.plan_restoring import (
    Sources,
    clips_of_lost_shards,
    require_copyable,
    require_replacements,
    require_sources_of_lost,
    with_restoring,
)
from gblend.schemas.features import FeatureSpec
from gblend.schemas.indexes import DATASET_INDEX_FILE
from gblend.schemas.layout import CLIPS_FILE, DATASET_FILE, DONE_FILE, DatasetInfo, ShardDone
from gblend.schemas.shard_specs import added_modalities
from gblend.schemas.tables import AUDIO_URI, FRAME_RATE, SPLITS
from gblend.storage.dataset_files import find_dataset_info
from gblend.storage.files import Store
from gblend.storage.wrong_colors import RGB_FILE, find_wrong_rows, has_h264, listed_rows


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
    found: FoundShards
    """The shard directories before the job."""
    documents: Mapping[str, bytes] = field(default_factory=dict)
    """Lost files that were made again without a source, by name. The job writes them first."""
    media: ComparedMedia = field(default_factory=ComparedMedia)
    outdated_files: tuple[str, ...] = ()
    """Files that have changed since their clips were made. The job makes these clips again if ``config.on_change`` is
    "redo"."""
    removed_clips: int = 0
    """Number of stored clips that the manifest does not use, before the job."""

    @property
    def todo(self) -> list[ShardPlan]:
        """The shards to write or to complete."""
        return [plan for plan in self.shards if not plan.stays]

    @property
    def only_copies(self) -> bool:
        """Whether the job reads no media file."""
        return all(plan.work == "keep" and not plan.decodes_all_modalities for plan in self.shards)

    @property
    def copied_bytes(self) -> int:
        """About how many bytes the copies of shards have."""
        sources = [plan.finished for plan in self.shards if plan.copy is not None and plan.finished is not None]
        return sum(
            sum(shard.done.sizes.values()) * int(is_stored(shard.ledger).sum()) // max(1, shard.done.clips)
            for shard in sources
        )


def plan_dataset(manifest: CheckedManifest, config: PreprocessConfig, *, has_media: bool = True) -> DatasetPlan:
    """Plan the shards of a dataset around the existing shards in the output directory, without changing any file.

    Without ``has_media``, the root of the media files is gone. Nothing is compared with it, or tried again.
    """
    store = Store(config.out)
    info = find_dataset_info(store.url)
    named = {shard.name for shard in info.shards} if info is not None else set[str]()
    found = find_shards(store, info)
    documents = _in_order_of_use(with_lost_documents(store, info, found), found.published)
    features = adopt_format(config.features, documents.values())
    if config.on_change == "redo" and not features.rules.is_kept_by_redo:
        features = config.features
    for done in documents.values():
        features = add_stored_modalities(features, done)
    features = adopt_frame_size(features, documents.values())
    conflicts = {name: lines for name, done in documents.items() if (lines := find_differences(done, features))}
    if conflicts and config.on_change == "refuse":
        hint = "repeat the settings it was made with, write to another directory, or replace it with --on-change redo"
        raise _made_otherwise(config, "with other settings", conflicts, hint)
    stored = read_shards(store, info, documents)
    media = compare_media(store, manifest, config, stored) if has_media else ComparedMedia()
    finished = {name: shard for name, shard in stored.items() if name not in conflicts or added_modalities(shard.done)}

    to_read_again = media.replaced | media.corrected
    is_unchanged = partial(media.has_same_contents, root=config.media)

    def to_retry(shard: FinishedShard) -> Bool[np.ndarray, " rows"]:
        if not has_media or shard.name in conflicts:
            return np.zeros(shard.ledger.num_rows, dtype=bool)
        return clips_to_retry(store, shard, config, replaced=to_read_again, is_unchanged=is_unchanged)

    with ThreadPoolExecutor(THREADS) as pool:  # Some of their files are read for that.
        retries = dict(zip(finished, pool.map(to_retry, finished.values()), strict=True))
    matched = match_clips(store, manifest, stored, partial(annotations_of, store, info))
    sources, former_names = Sources(manifest, config, media, has_media=has_media), found.former_names

    def plan_around(names: Collection[str]) -> tuple[list[ShardPlan], list[ShardPlan]]:
        shards = {name: shard for name, shard in finished.items() if name in names}
        positions = choose_rows(shards, matched, retries)
        return _plan_around(manifest, config, features, shards, positions, former_names=former_names)

    def is_resumed(plan: ShardPlan) -> bool:
        """Whether a stopped job has finished this shard, and nothing is lost if it is made again for failed clips."""
        shard = finished[plan.name]
        if not is_made_of(shard, manifest, plan.positions):
            return False
        if not np.array_equal(matched[plan.name], plan.positions):  # A ledger that was made again may lack clips.
            return False
        if not retries[plan.name].any():
            return True
        return not (added_modalities(shard.done) or sources.gone(plan.positions[is_stored(shard.ledger)]))

    held, plans = plan_around(named)
    current = finished.keys() - conflicts.keys() - media.outdated.keys()
    resumed = {p.name for p in plans if p.name in current and is_resumed(p)}
    if {name for name, shard in finished.items() if shard.done.clips} - named - resumed:
        # The manifest has changed since a job was stopped. Its shards are as good as those of a finished dataset.
        held, plans = plan_around(finished)
        resumed = set[str]()
    outdated_files = _outdated_files(config, media, held, matched)
    if config.on_change == "refuse":
        _require_some_clip(manifest, config, held)
    removed_clips = sum(int((is_stored(finished[p.name].ledger) & (p.positions < 0)).sum()) for p in held)
    # Shards without a clip in use stay, so that clips can be left out and put back in seconds.
    keeps_unused = config.on_change == "refuse" and not config.erase_removed
    shards = [p for p in held if (p.positions >= 0).any() or (keeps_unused and finished[p.name].done.clips)]
    for plan in plans:
        if plan.name in resumed:
            as_it_is = _plan_finished(finished[plan.name], plan.positions, features)
            # A shard that lacks modalities is completed even if a failed clip may succeed now: making it again would
            # replace what is stored.
            repeats = as_it_is.work == "keep" and retries[plan.name].any()
            shards.append(replace(plan, work="repeat") if repeats else as_it_is)
        else:
            is_outdated = plan.name in media.outdated or plan.name in found.unpublished
            shards.append(replace(plan, work="repeat") if is_outdated else plan)
    shards = [with_restoring(plan, config) for plan in shards]
    if has_h264(features):
        examined = set[str]() if info is None or info.wrong_color_clips is None else named
        with ThreadPoolExecutor(THREADS) as pool:
            shards = list(
                pool.map(lambda plan: _with_repair(store, plan, features, is_examined=plan.name in examined), shards)
            )
    shards = plan_copies(shards, manifest, replace(config, features=features), media, taken={*documents, *former_names})
    require_copyable(shards, config)
    if not keeps_unused:
        require_replacements(store, shards, found)
    if info is not None and info.partial_columns and any(plan.copy is not None for plan in shards):
        raise InputError(
            f"`gblend column --name {info.partial_columns[0]}` was stopped on {config.out}; repeat that command first"
        )
    to_decode = np.concatenate(
        [np.zeros(0, np.int64), *(plan.positions_to_decode for plan in shards if plan.work != "repair")]
    )
    lost_shards = clips_of_lost_shards(store, manifest, info, found, finished=stored, to_decode=to_decode)
    require_sources_of_lost(shards, manifest, config, sources, lost_shards=lost_shards)
    if config.on_change == "redo" and (features.modalities or conflicts):
        _require_files(config, sources, to_decode, stored=stored, matched=matched)
    if media.cold:
        uris, allowed = manifest.table["uri"].take(to_decode).to_pylist(), config.max_error_rate * len(manifest.table)
        require_restored(config.media, uris, cold=media.cold, allowed=allowed)
    planned = {plan.name for plan in shards}
    return DatasetPlan(
        config=config,
        manifest=manifest,
        store=store,
        features=features,
        info=info,
        shards=sorted(shards, key=lambda plan: (SPLITS.index(plan.split), *_sort_key(plan))),
        unused=[name for name in found.present if name not in planned and not (keeps_unused and name in found.former)],
        found=found,
        documents=files_to_write(found, {p.finished.name: stored[p.finished.name] for p in shards if p.finished}),
        media=media,
        outdated_files=outdated_files,
        removed_clips=removed_clips,
    )


def finished_documents(out: str) -> list[ShardDone]:
    """Return ``done.json`` of the finished shards in a directory, also if their job was killed."""
    return [*find_shards(Store(out), find_dataset_info(out)).finished.values()]


def _in_order_of_use(documents: Mapping[str, ShardDone], published: Collection[str]) -> dict[str, ShardDone]:
    """Sort shards for `choose_rows`. The published ones come first, so that they keep their clips."""

    def key(name: str) -> tuple[bool, int, int, str]:
        return name not in published, SPLITS.index(name.partition("/")[0]), place_of(name, documents[name]), name

    return {name: documents[name] for name in sorted(documents, key=key)}


def _sort_key(plan: ShardPlan) -> tuple[int, int]:
    source = plan.finished
    place = shard_index(plan.name) if source is None else place_of(source.name, source.done)
    return place, shard_index(plan.name)


def _made_otherwise(
    config: PreprocessConfig, how: str, differences: Mapping[str, list[str]], hint: str
) -> ChangedDatasetError:
    name, lines = next(iter(differences.items()))
    more = f" (and {len(differences) - 1} more shards)" if len(differences) > 1 else ""
    return ChangedDatasetError(f"{config.out} was made {how}: shard {name}{more}: {'; '.join(lines)}", hint)


def _outdated_files(
    config: PreprocessConfig, media: ComparedMedia, held: Sequence[ShardPlan], matched: Mapping[str, np.ndarray]
) -> tuple[str, ...]:
    """Return `DatasetPlan.outdated_files`. Other contents are an error, unless the job is to make their clips again."""
    files, differences = set[str](), dict[str, list[str]]()
    positions = {plan.name: plan.positions for plan in held}
    for name, outdated in media.outdated.items():
        is_erased = config.erase_removed and name in positions
        own = [uris for row, uris in outdated.files.items() if not is_erased or positions[name][row] >= 0]
        files.update(uri for uris in own for uri in uris)
        if own and outdated.difference:
            differences[name] = [outdated.difference]
    if config.on_change == "refuse" and differences:
        hint = "write to another directory, or make such shards again with --on-change redo"
        raise _made_otherwise(config, "from other features", differences, hint)
    stale = files & media.replaced
    for shard in (plan.finished for plan in held if stale and plan.finished is not None):
        # A file with failed clips in the manifest has probably been completed, which `clips_to_retry` follows.
        is_failed = ~is_whole(shard.ledger) & (matched[shard.name] >= 0)
        stale -= {*shard.ledger["uri"].filter(pa.array(is_failed)).to_pylist()}
    if config.on_change == "refuse" and stale:
        raise ChangedDatasetError(
            f"{config.out} was made from other files with the same names: {len(stale)}, such as {min(stale)}",
            "write to another directory, or make their shards again with --on-change redo",
        )
    return tuple(sorted(files))


def _require_some_clip(manifest: CheckedManifest, config: PreprocessConfig, held: Sequence[ShardPlan]) -> None:
    """Refuse a manifest that has none of the clips of a dataset, because ``out`` is then a mistake."""
    shards = [plan.finished for plan in held if plan.finished is not None]
    has_clips = any(shard.done.clips and not shard.has_lost_tables for shard in shards)
    if has_clips and not any((plan.positions >= 0).any() for plan in held):
        audio = " with their audio files" if AUDIO_URI in manifest.table.column_names else ""
        rates = " at their frame rates" if FRAME_RATE in manifest.table.column_names else ""
        raise ChangedDatasetError(
            f"{config.out} has none of the clips of {config.manifest}{audio}{rates}",
            "write to another directory, or replace it with --on-change redo",
        )


def _require_files(
    config: PreprocessConfig,
    sources: Sources,
    to_decode: Int[np.ndarray, " clips"],
    *,
    stored: Mapping[str, FinishedShard],
    matched: Mapping[str, np.ndarray],
) -> None:
    """Refuse to decode a stored clip again whose file is gone."""
    if not len(to_decode) or not stored:
        return
    lost = np.intersect1d(
        to_decode, np.concatenate([matched[name][is_stored(shard.ledger)] for name, shard in stored.items()])
    )
    if gone := sources.gone(lost):
        raise ChangedDatasetError(
            f"{config.out} has clips that must be decoded again, and {len(gone)} of their files cannot be read, such "
            f"as {gone[0]}",
            "put these back, or take their clips out of the manifest",
        )


def _plan_around(
    manifest: CheckedManifest,
    config: PreprocessConfig,
    features: FeatureSpec,
    finished: Mapping[str, FinishedShard],
    positions: Mapping[str, Int[np.ndarray, " _"]],
    *,
    former_names: Collection[str],
) -> tuple[list[ShardPlan], list[ShardPlan]]:
    """Return these finished shards, and the shards to write for the clips that they do not hold."""
    held, is_held = [], np.zeros(manifest.table.num_rows, dtype=bool)
    for name, shard in finished.items():
        held.append(_plan_finished(shard, positions[name], features))
        is_held[positions[name][positions[name] >= 0]] = True
    taken = {*finished, *former_names}
    return held, plan_shards(manifest, clips_per_shard=config.clips_per_shard, held=is_held, taken=taken)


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


def _with_repair(store: Store, plan: ShardPlan, features: FeatureSpec, *, is_examined: bool) -> ShardPlan:
    """Add the repair of wrong colors to the plan of a finished shard that needs it.

    ``is_examined`` tells that an earlier job has looked at the shard, so that its ``done.json`` lists such clips.
    """
    if plan.finished is None or find_differences(plan.finished.done, features):
        return plan
    if plan.finished.lost & {RGB_FILE, CLIPS_FILE}:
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
    if any(
        plan.name in named and (plan.finished is None or find_differences(plan.finished.done, dataset_plan.features))
        for plan in dataset_plan.todo
    ):
        # Without dataset.json nobody reads a dataset while its shards change.
        dataset_plan.store.remove(DATASET_FILE)
    for plan in dataset_plan.shards:
        if plan.work == "repeat":
            dataset_plan.store.remove(f"{plan.name}/{DONE_FILE}")
