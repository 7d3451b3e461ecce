"""`preprocess` decodes the clips of a manifest into a dataset."""

import logging
import shlex
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict, replace
from typing import Any, Literal

from gblend.api.dataset import Dataset
from gblend.api.manifest import Manifest
from gblend.data.clip_texts import have_texts_changed
from gblend.data.dataset_summary import leaked_labels, noted_clips, summarize_dataset
from gblend.data.embedding_source import EmbeddingSource, read_embedding_sources
from gblend.errors import InputError
from gblend.pipelines.dataset import (
    PreprocessConfig,
    PreprocessSummary,
    preprocess as make_dataset,
)
from gblend.pipelines.decoding.clip_types import DecodeLimits
from gblend.pipelines.features.flow import resolve_flow_spec
from gblend.pipelines.manifest import write_manifest
from gblend.process.progress import progress
from gblend.schemas.checks import require_one_of
from gblend.schemas.features import (
    MODALITIES,
    STORED_MODALITIES,
    FeatureSpec,
    FlowSpec,
    LogmelSpec,
    RgbSpec,
    WaveformSpec,
)
from gblend.storage.dataset_files import find_dataset_info
from gblend.storage.paths import PathLike, absolute
from gblend.workers.session import connect

logger = logging.getLogger(__name__)

RGB, FLOW, LOGMEL, WAVEFORM, LIMITS = RgbSpec(), FlowSpec(), LogmelSpec(), WaveformSpec(), DecodeLimits()


def preprocess(
    manifest: Manifest | PathLike,
    *,
    out: PathLike,
    videos: PathLike | None = None,
    modalities: Sequence[str] = MODALITIES,
    rgb: RgbSpec = RGB,
    flow: FlowSpec = FLOW,
    logmel: LogmelSpec = LOGMEL,
    waveform: WaveformSpec = WAVEFORM,
    limits: DecodeLimits = LIMITS,
    max_error_rate: float = 0.05,
    clips_per_shard: int | None = None,
    on_change: Literal["refuse", "redo"] = "refuse",
    follow_links: bool = False,
) -> Dataset:
    """Decode every clip of a manifest into Arrow shards: on this machine, or with Ray Data if a cluster is connected.

    The same call keeps finished shards, adds missing modalities, and retries failed clips that may succeed now.

    Args:
        manifest: A `Manifest`, or its Parquet file.
        out: Dataset directory.
        videos: Root directory of the media files. Default: that of the `Manifest`.
        modalities: Some of ``rgb``, ``flow``, ``logmel`` and ``waveform``. Those that the dataset has stay in it.
        rgb: Frame sampling. Optical flow is computed on the same frames.
        flow: Optical flow.
        logmel: Log-mel spectrogram.
        waveform: Audio for pre-trained encoders and extractors.
        limits: Limits for one clip. A clip that exceeds one fails.
        max_error_rate: It is a `JobError` if a larger fraction of the clips fails.
        clips_per_shard: Most clips per shard, the unit of work and of resuming. Default: chosen for the manifest.
        on_change: What to do with shards that were made from other rows or with other settings.
        follow_links: Read files behind links that lead out of ``videos``. Otherwise their clips fail.
    """
    if isinstance(manifest, Manifest):
        videos = videos or manifest.videos
    if not videos:
        raise InputError("videos= must name the root directory of the media files, because the manifest is a file")
    require_one_of("on_change", on_change, ("refuse", "redo"))
    features = feature_spec(modalities, rgb=rgb, flow=flow, logmel=logmel, waveform=waveform)
    embedded = _embedding_sources(absolute(out))
    with _manifest_file(manifest) as file, progress("preprocess", "clips") as bar:
        config = PreprocessConfig(
            manifest=file,
            videos=absolute(videos),
            out=absolute(out),
            features=features,
            max_error_rate=max_error_rate,
            clips_per_shard=clips_per_shard,
            on_change=on_change,
            limits=limits,
            follow_links=follow_links,
        )
        summary = make_dataset(config, step=bar.step, cluster=connect)
    _log_summary(summary, embedded)
    return Dataset(summary.out, counts={name: value for name, value in asdict(summary).items() if name != "out"})


def feature_spec(modalities: Sequence[str], **specs: Any) -> FeatureSpec:
    """Return what to compute, with the modalities in their stored order and the weights of RAFT found."""
    modalities = [modalities] if isinstance(modalities, str) else modalities
    for name in modalities:
        require_one_of("modalities", name, STORED_MODALITIES)
    features = FeatureSpec(modalities=tuple(name for name in STORED_MODALITIES if name in modalities), **specs)
    return replace(features, flow=resolve_flow_spec(features.flow)) if "flow" in modalities else features


@contextmanager
def _manifest_file(manifest: Manifest | PathLike) -> Iterator[str]:
    """Yield a Parquet file with the rows that the manifest has now. Only this process reads it."""
    if not isinstance(manifest, Manifest):
        yield absolute(manifest)
        return
    with tempfile.TemporaryDirectory(prefix="gblend-") as directory:
        file = f"{directory}/manifest.parquet"
        write_manifest(manifest.table, file)
        try:
            yield file
        except InputError as error:
            error.args = (str(error).replace(file, manifest.path or "the manifest"),)
            raise


def _log_summary(summary: PreprocessSummary, embedded: dict[str, EmbeddingSource]) -> None:
    """Log what the dataset has, and how to complete the modalities that were added to it before."""
    reasons = "".join(f", {count} {reason}" for reason, count in sorted(summary.reasons.items()))
    logger.info(
        f"{summary.ok} clips in {summary.shards} shards ({summary.kept_shards} kept), {summary.failed} failed{reasons}"
    )
    info = find_dataset_info(summary.out)
    forms = {name: _form_text(spec.shape) for name, spec in info.columns.items()} if info is not None else {}
    available = [f"{count} have {name}{forms.get(name, '')}" for name, count in summary.present.items()]
    logger.info(f"Available: {', '.join(available)}")
    warnings = [*noted_clips(summarize_dataset(summary.out)), *leaked_labels(summary.out)]
    if warnings:
        logger.warning(f"Note: {'; '.join(warnings)}")
    for name in summary.lost_columns:
        clips = "the new clips" if name in summary.incomplete_columns else "all clips"
        command = f"gblend column --data {shlex.quote(summary.out)} --name {name} --values FILE"
        logger.info(f"{clips} lack {name}: run `{command}` with a file that has their tensors")
    for name, source in (embedded | _embedding_sources(summary.out)).items():
        count = summary.present.get(name, 0)
        command = source.commands(data=summary.out, name=name)
        if source.column:
            assert info is not None, "it names the modality"
            if have_texts_changed(summary.out, info, source.column, modality=name):
                logger.info(f"clips with a new {source.column} lack {name}: run `{command}`")
        elif count < summary.present.get(source.reads, summary.ok):
            logger.info(f"{'the new clips' if count else 'all clips'} lack {name}: run `{command}`")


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
