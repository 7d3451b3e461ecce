r"""Predict the classes of video files with a finished run.

gblend predict --run runs/online video.mp4 folder/          # --top 3 --clips 1 --format table
find . -name '*.mkv' | gblend predict --run runs/online -
gblend predict --run runs/online s3://bucket/videos/ --out s3://bucket/predictions.parquet   # also on a cluster
gblend predict --run runs/online match.mp4 --stride-s 1 --out match.csv      # when, not only what
"""

import sys
from collections.abc import Iterator
from typing import Any, Literal

import gblend
from gblend.data.choose_window import Crops
from gblend.defaults import TOP_CLASSES, VIEWS
from gblend.errors import InputError
from gblend.jobs.cli import MinDurationFlag, Positional, StrideFlag, main, prints_log, refuse_unused
from gblend.jobs.terminal import Result, print_log
from gblend.pipelines.annotations.events.videos import LABEL_STUDIO_RATE
from gblend.pipelines.decoding.clip_types import DecodeLimits
from gblend.pipelines.media.root import MediaRoot
from gblend.pipelines.settings import is_clip_table
from gblend.process.logs import log_engine
from gblend.process.machine_limits import is_on_cluster
from gblend.schemas.checks import require
from gblend.storage.outputs import require_writable_file
from gblend.storage.paths import absolute, require_suffix
from gblend.storage.patterns import expand_pattern, is_pattern

LIMITS = DecodeLimits()


