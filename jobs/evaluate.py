r"""Score a finished run, or all runs of a comparison, on a split, with several windows per clip.

gblend evaluate --run auto-out/model --data new-videos
ray job submit --working-dir . -- \
    gblend evaluate --run s3://b/runs/online --data s3://b/data --split test --gpus 8
"""

import sys
from typing import Any, Literal

import gblend
from gblend.config import ComputeConfig
from gblend.data.choose_window import Crops
from gblend.defaults import EVENT_STRIDE_S, VIEWS
from gblend.errors import InputError
from gblend.jobs.cli import EventsFlag, MinDurationFlag, StrideFlag, Unchanged, main, prints_log, refuse_unused
from gblend.jobs.terminal import Result, echo, terminal_columns
from gblend.schemas.checks import require
from gblend.schemas.run import AUTO_FILE
from gblend.storage.files import exists, is_directory
from gblend.storage.paths import absolute, require_suffix

COMPUTE = ComputeConfig()


@prints_log
def evaluate(
    *,
    run: str,
    data: str = "",
    split: Literal["train", "val", "test"] = "test",
    clips: int = VIEWS,
    crops: Crops = "centre",
    missing: Literal["auto", "drop", "zero"] = "auto",
    without: tuple[str, ...] = (),
    predict_by: Literal["fused", "best-head", "mean", "stack"] | None = None,
    over_time: EventsFlag = False,
    annotations: str = "",
    videos: str = "",
    groups: str = "",
    images: bool = True,
    follow_links: bool = False,
    frame_rate: float | None = None,
    bad_rows: Literal["refuse", "report"] = "refuse",
    every: StrideFlag[float] = EVENT_STRIDE_S,
    threshold: float | None = None,
    smooth: int | None = None,
    shortest: MinDurationFlag = None,
    out: str = "",
    precision: Literal["fp32", "bf16"] = "fp32",
    gpus: int | None = None,
    workers: int = COMPUTE.world_size,
    gpus_per_worker: float = COMPUTE.gpus_per_worker,
    cpus_per_worker: float = COMPUTE.cpus_per_worker,
    loader_processes: int = COMPUTE.loader_processes,
    cache_dir: str | None = COMPUTE.cache_dir,
    cache_gib: float = COMPUTE.cache_gib,
    accelerator_type: str | None = None,
    keep: Unchanged[tuple[Any, ...]] = None,
) -> Result:
    """Score every head and every predictor of a finished run, averaged over several windows of each clip.

    The predictions for every clip are saved beside the scores, also if the split has no labels.

    Args:
        run: Run directory, written by `gblend train`; of an unfinished run, the last checkpoint is scored. Or a
            comparison directory: then all its runs are scored, and its table and report compare the methods by these
            scores. With --without or other --data, the table goes to its evaluation/ instead.
        data: Dataset directory with the same features. Or labelled files, as `gblend auto` takes them, which get a
            score with its interval and a report. Classes are matched by name. Default: the dataset of the run.
            If they have its clip ids, a run of one fold is scored on the clips of that fold.
        split: The split to score. Of files without a test split, val is scored, or else all.
        clips: Windows per clip, spread evenly in time. With 1, the central window is used, as in training.
        crops: Crops per window: the centre, or three along the longer side of the frame.
        missing: Clips that lack a modality: drop leaves them out; with zero, each head is scored on the clips that it
            can predict. auto does what training did, but keeps them if no clip has all modalities.
        without: Modalities to hide from the model, as if every clip lacked them.
        predict_by: Main predictor of models with several heads, whose predictions are saved for every clip. Default:
            that of the run. The run keeps its own, and so do the table and the report of a comparison.
        over_time: Score events in whole videos instead of clips: average precision, and the share of right seconds.
        annotations: For --events, the events: the table that `gblend manifest events` writes beside the manifest, or
            any other file that this job reads.
        videos: For --events, or for a table of files, the root directory of the videos.
        groups: For a folder of files, which of them have the same source, as for `gblend auto`.
        images: For files, whether the report has frames and spectrograms.
        follow_links: For files and for --events, follow links that lead out of their directory.
        frame_rate: For files and for --events, the frames per second of folders of frames, as for `gblend manifest`.
        bad_rows: For --events, refuse annotations with unusable events, or leave these events, and their time, out.
        every: For --events, the step in seconds.
        threshold: For --events, the smallest probability of an event. Without this flag and the next two, all three
            are chosen on the videos of val, if the annotations have some. `gblend predict --stride-s` then uses them,
            too.
        smooth: For --events, the number of steps over which probabilities are averaged.
        shortest: For --events, the length in seconds below which an event is left out.
        out: JSON file to write. Default: RUN/evaluation/SPLIT-<clips>x<crops>.json, or SPLIT-over-time.json.
        precision: bf16 is PyTorch's automatic mixed precision. --gpus does not choose it.
        gpus: Number of GPUs. It chooses the values of the next four flags, unless you set them.
        workers: Processes that share the clips.
        gpus_per_worker: GPUs per worker. 0 computes on the CPU.
        cpus_per_worker: CPU cores, and threads, per worker.
        loader_processes: Processes per worker that decode clips ahead. With 0, the worker decodes between batches.
        cache_dir: Directory on each node for copies of remote data, as for `gblend train`.
        cache_gib: Largest size of these copies together.
        accelerator_type: Use only the nodes of a cluster with this type of GPU, by Ray's name for it, such as A100.
        keep: The flags that win over --gpus even with their default values.
    """
    require_suffix(out, ".json", holds="JSON")
    if over_time:
        finished = gblend.load_run(run, unfinished=True)
        refuse_unused(
            evaluate,
            "with --events",
            data=data,
            groups=groups,
            images=images,
            clips=clips,
            crops=crops,
            missing=missing,
            without=without,
            predict_by=predict_by,
            workers=workers,
            cpus_per_worker=cpus_per_worker,
            loader_processes=loader_processes,
            cache_dir=cache_dir,
            cache_gib=cache_gib,
            accelerator_type=accelerator_type,
        )
        require(gpus in (None, 1), "--gpus", "1 with --events", gpus)
        events = finished.evaluate_events(
            annotations,
            videos=videos,
            follow_links=follow_links,
            frame_rate=frame_rate,
            split=split,
            stride_s=every,
            threshold=threshold,
            smooth=smooth,
            min_duration_s=shortest,
            bad_rows=bad_rows,
            device="cuda" if gpus or gpus_per_worker else "cpu",
            precision=precision,
            out=out,
        )
        echo(str(events))
        return Result(path=events.path, data=events.scores)
    if annotations or (videos and not data):
        raise InputError("--annotations and --videos are for whole videos; add --events, or leave them out")
    refuse_unused(
        evaluate,
        "without --events",
        bad_rows=bad_rows,
        every=every,
        threshold=threshold,
        smooth=smooth,
        shortest=shortest,
    )
    compute = ComputeConfig(
        gpus=gpus,
        accelerator_type=accelerator_type,
        keep=keep or (),
        workers=None if workers == 1 and "workers" not in (keep or ()) else workers,
        gpus_per_worker=gpus_per_worker,
        cpus_per_worker=cpus_per_worker,
        loader_processes=loader_processes,
        cache_dir=cache_dir,
        cache_gib=cache_gib,
    )
    if exists(f"{absolute(run)}/{AUTO_FILE}"):  # As a comparison, it would get a report without its model.
        raise InputError(f"{run} is a directory of `gblend auto`; its model is --run {run.rstrip('/')}/model")
    of_files: dict[str, Any] = {
        "videos": videos,
        "groups": groups,
        "follow_links": follow_links,
        "frame_rate": frame_rate,
    }
    if is_directory(f"{absolute(run)}/runs"):
        refuse_unused(evaluate, "for a comparison", missing=missing, out=out, images=images)
        if split == "train":
            raise InputError("--split train does not compare methods; use val or test, or name one run with --run")
        loaded = gblend.load_comparison(run)
        comparison = loaded.evaluate(
            data,
            split=split,
            views=clips,
            crops=crops,
            without=without,
            compute=compute,
            precision=precision,
            predict_by=predict_by,
            **of_files,
        )
        if not isinstance(comparison, gblend.Comparison):
            echo(f"\n{comparison.to_text(columns=terminal_columns())}\n\nThe table as CSV: {comparison.csv_path}")
            return Result(path=comparison.path, data=comparison.to_json())
        from gblend.api.comparison import updated  # Not at the top, so that `--help` does not wait for PyTorch.

        # The stored table and report keep the predictor of the runs, by which every later job compares them.
        stored = updated(loaded, data=data) if predict_by else comparison
        stored.save(comparison.path)
        echo(f"\n{comparison.to_text(columns=terminal_columns())}")
        return Result(path=f"{comparison.path}/report.html", data=comparison.to_json())
    evaluation = gblend.load_run(run, unfinished=True, data=data).evaluate(
        data,
        split=split,
        views=clips,
        crops=crops,
        missing=missing,
        without=without,
        out=out,
        compute=compute,
        precision=precision,
        predict_by=predict_by,
        images=images,
        **of_files,
    )
    echo(str(evaluation))
    return Result(path=evaluation.path, data=evaluation.to_json())


if __name__ == "__main__":
    sys.exit(main(job="evaluate"))
