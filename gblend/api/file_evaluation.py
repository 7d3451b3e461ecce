"""`FileEvaluation`: the score of a run on labelled files, which are predicted as `gblend predict` does it."""

import copy
import logging
import os
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import numpy as np
import pyarrow as pa

from gblend.api.auto_dataset import read_source
from gblend.api.evaluation import LabelledFiles
from gblend.api.manifest import Manifest
from gblend.api.prediction_inputs import open_inputs
from gblend.api.prediction_jobs import predict_inputs
from gblend.api.tabular import Tabular
from gblend.automl.clip_review import clip_shower, judge, review_table
from gblend.automl.folds import UnseenClips
from gblend.automl.score import model_scores
from gblend.config import TrainConfig
from gblend.data.choose_window import Views
from gblend.data.clip_index import ClipIndex
from gblend.data.run_dataset_info import matching_tasks
from gblend.data.split import label_values
from gblend.data.stored_clip import StoredClip, decode_clip_rows
from gblend.data.text_column import TextColumn
from gblend.errors import InputError, JobError, shorten
from gblend.inference.feature_prediction import clips_of_table
from gblend.inference.inputs.sources import Source
from gblend.inference.loaded_model import LoadedModel
from gblend.inference.prediction import Prediction
from gblend.inference.unread_audio import unread_audio_text
from gblend.pipelines.annotations.notes import LeftOutNote
from gblend.pipelines.decoding.clip_types import ClipFailure, ClipRequest, DecodeJob, SourceRequest
from gblend.pipelines.feature_table import FeatureTable
from gblend.pipelines.manifest import DrawnSplits
from gblend.pipelines.media.root import MediaRoot
from gblend.pipelines.sources.user_sources import DRAWN_SPLIT
from gblend.process.logs import RESULT
from gblend.report.model_report import ModelReport, task_details
from gblend.report.previews import FRAME_PX, FRAMES, Previews
from gblend.results.export import to_csv
from gblend.results.model_score import ModelScore, ScoreWarning
from gblend.results.text_format import capitalize, decimal
from gblend.runs.evaluation_files import evaluation_path
from gblend.runs.finished_runs import FinishedRun, read_run
from gblend.runs.fold_clips import FoldClips, clips_of_fold
from gblend.runs.identity.leaks import FileLeaks, file_leaks
from gblend.runs.identity.seen_clips import ScoredClips, label_texts, tensor_keys
from gblend.runs.identity.youtube_origins import segment_origins
from gblend.runs.model_notes import notes_on_predictions
from gblend.runs.trained_network import TrainedNetwork
from gblend.schemas import SPLITS, Task
from gblend.schemas.features import FeatureSpec, RgbSpec, WaveformSpec, fingerprint_of
from gblend.schemas.heads import branch_of, head_name
from gblend.schemas.tables import pc
from gblend.schemas.task import class_names
from gblend.scoring.head_outputs import HeadOutputs
from gblend.storage.documents import finite_or_null, to_json, write_json
from gblend.storage.files import write_bytes
from gblend.storage.paths import absolute

logger = logging.getLogger(__name__)

PREVIEW = FeatureSpec(
    modalities=("rgb", "waveform"),
    rgb=RgbSpec(short_side_px=min(FRAME_PX), max_frames=FRAMES),
    waveform=WaveformSpec(max_duration_s=120),
)


@dataclass(frozen=True, kw_only=True, slots=True, repr=False)
class FileEvaluation(Tabular):
    """The score of a run on labelled files. ``print`` shows it."""

    scores: dict[str, float]
    """All metrics of the run's main predictor by name, such as ``accuracy``."""
    expected: tuple[ModelScore, ...]
    """The score of each task, with its interval and warnings."""
    clips: pa.Table
    """A row for every clip, with its label, its prediction, and whether the run or a source was trained on its file."""
    path: str
    """The JSON file; empty if the run directory is read-only and no other file was named."""

    @property
    def clips_path(self) -> str:
        """The CSV file with `clips`; empty if `path` is empty."""
        return self.path and f"{os.path.splitext(self.path)[0]}.clips.csv"

    @property
    def report(self) -> str:
        """The HTML report; empty if `path` is empty."""
        return self.path and f"{os.path.splitext(self.path)[0]}.report.html"

    def to_arrow(self) -> pa.Table:
        """Return `clips`."""
        return self.clips

    def to_json(self) -> dict[str, Any]:
        """Return the contents of the JSON file."""
        files = {"report": self.report, "clips": self.clips_path}
        return {"scores": finite_or_null(self.scores), "expected": [*map(to_json, self.expected)], **files}

    def __repr__(self) -> str:
        files = f"\n\nReport, with the mistakes: {self.report}\nPredictions for every clip: {self.clips_path}"
        return "\n\n".join(map(str, self.expected)) + (files if self.path else "")


