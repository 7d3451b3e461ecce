"""Writes the dataset of a manifest and logs what it has, for `gblend.preprocess` and `gblend.Dataset.from_arrays`."""

import logging
import shlex
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from functools import partial
from typing import Any

from gblend.api.manifest import Manifest
from gblend.data.clip_texts import has_transcript, have_texts_changed, read_transcripts
from gblend.data.dataset_summary import leaked_labels, noted_clips, summarize_dataset
from gblend.data.embedding_source import read_embedding_sources
from gblend.data.wrong_color_notes import wrong_color_notes
from gblend.errors import InputError
from gblend.pipelines.dataset import (
    PreprocessConfig,
    PreprocessSummary,
    preprocess as make_dataset,
)
from gblend.pipelines.manifest import write_manifest
from gblend.process.logs import SUMMARY
from gblend.process.progress import progress
from gblend.schemas.embedding_source import EmbeddingSource, SpeechSource
from gblend.storage.dataset_files import find_dataset_info, read_dataset_info
from gblend.storage.paths import PathLike, absolute
from gblend.storage.rows_in_use import count_removed, removed_note
from gblend.workers.session import connect

logger = logging.getLogger(__name__)


def write_dataset(manifest: Manifest | PathLike, *, out: str, **settings: Any) -> dict[str, Any]:
    """Write a dataset, and return `gblend.Dataset.counts`. ``settings`` are other fields of `PreprocessConfig`."""
    embedded, transcripts = _embedding_sources(out), _transcripts(out)
    with _manifest_file(manifest) as file, progress("preprocess", "clips") as bar:
        summary = make_dataset(
            PreprocessConfig(manifest=file, out=out, **settings),
            step=bar.step,
            cluster=partial(connect, uses_ray_data=True),
        )
    _log_summary(summary, embedded)
    _log_transcripts(out, transcripts)
    return {name: value for name, value in asdict(summary).items() if name != "out"}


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
            error.args = tuple(str(part).replace(file, manifest.path or "the manifest") for part in error.args)
            raise


def _log_summary(summary: PreprocessSummary, embedded: dict[str, EmbeddingSource]) -> None:
    """Log what the dataset has, and how to complete the modalities that were added to it before."""
    reasons = "".join(f", {count} {reason}" for reason, count in sorted(summary.reasons.items()))
    logging.getLogger(SUMMARY).info(
        f"{summary.ok} clips in {summary.shards} shards ({summary.kept_shards} kept), {summary.failed} failed{reasons}"
    )
    info = find_dataset_info(summary.out)
    forms = {name: _form_text(spec.shape) for name, spec in info.columns.items()} if info is not None else {}
    available = [f"{count} have {name}{forms.get(name, '')}" for name, count in summary.present.items()]
    logging.getLogger(SUMMARY).info(f"Available: {', '.join(available)}")
    warnings = [*noted_clips(summarize_dataset(summary.out)), *leaked_labels(summary.out)]
    if warnings:
        logger.warning(f"Note: {'; '.join(warnings)}")
    if info is not None:
        for note in wrong_color_notes(summary.out, info, info.stored_modalities):
            logger.warning(f"Note: {note}")
        if removed := count_removed(info):
            logger.info(removed_note(removed))
    for name in summary.lost_columns:
        clips = "the new clips" if name in summary.incomplete_columns else "all clips"
        command = f"gblend column --data {shlex.quote(summary.out)} --name {name} --values FILE"
        logger.info(f"{clips} lack {name}: run `{command}` with a file that has their tensors")
    for name, source in (embedded | _embedding_sources(summary.out)).items():
        if name not in summary.present and info is not None and name in info.columns:
            continue  # It could not be counted, and the note on its lost files has the command.
        count = summary.present.get(name, 0)
        command = source.commands(data=summary.out, name=name)
        if source.column:
            assert info is not None, "it names the modality"
            if have_texts_changed(summary.out, info, source.column, modality=name):
                logger.info(f"clips with a new {source.column} lack {name}: run `{command}`")
        elif count < summary.present.get(source.reads, summary.ok):
            logger.info(f"{'the new clips' if count else 'all clips'} lack {name}: run `{command}`")


def _log_transcripts(data: str, before: dict[str, SpeechSource]) -> None:
    """Log how to complete the transcripts that a dataset had before the job."""
    for name, source in before.items():
        if not has_transcript(data, read_dataset_info(data), name):
            logger.info(f"clips lack the transcript {name}: run `{source.transcribe_command(data=data, name=name)}`")


def _transcripts(data: str) -> dict[str, SpeechSource]:
    info = find_dataset_info(data)
    if info is None or "waveform" not in info.features.modalities:
        return {}
    return read_transcripts(data, info)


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
