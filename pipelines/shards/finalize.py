"""Ends a preprocessing job: writes the ledger and, if the dataset is usable, its annotations and ``dataset.json``."""

import hashlib
import logging
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from gblend.errors import InputError, JobError
from gblend.pipelines.decoding.clip_types import ClipFailure
from gblend.pipelines.manifest import CheckedManifest
from gblend.pipelines.settings import PreprocessSummary
from gblend.pipelines.shards.clip_lengths import length_warning
from gblend.pipelines.shards.dataset_index import index_of_shards
from gblend.pipelines.shards.dataset_plan import DatasetPlan
from gblend.pipelines.shards.erase import erase_leftovers
from gblend.pipelines.shards.finished_shards import FinishedShard, is_made_of
from gblend.pipelines.shards.found_shards import former_note
from gblend.pipelines.shards.plan import ShardPlan
from gblend.pipelines.shards.plan_restoring import files_left_lost, lost_file_notes
from gblend.pipelines.shards.shard_writer import COPY_NOTE, delete_shard, make_ledger
from gblend.pipelines.shards.tensors import (
    add_missing_files,
    columns_of,
    kept_columns,
    unchanged_columns,
)
from gblend.schemas.indexes import DATASET_INDEX_FILE
from gblend.schemas.layout import (
    ANNOTATIONS,
    ANNOTATIONS_FORMAT,
    CLIPS_FILE,
    DATASET_FILE,
    LEDGER_FILE,
    SHARD_LEDGER_FILE,
    DatasetInfo,
    ShardDone,
    ShardEntry,
    feature_file,
)
from gblend.schemas.tables import (
    LEDGER_FIELDS,
    LEDGER_PREFIX,
    NOTES,
    SPLITS,
    annotations_schema,
    has_modality,
    ledger_of,
    manifest_schema,
    pc,
)
from gblend.schemas.tensor import MOST_STEPS, TensorSpec
from gblend.storage.dataset_files import (
    UNKNOWN_SIZE,
    DamagedFileError,
    read_annotations_table,
    read_shard_table,
    rows_with_tensor,
)
from gblend.storage.rows_in_use import UsedRows, rows_in_use, rows_of_ledger
from gblend.storage.tensor_specs import (
    is_shortened,
    specs_of,
    summarize_all,
    summarize_intact,
    tensor_names,
)
from gblend.storage.upgrades import notes_by_row, with_notes
from gblend.storage.wrong_colors import has_h264, listed_rows

logger = logging.getLogger(__name__)


class TooManyFailuresError(JobError, RuntimeError):
    """More clips have failed than ``max_error_rate`` allows. The ledger is written, but ``dataset.json`` is not."""


@dataclass(slots=True)
class Tally:
    """The finished shards so far, and how many of their clips are stored or failed."""

    finished: dict[str, FinishedShard] = field(default_factory=dict)
    """Finished shards by name. Their ledgers have only the clips that the dataset uses."""
    status: Counter[str] = field(default_factory=Counter)
    reasons: Counter[str] = field(default_factory=Counter)

    @classmethod
    def of_kept(cls, dataset_plan: DatasetPlan) -> "Tally":
        """Return the tally of the shards that stay as they are."""
        tally = cls()
        for plan in dataset_plan.shards:
            if plan.finished is not None and plan.stays:
                tally.add(plan, plan.finished)
        return tally

    def add(self, plan: ShardPlan, shard: FinishedShard) -> None:
        """Add a finished shard. Rows of its ledger that the dataset does not use do not count."""
        ledger = shard.ledger.filter(pa.array(plan.positions >= 0))
        self.finished[shard.name] = replace(shard, ledger=ledger)
        self.status.update(ledger["status"].to_pylist())
        self.reasons.update(reason for reason in ledger["reason"].to_pylist() if reason is not None)

    def has_too_many_failures(self, dataset_plan: DatasetPlan) -> bool:
        """Whether more clips have failed than ``max_error_rate`` allows."""
        return self.status["failed"] > dataset_plan.config.max_error_rate * dataset_plan.manifest.table.num_rows


