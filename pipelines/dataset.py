"""Runs a preprocessing job: it turns a clip manifest and a video root into a dataset directory.

A job that is run again keeps finished shards and adds modalities that they lack. It decodes clips that no shard holds,
and failed clips that may succeed now (`clips_to_retry`). Corrected labels, splits and groups need no decoder, because
they are in a table beside the shards.
"""

import logging
import time
from collections import Counter
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack, nullcontext
from dataclasses import replace

from gblend.errors import InputError, shorten
from gblend.pipelines.engines import Engine, open_engine
from gblend.pipelines.job_estimate import JobEstimate, estimate_job
from gblend.pipelines.manifest import CheckedManifest, read_manifest
from gblend.pipelines.settings import TENSOR_EXTENSIONS, PreprocessConfig, PreprocessSummary
from gblend.pipelines.shards.annotation_changes import find_changes
from gblend.pipelines.shards.dataset_plan import (
    ChangedDatasetError,
    DatasetPlan,
    plan_dataset,
    remove_outdated,
)
from gblend.pipelines.shards.erase import describe_erasing, erase_log
from gblend.pipelines.shards.finalize import Tally, TooManyFailuresError, finalize_dataset
from gblend.pipelines.shards.media_digests import write_digests
from gblend.pipelines.shards.plan import group_by_source, largest_first
from gblend.pipelines.shards.plan_restoring import LostFilesError
from gblend.pipelines.shards.shard_task import ShardError, ShardTask
from gblend.pipelines.shards.tensors import choose_shard_size
from gblend.process.durations import Step, periodic_log
from gblend.process.logs import PROGRESS, redirect_log
from gblend.process.machine_limits import count_cores, is_on_cluster
from gblend.process.system import require_unix
from gblend.schemas.features import FORMAT_VERSION, STORED_MODALITIES, FeatureSpec, FlowSpec
from gblend.schemas.layout import CLIPS_FILE
from gblend.schemas.tables import pc
from gblend.storage.files import Store, exists
from gblend.storage.job_log import save_log
from gblend.storage.outputs import claim_output
from gblend.storage.patterns import is_pattern

logger = logging.getLogger(PROGRESS)

COPIED_BYTES_PER_S = 50e6
"""About how fast a core copies shards in a store. It decides how many cores the job asks an autoscaler for."""


__all__ = [
    "ChangedDatasetError",
    "PreprocessConfig",
    "PreprocessSummary",
    "ShardError",
    "TooManyFailuresError",
    "preprocess",
    "preview",
]


def preprocess(
    config: PreprocessConfig,
    *,
    say: Callable[[str], object] | None = None,
    step: Step | None = None,
    cluster: Callable[[], AbstractContextManager[object]] = nullcontext,
) -> PreprocessSummary:
    """Write all missing shards, then the ledger, then ``dataset.json``.

    Args:
        config: The settings of the job.
        say: Gets the lines of the log, instead of the logger ``gblend``.
        step: Receives the progress after every shard: clips done, all clips, and a short text. Default: the log gets a
            line now and then.
        cluster: Connects to a Ray cluster for the time of a ``with`` block. It is only called if the job needs one
            (`gblend.pipelines.engines`). Default: the cluster that this process is connected to.

    Raises:
        ChangedDatasetError: The output directory holds shards made with other settings, or none of these clips.
        ShardError: A shard could not be written.
        TooManyFailuresError: More clips have failed than ``config.max_error_rate`` allows.
    """
    with redirect_log(say), claim_output(config.out):
        return _preprocess(config, step or periodic_log("preprocess", "clips", say=logger.info), cluster)


