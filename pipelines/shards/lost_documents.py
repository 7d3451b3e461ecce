"""Makes ``done.json`` and ``ledger.arrow`` of a shard again from the rest of its dataset, without any video.

Otherwise the loss of one small file would cost a shard its frames and its columns. Nothing is written here: the plan of
a job has the new files, and a job that is refused changes nothing.
"""

import hashlib
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from typing import Any

import numpy as np
import pyarrow as pa

from gblend.pipelines.shards.finished_shards import THREADS, FinishedShard, read_ledgers, rows_hash
from gblend.pipelines.shards.found_shards import FoundShards
from gblend.pipelines.shards.plan import place_of, shard_index
from gblend.pipelines.shards.shard_writer import COPY_NOTE, without_modalities
from gblend.schemas.features import STORED_MODALITIES, fingerprint_of
from gblend.schemas.layout import (
    CLIPS_FILE,
    DONE_FILE,
    SHARD_LEDGER_FILE,
    DatasetInfo,
    ShardDone,
    ShardEntry,
    feature_file,
)
from gblend.schemas.shard_specs import (
    COPY_KEY,
    ORIGINS_KEY,
    SPEECH_KEY,
    TEXT_DIGESTS_KEY,
    TEXTS_KEY,
    is_computed,
    with_skipped_rows,
)
from gblend.schemas.tables import LEDGER_SCHEMA, PRESENCE_COLUMNS, ledger_of, pc
from gblend.schemas.tensor import TensorForm
from gblend.storage.dataset_files import (
    UNKNOWN_SIZE,
    DamagedFileError,
    lost_files,
    read_annotations_table,
    read_dataset_index,
    read_shard_table,
)
from gblend.storage.files import Store
from gblend.storage.tensor_specs import no_tensors, summarize_rows
from gblend.storage.upgrades import notes_by_row, with_notes
from gblend.storage.wrong_colors import WRONG_COLORS_KEY, has_h264


def with_lost_documents(store: Store, info: DatasetInfo | None, found: FoundShards) -> dict[str, ShardDone]:
    """Return ``done.json`` of the finished shards, also of those that ``dataset.json`` names and that have lost it."""
    documents = found.finished
    if info is None:
        return documents
    for at, entry in enumerate(info.shards):
        is_lost = entry.name in found.present and found.present[entry.name] is None
        if is_lost and any(file.endswith(".arrow") for file in store.entries(entry.name)):
            others = {shard.name: documents[shard.name] for shard in info.shards if shard.name in documents}
            done = _make_done(store, info, entry, others)
            documents[entry.name] = replace(done, specs=done.specs | _place_spec(info, at, others))
    for entry in info.shards:
        if entry.name in documents:
            documents[entry.name] = _with_returned_files(store, info, entry, documents)
    return documents


def _with_returned_files(
    store: Store, info: DatasetInfo, entry: ShardEntry, documents: Mapping[str, ShardDone]
) -> ShardDone:
    """Describe the files of custom modalities that were missing when ``done.json`` was made again, and are back."""
    done = documents[entry.name]
    unknown = [name for name in info.columns if done.sizes.get(feature_file(name)) == UNKNOWN_SIZE]
    names = [name for name in unknown if store.info(f"{entry.name}/{feature_file(name)}") is not None]
    if not names:
        return done
    others = {shard.name: documents[shard.name] for shard in info.shards if shard.name in documents}
    made, files = _make_done(store, info, entry, others), [*map(feature_file, names)]
    return replace(
        done,
        present=done.present | {name: made.present[name] for name in names},
        fingerprints=done.fingerprints | {name: made.fingerprints[name] for name in names},
        specs=done.specs | {name: made.specs[name] for name in names},
        sizes=done.sizes | {file: made.sizes[file] for file in files},
        checksums=done.checksums | {file: made.checksums[file] for file in files},
    )