def list_files(source: Any, media: MediaRoot, *, groups: str) -> LabelledFiles:
    """Return all clips of a folder or a table."""
    manifest, _ = read_source(source, media, groups=groups, val=0.0)
    return LabelledFiles(manifest=manifest, media=media, key=_key_of(manifest))


def choose_files(listed: Manifest, run: FinishedRun, *, split: str) -> tuple[Manifest, FoldClips]:
    """Return the clips to score, and what the run's fold says about them.

    These are the clips of ``split`` in the run's fold, if the files have the ids of its dataset. Otherwise, they are
    those of ``split`` if the files define it. Without a test split, they are val, or else all clips.
    """
    manifest, table = copy.copy(listed), listed.table
    of_fold = clips_of_fold(run, "--data", table, split=split)
    if of_fold.clip_ids:
        manifest.table = table.filter(pa.array([clip in of_fold.clip_ids for clip in table["clip_id"].to_pylist()]))
        return manifest, of_fold
    given = {*table["split"].unique().to_pylist()} - {*DrawnSplits.of(table.schema).splits}
    split = "val" if split == "test" and given == {"train", "val"} else split
    if split in given and len(given) > 1:
        logger.info(
            f"{split} is scored; the files have {' and '.join(sorted(given - {split}))}, too; --split chooses them"
        )
        manifest.table = table.filter(pc.equal(table["split"], split))
    elif split not in given and split != "test":
        raise InputError(f"--split {split}: the files have no such split; leave it out")
    return manifest, of_fold


def default_path(run: str, source: Any, manifest: Manifest, *, split: str, views: Views) -> str:
    """Return the default JSON path in the run's directory.

    The path depends on the files and their labels.
    """
    name = absolute(source).rpartition("/")[2] if isinstance(source, str | os.PathLike) else "table"
    return evaluation_path(run, split, views, dataset=f"{name}-{_key_of(manifest)[:6]}")


def _key_of(manifest: Manifest) -> str:
    labels = [_names(manifest.table, task) for task in manifest.tasks]
    return fingerprint_of([manifest.videos, manifest.table["clip_id"].to_pylist(), labels])


@dataclass(frozen=True, kw_only=True, slots=True)
class PredictedFiles:
    """What a model predicts for the clips of a manifest, and what limits a score on them."""

    manifest: Manifest
    trained: TrainedNetwork
    given: dict[str, Task]
    """The manifest's task for each task key of the model."""
    labels: dict[str, pa.Array]
    """By task key, as the model's class indices."""
    sources: Sequence[Source]
    predictions: Sequence[Prediction]
    leaks: FileLeaks

    @property
    def errors(self) -> list[str]:
        """The error of each clip; empty for one with a prediction."""
        return [each.error or "" for each in self.predictions]

    @property
    def why_no_score(self) -> str:
        """The message if no clip can be scored."""
        return f"none of the {len(self.errors)} clips has a known label and a prediction; {max(self.errors)}".rstrip(
            "; "
        )

    @property
    def notes(self) -> list[str]:
        """Notes on the model, and on damaged clips."""
        trained = self.trained
        notes = [*filter(None, [trained.result.unfinished]), *trained.precision_notes]
        notes += notes_on_predictions(read_run(trained.directory), trained.result)
        if damaged := [each.file for each in self.predictions if "damaged" in each.note_kinds]:
            notes.append(
                f"{len(damaged)} clips are damaged, and only their readable part is scored: {shorten(damaged)}"
            )
        return notes

    @property
    def unread_note(self) -> str:
        """A note on audio that the model does not read, which the prediction has logged; may be empty."""
        unread = sum("unread-audio" in each.note_kinds for each in self.predictions)
        return f"In {unread} clips, {unread_audio_text(self.trained)}." if unread else ""

    def left_out_warnings(self, key: str) -> list[ScoreWarning]:
        """Return the warnings on the clips and labels that the score of a task leaves out."""
        task = self.trained.inputs.by_key[key]
        return [
            *_class_warnings(self.manifest.table, self.given[key], task),
            *_failure_warnings(self.manifest, self.errors),
        ]

    def outputs(self, heads: tuple[str, ...]) -> dict[str, HeadOutputs]:
        """Return the outputs of some heads or predictors by task key. They count wherever they predict."""
        outputs = {}
        for key, task in self.trained.inputs.by_key.items():
            absent, values = np.full(len(task.classes), np.nan), label_values(self.labels[key], task)
            names = [head_name(key, head) for head in heads]
            by_head = np.array([[each.outputs.get(name, absent) for each in self.predictions] for name in names])
            outputs[key] = HeadOutputs(
                heads=heads,
                log_probs=np.log(np.nan_to_num(by_head, nan=1.0).clip(min=1e-30)),
                counted=~np.isnan(by_head[..., 0]),
                labels=values > 0 if task.kind == "multi" else values,
                positions=np.arange(len(self.predictions)),
            )
        return outputs