def _preprocess(
    config: PreprocessConfig, step: Step, cluster: Callable[[], AbstractContextManager[object]]
) -> PreprocessSummary:
    began_s = time.monotonic()
    dataset_plan = _plan(config)
    dataset_plan.store.clear_unfinished("")
    for name, contents in dataset_plan.documents.items():
        dataset_plan.store.write(name, contents)
    tally, only_copies = Tally.of_kept(dataset_plan), dataset_plan.only_copies
    if config.erase_removed:
        erase_log(dataset_plan)
    if dataset_plan.todo and not tally.has_too_many_failures(dataset_plan):
        job_config = replace(dataset_plan.config, features=_resolve_features(dataset_plan))
        if only_copies:  # That needs no GPU for flow.
            job_config = replace(job_config, features=replace(job_config.features, modalities=()))
        if job_config.features.modalities:
            require_unix("decoding media files")
        save_log()
        with ExitStack() as downloads, open_engine(job_config, cluster=cluster, only_copies=only_copies) as engine:
            by_gpus = engine.cpu_features != job_config.features
            if is_on_cluster() and job_config.features.wants_gpu and not by_gpus:
                logger.info("preprocess: no GPU is known on this cluster, so CPUs compute the flow")
            estimate = (
                None if config.media.is_table else estimate_job(dataset_plan, engine.cpu_features, downloads=downloads)
            )
            work_s = dataset_plan.copied_bytes / COPIED_BYTES_PER_S
            if estimate is not None:
                work_s += estimate.work_s.high
                without = ", without the flow, which GPUs compute" if by_gpus else ""
                logger.info(f"preprocess: {estimate.text(cores=engine.count_cores(work_s))}{without}")
            _write_missing(dataset_plan, tally, job_config, engine, work_s=work_s, step=step)
    summary = finalize_dataset(dataset_plan, tally, wall_s=time.monotonic() - began_s)
    _write_final_digests(dataset_plan)
    for modality, count in summary.present.items():
        if count == 0:
            logger.warning(f"preprocess: warning: not one clip has {modality}")
    return summary


def _write_final_digests(dataset_plan: DatasetPlan) -> None:
    """Store the digests, and mark the files with outdated clips wherever the next job could not tell that otherwise."""
    media = dataset_plan.media
    kept, outdated = media.uncompared, set[str]()
    if dataset_plan.config.on_change == "refuse":
        outdated = set(dataset_plan.outdated_files)
        # Copies, and ledgers that were made again, are newer than all files.
        if not (dataset_plan.documents or any(plan.copy is not None for plan in dataset_plan.shards)):
            kept = kept | (outdated & media.alike)  # With their former digests, their times go on deciding.
            outdated -= media.equal
    write_digests(dataset_plan.store, media.digests, kept=kept, outdated=outdated)


def preview(
    config: PreprocessConfig,
    *,
    say: Callable[[str], object] | None = None,
    cluster: Callable[[], AbstractContextManager[object]] = nullcontext,
) -> tuple[JobEstimate | None, int]:
    """Return a job's estimated time and size, and its number of CPU cores, without writing to the dataset directory.

    Args:
        config: The settings of the job.
        say: As for `preprocess`.
        cluster: As for `preprocess`. It is called only if the job would join a running cluster.

    Returns:
        None in place of the estimate if there is nothing to decode.
    """
    with redirect_log(say):
        dataset_plan = _plan(config)
    features = _resolve_features(dataset_plan)
    if not is_on_cluster():
        return estimate_job(dataset_plan, features, always=True), count_cores()
    with open_engine(replace(dataset_plan.config, features=features), cluster=cluster) as engine:
        estimate = estimate_job(dataset_plan, engine.cpu_features, always=True)
        return estimate, engine.count_cores(estimate.work_s.high if estimate is not None else 0.0)