def read_shards(store: Store, info: DatasetInfo | None, documents: Mapping[str, ShardDone]) -> dict[str, FinishedShard]:
    """Return the finished shards with their ledgers, and with the files that they have lost."""

    def read(name: str) -> FinishedShard:
        done = documents[name]
        lost = lost_files(store, name, done)
        # A file without a spec says that no clip has a modality. `add_missing_files` writes it again.
        empty = [each for each in done.present if feature_file(each) in lost and each not in done.specs]
        done, lost = without_modalities(done, empty), lost - {*map(feature_file, empty)}
        with suppress(DamagedFileError):
            return replace(read_ledgers(store, {name: done})[name], lost=lost)
        ledger = _make_ledger(store, info, name, done)
        stored = _to_bytes(ledger)
        done = replace(
            done,
            failed=0,
            sizes=done.sizes | {SHARD_LEDGER_FILE: len(stored)},
            checksums=done.checksums | {SHARD_LEDGER_FILE: hashlib.sha256(stored).hexdigest()},
        )
        return FinishedShard(name=name, done=done, ledger=ledger, lost=lost - {SHARD_LEDGER_FILE}, new_ledger=stored)

    with ThreadPoolExecutor(THREADS) as pool:
        return dict(zip(documents, pool.map(read, documents), strict=True))


def files_to_write(found: FoundShards, shards: Mapping[str, FinishedShard]) -> dict[str, bytes]:
    """Return the files of some shards that were made again, in the order in which to write them."""
    files = {}
    for name, shard in shards.items():
        if shard.new_ledger:
            files[f"{name}/{SHARD_LEDGER_FILE}"] = shard.new_ledger
        if shard.new_ledger or shard.done != found.present[name]:
            files[f"{name}/{DONE_FILE}"] = shard.done.dumps().encode()
    return files


def annotations_of(store: Store, info: DatasetInfo | None, shard: str) -> pa.Table | None:
    """Return the annotations of the clips that the dataset uses of a shard; None if it has no such table."""
    if info is None or not info.annotations:
        return None
    table = read_annotations_table(store.url, info.annotations)
    return table.filter(pc.equal(table["ledger.shard"], shard))


def _make_ledger(store: Store, info: DatasetInfo | None, shard: str, done: ShardDone) -> pa.Table:
    """Return the ledger of a shard's stored clips. Those that had failed are tried again, like new clips."""
    split = shard.partition("/")[0]
    rows: list[dict[str, Any]] = [{"clip_id": "", "uri": "", "split": split} for _ in range(done.clips)]
    notes: dict[int, Any] = {}
    if (annotations := annotations_of(store, info, shard)) is not None:
        used = ledger_of(annotations)
        of_used = notes_by_row(used)
        for at, row in enumerate(used.to_pylist()):
            # A job notes copies of files in the dataset's ledger, and not in that of a shard.
            notes[row["row"]] = tuple(note for note in of_used.get(at, ()) if note != COPY_NOTE)
            rows[row["row"]] = {name: row[name] for name in ("clip_id", "uri", "split")}
    with suppress(DamagedFileError):
        rows = read_shard_table(store, shard, CLIPS_FILE, done).select(["clip_id", "uri", "split"]).to_pylist()
    for at, row in enumerate(rows):
        row |= {"status": "ok", "shard": shard, "row": at, "message": "; ".join(map(str, notes.get(at, ()))) or None}
    return with_notes(pa.Table.from_pylist(rows, LEDGER_SCHEMA), notes)


def _to_bytes(table: pa.Table) -> bytes:
    sink = pa.BufferOutputStream()
    with pa.ipc.new_file(sink, table.schema) as file:
        file.write_table(table)
    return sink.getvalue().to_pybytes()


