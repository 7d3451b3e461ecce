"""Find out what the columns of a user's table mean, from their names.

Letter case and punctuation do not matter, and common names are understood. If there are several candidates, the
preferred name wins; the report says which columns are not read. A misspelt name is an error: if gblend guessed its
meaning or ignored it, training could use wrong data unnoticed.

A table may also hold the features of its clips, which names and types tell (`find_table_columns`). A modality is one
column of lists, or a column per number with names such as ``audio_0``, ``audio_1``. The table names its clips in the
column ``id``, or else in one for paths. If ids repeat, the rows of a clip are its steps in time.
"""

import difflib
import re
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

import pyarrow as pa

from gblend.errors import InputError, shorten
from gblend.pipelines.annotations.columns import is_list
from gblend.pipelines.annotations.notes import ColumnsNote
from gblend.pipelines.annotations.table import OWN_PREFIX
from gblend.pipelines.annotations.text_files import plain_name
from gblend.pipelines.annotations.times import PAIRS, UNREAD_TIMES, find_times, time_meaning
from gblend.schemas.tables import FRAME_RATE, reserved_columns
from gblend.schemas.task import LABEL_PREFIX, TASKS_KEY

COMMON_NAMES = {
    "path": "path uri file filepath filename fullpath relativepath video videopath videofile videofilename videoname "
    "clip clippath clipfile clipname media mediapath mediafile audio audiopath audiofile soundfile wav wavfile "
    "fname name",
    "split": "split subset partition datasplit set",
    "label": "label labels labelname class classname classlabel classes category categories target tag tags "
    "labelid classid labelindex classindex labelidx classidx",
    "id": "id clipid",
    "group": "group groups groupid",
}
"""Column -> its names without punctuation, the preferred one first."""

EVENT_NAMES = {
    "path": "film filmname mediafile mediafilename recording recordingname soundfile videoid youtubeid segmentid ytid "
    "beginpath beginfile",
    "label": "eventlabel event eventname eventtype behavior behaviour activity action sound annotation text species",
}
"""Further names in tables of events, which count if the common ones are missing."""

KNOWN_NAMES = frozenset(" ".join([*COMMON_NAMES.values(), *EVENT_NAMES.values(), *map(" ".join, PAIRS)]).split())

EVENT_DETAILS = {
    "present": "present presence ispresent",
    "annotator": "annotator annotatorid annotatorname annotatedby rater raterid coder coderid observer labeler "
    "labeller worker workerid user userid username",
    "observation": "observationid",
    "total": "totallength mediadurations mediaduration",
    "offset": "fileoffsets fileoffset",
}
"""Columns that change what a row of events means -> their names."""

RATE_NAMES = (plain_name(FRAME_RATE), "fps", "framerate")
"""Plain names of a column with the frame rate of each folder, the preferred one first."""

AUDIO_NAMES = "audio audiopath audiofile audiofilename audiouri soundfile wav wavfile wavpath"
"""Names of a column with the audio file of each video."""

MANIFEST_NAMES = frozenset({"clip_id", "uri", "start_s", "end_s"})
"""The columns of a manifest that define its clips."""

MISSING_COLUMN = {
    "path": "add one with the path of each file below the video root",
    "split": "add one with train, val or test, or draw them: gblend manifest csv --val 0.1 --test 0.1",
    "label": "add one with the class of each clip",
}
"""What to do if a needed column is missing."""

WHOLE_FILES = "every clip is a whole file, because there are no columns 'start' and 'end'"

UNIT_NAMES = {1e-3: " in ms", 1e-6: " in µs", 1e-9: " in ns", 60.0: " in minutes", 3600.0: " in hours"}
"""Units of time that the report names."""

GROUP_LIKE = (
    r"(speaker|subject|actor|participant|person|source|patient|recording|dialogu?e|video|youtube|"
    r"site|camera|location|station|deployment|recorder|device|session|individual)(id|name)?"
)
"""Plain names of columns that often say which clips belong together."""

ANSWERS = (
    r".*labels?|labels?.*|(gt|(ground)?truth)(class|target)?(es|s|id|idx|index)?|answers?|.*(one|multi)hot|annotations?|"
    r"targets|target(class|id|idx|index|vec|vector)|y(true|train|target|class)|"
    r"(video|youtube|yt|speaker|subject|file|clip|sample)(id|name)s?"
)
"""Matches other plain names of what people know about a clip."""