def _plan(config: PreprocessConfig) -> DatasetPlan:
    """Read the manifest, find the shards that can stay, and log what changes."""
    manifest = read_manifest(config.manifest, videos=config.videos)
    has_media = _has_media(config)
    config = _with_kind_of_files(config, manifest, opens_source=has_media or not config.erase_removed)
    if not (has_media or config.erase_removed):
        _name_lost_files(manifest, config)
        raise config.media.not_found_error()
    dataset_plan = plan_dataset(manifest, config, has_media=has_media)
    if not (has_media or dataset_plan.only_copies):
        raise config.media.not_found_error()
    work = Counter("copy" if plan.copy is not None else plan.work for plan in dataset_plan.shards)
    restored = [
        f"{plan.finished.name}/{file}" for plan in dataset_plan.shards if plan.finished for file in plan.restores
    ]
    extended = work["extend"] - sum(bool(plan.restores) and plan.copy is None for plan in dataset_plan.shards)
    more = f", {extended} to get more modalities" if extended else ""
    logger.info(
        f"preprocess: {manifest.table.num_rows} clips in {len(dataset_plan.shards)} shards, {work['keep']} already "
        f"finished{more}"
    )
    if restored := [*dataset_plan.documents, *restored]:
        logger.info(f"preprocess: missing or damaged files to make again: {len(restored)} ({shorten(restored)})")
    if repairs := [plan for plan in dataset_plan.shards if plan.wrong_color_rows]:
        clips = sum(len(plan.wrong_color_rows) for plan in repairs)
        logger.info(f"preprocess: {clips} clips in {len(repairs)} shards have wrong colors, and are decoded again")
    # A dataset of format 3 may have its annotations only in the shards.
    has_all_clips = not any(CLIPS_FILE in plan.restores for plan in dataset_plan.shards)
    if dataset_plan.info is not None and (dataset_plan.info.annotations or has_all_clips):
        for line in find_changes(
            dataset_plan.store, dataset_plan.info, manifest, with_examples=not config.erase_removed
        ):
            logger.info(f"preprocess: {line}")
    if config.erase_removed:
        logger.warning(f"preprocess: {describe_erasing(dataset_plan)}")
    if config.features.modalities and (files := dataset_plan.outdated_files):
        which = "these clips" if dataset_plan.features.rules.is_kept_by_redo else "all clips"
        then = f"if their contents have changed, make {which} again with --on-change redo"
        if config.on_change == "redo":
            then = "their clips are made again"
        logger.warning(f"preprocess: media files newer than their clips: {len(files)}, such as {files[0]}; {then}")
    if "flow" in config.features.modalities and config.features.flow.preset != dataset_plan.features.flow.preset:
        logger.info(
            f"preprocess: {config.out} has format {dataset_plan.features.format_version}, and so --flow.preset fast; "
            "for flow that keeps small objects, write to another directory"
        )
    if not dataset_plan.features.rules.is_kept_by_redo:
        logger.info(
            f"preprocess: {config.out} keeps the media format {dataset_plan.features.format_version}; for format "
            f"{FORMAT_VERSION}, write to another directory or make all clips again with --on-change redo"
        )
    return dataset_plan


def _name_lost_files(manifest: CheckedManifest, config: PreprocessConfig) -> None:
    """Raise `LostFilesError` if a job without its media would have to make files again. They are its real problem."""
    try:
        plan_dataset(manifest, config, has_media=False)
    except LostFilesError:
        raise
    except InputError:  # The missing root is the first thing to correct.
        return


def _has_media(config: PreprocessConfig) -> bool:
    """Whether the root of the media files exists. A web server need not list its directories to send their files."""
    if not config.media.is_table:
        return (root := Store(config.videos)).is_web or root.is_directory()
    # The reader of a table says what is wrong with a missing one.
    return not config.erase_removed or is_pattern(config.videos) or exists(config.videos)


