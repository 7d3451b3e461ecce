r"""Decode the clips of a manifest into training shards.

ray job submit --working-dir . -- \
    gblend preprocess --manifest s3://b/clips.parquet --videos s3://b/v --out s3://b/data
"""

import shlex
import sys
from dataclasses import asdict
from typing import Literal

from gblend.data.clip_texts import have_texts_changed
from gblend.data.dataset_summary import leaked_labels, noted_clips, summarize_dataset
from gblend.data.embedding_source import EmbeddingSource, read_embedding_sources
from gblend.jobs.cli import JobError, main
from gblend.jobs.paths import absolute
from gblend.jobs.progress import progress
from gblend.jobs.session import connect
from gblend.jobs.terminal import Result, say, say_aside
from gblend.pipelines.dataset import (
    PreprocessConfig,
    ShardError,
    TooManyFailuresError,
    preprocess as make_dataset,
    preview,
)
from gblend.pipelines.decoding.clip_types import DecodeLimits
from gblend.pipelines.features.flow import resolve_flow_spec
from gblend.schemas.features import (
    MODALITIES,
    STORED_MODALITIES,
    FeatureSpec,
    FlowSpec,
    LogmelSpec,
    RgbSpec,
    StoredModality,
    WaveformSpec,
)
from gblend.storage.dataset_files import find_dataset_info

RGB, FLOW, LOGMEL, WAVEFORM, LIMITS = RgbSpec(), FlowSpec(), LogmelSpec(), WaveformSpec(), DecodeLimits()


def preprocess(
    *,
    manifest: str,
    videos: str,
    out: str,
    modalities: tuple[StoredModality, ...] = MODALITIES,
    max_error_rate: float = 0.05,
    clips_per_shard: int | None = None,
    on_change: Literal["refuse", "redo"] = "refuse",
    rgb: RgbSpec = RGB,
    flow: FlowSpec = FLOW,
    logmel: LogmelSpec = LOGMEL,
    waveform: WaveformSpec = WAVEFORM,
    limits: DecodeLimits = LIMITS,
    dry_run: bool = False,
) -> Result:
    """Decode every clip of a manifest and write frames, optical flow and log-mel as Arrow shards.

    If you run it again, it keeps finished shards, adds missing modalities to them, and makes the rest. It also retries
    failed clips that may succeed now: their file has appeared or changed, a limit was raised, or the error was
    temporary.

    Args:
        manifest: Clip manifest (Parquet), written by `gblend manifest`.
        videos: Root directory of the media files, or of `.npz` or `.npy` files with features, or a table of features.
            Path or fsspec URL.
        out: Dataset directory to write. Path or fsspec URL.
        modalities: Modalities to compute. Those that the dataset has already stay in it.
        max_error_rate: The job fails if a larger share of the clips fails.
        clips_per_shard: Most clips per shard, the unit of work and of resuming. Default: chosen for the manifest, so
            that all cores have work until the end.
        on_change: What to do with shards that were made from other rows or features, or with other settings. redo also
            makes the clips of newer media files again.
        rgb: Frame sampling. Optical flow is computed on the same frames.
        flow: Optical flow.
        logmel: Log-mel spectrogram.
        waveform: Audio for pre-trained encoders, stored with `--modalities waveform`.
        limits: Limits for one clip. A clip that exceeds one fails.
        dry_run: Only say how long the job will take and how much it will store. It tries a few clips for that.
    """
    manifest, videos, out = absolute(manifest), absolute(videos), absolute(out)
    ordered: tuple[StoredModality, ...] = tuple(name for name in STORED_MODALITIES if name in modalities)
    flow = resolve_flow_spec(flow) if "flow" in ordered else flow
    features = FeatureSpec(modalities=ordered, rgb=rgb, flow=flow, logmel=logmel, waveform=waveform)
    config = PreprocessConfig(
        manifest=manifest,
        videos=videos,
        out=out,
        features=features,
        max_error_rate=max_error_rate,
        clips_per_shard=clips_per_shard,
        on_change=on_change,
        limits=limits,
    )
    if dry_run:
        return _preview(config)
    embedded = _embedding_sources(out)
    with progress("preprocess", "clips") as shown:
        try:
            summary = make_dataset(config, say=say_aside, step=shown.step, cluster=connect)
        except (ShardError, TooManyFailuresError) as error:
            raise JobError(str(error)) from error
    reasons = "".join(f", {count} {reason}" for reason, count in sorted(summary.reasons.items()))
    say(f"{summary.ok} clips in {summary.shards} shards ({summary.kept_shards} kept), {summary.failed} failed{reasons}")
    info = find_dataset_info(summary.out)
    forms = {name: _form_text(spec.shape) for name, spec in info.columns.items()} if info is not None else {}
    available = [f"{count} have {name}{forms.get(name, '')}" for name, count in summary.present.items()]
    say(f"Available: {', '.join(available)}")
    warnings = [*noted_clips(summarize_dataset(summary.out)), *leaked_labels(summary.out)]
    if warnings:
        say(f"Note: {'; '.join(warnings)}")
    for name in summary.lost_columns:
        clips = "the new clips" if name in summary.incomplete_columns else "all clips"
        command = f"gblend column --data {shlex.quote(summary.out)} --name {name} --values FILE"
        say(f"{clips} lack {name}: run `{command}` with a file that has their tensors")
    for name, source in (embedded | _embedding_sources(out)).items():
        count = summary.present.get(name, 0)
        command = source.commands(data=summary.out, name=name)
        if source.column:
            assert info is not None, "it names the modality"
            if have_texts_changed(summary.out, info, source.column, modality=name):
                say(f"clips with a new {source.column} lack {name}: run `{command}`")
        elif count < summary.present.get(source.reads, summary.ok):
            say(f"{'the new clips' if count else 'all clips'} lack {name}: run `{command}`")
    numbers = {name: value for name, value in asdict(summary).items() if name != "out"}
    return Result(path=summary.out, data=numbers)


def _form_text(shape: tuple[int, ...]) -> str:
    """Describe how the axes of features are read, which shows whether they are in the right order.

    >>> _form_text((19, 64)), _form_text((512,))
    (' (up to 19 steps of 64 numbers)', ' (512 numbers)')
    """
    if len(shape) == 1:
        return f" ({shape[0]} numbers)"
    return f" (up to {shape[0]} steps of {' x '.join(map(str, shape[1:]))} numbers)"


def _embedding_sources(data: str) -> dict[str, EmbeddingSource]:
    """Return how the embedded modalities of a dataset were made; empty if it is not finished."""
    info = find_dataset_info(data)
    return {} if info is None else read_embedding_sources(data, info)


def _preview(config: PreprocessConfig) -> Result:
    """Describe what a job will take, without writing to its dataset."""
    estimate, cores = preview(config, say=say_aside, cluster=connect)
    if estimate is None:
        return Result(text="there is nothing to decode", data={"clips": 0})
    numbers = {
        "clips": estimate.clips,
        "cores": cores,
        "hours": [end_s / 3600 / cores for end_s in (estimate.work_s.low, estimate.work_s.high)],
        "gigabytes": [end / 1e9 for end in (estimate.size_bytes.low, estimate.size_bytes.high)],
    }
    return Result(text=estimate.text(cores=cores), data=numbers)


if __name__ == "__main__":
    sys.exit(main(["preprocess", *sys.argv[1:]]))
