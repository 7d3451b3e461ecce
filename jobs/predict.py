r"""Predict the classes of video files with a finished run.

gblend predict --run runs/online video.mp4 folder/          # --top 3 --clips 1 --format table
find . -name '*.mkv' | gblend predict --run runs/online -
gblend predict --run runs/online match.mp4 --every 1 --out match.csv      # when, not only what
"""

import json
import sys
from collections import Counter, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import replace
from typing import Any, Literal

import numpy as np
import torch

from gblend.config.heads import branch_of, head_name, task_key_of
from gblend.data.choose_window import Crops, Views
from gblend.embedding.clip_encoder import ClipEncoder
from gblend.jobs.cli import JobError, Positional, main, refuse_unused
from gblend.jobs.paths import absolute, require_suffix
from gblend.jobs.predict_over_time import event_format, none_predicted, predict_over_time
from gblend.jobs.predict_videos import EMPTY_FOLDER, Source, VideoPredictor, sources_of
from gblend.jobs.progress import progress
from gblend.jobs.terminal import Result, asks_for_document, say_aside
from gblend.over_time.curves import window_s
from gblend.over_time.find_events import rules_for
from gblend.pipelines.annotations.csv_cells import format_csv
from gblend.pipelines.annotations.events.videos import LABEL_STUDIO_RATE
from gblend.pipelines.annotations.text_beside import read_text_beside
from gblend.pipelines.decoding.clip_types import (
    ClipFailure,
    ClipRequest,
    DecodeJob,
    DecodeLimits,
    EncodedClip,
    SourceRequest,
)
from gblend.pipelines.decoding.errors import DecodeError, DecoderStartError, TooLongError
from gblend.pipelines.decoding.subprocess_client import shared_decoder
from gblend.pipelines.features.flow import resolve_flow_spec
from gblend.results.run_notes import require_useful
from gblend.results.text_format import aligned, decimal
from gblend.runs.clip_prediction import (
    Prediction,
    clip_from_rows,
    load_encoders,
    predict as predict_clip,
    required_modalities,
)
from gblend.runs.finished_runs import TrainedNetwork, load_run, load_trained
from gblend.schemas.checks import require
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.documents import write_text
from gblend.storage.machine_limits import is_on_cluster

LIMITS = DecodeLimits()

AHEAD = 1
"""Number of files that are decoded while the network computes. Of standard input, no file waits for the next one."""


