"""The tables of a dataset that have a row for every clip: manifest, files of the shards, ledger and annotations.

The manifest is all that preprocessing knows about a dataset. After the columns below, it has a label column per task.
Its schema metadata holds the tasks with their class names (`gblend.schemas.task`).

In a shard, row i is the same clip in every file; cells are null if it lacks a modality. The files have the Arrow IPC
file format. They are not compressed, because JPEG images would not become smaller. Feature files have one record batch
per clip, so a reader can map the file into memory and load single clips in any order. Times are in seconds from the
start of the clip.

The ledger has one row per manifest row that says what became of the clip, so that no clip disappears silently.
``status`` is ``ok`` (the clip is in a shard), ``failed`` (it is not, and ``reason`` says why) or ``skipped`` (the job
stopped before it tried this clip). ``stage`` is the step that failed. ``shard`` and ``row`` locate a stored clip.
``message`` has notes on what is damaged, repaired or left out (`gblend.schemas.clip_notes`).

The annotation table beside the shards holds the annotations of the clips, which can change without decoding.
``dataset.json`` names the file. It has one row per clip of the manifest, in the manifest's order, with these columns:

- the manifest's columns. They win over ``clips.arrow``, which has the annotations that a shard was made with.
- the user's own columns, such as folds
- the ledger's columns that the manifest lacks, with the prefix ``ledger.``: ``ledger.shard`` and ``ledger.row`` say
  where the clip is stored

So one file holds everything that differs between two states of a dataset with the same shards, and replacing
``dataset.json`` changes all of it at once.
"""

import json
import re
from dataclasses import dataclass
from typing import Any, Literal
from urllib.parse import quote

import pyarrow as pa
import pyarrow.compute

from gblend.schemas.features import SPEC_KEY, FeatureSpec, StoredModality
from gblend.schemas.task import Task, encode_tasks, label_fields

pc: Any = pyarrow.compute
"""Arrow's functions on columns. `Any`, because Arrow generates them at import, where type checkers do not see them."""

SPLITS = ("train", "val", "test")


@dataclass(frozen=True, kw_only=True, slots=True)
class Column:
    """A column of an Arrow file, with a description for the tables in docs/dataset-format.md.

    >>> Column(name="row", type=pa.int32(), nullable=False, meaning="row in the shard").field
    pyarrow.Field<row: int32 not null>
    """

    name: str
    """Column name."""
    type: pa.DataType
    """Arrow type."""
    meaning: str
    """Description in one line."""
    nullable: bool = True
    """Whether cells may be null."""

    @property
    def field(self) -> pa.Field:
        """The Arrow field."""
        return pa.field(self.name, self.type, nullable=self.nullable)


def arrow_fields(columns: tuple[Column, ...]) -> tuple[pa.Field, ...]:
    """Return the Arrow fields of the columns, in order."""
    return tuple(column.field for column in columns)


IDENTITY_COLUMNS = (
    Column(
        name="clip_id",
        type=pa.string(),
        nullable=False,
        meaning="unique; by default made of path, start and end",
    ),
    Column(name="uri", type=pa.string(), nullable=False, meaning="path of the media file below the video root"),
    Column(name="start_s", type=pa.float64(), meaning="start in seconds; null: start of the file"),
    Column(name="end_s", type=pa.float64(), meaning="end in seconds, exclusive; null: end of the file"),
    Column(name="split", type=pa.string(), nullable=False, meaning="train, val or test"),
    Column(
        name="group",
        type=pa.string(),
        nullable=False,
        meaning="source video or participant; clips of a group are held out together",
    ),
)
"""First columns of the manifest and of every ``clips.arrow``. They identify the clip."""

IDENTITY_FIELDS = arrow_fields(IDENTITY_COLUMNS)

AUDIO_URI, AUDIO_REPLACES = "audio.uri", "audio.replaces_track"

AUDIO_FILE_COLUMNS = (
    Column(name=AUDIO_URI, type=pa.string(), meaning="path of the clip's audio file below the video root"),
    Column(
        name=AUDIO_REPLACES,
        type=pa.bool_(),
        meaning="true: it replaces the audio of the video; false: it is used where that is missing or silent",
    ),
)
"""Further columns of a manifest, and of ``clips.arrow``, if some of its clips have their audio in another file."""