def predict_labelled(
    manifest: Manifest, media: MediaRoot, model: LoadedModel, job: DecodeJob, *, views: Views
) -> PredictedFiles:
    """Predict the clips of a manifest, and compare them with those that the model has seen."""
    trained = model.trained
    tasks = trained.inputs.by_key
    given = dict(zip(tasks, matching_tasks(manifest.tasks, trained.inputs.tasks, manifest.videos), strict=True))
    labels = {key: _known_labels(manifest.table, given[key], task) for key, task in tasks.items()}
    media = media.of_manifest(manifest.videos)
    inputs = open_inputs(manifest, trained, media, limits=job.limits)
    predictions = [*predict_inputs(inputs, model, job, views)]
    clips = replace(_identify_clips(manifest, media, job), labels=label_texts(labels, tasks))
    return PredictedFiles(
        manifest=manifest,
        trained=trained,
        given=given,
        labels=labels,
        sources=[*(inputs.sources or ())],
        predictions=predictions,
        leaks=file_leaks(trained.directory, clips),
    )


def evaluate_files(
    manifest: Manifest,
    media: MediaRoot,
    model: LoadedModel,
    job: DecodeJob,
    config: TrainConfig,
    *,
    views: Views,
    out: str,
    images: bool,
    fold_clips: FoldClips,
) -> FileEvaluation:
    """Predict and score the clips of a manifest, and write the files of `FileEvaluation` unless ``out`` is empty.

    ``fold_clips`` is that of `choose_files`.
    """
    trained = model.trained
    table = manifest.table
    tasks = trained.inputs.by_key
    predicted = predict_labelled(manifest, media, model, job, views=views)
    unseen = _unseen_clips(predicted)
    scored = max(int(task.counted.any(axis=0).sum()) for task in unseen.outputs.values())
    notes = [*fold_clips.notes(scored=scored), *predicted.notes]
    leaks = replace(predicted.leaks, doubts=(*filter(None, [fold_clips.doubt]), *predicted.leaks.doubts))
    is_known = leaks.is_seen

    score = partial(model_scores, config=config, tasks=tasks)
    only_new = {key: replace(each, counted=each.counted & ~is_known) for key, each in unseen.outputs.items()}
    of_new = {each.task: each for each in score(replace(unseen, outputs=only_new))} if is_known.any() else {}
    expected = []
    for each in score(unseen):
        warnings = (*_trained_on_warnings(leaks, of_new.get(each.task)), *predicted.left_out_warnings(each.task))
        expected.append(replace(each, warnings=(*warnings, *each.warnings)))
    if not expected:
        raise JobError(predicted.why_no_score)
    for note in notes:
        logger.warning(note)
    notes += filter(None, [predicted.unread_note])
    for text in dict.fromkeys(warning.text for each in expected for warning in each.warnings):
        logging.getLogger(RESULT).warning(text)

    judged = judge(tasks, [unseen])
    clips = review_table(table, manifest.tasks, judged, drawn=SPLITS)
    columns = {name: clips[name] for name in clips.column_names if name != DRAWN_SPLIT}
    evaluation = FileEvaluation(
        scores=dict(unseen.head_scores()[trained.result.primary].metrics),
        expected=tuple(expected),
        clips=pa.table(columns | {"trained_on": is_known, "error": predicted.errors}),
        path=out,
    )
    if out:
        sources = {each.clip_id: each for each in predicted.sources if not each.is_tensors}
        previews = Previews(lambda clip_id: _read_preview(sources.get(clip_id), model, job), PREVIEW)
        show = clip_shower(table, previews if images else None, videos=manifest.videos, page=evaluation.report)
        details = task_details(judged, show, method=trained.result.method)
        title = f"{trained.directory} on {manifest.videos}"
        page = ModelReport(title=title, scores=expected, tasks=details, notes=notes, table=evaluation.clips_path)
        page.write(evaluation.report)
        write_bytes(evaluation.clips_path, to_csv(evaluation.clips))
        write_json(out, evaluation.to_json())
    return evaluation