def _with_kind_of_files(config: PreprocessConfig, manifest: CheckedManifest, *, opens_source: bool) -> PreprocessConfig:
    """Return the settings without modalities to compute if the manifest names files of tensors."""
    endings = pc.utf8_lower(manifest.table["uri"])
    tensors = pc.or_(*(pc.ends_with(endings, extension) for extension in TENSOR_EXTENSIONS))
    if config.media.is_table:
        tensors = pc.is_valid(endings)
    if not pc.any(tensors).as_py():
        if not config.features.modalities:
            raise InputError(f"modalities must be at least one of {', '.join(STORED_MODALITIES)}, got none")
        return config
    if not pc.all(tensors).as_py():
        raise InputError(f"{config.manifest} names files of tensors and media files; make a dataset of each kind")
    if replace(config.features, flow=FlowSpec()) != FeatureSpec():
        raise InputError(
            f"{config.manifest} names files of tensors, from which nothing is computed; leave --modalities, "
            "--rgb, --flow, --logmel and --waveform out"
        )
    # This opens the source, and so finds mistakes in a table before any work starts.
    clips_per_shard = choose_shard_size(manifest.table["uri"], config) if opens_source else config.clips_per_shard
    return replace(config, features=replace(config.features, modalities=()), clips_per_shard=clips_per_shard)


def _write_missing(
    dataset_plan: DatasetPlan, tally: Tally, config: PreprocessConfig, engine: Engine, *, work_s: float, step: Step
) -> None:
    """Write or complete shards until all are finished or too many clips have failed, and add them to the tally."""
    manifest, media = dataset_plan.manifest, dataset_plan.media
    remove_outdated(dataset_plan)
    # The largest first, so that the job does not end with all cores waiting for one of them.
    ordered, shared_sources = largest_first(dataset_plan.todo, manifest), {}
    if config.features.modalities and not config.media.is_local:
        groups = group_by_source(ordered, manifest)
        ordered = [plan for group in groups.values() for plan in group]
        shared_sources = {plan.name: source for source, group in groups.items() if len(group) > 1 for plan in group}
    plans = {plan.name: plan for plan in ordered}
    # Tasks are made one by one, so that the driver does not hold all of the manifest twice.
    tasks = (
        ShardTask(
            name=plan.name,
            rows=manifest.table.take(plan.positions[plan.positions >= 0]),
            in_dataset=plan.finished is not None and plan.copy is None,
            restores=plan.restores if plan.copy is None else (),
            wrong_color_rows=plan.wrong_color_rows,
            copy=plan.copy,
            shared_source=shared_sources.get(plan.name, ""),
            digests=media.digests if plan.work != "keep" or plan.decodes_all_modalities else {},
        )
        for plan in plans.values()
    )
    for number, shard in enumerate(engine.write(tasks, config, work_s=work_s)):
        if number == 0:  # A stopped job needs them as soon as it has a shard.
            write_digests(dataset_plan.store, media.digests, kept=_files_of_outdated_rows(dataset_plan))
        tally.add(plans[shard.name], shard)
        step(sum(tally.status.values()), manifest.table.num_rows, f"{tally.status['failed']} failed")
        if tally.has_too_many_failures(dataset_plan):
            break


def _files_of_outdated_rows(dataset_plan: DatasetPlan) -> set[str]:
    """Return the files whose stored digests hold until the job has published its shards."""
    media = dataset_plan.media
    outdated = {uri for rows in media.outdated.values() for uris in rows.files.values() for uri in uris}
    return media.uncompared | media.replaced | outdated


def _resolve_features(dataset_plan: DatasetPlan) -> FeatureSpec:
    """Return the features of the dataset, with flow resolved (`resolve_flow_spec`) if a shard lacks it.

    A shard can lack flow even if this job does not ask for it, because other shards of the dataset may have it.
    A missing encoder or algorithm is an `InputError` here, instead of a failure of every clip.
    """
    # Imported here, because workers import this module and do not compute flow in their own process.
    from gblend.pipelines.features.flow import resolve_flow_spec
    from gblend.storage.h264 import require_encoder

    features = dataset_plan.features
    computed = {name for plan in dataset_plan.todo for name in plan.computed_modalities(features)}
    has_repairs = any(plan.wrong_color_rows for plan in dataset_plan.todo)
    if features.rgb.codec == "h264" and ("rgb" in computed or has_repairs):
        require_encoder()
    return replace(features, flow=resolve_flow_spec(features.flow)) if "flow" in computed else features
