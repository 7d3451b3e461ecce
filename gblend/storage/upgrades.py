"""The annotations and the notes of a dataset, wherever its release has stored them.

Releases up to 0.3.0 stored only the ``message`` of a note, which `_read_released` reads by the wording that they used.
Wherever that would not give the same notes back, a ledger also has them in `NOTES`. Other ledgers lack this column,
because it would change the checksum by which runs know the annotations, and those releases could not continue them.
"""

import json
import re
from collections.abc import Mapping
from dataclasses import asdict
from functools import lru_cache

import pyarrow as pa

from gblend.schemas.clip_notes import AUDIO_FILE_FAILED, ClipNote, ClipNoteKind, Notes
from gblend.schemas.layout import CLIPS_FILE, DatasetInfo
from gblend.schemas.tables import NOTES, manifest_schema, pc
from gblend.storage.dataset_files import read_annotations_table, read_ledger, read_shard_table
from gblend.storage.files import Store

_RELEASED_MEDIA = ("audio", "video", "sound", "picture")
_RELEASED_KINDS: dict[str, ClipNoteKind] = {
    "the file cannot be read to its end": "breaks-off",
    "clip cut, because the file ends before it": "cut-at-end",
    # A later note. It is listed so that its ledgers need no column `NOTES`.
    "float audio far beyond full scale is clipped "
    "(scale it to [-1, 1]: divide 16-bit values by 32768)": "clipped-audio",
    **{f"no {medium}": "no-stream" for medium in _RELEASED_MEDIA},
    **{f"other {medium} tracks left out": "other-tracks" for medium in _RELEASED_MEDIA},
}


def stored_annotations(store: Store, info: DatasetInfo) -> pa.Table:
    """Return the annotations of a dataset. Without a table beside its shards, they are in the shards themselves.

    Such a dataset has no annotations of clips that could not be stored, except their split.
    """
    if info.annotations:
        return read_annotations_table(store.url, info.annotations)
    names = manifest_schema(info.tasks).names
    tables = [read_shard_table(store, shard.name, CLIPS_FILE).select(names) for shard in info.shards]
    ledger = read_ledger(store.url)
    if ledger is not None:
        tables.append(ledger.filter(pc.not_equal(ledger["status"], "ok")).select(["clip_id", "split"]))
    return pa.concat_tables([table.replace_schema_metadata() for table in tables], promote_options="permissive")


def notes_by_row(ledger: pa.Table) -> dict[int, Notes]:
    """Return the notes of the rows that have a message."""
    notes = _of_messages(ledger)
    for row, stored in enumerate(ledger[NOTES].to_pylist() if NOTES in ledger.column_names else ()):
        if stored is not None:
            notes[row] = tuple(ClipNote(**values) for values in json.loads(stored))
    return notes


def with_notes(ledger: pa.Table, notes: Mapping[int, Notes]) -> pa.Table:
    """Return a ledger, which has its messages already, such that `notes_by_row` finds these notes."""
    ledger = ledger.select([name for name in ledger.column_names if name != NOTES])
    stored = {
        row: json.dumps([asdict(note) for note in notes[row]])
        for row, read in _of_messages(ledger).items()
        if read != notes[row]
    }
    if not stored:
        return ledger
    return ledger.append_column(NOTES, pa.array(map(stored.get, range(ledger.num_rows)), pa.string()))


def _of_messages(ledger: pa.Table) -> dict[int, Notes]:
    rows = pc.indices_nonzero(ledger["message"].is_valid().combine_chunks())
    messages, statuses = (ledger[name].take(rows).to_pylist() for name in ("message", "status"))
    return dict(zip(rows.to_pylist(), map(_read_released, messages, statuses), strict=True))


@lru_cache(maxsize=4096)
def _read_released(message: str, status: str) -> Notes:
    """Read a message as releases up to 0.3.0 wrote it. These texts are a stored format, and never change."""
    if status != "ok":
        return (AUDIO_FILE_FAILED,) if message.startswith("its audio file: ") else ()
    notes = []
    for text in message.split("; "):
        if match := re.fullmatch(r"(\d+) (.+)", text):
            notes.append(ClipNote(kind="damaged-packets", what=match[2], amount=float(match[1])))
            continue
        match = re.fullmatch(r"(.+): (\d+(?:\.\d+)?) ?(s?)", text)
        what, amount, unit = (match[1], float(match[2]), match[3]) if match else (text, None, "")
        notes.append(ClipNote(kind=_RELEASED_KINDS.get(what, "other"), what=what, amount=amount, unit=unit))
    return tuple(notes)
