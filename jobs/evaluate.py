r"""Score a finished run on a split, with several windows per clip.

ray job submit --working-dir . -- \
    gblend evaluate --run s3://b/runs/online --data s3://b/data --split test --workers 8
"""

import sys
from collections.abc import Mapping
from dataclasses import replace
from typing import Literal

from gblend.cluster.evaluate_run import EvaluationTask, evaluate_on_cluster
from gblend.cluster.worker import process_here
from gblend.config import ComputeConfig
from gblend.data.choose_window import Crops, Views
from gblend.jobs.cli import JobError, main, refuse_unused
from gblend.jobs.paths import absolute, require_suffix, with_cache
from gblend.jobs.progress import progress
from gblend.jobs.session import connect
from gblend.jobs.terminal import Result, say
from gblend.results.run_notes import require_useful
from gblend.results.text_format import aligned, decimal
from gblend.runs.evaluation import evaluate as score_run
from gblend.runs.finished_runs import load_run
from gblend.scoring.head_metrics import metric_text
from gblend.scoring.records import HeadScore
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.documents import to_json, write_json
from gblend.storage.machine_limits import is_on_cluster

COMPUTE = ComputeConfig()


def evaluate(
    *,
    run: str,
    data: str = "",
    split: Literal["train", "val", "test"] = "test",
    clips: int = 10,
    crops: Crops = "centre",
    missing: Literal["auto", "drop", "zero"] = "auto",
    without: tuple[str, ...] = (),
    over_time: bool = False,
    annotations: str = "",
    videos: str = "",
    bad_rows: Literal["refuse", "report"] = "refuse",
    every: float = 1.0,
    threshold: float | None = None,
    smooth: int | None = None,
    shortest: float | None = None,
    out: str = "",
    workers: int = COMPUTE.world_size,
    gpus_per_worker: float = COMPUTE.gpus_per_worker,
    cpus_per_worker: float = COMPUTE.cpus_per_worker,
    loader_processes: int = COMPUTE.loader_processes,
    cache_dir: str | None = COMPUTE.cache_dir,
    cache_gib: float = COMPUTE.cache_gib,
) -> Result:
    """Score every head and every predictor of a finished run, averaged over several windows of each clip.

    Args:
        run: Run directory, written by `gblend train`.
        data: Dataset directory with the same features. Its classes are matched with those of the run by name. Default:
            the one that the run was trained on.
        split: The split to score.
        clips: Windows per clip, spread evenly in time. With 1, the central window is used, as in training.
        crops: Crops per window: the centre, or three along the longer side of the frame.
        missing: Clips that lack a modality: drop leaves them out; with zero, each head is scored on those that it can
            predict for. auto does what training did, but keeps them if no clip has all modalities.
        without: Modalities to hide from the network, as if every clip lacked them.
        over_time: Score events in whole videos instead of clips: average precision, and the share of right seconds.
        annotations: For --over-time, the events: the table that `gblend manifest events` writes beside the manifest, or
            any other file that this job reads.
        videos: For --over-time, the root directory of the videos.
        bad_rows: For --over-time, refuse annotations with unusable events, or leave these events, and their time, out.
        every: For --over-time, the step in seconds.
        threshold: For --over-time, the smallest probability of an event. Without this flag and the next two, all three
            are chosen on the videos of val, if the annotations have some. `gblend predict --every` then uses them, too.
        smooth: For --over-time, the number of steps over which probabilities are averaged.
        shortest: For --over-time, the length in seconds below which an event is left out.
        out: JSON file to write. Default: RUN/evaluation/SPLIT-<clips>x<crops>.json, or SPLIT-over-time.json.
        workers: Processes that share the clips.
        gpus_per_worker: GPUs per worker. 0 computes on the CPU.
        cpus_per_worker: CPU cores, and threads, per worker.
        loader_processes: Processes per worker that decode clips ahead. With 0, the worker decodes between batches.
        cache_dir: Directory on each node for copies of remote data, as for `gblend train`.
        cache_gib: Largest size of these copies together.
    """
    require_suffix(out, ".json", holds="JSON")
    run, out = absolute(run), absolute(out) if out else ""
    finished = load_run(run)
    require_useful(finished)
    if over_time:
        from gblend.jobs.evaluate_over_time import evaluate_over_time  # Only here, because few need the decoder.

        refuse_unused(
            evaluate,
            "with --over-time",
            data=data,
            clips=clips,
            crops=crops,
            missing=missing,
            without=without,
            workers=workers,
            cpus_per_worker=cpus_per_worker,
            loader_processes=loader_processes,
            cache_dir=cache_dir,
            cache_gib=cache_gib,
        )

        return evaluate_over_time(
            run=run,
            annotations=annotations,
            videos=videos,
            bad_rows=bad_rows,
            split=split,
            every=every,
            threshold=threshold,
            smooth=smooth,
            shortest=shortest,
            device="cuda" if gpus_per_worker else "cpu",
            out=out,
        )
    if annotations or videos:
        raise ValueError("--annotations and --videos are for whole videos; add --over-time, or leave them out")
    refuse_unused(
        evaluate,
        "without --over-time",
        bad_rows=bad_rows,
        every=every,
        threshold=threshold,
        smooth=smooth,
        shortest=shortest,
    )
    run_data = str(finished.config.get("data", ""))
    run_data = absolute(run_data) if run_data else ""
    if not (data or run_data):
        raise ValueError(f"{run} does not say which dataset it was trained on; name one with --data")
    data, views = absolute(data) if data else run_data, Views(windows_in_time=clips, crops=crops)
    compute = replace(
        COMPUTE,
        workers=workers,
        gpus_per_worker=gpus_per_worker,
        cpus_per_worker=cpus_per_worker,
        loader_processes=loader_processes,
        cache_dir=cache_dir,
        cache_gib=cache_gib,
    )
    compute = with_cache(compute, data)
    other = "" if data == run_data else f"{data.rpartition('/')[2]}-"
    hidden = "".join(f"-without-{name}" for name in without)
    out = out or f"{run}/evaluation/{other}{split}-{views.name}{hidden}.json"
    task = EvaluationTask(run=run, data=data, split=split, views=views, missing=missing, without=without)
    is_alone = compute.world_size == 1 and not is_on_cluster()
    process = process_here(compute, sharers=1, say=say) if is_alone else None
    # Workers open the run and its data again, but wrong data are refused before they start.
    trained, opened = task.open(None if process is None else process.loader_settings)
    known = trained.model.modalities
    if not set(without) <= set(known) or set(without) == set(known):
        raise ValueError(f"--without takes some of {', '.join(known)}, but not all; got {' '.join(without)}")
    for note in opened.notes:
        say(note)
    others = [name for name in read_dataset_info(data).splits if name != split]
    if data != run_data and others:
        say(f"{data} has clips in {' and '.join(others)}, too; --split chooses them")
    with progress("evaluate", "clips", total=len(opened.clips.index)) as shown:
        try:
            if process is not None:
                trained.to(process.device)
                evaluation = score_run(trained, opened, without=without, report=shown.report)
            else:
                with connect():
                    storage = out.rpartition("/")[0]
                    evaluation = evaluate_on_cluster(task, compute, storage=storage, say=say, report=shown.report)
        except RuntimeError as error:
            raise JobError(f"evaluation failed: {error}") from error
    scores = to_json(evaluation)
    write_json(out, scores)
    say(
        f"{evaluation.method} seed {evaluation.seed}: {evaluation.clips} clips of {split}, {clips} windows of each, "
        f"{'three crops' if crops == 'three' else 'centre crop'}"
        f"{''.join(f', without {name}' for name in without)}; main predictor: {evaluation.predict_by}\n"
    )
    joined = {name: score for name, score in evaluation.ways.items() if name not in evaluation.heads}
    say(score_table(evaluation.heads | joined))
    return Result(path=out, data=scores)


def score_table(scores: Mapping[str, HeadScore]) -> str:
    """Format scores as text, with a line per head or predictor."""
    metrics = list(dict.fromkeys(name for score in scores.values() for name in score.metrics))
    titles = ["", *map(metric_text, metrics), "loss", "clips"]
    lines = [
        [
            name,
            *(decimal(score.metrics[metric]) if metric in score.metrics else "" for metric in metrics),
            decimal(score.loss_nats),
            str(score.count),
        ]
        for name, score in scores.items()
    ]
    return aligned(titles, lines)


if __name__ == "__main__":
    sys.exit(main(["evaluate", *sys.argv[1:]]))