def _make_done(store: Store, info: DatasetInfo, entry: ShardEntry, others: Mapping[str, ShardDone]) -> ShardDone:
    """Describe the files of a shard. Only ``others`` tell by which encoder an embedding was made."""
    features, index = info.features, read_dataset_index(store.url, info)
    computed = {name: spec for done in others.values() for name, spec in done.specs.items() if is_computed(spec)}
    texts = [name for name, spec in computed.items() if SPEECH_KEY in spec]
    texts = [name for name in texts if store.size(f"{entry.name}/{feature_file(name)}") is not None]
    other = next(iter(others.values()), None)
    done = ShardDone(
        clips=entry.clips,
        failed=0,
        manifest="",
        present={},
        sampling=features.describe_clips() if other is None else other.sampling,
        fingerprints={},
        specs={WRONG_COLORS_KEY: {"rows": []}} if has_h264(features) and info.wrong_color_clips == 0 else {},
        checksums={},
        sizes={},
        limits={} if other is None else other.limits,
        versions=info.versions if other is None else other.versions,
    )
    for name in ("clips", "ledger", *features.modalities, *info.columns, *texts):
        file = feature_file(name)
        table, size, sha256 = _examine(store, f"{entry.name}/{file}")
        if (indexed := index.get((entry.name, file))) is not None:  # Damaged bytes must not get a checksum.
            table = table if sha256 == indexed.sha256 else None
            size, sha256 = indexed.size, indexed.sha256
            if indexed.origin != sha256:
                done.specs.setdefault(ORIGINS_KEY, {})[sha256] = indexed.origin
        done.sizes[file], done.checksums[file] = size, sha256
        if file == CLIPS_FILE:
            presence = [column.name for column in PRESENCE_COLUMNS]
            done = done if table is None else replace(done, manifest=rows_hash(table.drop_columns(presence)))
        elif file == SHARD_LEDGER_FILE:
            done = done if table is None else replace(done, failed=len(table) - entry.clips)
        else:
            has = np.zeros(entry.clips, bool) if table is None else table.columns[-1].is_valid().to_numpy()
            done.present[name] = entry.clips - len(indexed.missing) if table is None and indexed else int(has.sum())
            done.fingerprints[name], done.specs[name] = _describe(name, info, table, has, computed.get(name, {}))
    return done


def _examine(store: Store, name: str) -> tuple[pa.Table | None, int, str]:
    """Return the table, the size and the SHA-256 of an Arrow file; None and `UNKNOWN_SIZE` if it is lost."""
    if (stored := store.read(name)) is not None:
        with suppress(pa.ArrowInvalid, OSError):
            table = pa.ipc.open_file(stored).read_all()
            table.validate(full=True)
            return table, len(stored), hashlib.sha256(stored).hexdigest()
    return None, UNKNOWN_SIZE, ""


def _describe(
    name: str, info: DatasetInfo, table: pa.Table | None, has: np.ndarray, of_other: Mapping[str, Any]
) -> tuple[str, dict[str, Any]]:
    """Return the fingerprint and the spec of a modality. ``of_other`` is another shard's spec of a computed one."""
    if name in STORED_MODALITIES:
        return info.features.fingerprint(name), info.features.describe(name)
    if name in info.columns and info.columns[name].sha256:
        return info.columns[name].fingerprint(), info.columns[name].describe()
    lacking = np.flatnonzero(~has).tolist()  # Whether they were skipped is not known, so they are computed again.
    if name not in info.columns:
        return fingerprint_of(with_skipped_rows(of_other, [])), with_skipped_rows(of_other, lacking)
    form = TensorForm.of(info.columns[name].shape)
    spec = (no_tensors(form) if table is None else summarize_rows(table, form, range(len(has)))).describe()
    if of_other:
        spec = with_skipped_rows(spec | {"source": of_other["source"]}, lacking)
    if TEXTS_KEY in of_other:
        spec |= {TEXTS_KEY: "", TEXT_DIGESTS_KEY: [""] * len(has)}
    return form.fingerprint(), spec


def _place_spec(info: DatasetInfo, at: int, others: Mapping[str, ShardDone]) -> dict[str, dict[str, Any]]:
    """Return the spec that keeps a copy at its position among the shards, so that no clip moves."""
    entry = info.shards[at]
    before, after = (
        [place_of(shard.name, others.get(shard.name)) for shard in part if shard.split == entry.split]
        for part in (info.shards[:at], info.shards[at + 1 :])
    )
    if all(place > shard_index(entry.name) for place in after):
        return {}
    return {COPY_KEY: {"key": "", "replaces": "", "place": before[-1] + 1 if before else 0, "dropped": []}}
