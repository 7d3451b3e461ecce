"""Score a run on whole videos: does it find the events that people have marked, and when they begin and end?"""

import logging
import math
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any, Literal

import numpy as np
import pyarrow as pa

from gblend.detection.curves import Curves, window_s
from gblend.detection.find_events import ChosenRules, choose_rules, find_events, rules_for
from gblend.detection.video_workers import VideoPredictor, predict_videos
from gblend.errors import InputError, JobError, shorten
from gblend.inference.file_prediction import LIMITS, decode_job
from gblend.inference.inputs.sources import sources_below
from gblend.inference.loaded_model import LoadedModel
from gblend.networks.gpu_support import usable_gpus
from gblend.pipelines.annotations.events.cut_clips import events_by_video
from gblend.pipelines.annotations.events.read_events import read_events
from gblend.pipelines.annotations.frame_folders import explain_frames
from gblend.pipelines.annotations.match_files import stems
from gblend.pipelines.annotations.table import BadRows
from gblend.pipelines.annotations.text_files import counted
from gblend.pipelines.decoding.clip_types import ClipFailure
from gblend.pipelines.media.listing import Listing
from gblend.pipelines.media.root import MediaRoot
from gblend.pipelines.sources.build import measured_videos
from gblend.pipelines.sources.listing import list_videos
from gblend.process.durations import duration_text
from gblend.process.logs import RESULT
from gblend.process.machine_limits import is_on_cluster
from gblend.process.progress import progress
from gblend.results.text_format import aligned, decimal
from gblend.runs.finished_runs import read_run
from gblend.runs.identity.leaks import file_leaks
from gblend.runs.identity.seen_clips import ScoredClips
from gblend.runs.model_notes import notes_on_model
from gblend.runs.trained_network import in_precision, load_trained
from gblend.schemas.checks import require
from gblend.schemas.heads import head_name
from gblend.schemas.task import Event, Task
from gblend.scoring.event_metrics import OVERLAPS, average_precision, left_out_s, right_seconds
from gblend.storage.documents import write_json
from gblend.storage.outputs import choose_output
from gblend.training.mixed_precision import Precision

logger = logging.getLogger(__name__)


@dataclass(frozen=True, kw_only=True, slots=True, repr=False)
class EventEvaluation:
    """Scores of temporal event detection on whole videos. ``print`` shows them."""

    path: str
    """The JSON file with the scores; empty if the run directory is read-only and no other file was named."""
    scores: dict[str, Any]
    """The JSON contents: ``average_precision`` by class and overlap, ``right_seconds``, the detected ``events``,
    and ``notes`` on videos that the model has trained on, that are damaged, or that have parts without a prediction."""
    summary: str
    """Which videos were scored, and the fraction of their seconds that is right."""

    def __repr__(self) -> str:
        warnings = "".join(f"\nWarning: {note}" for note in self.scores["notes"])
        return f"{self.summary}{warnings}\n\n{precision_table(self.scores['average_precision'])}"