def predict(
    files: Positional[tuple[str, ...]],
    /,
    *,
    run: str = "",
    data: str = "",
    top: int = 5,
    clips: int = 10,
    crops: Crops = "centre",
    every: float | None = None,
    threshold: float | None = None,
    smooth: int | None = None,
    shortest: float | None = None,
    page: str = "",
    format: Literal["auto", "jsonl", "table", "csv", "srt", "vtt", "audacity", "label-studio"] = "auto",
    frame_rate: float = LABEL_STUDIO_RATE,
    out: str = "",
    device: Literal["cpu", "cuda"] = "cpu",
    raft_weights: str | None = None,
    limits: DecodeLimits = LIMITS,
) -> Result:
    """Decode video files like the run's dataset, and print the most likely classes by every head of the run.

    Each file gives a line of JSON: the prediction, the most likely classes by head and by predictor, and why a head has
    no prediction. A file that cannot be decoded gives an error, and the job continues. The job fails if no file could
    be predicted.

    Args:
        files: Video files or folders, as paths or fsspec URLs. - reads paths from standard input, one per line.
        run: Run directory, written by `gblend train`. Default: the first of FILES.
        data: Dataset of the run. Only runs whose `inputs.json` is missing, or names no encoder, need it.
        top: Number of classes to print.
        clips: Windows per file, spread evenly in time. With 1, the central window is used, as in training.
        crops: Crops per window: the centre, or three along the longer side of the frame.
        every: Say when the classes happen: a window slides over each file with this step, in seconds. On a Ray
            cluster, files are predicted side by side.
        threshold: With --every, the smallest probability of an event. The default of this flag and the next two is what
            `gblend evaluate --over-time` has chosen on val, or else 0.5, 3 and 0.
        smooth: With --every, the number of steps over which probabilities are averaged. 1 changes nothing.
        shortest: With --every, the length in seconds below which an event is left out.
        page: With --every, an HTML page to write: video and audio along a time line, and a curve for each class.
        format: JSON lines, or text (table): the prediction for each file, and for a single file those of all heads.
            auto prints text on a terminal. --json prints one document instead. The others are for events; by default,
            the ending of --out decides: .csv, .jsonl, .srt, .vtt, .txt (Audacity) or .json (Label Studio).
        frame_rate: Frames per second that Label Studio counts: the `frameRate` of the tag <Video> in your project, if
            it has one.
        out: File for the JSON lines, instead of standard output. For a name that ends with .csv, a table with a row for
            each file: the most likely class, and the probability of every class. With --every, a file of events.
        device: Device of the network.
        raft_weights: Path or URL of RAFT's weights, for a run on RAFT flow if this machine cannot download them.
        limits: Limits for one file. A file that exceeds one gives an error.
    """
    if not run and files:
        run, *rest = files
        files = tuple(rest)
    if not run or not files:
        raise ValueError("name a run and at least one file: gblend predict --run RUN FILE...")
    if top < 1:
        raise ValueError(f"top must be at least 1, got {top}")
    # Standard input may have no end, so it is not read ahead.
    sources = sources_of(files) if "-" in files else list(sources_of(files))
    total = len(sources) if isinstance(sources, list) else None
    events_as = ""
    if every is not None:
        require(0 < every < float("inf"), "every", "a positive number of seconds", every)
        events_as = event_format(out, format, videos=total)
        require_suffix(page, ".html", ".htm", holds="a page")
        refuse_unused(predict, "with --every", top=top, clips=clips, crops=crops)
        require(0 < frame_rate < float("inf"), "frame_rate", "positive", frame_rate)
    elif page:
        raise ValueError("--page shows when the classes happen; add --every 1")
    elif format not in ("auto", "jsonl", "table"):
        raise ValueError(f"format {format} is for events; add --every 1 to say when the classes happen")
    else:
        require_suffix(out, ".jsonl", ".csv", ".ndjson", ".json", ".txt", holds="JSON lines")
        if format == "jsonl" and out.lower().endswith(".csv"):
            raise ValueError(f"format jsonl does not fit {out}, whose ending decides the format; leave --format out")
        refuse_unused(predict, "without --every", threshold=threshold, smooth=smooth, shortest=shortest)
    if events_as != "label-studio":
        refuse_unused(predict, "without --format label-studio", frame_rate=frame_rate)
    as_csv = out.lower().endswith(".csv")
    views = Views(windows_in_time=clips, crops=crops)
    if device == "cuda" and not (torch.cuda.is_available() or (every is not None and is_on_cluster())):
        raise ValueError("device cuda: there is no such GPU here; leave --device out")
    trained = load_trained(absolute(run), info=read_dataset_info(absolute(data)) if data else None)
    if data and not trained.inputs.encoders:
        trained = replace(trained, inputs=trained.inputs.with_encoders(absolute(data)))
    require_useful(load_run(absolute(run)))
    job = decode_job(trained, limits=limits, raft_weights=raft_weights)
    if every is not None:
        window_s(trained)  # Refuses runs that read whole texts, before anything is loaded.
        rules, rules_text = rules_for(
            absolute(run), every_s=every, threshold=threshold, smooth=smooth, shortest_s=shortest
        )
        say_aside(rules_text)
        predictor = VideoPredictor(trained=trained, job=job, every_s=every, device=device, for_page=bool(page))
        prints = not out and (format != "auto" or not page)
        return predict_over_time(
            sources,
            predictor,
            total=total,
            rules=rules,
            out=out,
            format=events_as,
            frame_rate=frame_rate,
            page=page,
            prints=prints,
        )
    trained.to(torch.device(device))
    encoders = load_encoders(trained, device=device)
    out = absolute(out) if out else ""
    document = asks_for_document()
    as_table = format == "table" or (format == "auto" and not out and sys.stdout.isatty())
    lines: list[dict[str, Any]] = []
    good = bad = 0
    silent = Counter[str]()  # Modalities that files lack, with the reason.
    with progress("predict", "files", total=total) as shown:
        for source, outcome in decode_ahead(sources, job, most=0 if total is None else AHEAD):
            line = predict_source(source, outcome, trained, views, encoders, top=None if as_csv else top)
            good, bad = good + ("error" not in line), bad + ("error" in line)
            lacks = {name: why for name, why in line.get("missing", {}).items() if name in trained.model.modalities}
            silent.update(f"{name}: {why}" for name, why in lacks.items())
            if out or document:
                lines.append(line)
            if "error" in line and (document or out):
                print(line_text(line, heads=False), file=sys.stderr, flush=True)
            elif as_table and not document:
                print(line_text(line, heads=total == 1), flush=True)
            elif not (document or out):
                print(json.dumps(line, allow_nan=False), flush=True)
            shown.step(good + bad, total, f"{bad} failed" if bad else "")
    for lack, count in silent.items():
        say_aside(f"{count} of {good} files have no prediction by {lack}")
    if as_csv:
        write_text(out, csv_text(lines, trained))
    elif out:
        write_text(out, "".join(f"{json.dumps(line, allow_nan=False)}\n" for line in lines))
    if not good:
        raise JobError(none_predicted(bad))
    return Result(path=out, data={"predicted": good, "failed": bad, "files": lines} if document else {})


