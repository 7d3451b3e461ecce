"""Manifests of the user's own data: a folder for each class, a table of clips, or annotated events."""

import math
from collections import Counter
from dataclasses import replace
from typing import Any

import pyarrow as pa

from gblend.errors import shorten
from gblend.pipelines.annotations.columns import to_array
from gblend.pipelines.annotations.csv_cells import format_csv
from gblend.pipelines.annotations.events.cut_clips import CutConfig, CutVideos, cut_clips
from gblend.pipelines.annotations.events.read_events import read_events
from gblend.pipelines.annotations.folder import from_folder
from gblend.pipelines.annotations.frame_rates import folders_of_table
from gblend.pipelines.annotations.match_files import find_paths
from gblend.pipelines.annotations.mixed_tables import distinct_tables, mixed_table_notes
from gblend.pipelines.annotations.notes import WarningNote
from gblend.pipelines.annotations.table import OWN_PREFIX, Annotations, draw_all_splits, draw_validation
from gblend.pipelines.annotations.table_overlap import is_part_of_val, without_repeated_clips
from gblend.pipelines.annotations.table_splits import roles_of_tables
from gblend.pipelines.annotations.text_beside import add_texts_beside
from gblend.pipelines.annotations.user_table import from_csv
from gblend.pipelines.manifest import earlier_manifest
from gblend.pipelines.sources.build import (
    BuiltManifest,
    ManifestPaths,
    SpanFlags,
    build,
    look_for_copies,
    measured_videos,
)
from gblend.pipelines.sources.listing import list_videos, require_no_linked_clips
from gblend.process.progress import progress
from gblend.schemas.tables import SPLITS, pc
from gblend.schemas.task import UNCLEAR_EVENT
from gblend.storage.paths import absolute

CUT = CutConfig()

DRAWN_SPLIT = "drawn_split"
"""Column of a table with the result of an earlier random split, which a new random split repeats."""


def _csv(
    *, annotations: tuple[str, ...], flags: SpanFlags, task: str = "label", val: float = 0.0, test: float = 0.0
) -> BuiltManifest:
    """Make a manifest from your own table: CSV with a header, JSON lines, Parquet or Arrow (Feather).

    Columns: path, split, label, and optionally start and end (in seconds), id and group. For several tasks, use a
    column label.TASK for each. Separate several labels in a cell by "|", or use a list. A path may be a folder
    of frames, whose rate is in a column fps, or in --frame-rate.

    Args:
        annotations: Tables with the same columns: files, directories of Parquet files or patterns, as paths or fsspec
            URLs. Without a column of splits, names such as train.csv and test.csv give them.
        flags: Paths and checks. The videos may be a table of features instead.
        task: Name of the task of the column "label".
        val: Share of the training clips that become validation, in whole groups, if the table has no val.
        test: Fraction of each class for testing, in whole groups, if the table has no column of splits. All splits
            are then drawn, whatever the tables are called.
    """
    clips = from_csv(annotations, default_task=task, bad_rows=flags.bad_rows, videos=flags.videos, needs_split=not test)
    drawn = {"val": val, "test": test} if clips.table["split"].null_count else None
    clips = _place_eval_tables(clips, flags)
    if len(clips.sources) > 1 and not drawn:
        clips = without_repeated_clips(clips, bad_rows=flags.bad_rows)
    tables = distinct_tables(clips.sources) if pc.count_distinct(clips.table["split"]).as_py() > 1 else []
    if drawn:
        clips = replace(clips, notes=(*clips.notes, *mixed_table_notes(clips, flags.media)))
        clips = draw_all_splits(clips, val=val, test=test, known=flags.earlier_splits(drawn) | _drawn_before(clips))
    else:
        clips = draw_validation(clips, val, seed=0, known=_drawn_before(clips))
    clips = _note_independence(clips, remedy="name it in a column 'group'")
    listing = flags.list_videos(folders_of_table(clips, flags.media))
    copies = look_for_copies(listing)
    return build(clips, flags, listing=listing, copies=copies, drawn=drawn, tables=tables, is_public=False)