def first_failure(ledger: pa.Table) -> str:
    """Return a clause that names the first clip that failed, and why.

    >>> row = {"status": "failed", "uri": "a.mp4", "message": "it is empty"}
    >>> first_failure(pa.Table.from_pylist([{**row, "status": "ok", "message": None}, row]))
    'the first is a.mp4: it is empty'
    """
    row = ledger.filter(pc.equal(ledger["status"], "failed")).slice(0, 1).to_pylist()[0]
    return f"the first is {row['uri']}: {row['message']}"


def finalize_dataset(dataset_plan: DatasetPlan, tally: Tally, *, wall_s: float) -> PreprocessSummary:
    """Write the ledger and, if the dataset is usable, its annotations and ``dataset.json``.

    Shards are missing from the tally if the job has stopped early. More failures than ``--max-error-rate`` allows
    are a `TooManyFailuresError`, and a split without any stored clip is a `ValueError`.
    """
    config, manifest, store = dataset_plan.config, dataset_plan.manifest, dataset_plan.store
    plans, features = dataset_plan.shards, dataset_plan.features
    ledger = _join_ledgers(dataset_plan, tally)
    counts = _count_clips(dataset_plan, tally, ledger)
    done = {name: shard.done for name, shard in tally.finished.items()}
    used = rows_of_ledger(ledger)
    done = {plan.name: done[plan.name] for plan in plans}  # Moments are joined in this order.
    of_files, long_steps, are_in_use = _describe_tensors(dataset_plan, done, used)
    for name, steps in long_steps.items():
        shortened = (
            f"averaged to {MOST_STEPS}; to keep all steps, cut the clips shorter, or join neighbouring steps into one "
            "with more channels"
            if of_files[name].averaged
            else f"sampled at {MOST_STEPS}, as when this dataset was made; to average all steps, use another --out"
        )
        logger.warning(f"note: {name} has up to {steps} steps, and models see every clip {shortened}")
    added, incomplete = unchanged_columns(done, dataset_plan.info)
    done = add_missing_files(store, done, {**of_files, **added})
    columns = {**of_files, **kept_columns(done)}
    annotations = b""
    if features.rules.always_stores_annotations or not _is_told_by_shards(dataset_plan, tally):
        annotations = _to_parquet(_join_annotations(manifest, ledger))
    index = _to_parquet(index_of_shards(store, features, {plan.name: done[plan.name] for plan in plans}))
    info = DatasetInfo(
        tasks=manifest.tasks,
        features=features,
        shards=tuple(ShardEntry(split=plan.split, name=plan.name, clips=done[plan.name].clips) for plan in plans),
        counts=counts,
        present=_count_present(dataset_plan, done, tuple(columns), ledger),
        versions=_library_versions(done.values()),
        columns=columns,
        columns_in_use=bool(of_files) and are_in_use,
        partial_columns=dataset_plan.info.partial_columns if dataset_plan.info else (),
        # Other contents have another name, so no table is replaced.
        annotations=f"{ANNOTATIONS}{hashlib.sha256(annotations).hexdigest()[:16]}.parquet" if annotations else "",
        index=hashlib.sha256(index).hexdigest(),
        drawn_splits=() if manifest.drawn.is_requested else manifest.drawn.splits,
        split_tables=manifest.drawn.tables,
        split_warnings=manifest.drawn.warnings,
        wrong_color_clips=_count_wrong_colors(done, used) if has_h264(features) else None,
        format_version=max(features.directory_format, ANNOTATIONS_FORMAT if annotations else 0),
    )
    _publish(dataset_plan, info, annotations=annotations, ledger=_to_parquet(ledger), index=index)
    if config.on_change == "redo" or config.erase_removed:
        _remove_former_annotations(dataset_plan, info)
    if config.erase_removed:
        erase_leftovers(dataset_plan, done)
    former_columns = (
        {name for name, spec in dataset_plan.info.columns.items() if spec.sha256} if dataset_plan.info else set()
    )
    if features.modalities and (warning := length_warning(store, manifest, ledger)):
        logger.warning(f"preprocess: warning: {warning}")
    notes = lost_file_notes(config.out, files_left_lost(plans))
    if former := [name for name in dataset_plan.found.former if name not in dataset_plan.unused and name not in done]:
        notes.append(former_note(former))
    for note in notes:
        logger.warning(f"note: {note}")
    with_documents = {name.rpartition("/")[0] for name in dataset_plan.documents}
    return PreprocessSummary(
        out=config.out,
        ok=tally.status["ok"],
        failed=tally.status["failed"],
        reasons=dict(tally.reasons),
        present={
            name: sum(split[name] for split in info.present.values())
            for name in (*features.modalities, *of_files)
            if all(name in split for split in info.present.values())
        },
        lost_columns=tuple(sorted(((columns_of(done) | former_columns) - set(columns)) | set(incomplete))),
        incomplete_columns=incomplete,
        shards=len(plans),
        kept_shards=sum(plan.stays and plan.name not in with_documents for plan in plans),
        wall_s=wall_s,
    )