def _unseen_clips(predicted: PredictedFiles) -> UnseenClips:
    table, trained, labels = predicted.manifest.table, predicted.trained, predicted.labels
    ids, groups, uris = (TextColumn(table[name].to_pylist()) for name in ("clip_id", "group", "uri"))
    found = {branch_of(name) for each in predicted.predictions for name in each.outputs}
    modalities = [name for name in trained.model.modalities if name in found and len(trained.model.modalities) > 1]
    outputs = {
        key: replace(task, counted=task.counted & labels[key].is_valid().to_numpy(zero_copy_only=False))
        for key, task in predicted.outputs((trained.result.primary, *modalities)).items()
    }
    rows = np.arange(len(table))
    index = ClipIndex(clip_ids=ids, groups=groups, labels=labels, present={}, shards=uris, rows=rows, uris=uris)
    return UnseenClips(index=index, outputs=outputs, source="files")


def _names(table: pa.Table, given: Task) -> list[list[str] | None]:
    cells = class_names(table[given.column].combine_chunks(), given).to_pylist()
    return [[cell] if isinstance(cell, str) else cell for cell in cells]


def _known_labels(table: pa.Table, given: Task, task: Task) -> pa.Array:
    """Return the labels as the run's class indices, without the classes that the run lacks."""
    numbers = {name: at for at, name in enumerate(task.classes)}
    known = [names and [numbers[name] for name in names if name in numbers] for names in _names(table, given)]
    return pa.array(known if task.kind == "multi" else [each[0] if each else None for each in known], task.arrow_type)


def _identify_clips(manifest: Manifest, media: MediaRoot, job: DecodeJob) -> ScoredClips:
    uris = manifest.table["uri"].to_pylist()
    features = ()
    if media.is_table:  # It is read a second time, because it may be larger than the memory.
        features = clips_of_table(FeatureTable(media.url, job.limits), uris)
    return ScoredClips(
        clip_ids=manifest.table["clip_id"].to_pylist(),
        uris=uris,
        digests=media.digests(uris),
        tensors=tensor_keys(clip.tensors for clip in features),
        origins=segment_origins(uris, manifest.table["start_s"].to_pylist()),
    )


def _trained_on_warnings(leaks: FileLeaks, of_new: ModelScore | None) -> Iterator[ScoreWarning]:
    if leaks.note:
        rest = "" if of_new is None else f" On the other {of_new.clips} clips, it is {decimal(of_new.value)}."
        yield ScoreWarning(kind="trained-on", text=leaks.note + rest)
    for doubt in leaks.doubts:
        yield ScoreWarning(kind="perhaps-trained-on", text=doubt)


def _class_warnings(table: pa.Table, given: Task, task: Task) -> Iterator[ScoreWarning]:
    counts, known = Counter(name for names in _names(table, given) for name in names or ()), set(task.classes)
    if unknown := [f"{name!r} ({count} of the clips)" for name, count in counts.most_common() if name not in known]:
        text = f"The model does not know {shorten(unknown)}. The score leaves these labels out."
        yield ScoreWarning(kind="unknown-classes", text=text)


def _failure_warnings(manifest: Manifest, errors: Sequence[str]) -> Iterator[ScoreWarning]:
    failed = [f"{uri} ({error})" for uri, error in zip(manifest.table["uri"].to_pylist(), errors, strict=True) if error]
    failed += [f"{uri} (no such file)" for uri in (manifest.report.missing if manifest.report else ())]
    if failed:
        text = f"The score leaves out the clips without a prediction ({len(failed)}): {shorten(failed)}."
        yield ScoreWarning(kind="not-predicted", text=text)
    for note in manifest.report.notes if manifest.report else ():
        if isinstance(note, LeftOutNote):
            yield ScoreWarning(kind="not-predicted", text=f"{capitalize(note)}.")


def _read_preview(source: Source | None, model: LoadedModel, job: DecodeJob) -> StoredClip | None:
    if source is None:
        return None
    clip = ClipRequest(clip_id="clip", start_s=source.start_s, end_s=source.end_s)
    request = SourceRequest(entry=source.entry, clips=(clip,), modalities=PREVIEW.modalities, audio=source.audio)
    with model.decoders.borrow() as decoder:
        (result,) = decoder.clips(request, replace(job, features=PREVIEW))
    if isinstance(result.outcome, ClipFailure):
        return None
    return decode_clip_rows({str(name): row for name, row in result.outcome.batches.items()}, {})