FRAME_RATE = "frames.rate_hz"

FRAME_FOLDER_COLUMNS = (
    Column(
        name=FRAME_RATE,
        type=pa.float64(),
        meaning="frames per second of a folder of frames, whose `uri` ends with a slash; null for a file",
    ),
)
"""A further column of a manifest, and of ``clips.arrow``, if some of its clips are folders of frames."""

SOURCE_COLUMNS = (AUDIO_FILE_COLUMNS, FRAME_FOLDER_COLUMNS)
"""The optional groups of columns that say how to decode a clip. A group counts for a row if its first cell is set."""

ANNOTATED_LENGTH = "annotated.length_s"

LENGTH_COLUMNS = (
    Column(
        name=ANNOTATED_LENGTH,
        type=pa.float64(),
        meaning="seconds that the annotations give for a clip that is a whole file; null if they give none",
    ),
)
"""A further column of a manifest. Preprocessing compares it with the decoded lengths, and does not store it."""

FRAME_RATES_HZ = (0.001, 100_000.0)
"""Lowest and highest frame rate of a folder of frames."""

PRESENCE_COLUMNS = (
    Column(name="duration_s", type=pa.float64(), nullable=False, meaning="length in seconds, as found in the file"),
    Column(name="frames", type=pa.int32(), nullable=False, meaning="frames at the stored rate; 0 without video"),
    Column(name="has_rgb", type=pa.bool_(), nullable=False, meaning="the clip has at least one frame"),
    Column(name="has_audio", type=pa.bool_(), nullable=False, meaning="the clip has at least one audio sample"),
    Column(name="silent", type=pa.bool_(), nullable=False, meaning="it has audio, and all samples are (nearly) zero"),
    Column(name="still", type=pa.bool_(), nullable=False, meaning="it has frames, and all are the same"),
)
"""Contents of the clip as found while decoding. The training run decides how to treat missing parts."""

RGB_COLUMNS = (
    Column(name="clip_id", type=pa.string(), nullable=False, meaning="name of the clip"),
    Column(name="height", type=pa.int32(), meaning="of a frame, in pixels"),
    Column(name="width", type=pa.int32(), meaning="of a frame, in pixels"),
    Column(name="pts_s", type=pa.list_(pa.float64()), meaning="presentation time of each frame, in seconds"),
    Column(name="frames", type=pa.list_(pa.large_binary()), meaning="one encoded image or H.264 packet per frame"),
)

FLOW_COLUMNS = (
    Column(name="clip_id", type=pa.string(), nullable=False, meaning="name of the clip"),
    Column(name="height", type=pa.int32(), meaning="of a frame, in pixels"),
    Column(name="width", type=pa.int32(), meaning="of a frame, in pixels"),
    Column(
        name="pts_s",
        type=pa.list_(pa.float64()),
        meaning="presentation time of the first frame of each pair, in seconds; with `flow.pairs`, the instant at "
        "which the pair begins",
    ),
    Column(
        name="fields",
        type=pa.list_(pa.large_binary()),
        meaning="one encoded gray image per pair: horizontal above vertical component, each of a frame's size "
        "divided by `flow.downscale`, rounded up",
    ),
)

LOGMEL_COLUMNS = (
    Column(name="clip_id", type=pa.string(), nullable=False, meaning="name of the clip"),
    Column(name="n_frames", type=pa.int32(), meaning="number of frames, one per hop"),
    Column(name="n_mels", type=pa.int32(), meaning="number of mel bands"),
    Column(name="audio_start_s", type=pa.float64(), meaning="where the audio starts, in seconds; before it is padding"),
    Column(name="audio_end_s", type=pa.float64(), meaning="where the audio ends, in seconds; after it is padding"),
    Column(name="values", type=pa.list_(pa.float16()), meaning="n_frames x n_mels, row-major, natural logarithm"),
)

WAVEFORM_COLUMNS = (
    Column(name="clip_id", type=pa.string(), nullable=False, meaning="name of the clip"),
    Column(name="sample_rate_hz", type=pa.int32(), meaning="samples per second"),
    Column(name="audio_start_s", type=pa.float64(), meaning="where the audio starts, in seconds; before it is padding"),
    Column(name="audio_end_s", type=pa.float64(), meaning="where the audio ends, in seconds; after it is padding"),
    Column(name="sound", type=pa.large_binary(), meaning="mono audio of the whole clip, as a FLAC file of 16 bits"),
)

