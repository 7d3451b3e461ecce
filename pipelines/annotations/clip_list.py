"""Make annotations from a plain list of clips: those of smaller datasets, and those that are cut from videos.

The larger sets are read in whole columns (`gblend.pipelines.annotations.table`), which is faster and harder to follow.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import pyarrow as pa

from gblend.errors import InputError
from gblend.pipelines.annotations.table import (
    FIELDS,
    OWN_PREFIX,
    Annotations,
    BadRows,
    MatchedBy,
    check_bad_rows,
    clip_table,
)
from gblend.pipelines.annotations.text_files import BadRow, Text, counted, named_columns, text_lines
from gblend.schemas.tables import pc
from gblend.schemas.task import Task


@dataclass(frozen=True, kw_only=True, slots=True)
class ListedClip:
    """An annotated clip."""

    name: str
    """Path of its file, or the file name without folder and extension."""
    labels: tuple[str, ...]
    """Its classes. A clip without any has no label, or none of those of a multi-label task."""
    split: str
    group: str
    """Source video or actor."""
    clip_id: str | None = None
    """Id; by default made of the path."""
    start_s: float | None = None
    """Start in the file; None means its start."""
    end_s: float | None = None
    """End in the file; None means its end."""
    utterance: str | None = None
    """Its transcript, if the dataset has one."""
    source: str | None = None
    line: int | None = None


class ClipList:
    """The clips of a dataset, and what the report says about them."""

    def __init__(self, clips: Iterable[ListedClip] = (), *, bad_rows: BadRows = "refuse") -> None:
        self.clips, self.bad, self.notes = list(clips), list[BadRow](), list[str]()
        self.left_out: list[str] = []
        self._bad_rows: BadRows = bad_rows

    def read(
        self,
        texts: Mapping[str, Text],
        to_clip: Callable[[str, int, Any], ListedClip | str | None],
        *,
        rows: Callable[..., Iterable[tuple[int, Any]]] = text_lines,
    ) -> None:
        """Add the clips in some lists, of which ``rows`` yields line numbers and contents.

        ``to_clip`` returns None for a row that is no clip, such as a header, and text that says why one is bad.
        """
        for what, text in texts.items():
            for line, row in rows(text, what=what):
                clip = to_clip(what, line, row)
                if isinstance(clip, str):
                    self.bad.append(BadRow(source=what, line=line, reason=clip))
                elif clip is not None:
                    self.clips.append(replace(clip, source=what, line=line))

    def leave_out(self, is_left_out: Callable[[ListedClip], bool], why: str) -> None:
        """Remove clips. The report says how many, and why."""
        left_out = [clip for clip in self.clips if is_left_out(clip)]
        self.notes += counted(len(left_out), why)
        self.left_out += [clip.name for clip in left_out]
        self.clips = [clip for clip in self.clips if not is_left_out(clip)]

    def leave_out_leaks(self, group: str, *, hint: str = "") -> None:
        """Remove training clips whose group, such as a video, is in val or test, too. ``hint`` ends the note."""
        evaluated = {clip.group for clip in self.clips if clip.split != "train"}
        self.leave_out(
            lambda clip: clip.split == "train" and clip.group in evaluated,
            f"training clips are left out, because val or test has clips of the same {group}{hint}",
        )

    def to_annotations(self, task: str, classes: Sequence[str], *, matched_by: MatchedBy = "stem") -> Annotations:
        """Return the clips as annotations, given the classes in the order of their indices."""
        clips = self.clips
        sources = list(dict.fromkeys(each.source for each in (*clips, *self.bad) if each.source is not None))
        left_out = check_bad_rows(self.bad, sources=sources, has_good=bool(clips), bad_rows=self._bad_rows)
        if not clips:
            raise InputError(f"{', '.join(sources) or 'the annotations'} list no clip")
        is_multi = any(len(clip.labels) > 1 for clip in clips)
        the_task = Task(name=task, kind="multi" if is_multi else "single", classes=tuple(classes))
        code_of = {name: code for code, name in enumerate(classes)}
        codes = [[code_of[label] for label in clip.labels] for clip in clips]
        names = ("name", "split", "group", "clip_id", "start_s", "end_s", "line")
        columns: dict[str, Any] = {
            name: pa.array([getattr(clip, name) for clip in clips], FIELDS[name]) for name in names
        }
        columns["video"], columns["length_s"] = columns["group"], pc.subtract(columns["end_s"], columns["start_s"])
        if any(clip.utterance for clip in clips):
            columns[f"{OWN_PREFIX}utterance"] = pa.array([clip.utterance for clip in clips], pa.string())
        columns["source"] = pa.array(
            [sources.index(clip.source) if clip.source else None for clip in clips], pa.int16()
        )
        columns[the_task.column] = pa.array(
            codes if is_multi else [each[0] if each else None for each in codes], the_task.arrow_type
        )
        return Annotations(
            table=clip_table(columns),
            tasks=(the_task,),
            sources=tuple(sources),
            matched_by=matched_by,
            bad=left_out,
            notes=tuple(self.notes),
            left_out=tuple(self.left_out),
        )


def dict_rows(
    text: Text, columns: Mapping[str, str], *, what: str, bad: list[BadRow], optional: Collection[str] = ()
) -> Iterable[tuple[int, dict[str, str]]]:
    """Return line number and cells of each row of an official table, with our names of the ``columns`` as keys.

    All columns are needed but the ``optional`` ones, which are our names. Rows of another width are added to ``bad``.
    """
    needed = [name for name in columns.values() if name not in optional]
    cells = named_columns(text, columns, needed=needed, what=what, source=0, bad=bad)
    return zip(cells["line"].to_pylist(), cells.drop_columns(["source", "line"]).to_pylist(), strict=True)