STEP_NAMES = ("time", "times", "timems", "timestamp", "timestep", "step", "frame", "frameindex", "frameidx", "t")
"""Plain names of columns that say the order of a clip's steps. A column for a start does it too."""

MOMENTS = r"time(stamp|code)?s?"
"""Matches plain names of a column with one time for each row."""

NUMBERED = r"(.*?)[\W_]*(\d+)\W*"
"""Matches the name of a column that holds one number of a vector."""


MANY_COLUMNS = 8
"""So many columns that are not read in a table of features may be features, too."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Columns:
    """What the columns of a table mean."""

    names: tuple[str, ...]
    """Our name of each column; empty if it is not read."""
    tasks: dict[str, str]
    """Label column -> task."""
    units_s: dict[str, float]
    """Time column -> length of its unit in seconds."""
    notes: tuple[str, ...]
    """What the report says about the columns."""
    kept: tuple[str, ...]
    """Names of the cells to keep: as in ``names``, with `OWN_PREFIX` for columns that are not read."""
    events: bool = False
    """Whether the rows are events: they may have no split, and name videos as an annotation tool does."""
    details: dict[str, str] = field(default_factory=dict)
    """Key of `EVENT_DETAILS`, or ``audio`` -> the name that the table has for this column."""
    is_one_recording: bool = False
    """Whether the rows name the file in which each event begins, as Raven does for files that it plays as one."""
    lacks_split: str = ""
    """The error for a table without a column of splits, unless they are drawn."""


def is_column_name(name: str) -> bool:
    """Whether a plain name is one that gblend knows, and so a sign of a header."""
    return name in KNOWN_NAMES or name.startswith("label") or (len(name) < 40 and time_meaning(name)[0] is not None)


def is_path_name(name: str) -> bool:
    """Whether a plain name is one of those of the column with the media files."""
    return name in COMMON_NAMES["path"].split()


def find_columns(
    header: Sequence[str],
    *,
    default_task: str,
    what: str,
    events: bool = False,
    lists: Sequence[str] = (),
    labelled: bool = True,
) -> Columns:
    """Return what the columns of a header mean.

    ``what`` names the file in errors. ``events`` says that it lists these, and ``lists`` are its `list_columns`.
    Clips to predict are not ``labelled``: their labels, splits and groups are columns like any other.

    >>> find_columns(["Video File", "set", "class", "begin_ms", "stop_ms"], default_task="label", what="x.csv").names
    ('path', 'split', 'label', 'start', 'end')
    """
    repeated = [name for name in header if name and list(header).count(name) > 1]
    if repeated:
        raise InputError(f"{what} has two columns {repeated[0]!r}; keep one")
    names = [_task_column(name) if labelled else "" for name in header]
    has_tasks = any(names)
    # Lists may be called audio or video, as columns with paths are.
    plain = ["" if task or name in lists else plain_name(name) for name, task in zip(header, names, strict=True)]
    for column in COMMON_NAMES if labelled else ("path", "id"):
        common = f"{COMMON_NAMES[column]} {EVENT_NAMES.get(column, '') if events else ''}"
        candidates = [name for name in common.split() if name in plain]
        if candidates and not (column == "label" and has_tasks and candidates[0] != "label"):
            names[plain.index(candidates[0])] = column
    units_s = {}
    for role, (at, unit_s) in find_times(header, what=what).items():
        names[at] = role
        units_s[role] = unit_s
    if labelled:  # Otherwise `check_unread_times` looks at the cells.
        _refuse_unclear_names(header, names, what)
    tasks = {name: name.removeprefix(LABEL_PREFIX) for name in names if name.startswith(LABEL_PREFIX)}
    if "label" in names:
        if default_task in tasks.values():
            raise InputError(f"{what} has both 'label' and 'label.{default_task}'; keep one")
        tasks["label"] = default_task
    if events and not units_s and (moments := [name for name in header if re.fullmatch(MOMENTS, plain_name(name))]):
        raise InputError(
            f"{what} has moments in {moments[0]!r}, and events need the columns 'start' and 'end'; from BORIS, export "
            "aggregated events"
        )
    has_path = "path" in names or (events and "start" in units_s)  # Events may be those of one video.
    lacks_split = ""
    for column, needed in (("path", has_path), ("label", tasks), ("split", events or "split" in names)):
        if not needed and (labelled or column == "path"):
            or_task = " or 'label.TASK'" if column == "label" else ""
            hint = (
                MISSING_COLUMN[column]
                if any(names)
                else "the first line must name the columns, for example path, split and label"
            )
            others = [given for given, name in zip(header, names, strict=True) if given and not name]
            if column == "label" and any(names) and others:
                hint += f", or rename {repr(others[0]) if len(others) == 1 else 'the column that has them'} to 'label'"
            if column == "label" and any(names) and len(others) > 1:
                hint += (
                    f"; if {shorten(others)} are classes, marked by 1 and 0, write the names of those with a 1 into "
                    "it, separated by '|'"
                )
            if column == "path" and lists:
                hint = f"if the clips are features ({shorten(lists)}), use --videos {what}; otherwise, {hint}"
            header_text = ", ".join(filter(None, header)) or "empty"
            problem = f"{what} has no column {column!r}{or_task}; its header is: {header_text}; {hint}"
            if column != "split":
                raise InputError(problem)
            lacks_split = problem
    taken = {"", *(reserved_columns(()) if labelled else ())}
    own = ["" if given in taken or given.startswith(LABEL_PREFIX) else OWN_PREFIX + given for given in header]
    unread = {
        plain_name(given): given for given, name, kept in zip(header, names, own, strict=True) if kept and not name
    }
    details = {
        detail: unread[name]
        for detail, known in (EVENT_DETAILS if events else {"audio": AUDIO_NAMES}).items()
        for name in reversed(known.split())
        if name in unread
    }
    rates = [] if events else [unread[name] for name in RATE_NAMES if name in unread][:1]
    described = ["" if given in (*details.values(), *rates) else given for given in header]
    notes = _notes(described, names, units_s)
    notes += [ColumnsNote(f"the column {name!r} is read for folders of frames") for name in rates]
    if not labelled and (times := _unread_times(header, units_s)):
        notes.append(f"the column {times[0]!r} is not read; {WHOLE_FILES}")
    return Columns(
        names=tuple(names),
        tasks=tasks,
        units_s=units_s,
        notes=tuple(notes),
        kept=tuple(name or other for name, other in zip(names, own, strict=True)),
        events=events,
        details=details,
        is_one_recording="path" in names and plain[names.index("path")].startswith("begin"),
        lacks_split=lacks_split,
    )


def is_manifest(schema: pa.Schema) -> bool:
    """Whether a table has the metadata of a manifest, and its columns for the clips."""
    return TASKS_KEY in (schema.metadata or {}) and {*schema.names} >= MANIFEST_NAMES


def find_manifest_columns(schema: pa.Schema, *, what: str) -> Columns:
    """Return the columns of a manifest to predict. Its extra columns are never paths, ids or times."""
    header = [
        name if name in MANIFEST_NAMES or plain_name(name) in AUDIO_NAMES.split() else "" for name in schema.names
    ]
    columns = find_columns(header, default_task="label", what=what, labelled=False)
    kept = [read or OWN_PREFIX + name for name, read in zip(schema.names, columns.kept, strict=True)]
    return replace(columns, kept=tuple(kept))


def _task_column(name: str) -> str:
    """Return our name of a column ``label.TASK``; empty for other columns."""
    return LABEL_PREFIX + name[len(LABEL_PREFIX) :] if name.lower().startswith(LABEL_PREFIX) else ""


def _refuse_unclear_names(header: Sequence[str], names: Sequence[str], what: str) -> None:
    for name, meaning in zip(header, names, strict=True):
        meant = None if meaning or time_meaning(plain_name(name))[0] else similar_column(name)
        if meant == "label" and meant not in names and sum(similar_column(each) == meant for each in header) > 1:
            raise InputError(
                f"{what} has several columns such as {name!r}; write the classes of a clip in one column 'label', "
                "separated by '|', or call each 'label.TASK' if they answer different questions"
            )
        if meant and meant not in names:
            raise unclear_name_error(name, meant, what=what)


def unclear_name_error(name: str, meant: str, *, what: str) -> InputError:
    """Return the error for a column that is not read, although it probably should be."""
    unit = ", in seconds," if meant in ("start", "end") else ""
    return InputError(f"{what} has a column {name!r}; call it {meant!r}{unit} to have it read, or rename or remove it")


def similar_column(name: str) -> str | None:
    """Return the column that an unknown name probably means.

    >>> similar_column("spilt"), similar_column("start of recording"), similar_column("title")
    ('split', 'start', None)
    """
    plain, words = plain_name(name), re.split(r"[\W_]+", name.lower())
    for column in (*COMMON_NAMES, "start", "end"):
        # Short names are not compared by letters, because other words, such as idx, are too similar to them.
        misspelt = len(column) > 3 and difflib.SequenceMatcher(None, plain, column).ratio() > 0.85
        if misspelt or sorted(plain) == sorted(column) or (column in ("start", "end") and column in words):
            return column
    return None


def _unread_times(header: Sequence[str], units_s: Mapping[str, float]) -> list[str]:
    """Return the columns that may hold times, of a table in which none is read."""
    return [] if units_s else [name for name in header if re.fullmatch(UNREAD_TIMES, plain_name(name))]


def _notes(header: Sequence[str], names: Sequence[str], units_s: Mapping[str, float]) -> list[str]:
    """Report which columns have other names than ours, and which are not read."""
    pairs = [(given, name) for given, name in zip(header, names, strict=True) if given]
    renamed = [
        f"{given!r} as {name}{UNIT_NAMES.get(units_s.get(name, 1.0), '')}"
        for given, name in pairs
        if name and plain_name(given) not in (plain_name(name), f"{name}s", "uri", "clipid")
    ]
    ignored = [given for given, name in pairs if not name]
    groups = [name for name in ignored if re.fullmatch(GROUP_LIKE, plain_name(name))]
    notes: list[str] = [ColumnsNote(f"columns read: {', '.join(renamed)}")] if renamed else []
    if ignored:
        hint = f"; call {groups[0]!r} 'group' to keep its clips together" if groups and "group" not in names else ""
        if _unread_times(ignored, units_s):
            hint += f"; {WHOLE_FILES}"
        notes.append(ColumnsNote(f"columns kept but not read: {shorten(ignored)}{hint}"))
    return notes


@dataclass(frozen=True, kw_only=True, slots=True)
class TableColumns:
    """What the columns of a table of features mean."""

    key: str
    """Column that names the clips."""
    step: str
    """Column that orders the rows of a clip; empty if there is none."""
    features: dict[str, tuple[str, ...]]
    """Columns of each modality: one with lists, or one per number."""


def find_table_columns(schema: pa.Schema, *, what: str) -> TableColumns:
    """Return what the columns of a table mean. ``what`` names the table in errors.

    >>> table = pa.schema({"id": pa.string(), "label": pa.string(), "v.0": pa.float32(), "v.1": pa.float32()})
    >>> find_table_columns(table.append(pa.field("text", pa.list_(pa.float32()))), what="x.parquet").features
    {'text': ('text',), 'v': ('v.0', 'v.1')}
    """
    repeated = [name for name, count in Counter(schema.names).items() if name and count > 1]
    if repeated:
        raise InputError(f"{what} has two columns {repeated[0]!r}; keep one")
    lists = {name: (name,) for name in list_columns(schema)}
    is_text = all(pa.types.is_string(field.type) for field in schema)  # The cells of a text file have no type.
    flat = [field for field in schema if field.name and not pa.types.is_nested(field.type) and field.name not in lists]
    features = lists | _numbered_columns([field.name for field in flat if _is_number(field.type) or is_text], what=what)
    taken = {column for columns in features.values() for column in columns}
    plain = {plain_name(name): name for name in reversed([field.name for field in flat]) if name not in taken}
    keys = [plain[name] for name in f"{COMMON_NAMES['id']} {COMMON_NAMES['path']}".split() if name in plain]
    if not keys:
        raise InputError(f"{what} has no column 'id'; add one with the name of each clip")
    steps = [plain[name] for name in STEP_NAMES if name in plain]
    steps += [name for known, name in plain.items() if time_meaning(known)[0] == "start"]
    return TableColumns(key=keys[0], step=next((name for name in steps if name != keys[0]), ""), features=features)


def find_annotation_columns(schema: pa.Schema, *, default_task: str, what: str) -> Columns:
    """Return what `find_columns` does, for a table of features. Its clips have no file and no start or end.

    >>> table = pa.schema({"id": pa.string(), "split": pa.string(), "label": pa.string(), "a0": pa.string()})
    >>> find_annotation_columns(table.append(pa.field("a1", pa.string())), default_task="x", what="x.csv").kept
    ('path', 'split', 'label', '', '')
    """
    table = find_table_columns(schema, what=what)
    features = {column for columns in table.features.values() for column in columns}
    unread = {name for name in schema.names if name in features or plain_name(name) in COMMON_NAMES["path"].split()}
    unread |= {table.step, *(name for name in schema.names if time_meaning(plain_name(name))[0])}
    header = ["path" if name == table.key else "" if name in unread else name for name in schema.names]
    columns = find_columns(header, default_task=default_task, what=what)
    own = unread - features - {"", table.key, table.step, *reserved_columns(())}
    kept = [OWN_PREFIX + name if name in own else read for name, read in zip(schema.names, columns.kept, strict=True)]
    counts = [f"{name} ({len(group)} columns)" if len(group) > 1 else name for name, group in table.features.items()]
    notes = [f"features: {', '.join(counts)}"] if counts else []
    # The cells of a text file have no type, so any column may have numbers there.
    unread = [field.name for field, name in zip(schema, columns.names, strict=True) if field.name and not name]
    others = [name for name in unread if name not in (features | {table.key, table.step}) and not is_annotation(name)]
    others = [
        name for name in others if _is_number(schema.field(name).type) or pa.types.is_string(schema.field(name).type)
    ]
    if len(others) >= MANY_COLUMNS:
        notes.append(
            f"{len(others)} other columns are no features, such as {others[0]}; if they are, number their names "
            "(audio_0, audio_1, ...)"
        )
    return replace(columns, kept=tuple(kept), notes=(*columns.notes, *notes))


def _numbered_columns(names: Sequence[str], *, what: str) -> dict[str, tuple[str, ...]]:
    """Return the columns that hold one number each of a vector, in order, by the name that they share.

    Their numbers begin with 0 or 1 and have no gap, so columns such as ``score_2019`` and ``score_2020`` are no vector.

    >>> _numbered_columns(["a[1]", "a[0]", "a[2]", "x_2019", "x_2020", "1", "0", "label_0", "label_1"], what="x.csv")
    {'a': ('a[0]', 'a[1]', 'a[2]'), 'features': ('0', '1')}
    """
    numbered: dict[str, dict[int, str]] = defaultdict(dict)
    for name in names:
        match = re.fullmatch(NUMBERED, name, re.ASCII)
        if match and not is_annotation(match[1]):
            numbered[match[1]][int(match[2])] = name
    vectors = {}
    for prefix, columns in numbered.items():
        first, last = min(columns), max(columns)
        if first > 1 or first == last:
            continue
        missing = next((number for number in range(first, last) if number not in columns), None)
        if missing is not None:
            raise InputError(
                f"{what} has the columns {columns[first]!r} to {columns[last]!r}, but none with the number {missing}; "
                "add it, or rename the columns if they are no vector"
            )
        vectors[prefix or "features"] = tuple(columns[number] for number in range(first, last + 1))
    return vectors


def is_annotation(name: str) -> bool:
    """Whether a column or array says what people know about a clip, so that it must not become an input of a network.

    >>> [is_annotation(name) for name in ("Class_ID", "gt_label", "video_id", "label.x", "video", "y_true", "cls")]
    [True, True, True, True, False, True, False]
    """
    known = {name for column in ("label", "split", "id", "group") for name in COMMON_NAMES[column].split()}
    return plain_name(name) in known or re.fullmatch(ANSWERS, plain_name(name)) is not None


def list_columns(schema: pa.Schema) -> list[str]:
    """Return the columns of a table whose cells are lists of numbers, which may be features."""
    return [field.name for field in schema if _has_tensors(field) and not is_annotation(field.name)]


def _has_tensors(field: pa.Field) -> bool:
    """Whether the cells of a column are lists of numbers."""
    kind = field.type
    if isinstance(kind, pa.FixedShapeTensorType):
        return True
    while is_list(kind):
        kind = kind.value_type
    return kind != field.type and _is_number(kind)


def _is_number(kind: pa.DataType) -> bool:
    return pa.types.is_integer(kind) or pa.types.is_floating(kind)
