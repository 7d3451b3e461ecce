"""The report of `auto`, and its table of held-out predictions."""

import re
import shlex
from collections.abc import Sequence

from gblend.automl.clip_review import clip_shower, judge, review_table
from gblend.automl.corrections import write_held_out
from gblend.automl.directory import HELD_OUT_FILE
from gblend.automl.folds import UnseenClips
from gblend.data.annotations import drawn_splits
from gblend.data.shard_reader import ClipReader
from gblend.data.stored_clip import StoredClip
from gblend.embedding.extractor import MOTION
from gblend.embedding.presets import Preset
from gblend.inspection.ultrasound import ultrasound_note
from gblend.methods.average import Average
from gblend.pipelines.annotations.labels import LABEL_SEPARATOR
from gblend.pipelines.annotations.notes import LeftOutNote
from gblend.pipelines.annotations.user_table import LIST_AS_TEXT
from gblend.pipelines.manifest_report import ManifestReport
from gblend.report.model_report import ModelReport, task_details
from gblend.report.previews import Previews
from gblend.results.export import to_csv
from gblend.results.model_score import ModelScore
from gblend.results.text_format import capitalize
from gblend.schemas import Task
from gblend.schemas.heads import tasks_by_key
from gblend.schemas.run import REPORT_FILE
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.files import Store
from gblend.storage.paths import absolute
from gblend.storage.upgrades import stored_annotations

NO_KNOWN_CLASS = (
    "A file of no known class still gets one of the classes, and its probability may be high. If such files occur, add "
    'a class "other" with varied examples of them, and repeat the command.'
)


def notes_on_files(report: ManifestReport | None, tasks: Sequence[Task], *, data: str, videos: str) -> list[str]:
    """Return what the model does not learn from: folders that are left out, and audio above its sample rate."""
    notes: list[str] = [note for note in (report.notes if report else ()) if isinstance(note, LeftOutNote)]
    if "waveform" in read_dataset_info(data).features.modalities:
        notes.append(ultrasound_note(data, videos))
    if odd := [name for task in tasks for name in task.classes if not _fits_a_cell(name)]:
        notes.append(f"a table cannot hold the class {odd[0]!r}; rename it before you correct {HELD_OUT_FILE}")
    return [f"{capitalize(note)}." for note in notes if note]


def _fits_a_cell(name: str) -> bool:
    """Tell whether a table gives the name of a class back unchanged.

    >>> [_fits_a_cell(name) for name in ("a|b", "[a]", "a ", "a [b]")]
    [False, False, False, True]
    """
    return LABEL_SEPARATOR not in name and name == name.strip() and not re.match(LIST_AS_TEXT, name)


def write_review(
    data: str,
    parts: Sequence[UnseenClips],
    scores: Sequence[ModelScore],
    *,
    out: str,
    videos: str,
    encoders: Preset,
    notes: Sequence[str],
    command: str,
    flags: Sequence[str],
    images: bool,
) -> ModelReport:
    """Write the table and the page, and return what the page shows. ``flags`` repeat the call with that table."""
    info, root = read_dataset_info(data), absolute(out)
    clips, judged = stored_annotations(Store(data), info), judge(tasks_by_key(info.tasks), parts)
    write_held_out(root, to_csv(review_table(clips, info.tasks, judged, drawn=drawn_splits(data, info))))
    previews = None
    if images and (media := tuple(name for name in ("rgb", "waveform") if name in info.features.modalities)):
        reader, indexes = ClipReader(data, info, media), [part.index for part in parts]
        rows = {name: (index, at) for index in indexes for at, name in enumerate(index.clip_ids)}

        def read(clip_id: str) -> StoredClip:
            index, at = rows[clip_id]
            return reader.read_intact(index.shards[at], int(index.rows[at]))

        previews = Previews(read, info.features)
    show, table = clip_shower(clips, previews, videos=videos, page=f"{root}/{REPORT_FILE}"), f"{out}/{HELD_OUT_FILE}"
    has_single_label = any(task.kind == "single" for task in info.tasks)
    page = ModelReport(
        title="Your model",
        scores=scores,
        tasks=task_details(judged, show, method=Average().name),
        notes=[_model_text(encoders), *[NO_KNOWN_CLASS] * has_single_label, *notes],
        table=table,
        command=command,
        repeat_command=shlex.join(["gblend", "auto", table, "--out", out, *flags]) if videos else "",
    )
    page.write(f"{root}/{REPORT_FILE}")
    return page


def _model_text(encoders: Preset) -> str:
    names = {
        name: "statistics of optical flow" if by.encoder == MOTION else by.encoder for name, by in encoders.items()
    }
    features = ", ".join(f"{encoder} ({name})" for name, encoder in names.items())
    read = f"these features: {features}" if features else "your features"
    return f"It averages a logistic regression and a small network, which read {read}."