FEATURE_COLUMNS: dict[StoredModality, tuple[Column, ...]] = {
    "rgb": RGB_COLUMNS,
    "flow": FLOW_COLUMNS,
    "logmel": LOGMEL_COLUMNS,
    "waveform": WAVEFORM_COLUMNS,
}


def manifest_schema(tasks: tuple[Task, ...]) -> pa.Schema:
    """Return the schema of a manifest with these tasks. Its metadata holds the tasks."""
    return pa.schema([*IDENTITY_FIELDS, *label_fields(tasks)], metadata=encode_tasks(tasks))


def clips_schema(tasks: tuple[Task, ...]) -> pa.Schema:
    """Return the schema of ``clips.arrow``: the columns of the manifest, then `PRESENCE_COLUMNS`."""
    return pa.schema(
        [*IDENTITY_FIELDS, *label_fields(tasks), *arrow_fields(PRESENCE_COLUMNS)], metadata=encode_tasks(tasks)
    )


def feature_schema(modality: StoredModality, spec: FeatureSpec) -> pa.Schema:
    """Return the schema of ``<modality>.arrow``. Its metadata holds `FeatureSpec.describe`."""
    metadata = {SPEC_KEY: json.dumps(spec.describe(modality), sort_keys=True).encode()}
    return pa.schema(list(arrow_fields(FEATURE_COLUMNS[modality])), metadata=metadata)


def has_modality(clips: pa.Table, modality: StoredModality, features: FeatureSpec) -> list[bool]:
    """Return which clips have a modality according to ``clips.arrow``."""
    if modality in ("logmel", "waveform"):
        return clips["has_audio"].to_pylist()
    if modality == "flow" and features.flow.pairs:  # A short video has pairs, even if it has only one stored frame.
        rows = zip(clips["frames"].to_pylist(), clips["still"].to_pylist(), strict=True)
        return [frames > 1 or (frames == 1 and not is_still) for frames, is_still in rows]
    return [features.count_images(modality, frames) > 0 for frames in clips["frames"].to_pylist()]


def make_clip_id(uri: str, start_s: float | None, end_s: float | None) -> str:
    """Return a readable id without white space that is unique for every path and span.

    Times are in milliseconds; a time that is no whole number of milliseconds is in seconds, with an ``s``. White space,
    ``%`` and ``@`` in the path are percent-encoded.

    >>> make_clip_id("a/b c.mp4", None, None)
    'a/b%20c.mp4'
    >>> make_clip_id("-x.mp4", 1.5, 3.0)
    '-x.mp4@1500-3000'
    >>> make_clip_id("x.mp4", None, 0.0125)
    'x.mp4@-0.0125s'
    """
    name = re.sub(r"[\s%@]", lambda match: quote(match[0], safe=""), uri)
    if start_s is None and end_s is None:
        return name
    return f"{name}@{_time_text(start_s)}-{_time_text(end_s)}"


def _time_text(time_s: float | None) -> str:
    if time_s is None:
        return ""
    milliseconds = round(time_s * 1000)
    return f"{milliseconds}" if milliseconds / 1000 == time_s else f"{time_s!r}s"


Status = Literal["ok", "failed", "skipped"]
Stage = Literal["plan", "open", "video", "audio", "flow", "logmel", "encode"]

LEDGER_COLUMNS = (
    Column(name="clip_id", type=pa.string(), nullable=False, meaning="name of the clip"),
    Column(name="uri", type=pa.string(), nullable=False, meaning="path of its media file"),
    Column(name="split", type=pa.string(), nullable=False, meaning="train, val or test"),
    Column(name="status", type=pa.string(), nullable=False, meaning="ok, failed or skipped"),
    Column(name="stage", type=pa.string(), meaning="the step that failed"),
    Column(name="reason", type=pa.string(), meaning="why it failed: one of the reasons below"),
    Column(name="message", type=pa.string(), meaning="details; of a stored clip, what is damaged or missing"),
    Column(name="shard", type=pa.string(), meaning="the shard that holds the clip"),
    Column(name="row", type=pa.int32(), meaning="its row in the shard"),
)