def _place_eval_tables(clips: Annotations, flags: SpanFlags) -> Annotations:
    """Warn if ``eval.csv`` joins ``test.csv``, and keep it where an existing manifest has it.

    Beside a test table, 0.10.0 always made it test, and 0.11.0 always val. A copy of val stays val: in test, it would
    take all clips from val.
    """
    roles = dict(zip(clips.sources, roles_of_tables(clips.sources), strict=True))
    tests = [path for path, role in roles.items() if role == "test"]
    tables = [path for path, role in roles.items() if role == "eval" and path in clips.named_splits]
    if not (tests and tables):
        return clips
    earlier = earlier_manifest(absolute(flags.out)) if flags.out else None
    table = clips.table
    notes = []
    joined = []
    for path in tables:
        is_own = pc.equal(table["source"], clips.sources.index(path))
        named = "val" if is_part_of_val(clips, is_own) else clips.named_splits[path]
        split = named
        kept = "" if earlier is None else _earlier_split(clips, is_own, earlier)
        if kept in ("val", "test") and kept != named:
            split = kept
            notes.append(
                f"The table {path} stays a part of {kept}, where --out has it. With a new --out, it is {named}."
            )
        elif named == "test":
            joined.append(path)
        if split != clips.named_splits[path]:
            splits = pc.if_else(is_own, split, table["split"])
            table = table.set_column(table.column_names.index("split"), "split", splits)
    if joined:
        notes.append(
            f"The tables {shorten(tests)} and {shorten(joined)} together are test, because other clips are val. To "
            "score only one of them, leave the other out, with a new --out."
        )
    return replace(clips, table=table, notes=(*clips.notes, *map(WarningNote, notes)))


def _earlier_split(clips: Annotations, is_own: Any, earlier: pa.Table) -> str:
    """Return the split that a manifest has given some rows; empty if that cannot be told.

    The files that no other rows name tell it. Without any, the rows were val if one of their clips is in val, because a
    clip that val and test share stays in test.
    """
    names = clips.table["name"]
    is_elsewhere = pc.is_in(names, to_array(names.filter(pc.invert(is_own))))
    own = to_array(names.filter(pc.and_not(is_own, is_elsewhere)))
    positions = find_paths(own, to_array(earlier["uri"]), root=clips.root)
    if splits := set(earlier["split"].take(positions[positions >= 0]).to_pylist()):
        return splits.pop() if len(splits) == 1 else ""
    splits = _splits_of_spans(clips.table.filter(is_own), earlier, root=clips.root)
    return next((split for split in ("val", "test") if split in splits), "")


def _splits_of_spans(rows: pa.Table, earlier: pa.Table, *, root: str) -> set[str]:
    """Return the splits of those clips of a manifest that begin within one of the rows."""
    positions = find_paths(to_array(rows["name"]), to_array(earlier["uri"]), root=root)
    found = rows.filter(positions >= 0)
    spans = pa.table(
        {"uri": earlier["uri"].take(positions[positions >= 0]), "from_s": found["start_s"], "to_s": found["end_s"]}
    )
    pairs = spans.join(earlier.select(["uri", "start_s", "split"]), "uri", use_threads=False)
    start_s = pc.fill_null(pairs["start_s"], 0.0)
    is_after_start = pc.greater_equal(start_s, pc.fill_null(pairs["from_s"], 0.0))
    is_before_end = pc.less(start_s, pc.fill_null(pairs["to_s"], math.inf))
    return set(pairs["split"].filter(pc.and_(is_after_start, is_before_end)).to_pylist())


def _note_independence(clips: Annotations, *, remedy: str) -> Annotations:
    """Add a note if a random split had files without a group. No name proves that a file has a source of its own."""
    if not clips.drawn:
        return clips
    drawn = clips.table.filter(pc.is_in(clips.table["split"], pa.array(["train", *clips.drawn])))
    files = pa.table({"name": drawn["name"], "group": pc.coalesce(drawn["group"], drawn["name"])})
    sizes = files.group_by("group", use_threads=False).aggregate([("name", "count_distinct")])
    alone = sizes["name_count_distinct"].to_pylist().count(1)
    if alone < 2:
        return clips
    note = f"the random split takes {alone} files as independent; if some have the same source, {remedy}"
    return replace(clips, notes=(*clips.notes, note))


def _drawn_before(clips: Annotations) -> dict[str, str]:
    """Return the split of each group in `DRAWN_SPLIT`.

    Groups that now span several splits are left out.
    """
    if OWN_PREFIX + DRAWN_SPLIT not in clips.table.column_names:
        return {}
    columns = (clips.table[name].to_pylist() for name in ("group", "name", OWN_PREFIX + DRAWN_SPLIT))
    pairs = {(group or name, split) for group, name, split in zip(*columns, strict=True) if split in SPLITS}
    counts = Counter(group for group, _ in pairs)
    return {group: split for group, split in pairs if counts[group] == 1}


