"""Decides what a job does about missing and damaged files, and refuses one that would destroy what it cannot make.

    a modality that the job asks for, features, ``clips.arrow``    are made again from the sources of the clips in use
    another modality, a column, an embedding or a transcript       stay as they are, and their shard cannot be copied

`gblend.pipelines.shards.restore_files` makes the files, and `gblend.pipelines.shards.lost_documents` those that need no
source.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace

import numpy as np
import pyarrow as pa
from jaxtyping import Int

from gblend.errors import InputError, shorten
from gblend.pipelines.manifest import CheckedManifest
from gblend.pipelines.settings import PreprocessConfig
from gblend.pipelines.shards.changed_media import ComparedMedia, files_of
from gblend.pipelines.shards.finished_shards import FinishedShard, is_stored
from gblend.pipelines.shards.found_shards import FoundShards, first_name
from gblend.pipelines.shards.plan import ShardPlan
from gblend.pipelines.shards.tensors import unreadable_features
from gblend.process.threads import map_in_threads
from gblend.schemas.features import STORED_MODALITIES
from gblend.schemas.layout import (
    CLIPS_FILE,
    DONE_FILE,
    SHARD_LEDGER_FILE,
    DatasetInfo,
    ShardDone,
    feature_file,
    feature_name,
)
from gblend.schemas.shard_specs import added_modalities
from gblend.schemas.tables import ledger_of, pc
from gblend.storage.dataset_files import lost_files, read_annotations_table, read_ledger, remedy_for
from gblend.storage.files import Store

Positions = Int[np.ndarray, " _"]

LostFiles = Mapping[str, tuple[ShardDone | None, Collection[str]]]
"""By shard, its ``done.json`` and its missing or damaged files."""


class LostFilesError(InputError):
    """Files of a dataset are missing or damaged, and the job can neither make them nor do without them."""


def with_restoring(plan: ShardPlan, config: PreprocessConfig) -> ShardPlan:
    """Add the lost files that a job makes again to the plan of a shard. ``config`` has the modalities asked for."""
    if plan.finished is None or not plan.finished.lost:
        return plan
    done, asked = plan.finished.done, config.features.modalities
    names = asked or [name for name in done.present if name not in added_modalities(done)]
    files = tuple(file for file in (CLIPS_FILE, *map(feature_file, names)) if file in plan.finished.lost)
    return replace(plan, work="extend", restores=files) if files else plan


def files_left_lost(plans: Iterable[ShardPlan]) -> LostFiles:
    """Return the lost files that a job does not make again."""
    left = {}
    for plan in plans:
        if plan.finished is not None and (files := plan.finished.lost - {*plan.restores}):
            left[plan.finished.name] = plan.finished.done, files
    return left


def lost_file_notes(data: str, lost: LostFiles) -> list[str]:
    """Count the lost files of each modality, and tell how to get them back."""
    by_file = defaultdict[str, list[str]](list)
    for shard, (_, files) in lost.items():
        for file in files:
            by_file[file].append(shard)
    notes = []
    for file, shards in sorted(by_file.items()):
        subject, them = ("1 file", "it") if len(shards) == 1 else (f"{len(shards)} files", "them")
        of_modality = f" of {feature_name(file)}" if file not in (CLIPS_FILE, SHARD_LEDGER_FILE, DONE_FILE) else ""
        notes.append(
            f"{subject}{of_modality} {'is' if len(shards) == 1 else 'are'} missing or damaged "
            f"({shorten([f'{shard}/{file}' for shard in shards])}); copy {them} from another copy of the dataset, or "
            f"move what is damaged away and {remedy_for(data, file, lost[shards[0]][0])}"
        )
    return notes


def require_copyable(plans: Sequence[ShardPlan], config: PreprocessConfig) -> None:
    """Refuse to copy a shard that lacks a file. The copy would be without it for good."""
    blocked = files_left_lost(plan for plan in plans if plan.copy is not None)
    if blocked:
        raise LostFilesError(
            f"{config.out} was not changed, because shards must be copied to erase or replace clips, and "
            f"{'; '.join(lost_file_notes(config.out, blocked))}"
        )


def require_replacements(store: Store, plans: Sequence[ShardPlan], found: FoundShards) -> None:
    """Refuse to delete a former shard that has a file which its replacement lacks, as after a sync that broke off."""
    held = defaultdict[str, set[str]](set)
    for name in found.former:
        if (done := found.present[name]) is not None:
            held[first_name(name, done)] |= done.sizes.keys() - lost_files(store, name, done)
    blocked = {
        name: (done, files)
        for name, (done, lost) in files_left_lost(plans).items()
        if (files := held[first_name(name, done)].intersection(lost))
    }
    if blocked:
        raise LostFilesError(
            f"{store.url} was not changed, because its former shards may hold the only intact bytes of some clips: "
            f"{'; '.join(lost_file_notes(store.url, blocked))}"
        )


def require_sources_of_lost(
    plans: Sequence[ShardPlan],
    manifest: CheckedManifest,
    config: PreprocessConfig,
    sources: "Sources",
    *,
    lost_shards: Mapping[str, Positions],
) -> None:
    """Refuse to make lost files again without their sources. ``lost_shards`` comes from `clips_of_lost_shards`."""
    needs: dict[str, Positions] = dict(lost_shards)
    for plan in plans:
        if plan.finished is not None and plan.restores:
            positions = plan.positions[is_stored(plan.finished.ledger) & (plan.positions >= 0)]
            if CLIPS_FILE in plan.restores:  # Without it, a clip that the shard holds may be taken for a new one.
                positions = positions_of(manifest, plan.finished.ledger.filter(is_stored(plan.finished.ledger)))
            needs |= {f"{plan.finished.name}/{file}": positions for file in plan.restores}
    if not needs or not (gone := sources.gone(np.unique(np.concatenate([*needs.values()])))):
        return
    names = [name for name, positions in needs.items() if {*files_of(manifest.table.take(positions))} & {*gone}]
    modalities = {feature_name(name.rpartition("/")[2]) for name in names}
    can_be_left_out = modalities < {*config.features.modalities}
    without = " and ".join(name for name in STORED_MODALITIES if name in modalities)
    raise LostFilesError(
        f"{config.out} was not changed: {shorten(names)} {'is' if len(names) == 1 else 'are'} missing or damaged, and "
        f"{len(gone)} of the files that it takes to make that again cannot be read in {config.videos} "
        f"({shorten(gone)}); put these back, or take their clips out of the manifest, or copy what is missing from "
        f"another copy of the dataset{f', or leave {without} out of --modalities' if can_be_left_out else ''}"
    )


def clips_of_lost_shards(
    store: Store,
    manifest: CheckedManifest,
    info: DatasetInfo | None,
    found: FoundShards,
    *,
    finished: Mapping[str, FinishedShard],
    to_decode: Positions,
) -> dict[str, Positions]:
    """Return the clips to decode that the dataset had in shards which cannot be used any more, by shard."""
    # Clips that a shard does not know would pass for removed ones, and be erased.
    usable = {name for name, shard in finished.items() if not shard.has_lost_tables}
    lost = [name for name in sorted(found.published - usable) if info is not None or name in found.present]
    if not lost:
        return {}
    if info is not None and info.annotations:
        ledger = ledger_of(read_annotations_table(store.url, info.annotations))
    elif (ledger := read_ledger(store.url)) is None:
        return {}
    of_shards = {name: positions_of(manifest, ledger.filter(pc.equal(ledger["shard"], name))) for name in lost}
    return {name: np.intersect1d(positions, to_decode) for name, positions in of_shards.items()}


def positions_of(manifest: CheckedManifest, ledger: pa.Table) -> Positions:
    """Return the manifest rows that have the ids in a ledger."""
    return np.flatnonzero(pc.is_in(manifest.table["clip_id"], value_set=ledger["clip_id"].combine_chunks()).to_numpy())


class Sources:
    """The media files or the features of a manifest."""

    def __init__(
        self, manifest: CheckedManifest, config: PreprocessConfig, media: ComparedMedia, *, has_media: bool
    ) -> None:
        self._manifest, self._config, self._digests, self._has_media = manifest, config, media.digests, has_media

    def gone(self, positions: Positions) -> list[str]:
        """Return the files of some clips that cannot be read. A copy that has just begun leaves an empty file."""
        uris, media = files_of(self._manifest.table.take(positions)), self._config.media
        if not (self._has_media and uris):
            return uris
        if not self._config.features.modalities:
            return unreadable_features(uris, self._config)
        root = Store(media.url)

        def is_there(uri: str) -> bool:
            if root.is_web:  # It has no digests. Nor need it state a size, or list a folder of frames.
                return uri.endswith("/") or media.entry(uri).exists()
            if (digest := self._digests.get(uri)) is None:
                return False
            return uri.endswith("/") or bool(root.size(uri) if digest.size is None else digest.size)

        are_there = map_in_threads(is_there, uris, title="search for missing files", threads=root.listing_threads)
        return [uri for uri, there in zip(uris, are_there, strict=True) if not there]