LEDGER_SCHEMA = pa.schema(list(arrow_fields(LEDGER_COLUMNS)))

NOTES = "notes_json"
"""Optional column of the ledger; see `gblend.storage.upgrades`."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Reason:
    """Explanation of a reason in the ledger."""

    meaning: str
    """Why the clip is not stored."""
    tried_again: Literal["if changed", "with other limits", "always"]
    """When a later run of the job retries the clip: if its file has changed, with other limits, or always."""


REASONS: dict[str, Reason] = {
    "outside-root": Reason(meaning="the path is absolute, has `..` or leads out of the root", tried_again="if changed"),
    "missing-file": Reason(meaning="there is no such file below the root", tried_again="if changed"),
    "not-a-file": Reason(meaning="a directory, pipe, socket or device", tried_again="if changed"),
    "unavailable": Reason(
        meaning="the file exists but cannot be read now: permission, cold storage, open files", tried_again="always"
    ),
    "unreadable": Reason(meaning="FFmpeg cannot open it as an allowed format", tried_again="if changed"),
    "no-streams": Reason(meaning="the file has neither video nor audio", tried_again="if changed"),
    "no-frames": Reason(
        meaning="neither frames nor audio can be decoded between start and end", tried_again="if changed"
    ),
    "no-samples": Reason(meaning="the file has only audio, and none between start and end", tried_again="if changed"),
    "bad-span": Reason(meaning="the clip is empty or starts after the end of the file", tried_again="if changed"),
    "too-large": Reason(meaning="more pixels or bytes than a limit allows", tried_again="with other limits"),
    "too-long": Reason(meaning="longer than a limit allows", tried_again="with other limits"),
    "too-slow": Reason(meaning="took longer than a limit allows", tried_again="with other limits"),
    "out-of-memory": Reason(meaning="needed more memory than a limit allows", tried_again="with other limits"),
    "decoder-crash": Reason(meaning="it crashed the decoder process twice", tried_again="if changed"),
    "internal-error": Reason(meaning="an error in gblend or a library", tried_again="always"),
    "error-rate": Reason(meaning="skipped, because the job stopped after too many failures", tried_again="always"),
}
"""All reasons. A missing file changes when it appears."""

LEDGER_PREFIX = "ledger."
"""Prefix of the ledger's columns."""

LEDGER_FIELDS = tuple(field for field in LEDGER_SCHEMA if field.name not in {f.name for f in IDENTITY_FIELDS})
"""Fields of the ledger that the manifest lacks, without the prefix."""


def annotations_schema(tasks: tuple[Task, ...]) -> pa.Schema:
    """Return the schema of the annotation table, without the user's own columns.

    >>> annotations_schema((Task(name="x", kind="single", classes=("a",)),)).names[5:9]
    ['group', 'label.x', 'ledger.status', 'ledger.stage']
    """
    manifest = manifest_schema(tasks)
    ledger = [field.with_name(LEDGER_PREFIX + field.name) for field in LEDGER_FIELDS]
    return pa.schema([*manifest, *ledger], metadata=manifest.metadata)


def reserved_columns(tasks: tuple[Task, ...]) -> set[str]:
    """Return the names that the user's own columns cannot have."""
    return {*annotations_schema(tasks).names, LEDGER_PREFIX + NOTES, ANNOTATED_LENGTH}


def own_columns(table: pa.Table, tasks: tuple[Task, ...]) -> pa.Table:
    """Return the user's own columns of an annotation table, or of a manifest."""
    known = reserved_columns(tasks)
    return table.select([name for name in table.column_names if name not in known])


def ledger_of(table: pa.Table) -> pa.Table:
    """Return the ledger that an annotation table holds."""
    columns = [table[LEDGER_PREFIX + field.name if field in LEDGER_FIELDS else field.name] for field in LEDGER_SCHEMA]
    ledger, notes = pa.table(columns, schema=LEDGER_SCHEMA), LEDGER_PREFIX + NOTES
    return ledger.append_column(NOTES, table[notes]) if notes in table.column_names else ledger