def decode_job(trained: TrainedNetwork, *, limits: DecodeLimits, raft_weights: str | None = None) -> DecodeJob:
    """Return the settings for decoding. RAFT's weights are resolved once, before the first file."""
    features = replace(trained.inputs.features, modalities=required_modalities(trained))
    if "flow" in features.modalities:
        flow = replace(features.flow, raft_weights=raft_weights) if raft_weights else features.flow
        features = replace(features, flow=resolve_flow_spec(flow))
    return DecodeJob(videos="", features=features, limits=limits)


def decode_ahead(
    sources: Iterable[Source], job: DecodeJob, *, most: int
) -> Iterator[tuple[Source, EncodedClip | ClipFailure]]:
    """Yield every file with its clip, or with the reason why it cannot be decoded.

    The next files, at ``most`` this number, are decoded while the caller works on this one.
    """
    waiting: deque[tuple[Source, Future[EncodedClip | ClipFailure]]] = deque()
    with ThreadPoolExecutor(max_workers=1) as pool:
        for source in sources:
            waiting.append((source, pool.submit(decode, source, job)))
            if len(waiting) > most:
                first, made = waiting.popleft()
                yield first, made.result()
        for source, made in waiting:
            yield source, made.result()


def decode(source: Source, job: DecodeJob) -> EncodedClip | ClipFailure:
    """Decode one file in a separate process."""
    if not source.uri:
        return EMPTY_FOLDER
    clip = ClipRequest(clip_id=source.uri, start_s=None, end_s=None)
    request = SourceRequest(uri=source.uri, clips=(clip,), modalities=job.features.modalities)
    try:
        (result,) = shared_decoder().clips(request, replace(job, videos=source.root))
    except DecoderStartError as error:
        raise JobError(str(error)) from error
    return result.outcome


def predict_source(
    source: Source,
    outcome: EncodedClip | ClipFailure,
    trained: TrainedNetwork,
    views: Views,
    encoders: Mapping[str, ClipEncoder],
    *,
    top: int | None,
) -> dict[str, Any]:
    """Return the JSON line of one file, with the ``top`` most likely classes or, for None, all of them."""
    if isinstance(outcome, ClipFailure):
        error = source.error_text(outcome)
        if outcome.reason == TooLongError.reason:
            error = error.replace("give it spans", "add --every 1, or raise --limits.max-duration-s")
        return {"file": source.name, "error": error, "reason": outcome.reason}
    rows = {str(name): row for name, row in outcome.batches.items()}
    text, note = None, outcome.note
    if any(encoder.reads == "text" for encoder in encoders.values()):
        try:
            text = read_text_beside(*source.root_and_name)
        except (ValueError, DecodeError) as error:
            note = "; ".join(filter(None, [note, f"the text beside it cannot be read: {error}"]))
    clip = clip_from_rows(rows, trained, frames=outcome.presence["frames"], encoders=encoders, text=text)
    prediction = predict_clip(trained, clip, views)
    if not prediction.probabilities:
        why = "; ".join(f"{name}: {reason}" for name, reason in prediction.missing.items())
        return {"file": source.name, "error": f"no head can predict ({why})", "reason": "missing-modality"}
    predictions = {name: likeliest(name, prediction, trained, top) for name in prediction.probabilities}
    return {
        **main_prediction(predictions, trained),
        "file": source.name,
        "duration_s": outcome.presence["duration_s"],
        "predict_by": trained.result.primary,
        "predictions": predictions,
        "missing": prediction.missing,
        **({"note": note} if note else {}),
    }