def _folder(
    *,
    flags: ManifestPaths,
    task: str = "label",
    val: float = 0.1,
    test: float = 0.1,
    seed: int = 0,
    groups: str = "names",
) -> BuiltManifest:
    """Make a manifest from a tree SPLIT/CLASS/FILE or CLASS/SPLIT/FILE, or from CLASS/FILE with a random split.

    The files are videos or, if there are none, images. With --frame-rate, folders of numbered images are videos. Texts
    beside them, such as a.txt beside a.jpg, become the column "text".

    Args:
        flags: Paths. The videos are the root directory of the tree.
        task: Name of the task.
        val: Share of each class for validation, if the tree has no folder for it. If you repeat the command, clips keep
            their split.
        test: Share of each class for testing, if the tree has no splits.
        seed: Seed of the random split.
        groups: Which clips stay in one split: parts of one video, as their names tell ("names"), clips in one folder
            below the class ("folders"), clips in whose paths a regular expression finds the same text, or none
            ("files").
    """
    listing = flags.list_videos().without_previews()
    files = listing.files
    require_no_linked_clips(listing)
    copies = look_for_copies(listing)
    drawn = {"val": val, "test": test, "seed": seed, "groups": groups}
    known = flags.earlier_splits(drawn)
    clips = from_folder(files, task=task, shares=(val, test), seed=seed, groups=groups, copies=copies, known=known)
    clips = _note_independence(clips, remedy="add --groups with a regular expression for what their paths share")
    with progress("read the texts beside the files", "files"):
        clips = add_texts_beside(clips, listing.root, files=files)
    return build(clips, flags, listing=listing, copies=copies, drawn=drawn, is_public=False)


def _events(
    *,
    annotations: str,
    flags: SpanFlags,
    cut: CutConfig = CUT,
    tiers: tuple[str, ...] = (),
    task: str = "event",
) -> BuiltManifest:
    """Make a manifest of events in videos, and of the background between them, which has the class "none".

    Reads exports of Label Studio, CVAT for video, VIA, ELAN, Praat, Audacity, ActivityNet and AudioSet (strong labels),
    subtitles, and any table with the columns file, start, end and label. If events overlap, clips have several labels.

    Args:
        annotations: File, or a folder with a file for each video, which has the same name. Path or fsspec URL.
        flags: Paths and checks. No clip is shorter than a training window.
        cut: How videos become clips.
        tiers: Tiers of ELAN or Praat to read. Default: all.
        task: Name of the task.
    """
    listing = list_videos(flags.media)  # Annotations may need the frame rate, so there need be no folder of frames.
    videos = measured_videos(listing)
    found = read_events(annotations, videos=videos, tiers=tiers, bad_rows=flags.bad_rows)
    copies = look_for_copies(listing)
    with progress(f"measure {len(found.videos)} videos", "videos") as bar:
        for at, name in enumerate(found.videos, start=1):
            if path := videos.find(name):
                videos.length_s(path)
            bar.step(at, len(found.videos), "")
    drawn = None if any(found.videos.values()) else {"val": cut.val, "test": cut.test, "seed": cut.seed}
    known = flags.earlier_splits(drawn) if drawn else {}
    videos_cut = cut_clips(found, videos, config=cut, window_s=flags.window_s, task=task, copies=copies, known=known)
    clips = replace(videos_cut.clips, drawn=SPLITS) if drawn else videos_cut.clips
    clips = _note_independence(clips, remedy="name them like match_part1.mp4, or give a table with a column 'split'")
    built = build(clips, flags, listing=listing, copies=copies, drawn=drawn, is_public=False)
    return replace(built, events=events_csv(videos_cut))


def events_csv(videos: CutVideos) -> str:
    """Return a CSV table with a row for each event, and a row without times for each video without events.

    Events that are left out have rows, too, so that their time is not mistaken for background.
    """
    table = [("file", "split", "start", "end", "label")]
    for path, events in videos.events.items():
        unclear = [replace(each, label=UNCLEAR_EVENT) for each in videos.unclear[path]]
        rows = [
            (f"{each.start_s:.3f}", "" if each.end_s == float("inf") else f"{each.end_s:.3f}", each.label)
            for each in sorted([*events, *unclear], key=lambda each: each.start_s)
        ] or [("", "", "")]
        table += [(path, videos.splits[path], *row) for row in rows]
    return format_csv(table)


USER_SOURCES = {"folder": _folder, "csv": _csv, "events": _events}