def _join_ledgers(dataset_plan: DatasetPlan, tally: Tally) -> pa.Table:
    """Return the ledger of the dataset: a row for each clip of the manifest, in its order."""
    manifest, failed = dataset_plan.manifest, tally.status["failed"]
    message = f"the job stopped: {failed} of {manifest.table.num_rows} clips had failed"
    skipped = ClipFailure(stage="plan", reason="error-rate", message=message)
    used = [plan.positions[plan.positions >= 0] for plan in dataset_plan.shards]
    ledgers = [
        tally.finished[plan.name].ledger
        if plan.name in tally.finished
        else make_ledger(manifest.table.take(taken), [skipped] * len(taken), status="skipped")
        for plan, taken in zip(dataset_plan.shards, used, strict=True)
    ]
    positions = np.concatenate(used)
    ledger = pa.concat_tables(ledgers, promote_options="default").take(pa.array(np.argsort(positions)))
    return _note_copies(_with_column(ledger, "split", manifest.table["split"]), dataset_plan)


def _with_column(ledger: pa.Table, name: str, values: pa.ChunkedArray) -> pa.Table:
    return ledger.set_column(ledger.schema.get_field_index(name), name, values).cast(ledger.schema)


def _count_clips(dataset_plan: DatasetPlan, tally: Tally, ledger: pa.Table) -> dict[str, dict[str, int]]:
    """Count the clips of every split by status. If the dataset is not usable, write only the ledger and say why."""
    config, store = dataset_plan.config, dataset_plan.store
    rows, failed, ok = ledger.num_rows, tally.status["failed"], tally.status["ok"]
    reasons = ", ".join(f"{count} {reason}" for reason, count in tally.reasons.most_common()) or "none"
    if tally.has_too_many_failures(dataset_plan):
        store.write(LEDGER_FILE, _to_parquet(ledger))
        raise TooManyFailuresError(
            f"{failed} of {rows} clips failed ({reasons}), more than --max-error-rate {config.max_error_rate:g} "
            f"allows; {rows - failed - ok} were not tried; {first_failure(ledger)}; every clip's reason is in "
            f"{store.path(LEDGER_FILE)}"
        )
    counts = dict[str, dict[str, int]]()
    for split in SPLITS:
        status = ledger["status"].filter(pc.equal(ledger["split"], split)).to_pylist()
        if status:
            counts[split] = {name: status.count(name) for name in ("ok", "failed", "skipped")}
            if not counts[split]["ok"]:
                store.write(LEDGER_FILE, _to_parquet(ledger))
                raise InputError(
                    f"none of the {len(status)} clips of split {split!r} could be stored ({reasons}); "
                    f"{first_failure(ledger)}; every clip's reason is in {store.path(LEDGER_FILE)}"
                )
    return counts