def evaluate_events(
    *,
    run: str,
    annotations: str,
    media: MediaRoot,
    bad_rows: BadRows,
    split: str,
    stride_s: float,
    threshold: float | None,
    smooth: int | None,
    min_duration_s: float | None,
    device: Literal["cpu", "cuda"],
    precision: Precision = "fp32",
    out: str,
) -> EventEvaluation:
    """Let a run predict the events of all annotated videos of a split, and compare them with the annotations.

    Unless arguments set the rules for an event, they are chosen on the videos of val first, for `gblend predict` too.
    """
    if not (annotations and media.url):
        raise InputError("--events needs --annotations, such as clips.events.csv beside the manifest, and --videos")
    require(0 < stride_s < float("inf"), "stride_s", "a positive number of seconds", stride_s)
    if device == "cuda" and not (is_on_cluster() or usable_gpus("gpus_per_worker", used=1)):
        raise InputError("gpus_per_worker: there is no GPU here that CUDA can use; leave it out")
    flags: Any = {"threshold": threshold, "smooth": smooth, "shortest_s": min_duration_s}
    listing = list_videos(media)
    source_videos = measured_videos(listing)
    found = read_events(annotations, videos=source_videos, bad_rows=bad_rows)
    has_splits = any(found.videos.values())
    out = choose_output(out, f"{run}/evaluation/{split if has_splits else 'all'}-over-time.json")
    splits = {path: of_video for name, of_video in found.videos.items() if (path := source_videos.find(name))}
    scored = {path for path, of_video in splits.items() if of_video == split or not has_splits}
    names = [name for name, of_video in found.videos.items() if of_video == split or not has_splits]
    if not names:
        known = ", ".join(sorted({*found.videos.values()} - {""}))
        raise InputError(f"{annotations} names no video of {split}" + (f"; it has {known}" if known else ""))
    missing = [name for name in names if not source_videos.find(name)]
    unread = _unread_frames(listing, missing)
    if not scored:
        raise InputError(
            f"none of the {len(names)} videos to score exists below {media.url}, such as {missing[0]}; "
            + (unread[0] if unread else f"give --videos the root of the videos that {annotations} names")
        )
    if not has_splits:
        logger.warning(f"{annotations} has no splits, so all videos are scored")
    rules, rules_text = rules_for(run, every_s=stride_s, **flags)  # Now, because flags may be wrong.
    chooses = threshold is smooth is min_duration_s is None
    on_val = {path for path, of_video in splits.items() if chooses and of_video == "val"}
    wanted = {name: path for name in found.videos if (path := source_videos.find(name)) in scored | on_val}
    truth, late = events_by_video(found.events, wanted, source_videos)
    left_out = [replace(event, file=wanted[event.file]) for event in found.unclear if event.file in wanted]
    trained = in_precision(load_trained(run), precision)
    notes = [
        *filter(None, [trained.result.unfinished]),
        *trained.precision_notes,
        *notes_on_model([read_run(run)]),
        *found.notes,
        *source_videos.missing_notes(found.events),
        *unread,
        *counted(len(late), "events begin after the end of their video, and are left out"),
        *counted(len(found.bad), f"events cannot be used, and are left out: {shorten([*map(str, found.bad)])}"),
    ]
    for note in notes:
        logger.warning(f"note: {note}")
    window_s(trained)  # Refuses runs that read whole texts, before anything is loaded.
    tasks = trained.inputs.by_key
    labels = sorted({event.label for of_video in truth.values() for event in of_video})
    known = find_classes(labels, tasks)
    if unknown := [label for label in labels if label not in known]:
        logger.warning(f"note: the run has no class {shorten(unknown)}; it cannot find these events")
    asked = {key: task for key, task in tasks.items() if not known or key in {key for key, _ in known.values()}}
    if len(asked) < len(tasks):
        logger.warning(
            f"note: no event is annotated for {shorten([key for key in tasks if key not in asked])}, so it has no score"
        )
    if not any(event.label in known for path in on_val for event in truth[path]):
        on_val = set()  # Nothing that the run could find, so the best rules would find nothing.
    truth = {
        path: [replace(event, label=head_name(*known.get(event.label, ("", event.label)))) for event in of_video]
        for path, of_video in truth.items()
        if path in scored | on_val
    }
    model = LoadedModel(trained, device=device)
    predictor = VideoPredictor(model=model, job=decode_job(trained, limits=LIMITS), every_s=stride_s)
    sources = list(sources_below(media.absolute(), list(truth), listing.files))
    curves: dict[str, Curves] = {}
    failed: dict[str, str] = {}
    with progress("evaluate", "videos", total=len(sources)) as bar:
        for source, prediction in predict_videos(sources, predictor, total=len(sources), step=bar.step):
            if isinstance(prediction.curves, ClipFailure):
                failed[source.name] = prediction.curves.message
            else:
                probabilities = {key: prediction.curves.probabilities[key] for key in asked}
                curves[source.name] = replace(prediction.curves, tasks=asked, probabilities=probabilities)
    for path, why in failed.items():
        logger.warning(f"not scored: {path}: {why}")
    if not curves.keys() & scored:
        raise JobError(f"none of the {len(scored)} videos could be predicted; the lines above say why")
    of_val = [curves[path] for path in sorted(on_val & curves.keys())]
    # Without the videos in which something may have happened at any time.
    of_val = [
        video for video in of_val if left_out_s(left_out, lengths_s={video.file: video.length_s}) < video.length_s
    ]
    if of_val:
        chosen = ChosenRules(rules=choose_rules(of_val, truth, left_out), every_s=stride_s, videos=len(of_val))
        try:
            chosen.save(run)
        except OSError as error:
            logger.warning(
                f"note: `gblend predict` will not know the chosen rules, because {run} is read-only: {error}"
            )
        rules, rules_text = rules_for(run, every_s=stride_s, chosen=chosen, **flags)
    logger.info(rules_text)
    lengths_s = {path: curves[path].length_s for path in sorted(scored & curves.keys())}
    scores = score(
        [event for path in lengths_s for event in truth[path]],
        [event for path in lengths_s for event in find_events(curves[path], rules)],
        lengths_s,
        left_out,
    )
    scores |= {
        "films": len(lengths_s),
        "failed": failed,
        "split": split if has_splits else None,
        "every_s": stride_s,
        "rules": asdict(rules),
        "notes": [*_leak_notes(run, media, list(lengths_s)), *_video_notes(curves)],
    }
    for note in scores["notes"]:
        logging.getLogger(RESULT).warning(note)
    if out:
        write_json(out, scores)
    videos_text = f"{len(lengths_s)} video{'s' if len(lengths_s) > 1 else ''}{f' of {split}' if has_splits else ''}"
    videos_text += f", {duration_text(sum(lengths_s.values()))}"
    if unknown_s := scores["left_out_s"]:
        videos_text += f" without {duration_text(math.ceil(unknown_s))} in which events are left out"
    right = scores["right_seconds"]
    right_text = "no second can be scored" if right is None else f"{right:.1%} of the seconds are right"
    return EventEvaluation(path=out, scores=scores, summary=f"{videos_text}: {right_text}")