def main_prediction(predictions: Mapping[str, Sequence[Mapping[str, Any]]], trained: TrainedNetwork) -> dict[str, Any]:
    """Return the most likely class by the main predictor, and its probability; by task if there are several.

    They are None if it has no prediction.
    """
    best = {
        key: next(iter(predictions.get(head_name(key, trained.result.primary), ())), {})
        for key in trained.inputs.by_key
    }
    prediction = {name: {key: of_task.get(name) for key, of_task in best.items()} for name in ("class", "probability")}
    return {name: values.get("", values) for name, values in prediction.items()}


def likeliest(name: str, prediction: Prediction, trained: TrainedNetwork, top: int | None) -> list[dict[str, Any]]:
    """Return the most likely classes by one head or predictor. Of equal ones, the first comes first."""
    classes, probabilities = trained.inputs.by_key[task_key_of(name)].classes, prediction.probabilities[name]
    order = np.argsort(-probabilities, kind="stable")[:top]
    return [{"class": classes[at], "probability": float(probabilities[at])} for at in order]


def csv_text(lines: Sequence[Mapping[str, Any]], trained: TrainedNetwork) -> str:
    """Format the JSON lines of all files as a table: the prediction of the main predictor, with every probability."""
    tasks = trained.inputs.by_key
    columns = [
        (key, name, f"{key}/" if key else "") for key, task in tasks.items() for name in ("class", *task.classes)
    ]
    rows = [["file", *(f"{prefix}{name}" for _, name, prefix in columns), "error"]]
    for line in lines:
        row = [line["file"]]
        for key, task in tasks.items():
            prediction = line.get("predictions", {}).get(head_name(key, trained.result.primary), [])
            probabilities = {each["class"]: each["probability"] for each in prediction}
            row += [
                prediction[0]["class"] if prediction else "",
                *(probabilities.get(name, "") for name in task.classes),
            ]
        rows.append([*row, line.get("error", "")])
    return format_csv(rows)


def line_text(line: dict[str, Any], *, heads: bool) -> str:
    """Format the JSON line of one file as text: the main prediction and, if wanted, those of all heads."""
    if "error" in line:
        return f"{line['file']}\n  error: {line['error']} ({line['reason']})"
    predictions = line["predictions"]
    predicted = [
        f"{f'{task} ' if (task := task_key_of(name)) else ''}{', '.join(map(_class_text, best))}"
        for name, best in predictions.items()
        if branch_of(name) == line["predict_by"]
    ]
    prediction = f"{line['file']}: {'; '.join(predicted) or 'no prediction by ' + line['predict_by']}"
    if not heads:
        return prediction
    columns = max(map(len, predictions.values()))
    titles = ["by", *(f"top {place}" for place in range(1, columns + 1))]
    rows = [[name, *map(_class_text, best), *[""] * (columns - len(best))] for name, best in predictions.items()]
    silent = [f"{name}: no prediction, {why}" for name, why in line["missing"].items()]
    return "\n".join([prediction, "", *(f"  {text}" for text in [*aligned(titles, rows).splitlines(), *silent])])


def _class_text(one: dict[str, Any]) -> str:
    return f"{one['class']} {decimal(one['probability'], 2)}"


if __name__ == "__main__":
    sys.exit(main(["predict", *sys.argv[1:]]))