def _describe_tensors(
    dataset_plan: DatasetPlan, done: Mapping[str, ShardDone], used: Mapping[str, UsedRows]
) -> tuple[dict[str, TensorSpec], dict[str, int], bool]:
    """Return the specs of embeddings and features, and the steps of those that are longer than models read.

    The last result tells whether all are described for the clips in use. One with a damaged file may not be.
    """
    old, data = dataset_plan.info, dataset_plan.store.url
    stored, names = {} if old is None else old.columns, tensor_names(done, old)
    kept = {}
    if old is not None and old.columns_in_use and not dataset_plan.todo and rows_in_use(data, old) == used:
        # Shards with removed clips would be read. The note on long sequences needs their steps, though.
        kept = {name: stored[name] for name in names if name in stored and not is_shortened(stored[name])}
    summaries, damaged = summarize_intact(data, done, used, [name for name in names if name not in kept])
    kept |= {name: stored[name] for name in damaged if name in stored}
    summaries |= {name: of for name in damaged if name not in stored and (of := summarize_all(done, name)).steps}
    specs = dict(sorted((kept | specs_of(summaries, stored)).items()))
    steps = {name: of.steps for name, of in summaries.items() if is_shortened(specs[name]) and of.steps > MOST_STEPS}
    return specs, steps, not damaged


def _join_annotations(manifest: CheckedManifest, ledger: pa.Table) -> pa.Table:
    """Return the table of annotations. Both arguments have one row per clip, in the same order."""
    of_manifest = manifest.table.select(manifest_schema(manifest.tasks).names)
    columns = [*of_manifest.columns, *(ledger[field.name] for field in LEDGER_FIELDS)]
    table = pa.table(columns, schema=annotations_schema(manifest.tasks))
    if NOTES in ledger.column_names:
        table = table.append_column(LEDGER_PREFIX + NOTES, ledger[NOTES])
    for name in manifest.columns.column_names:
        table = table.append_column(manifest.columns.schema.field(name), manifest.columns[name])
    return table


def _to_parquet(table: pa.Table) -> bytes:
    sink = pa.BufferOutputStream()
    pq.write_table(table, sink, compression="zstd")
    return sink.getvalue().to_pybytes()


def _note_copies(ledger: pa.Table, dataset_plan: DatasetPlan) -> pa.Table:
    """Add `COPY_NOTE` to the messages of stored clips."""
    media = dataset_plan.config.media
    stored = pc.unique(ledger["uri"].filter(pc.equal(ledger["status"], "ok")))
    copies = media.find_copies((media.entry(uri.as_py()) for uri in stored), checksums=dataset_plan.media.checksums)
    if not copies:
        return ledger
    is_copy = pc.is_in(ledger["uri"], value_set=pa.array(sorted({*copies, *copies.values()}), pa.string()))
    is_copy, notes = pc.and_(is_copy, pc.equal(ledger["status"], "ok")), notes_by_row(ledger)
    notes |= {row: (*notes.get(row, ()), COPY_NOTE) for row in np.flatnonzero(is_copy.to_numpy()).tolist()}
    noted = pc.binary_join_element_wise(ledger["message"], str(COPY_NOTE), "; ", null_handling="skip")
    return with_notes(_with_column(ledger, "message", pc.if_else(is_copy, noted, ledger["message"])), notes)


def _count_present(
    dataset_plan: DatasetPlan, done: dict[str, ShardDone], columns: tuple[str, ...], ledger: pa.Table
) -> dict[str, dict[str, int]]:
    """Count the clips that have each modality, by split.

    Where that takes a missing or damaged file, a split with the same clips keeps its count. Any other has none, and
    readers look into the files.
    """
    store, features = dataset_plan.store, dataset_plan.features
    splits = pc.index_in(dataset_plan.manifest.table["split"].combine_chunks(), value_set=pa.array(SPLITS)).to_numpy()
    names: tuple[str, ...] = (*features.modalities, *columns)
    present = {split: dict.fromkeys(names, 0) for split in SPLITS if (splits == SPLITS.index(split)).any()}
    unknown = defaultdict[str, set[str]](set)
    for plan in dataset_plan.shards:
        used, document = plan.positions >= 0, done[plan.name]
        is_described = all(document.sizes.get(feature_file(name)) != UNKNOWN_SIZE for name in columns)
        if is_described and used.all() and (splits[plan.positions] == SPLITS.index(plan.split)).all():
            for name in names:
                present[plan.split][name] += document.present[name]
            continue
        stored = pc.equal(read_shard_table(store, plan.name, SHARD_LEDGER_FILE, document)["status"], "ok").to_numpy()
        clips, of_rows = read_shard_table(store, plan.name, CLIPS_FILE, document), splits[plan.positions[stored]]
        masks = {name: np.array(has_modality(clips, name, features), dtype=bool) for name in features.modalities}
        for name in columns:
            try:
                masks[name] = rows_with_tensor(store, plan.name, document, name)
            except DamagedFileError:  # A job that reads the modality reports it.
                for index in np.unique(of_rows[used[stored]]):
                    unknown[SPLITS[index]].add(name)
        for name, has in masks.items():
            for index in of_rows[used[stored] & has]:
                present[SPLITS[index]][name] += 1
    for split, of_split in unknown.items():
        kept = _counts_of_same_clips(dataset_plan, ledger, split)
        present[split] = {name: count for name, count in present[split].items() if name not in of_split}
        present[split] |= {name: kept[name] for name in of_split if name in kept}
    return present