def _unread_frames(listing: Listing, missing: Sequence[str]) -> list[str]:
    """Return a note if missing videos are folders of frames, which are no videos without a frame rate."""
    if not missing or listing.frames is not None:
        return []
    names = pa.array(missing, pa.string())
    frames = explain_frames(listing.files, pa.concat_arrays([names, stems(names)]))
    return [f"missing videos are there as {frames}"] if frames else []


def _leak_notes(run: str, media: MediaRoot, uris: Sequence[str]) -> list[str]:
    """Return notes on the scored videos that the run or its sources have trained on."""
    leaks = file_leaks(run, ScoredClips(clip_ids=uris, uris=uris, digests=media.digests(uris)))
    return [leaks.note, *leaks.doubts] if leaks.note else list(leaks.doubts)


def _video_notes(curves: Mapping[str, Curves]) -> list[str]:
    """Return each note of the predicted videos once, with the videos that have it."""
    paths_by_note = defaultdict[str, list[str]](list)
    for path in sorted(curves):
        for note in curves[path].notes:
            paths_by_note[note].append(path)
    return [f"{shorten(paths)}: {note}" for note, paths in paths_by_note.items()]


def find_classes(labels: Sequence[str], tasks: Mapping[str, Task]) -> dict[str, tuple[str, str]]:
    """Return task key and class of every annotated label that a run knows.

    >>> tone = Task(name="tone", kind="multi", classes=("low", "high"))
    >>> find_classes(["low", "tone/high", "car"], {"tone": tone, "size": replace(tone, name="size", classes=("big",))})
    {'low': ('tone', 'low'), 'tone/high': ('tone', 'high')}
    """
    meanings: dict[str, set[tuple[str, str]]] = defaultdict(set)
    for key, task in tasks.items():
        for name in task.classes:
            meanings[name].add((key, name))
            meanings[head_name(key, name)].add((key, name))
    known = {label: sorted(meanings[label]) for label in labels if label in meanings}
    for label, several in known.items():
        if len(several) > 1:
            names = " or ".join(head_name(*each) for each in several)
            raise InputError(
                f"{label!r} is a class of {len(several)} tasks of the run; call it {names} in --annotations"
            )
    if labels and not known:
        classes = [head_name(key, name) for key, task in tasks.items() for name in task.classes]
        raise InputError(f"the run has none of the annotated classes, {shorten(labels)}; it knows {shorten(classes)}")
    return {label: meaning for label, (meaning,) in known.items()}


def score(
    truth: list[Event], predicted: list[Event], lengths_s: Mapping[str, float], left_out: Sequence[Event]
) -> dict[str, Any]:
    """Return all scores. Average precision is by class, and by the least overlap."""
    by_overlap = {
        least: average_precision(truth, predicted, least_overlap=least, left_out=left_out) for least in OVERLAPS
    }
    classes = {
        label: {f"{least:g}": of[label] for least, of in by_overlap.items()} for label in by_overlap[OVERLAPS[0]]
    }
    mean = {f"{least:g}": float(np.mean([*of.values()])) if of else None for least, of in by_overlap.items()}
    right = right_seconds(truth, predicted, lengths_s=lengths_s, left_out=left_out)
    return {
        "right_seconds": right if math.isfinite(right) else None,
        "left_out_s": left_out_s(left_out, lengths_s=lengths_s),
        "average_precision": {"mean": mean, "classes": classes},
        "annotated": len(truth),
        "events": [asdict(event) for event in predicted],
    }


def precision_table(scores: Mapping[str, Any]) -> str:
    """Format average precision as text, with a line per class and one for their mean."""
    lines = {**scores["classes"], "mean": scores["mean"]}
    titles = ["average precision at overlap", *(f"{least:g}" for least in OVERLAPS)]
    return aligned(titles, [[name, *map(decimal, of.values())] for name, of in lines.items()])
