"""Decides which finished shards are replaced by a copy, and with which rows (`gblend.pipelines.shards.copy_shard`)."""

from collections.abc import Collection, Sequence
from dataclasses import asdict, replace
from itertools import count

import numpy as np

from gblend.pipelines.manifest import CheckedManifest
from gblend.pipelines.settings import PreprocessConfig
from gblend.pipelines.shards.changed_media import ComparedMedia, OutdatedRows, files_of
from gblend.pipelines.shards.finished_shards import (
    FinishedShard,
    find_differences,
    is_stored,
    rows_hash,
    stored_modalities,
)
from gblend.pipelines.shards.plan import ShardCopy, ShardPlan, shard_index
from gblend.schemas.features import FeatureSpec, fingerprint_of
from gblend.schemas.layout import CLIPS_FILE, feature_file, shard_name
from gblend.schemas.shard_specs import added_modalities, is_computed, modalities_read
from gblend.schemas.tables import SPLITS


def plan_copies(
    plans: Sequence[ShardPlan],
    manifest: CheckedManifest,
    config: PreprocessConfig,
    media: ComparedMedia,
    *,
    taken: Collection[str],
) -> list[ShardPlan]:
    """Return the plans, with a copy in place of each shard that must lose rows or get some anew.

    ``config`` has the features of the dataset after the job. The copies get numbers above those of all planned shards,
    and of the ``taken`` ones.
    """
    names = [*taken, *(plan.name for plan in plans)]
    last = {split: max((shard_index(n) for n in names if n.startswith(f"{split}/")), default=-1) for split in SPLITS}
    numbers = {split: count(last[split] + 1) for split in SPLITS}
    planned = []
    for plan in plans:
        copied = None if plan.finished is None else _plan_copy(plan, plan.finished, manifest, config, media)
        planned.append(
            plan if copied is None else replace(copied, name=shard_name(plan.split, next(numbers[plan.split])))
        )
    return planned


def _plan_copy(
    plan: ShardPlan, shard: FinishedShard, manifest: CheckedManifest, config: PreprocessConfig, media: ComparedMedia
) -> ShardPlan | None:
    is_used = plan.positions >= 0
    changed = media.outdated.get(shard.name, OutdatedRows(files={}))
    is_outdated = np.zeros(len(is_used), dtype=bool)
    is_outdated[list(changed.files)] = config.on_change == "redo"
    if is_outdated.any() and not config.features.modalities:  # A tensor of another shape may have the right one now.
        is_outdated |= is_used & ~is_stored(shard.ledger)
    decodes_all = config.on_change == "redo" and _needs_decoding(
        shard, config.features, is_outdated=bool(is_outdated.any())
    )
    if not (decodes_all or is_outdated.any() or (config.erase_removed and not is_used.all())):
        return None
    if decodes_all:  # Other settings make the modalities anew that the job has not asked for, too.
        made = {CLIPS_FILE, *map(feature_file, config.features.modalities)}
        plan = replace(plan, restores=tuple(sorted({*plan.restores, *(shard.lost & made)})))
    decodes_all = decodes_all or bool(plan.restores)
    # Removed clips stay unless they are to be erased, or would have to be decoded again.
    stays_unused = ~is_used & is_stored(shard.ledger) & ~is_outdated & (not (decodes_all or config.erase_removed))
    stays_unused[list(changed.others)] = False
    rows = np.flatnonzero(is_used | stays_unused)
    decoded = np.flatnonzero(is_used & (is_outdated | decodes_all))
    copy = ShardCopy(
        source=shard.name,
        rows=rows.tolist(),
        unused=np.flatnonzero(stays_unused).tolist(),
        decoded=decoded.tolist(),
        outdated=np.flatnonzero(is_used & is_outdated).tolist(),
        key="",
        lost=plan.restores,
    )
    digests = [str(media.digests.get(uri)) for uri in files_of(manifest.table.take(plan.positions[decoded]))]
    decisive = [
        asdict(copy),
        shard.done.checksums,
        rows_hash(manifest.table.take(plan.positions[is_used])),
        digests,
        [config.features.fingerprint(name) for name in config.features.modalities if name in shard.done.specs],
    ]
    return replace(
        plan,
        positions=plan.positions[rows],
        finished=replace(shard, ledger=shard.ledger.take(rows)),
        copy=replace(copy, key=fingerprint_of(decisive)),
    )


def _needs_decoding(shard: FinishedShard, features: FeatureSpec, *, is_outdated: bool) -> bool:
    """Whether other settings need all clips anew. Otherwise it is enough to replace the files of some modalities."""
    done = shard.done
    if not find_differences(done, features):
        return False
    specs = [done.specs[name] for name in added_modalities(done)]
    read = {name for spec in specs if is_computed(spec) for name in modalities_read(spec)}
    is_sampled_alike = features.samples_like(done.sampling, done.specs)
    return is_outdated or not is_sampled_alike or not read <= {*stored_modalities(done, features)}