def _counts_of_same_clips(dataset_plan: DatasetPlan, ledger: pa.Table, split: str) -> dict[str, int]:
    """Return the counts of a split before this job, if it had the same rows of the same shards."""
    old = dataset_plan.info
    if old is None or not old.annotations:
        return {}

    def rows_of(table: pa.Table) -> pa.Table:
        chosen = table.filter(pc.and_(pc.equal(table["split"], split), pc.equal(table["status"], "ok")))
        return chosen.select(["shard", "row"]).sort_by([("shard", "ascending"), ("row", "ascending")])

    before = ledger_of(read_annotations_table(dataset_plan.store.url, old.annotations))
    return old.present.get(split, {}) if rows_of(before).columns == rows_of(ledger).columns else {}


def _count_wrong_colors(done: Mapping[str, ShardDone], used: Mapping[str, UsedRows]) -> int:
    """Count the clips in use that could not be repaired."""
    return sum(int(np.isin(used[shard].rows, rows).sum()) for shard in used if (rows := listed_rows(done[shard])))


def _is_told_by_shards(dataset_plan: DatasetPlan, tally: Tally) -> bool:
    """Whether the shards have all annotations, so that a dataset of format 3 can stay readable for release 0.1.0."""
    manifest = dataset_plan.manifest
    if manifest.columns.num_columns:
        return False
    return all(is_made_of(tally.finished[plan.name], manifest, plan.positions) for plan in dataset_plan.shards)


def _publish(dataset_plan: DatasetPlan, info: DatasetInfo, *, annotations: bytes, ledger: bytes, index: bytes) -> None:
    """Replace the old state of the dataset by the new one, then remove what only older states need.

    Readers take everything from ``dataset.json`` and the files that it names, so that its replacement changes all at
    once. A dataset without a table of annotations has its ledger in ``ledger.parquet`` alone.
    """
    old, store = dataset_plan.info, dataset_plan.store
    if annotations:
        store.write(info.annotations, annotations)
    dataset_plan.found.list_former(store, kept={shard.name for shard in info.shards})
    store.write(DATASET_INDEX_FILE, index)
    documents = [(LEDGER_FILE, ledger), (DATASET_FILE, info.dumps().encode())]
    for name, data in documents if old is None or old.annotations else reversed(documents):
        store.write(name, data)
    for name in dataset_plan.unused:
        delete_shard(store, name)


def _remove_former_annotations(dataset_plan: DatasetPlan, info: DatasetInfo) -> None:
    """Remove tables of annotations. Without this, they stay for training runs that have begun with them.

    The table before this one stays for jobs that have just read the old dataset.json, unless clips are erased.
    """
    needed = {info.annotations}
    if dataset_plan.info is not None and not dataset_plan.config.erase_removed:
        needed.add(dataset_plan.info.annotations)
    for name in dataset_plan.store.entries():
        if re.fullmatch(rf"{ANNOTATIONS}[0-9a-f]{{16}}\.parquet", name) and name not in needed:
            dataset_plan.store.remove(name)


def _library_versions(documents: Iterable[ShardDone]) -> dict[str, str]:
    """Return the version of each library; all of them, sorted, if shards were made with different ones."""
    versions: dict[str, set[str]] = defaultdict(set)
    for document in documents:
        for library, version in document.versions.items():
            versions[library].add(version)
    return {library: ", ".join(sorted(used)) for library, used in sorted(versions.items())}