@prints_log
def predict(
    files: Positional[tuple[str, ...]],
    /,
    *,
    run: str = "",
    videos: str = "",
    data: str = "",
    top: int = TOP_CLASSES,
    clips: int = VIEWS,
    crops: Crops = "centre",
    every: StrideFlag[float | None] = None,
    threshold: float | None = None,
    smooth: int | None = None,
    shortest: MinDurationFlag = None,
    page: str = "",
    format: Literal["auto", "jsonl", "table", "csv", "srt", "vtt", "audacity", "label-studio"] = "auto",
    frame_rate: float | None = None,
    out: str = "",
    device: Literal["cpu", "cuda"] = "cpu",
    precision: Literal["fp32", "bf16"] = "fp32",
    accelerator_type: str | None = None,
    raft_weights: str | None = None,
    follow_links: bool = False,
    max_error_rate: float | None = None,
    limits: DecodeLimits = LIMITS,
    max_cpus: int | None = None,
) -> Result:
    """Decode video files like the run's dataset, and print the most likely classes by every head of the run.

    Each file gives a line of JSON: the prediction, the most likely classes by head and by predictor, and why a head has
    no prediction. A file that cannot be decoded gives an error, and the job continues. The job fails if no file could
    be predicted.

    Args:
        files: Video files or folders, as paths, fsspec URLs or patterns. - reads paths from standard input, one per
            line. Or tables: a manifest, lists of clips (path, and perhaps start, end and id), or the features of a run
            on features.
        run: Run directory, written by `gblend train`, or the directory of a search. Default: the first of FILES.
        videos: Root directory of the paths in a table. Default: the folder of the table.
        data: Dataset of the run. Only old runs need it, and unfinished ones whose dataset has moved.
        top: Number of classes to print.
        clips: Windows per file, spread evenly in time. With 1, the central window is used, as in training. A run on
            embeddings takes up to this many, and only of files that are longer than its training clips.
        crops: Crops per window: the centre, or three along the longer side of the frame.
        every: Detect events: a window slides over each file with this stride, in seconds. On a Ray
            cluster, files are predicted side by side.
        threshold: With --stride-s, the smallest probability of an event. The default of this flag and the next two is
            the value that `gblend evaluate --events` has chosen on val, or else 0.5, 3 and 0.
        smooth: With --stride-s, the number of steps over which probabilities are averaged. 1 changes nothing.
        shortest: With --stride-s, the length in seconds below which an event is left out.
        page: With --stride-s, an HTML page to write: video and audio along a time line, and a curve for each class.
        format: JSON lines, or text (table): the prediction for each file, and for a single file those of all heads.
            auto prints text on a terminal. --json prints one document instead. The others are for events; by default,
            the ending of --out decides: .csv, .jsonl, .srt, .vtt, .txt (Audacity) or .json (Label Studio).
        frame_rate: Frames per second of folders of numbered images. With it, each such folder is a video. It is also
            the rate that Label Studio counts: the `frameRate` of the tag <Video> in your project, by default 24.
        out: File for the JSON lines, instead of standard output. For a name that ends with .csv, a table with a row for
            each file: the most likely class, and the probability of every class. For a name that ends with .parquet, a
            directory of such tables, which a cluster writes in parallel, and which the same command continues. With
            --stride-s, a file of events.
        device: Device of the model. For a GPU, all cores of this machine or of the cluster decode.
        precision: bf16 is PyTorch's automatic mixed precision. Encoders of embeddings keep that of `gblend embed`.
        accelerator_type: With Parquet or --stride-s, use only the GPUs of a cluster with this type, by Ray's name for
            it, such as A100.
        raft_weights: Path or URL of RAFT's weights, for a run on RAFT flow if this machine cannot download them.
        follow_links: Follow links that lead out of a folder in FILES.
        max_error_rate: With Parquet, the job fails if a larger share of the clips fails. Default: 0.05, or two clips.
        limits: Limits for one file. A file that exceeds one gives an error.
        max_cpus: With Parquet or --stride-s, the most CPUs to take, of this machine or of a cluster. Default: all.
    """
    # Not at the top, so that `--help` responds at once.
    from gblend.detection.event_writer import EventWriter, event_format
    from gblend.inference.inputs.sources import expand_patterns, find_sources, require_used_rate
    from gblend.jobs.predict_output import print_events, print_predictions

    if not run and files:
        run = files[0]
        files = files[1:]
    if not run or not files:
        raise InputError("name a run and at least one file: gblend predict --run RUN FILE...")
    require(top >= 1, "top", "at least 1", top)
    given = _with_standard_input(files) if "-" in files else files
    options: dict[str, Any] = {"device": device, "data": data, "limits": limits, "raft_weights": raft_weights}
    options["precision"] = precision
    if every is not None or not _is_parquet(out):
        refuse_unused(predict, "without an --out that ends with .parquet", max_error_rate=max_error_rate)
    if every is not None or _is_parquet(out):
        options |= {"max_cpus": max_cpus, "accelerator_type": accelerator_type}
    else:
        refuse_unused(
            predict,
            "without --stride-s or an --out that ends with .parquet",
            max_cpus=max_cpus,
            accelerator_type=accelerator_type,
        )
    if every is None:
        _require_flags_for_files(page=page, format=format, out=out)
        refuse_unused(predict, "without --stride-s", threshold=threshold, smooth=smooth, shortest=shortest)
        options |= {"videos": videos or None, "views": clips, "crops": crops, "follow_links": follow_links}
        options["frame_rate"] = frame_rate
        if _is_parquet(out):
            refuse_unused(predict, "for Parquet, which has all classes", top=top, format=format)
            with gblend.load_run(run, unfinished=True, data=data) as model:
                written = model.write_predictions(given, out=out, max_error_rate=max_error_rate, **options)
            return Result(
                path=written.path, data={"predicted": written.predicted, "failed": sum(written.failed.values())}
            )
        if out:
            require_writable_file(absolute(out))
        with gblend.load_run(run, unfinished=True, data=data) as model:
            predictions = model.iter_predictions(given, **options)
            if is_on_cluster():  # Elsewhere there is no other engine, and programs read both outputs of this job.
                log_engine("predict", "this process; Ray Data needs an --out that ends with .parquet")
            is_single = len(files) == 1 and _is_one_clip(files[0])
            return print_predictions(
                predictions, top=top, out=out and absolute(out), format=format, is_single=is_single
            )
    media = MediaRoot(follow_links=follow_links, frame_rate_hz=frame_rate)
    sources, total = find_sources(expand_patterns(given), media, pairs_later=True)
    require(0 < every < float("inf"), "stride_s", "a positive number of seconds", every)
    events_as = event_format(out, format, videos=total)
    refuse_unused(predict, "with --stride-s", top=top, clips=clips, crops=crops, videos=videos)
    if events_as != "label-studio" and total:
        require_used_rate(media, sources)
    frame_rate = frame_rate or LABEL_STUDIO_RATE
    writer = EventWriter(out, format, videos=total, frame_rate=frame_rate) if out else None
    if format == "auto":
        events_as = "" if page else "table" if sys.stdout.isatty() else events_as
    with print_log(to_stderr=True):
        detections = gblend.load_run(run, unfinished=True, data=data).iter_detections(
            sources, stride_s=every, threshold=threshold, smooth=smooth, min_duration_s=shortest, page=page, **options
        )
        paths = {"out": out and absolute(out), "page": page and absolute(page)}
        return print_events(detections, writer, format=events_as, frame_rate=frame_rate, **paths)


def _with_standard_input(files: tuple[str, ...]) -> Iterator[str]:
    for name in files:
        if name == "-":
            yield from (line for line in map(str.rstrip, sys.stdin) if line not in ("", "-"))
        else:
            yield from expand_pattern(name)


def _is_one_clip(name: str) -> bool:
    from gblend.inference.inputs.sources import is_folder  # Not at the top, so that `--help` responds at once.

    return name != "-" and not is_clip_table(name) and not is_folder(name) and not is_pattern(name)


def _is_parquet(out: str) -> bool:
    return out.rstrip("/").lower().endswith(".parquet")


def _require_flags_for_files(*, page: str, format: str, out: str) -> None:
    if page:
        raise InputError("--page shows when the classes happen; add --stride-s 1")
    if format not in ("auto", "jsonl", "table"):
        raise InputError(f"format {format} is for events; add --stride-s 1 to detect them")
    if not _is_parquet(out):
        require_suffix(out, ".jsonl", ".csv", ".parquet", ".ndjson", ".json", ".txt", holds="JSON lines")
    if format == "jsonl" and out.lower().endswith(".csv"):
        raise InputError(f"format jsonl does not fit {out}, whose ending decides the format; leave --format out")


if __name__ == "__main__":
    sys.exit(main(job="predict"))
