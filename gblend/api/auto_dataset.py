"""The first steps of `auto`, as calls of the API: manifest, preprocess and embed."""

import logging
import os
import shlex
from contextlib import nullcontext, suppress
from dataclasses import asdict, replace
from functools import partial
from typing import Any

import pyarrow as pa

from gblend.api.dataset import Dataset
from gblend.api.embedding import with_absolute_folder
from gblend.api.manifest import Manifest
from gblend.api.preprocessing import preprocess
from gblend.automl.clip_checks import length_to_loop_s
from gblend.automl.corrections import is_review_table
from gblend.automl.dataset import (
    download_encoder,
    feature_flags,
    features_to_store,
    is_made_by,
    require_same_collection,
    root_of_table,
)
from gblend.automl.settings import AutoSettings
from gblend.automl.shared_videos import without_shared_videos
from gblend.automl.upgrades import warn_without_digests
from gblend.data.embedding_source import read_embedding_sources
from gblend.defaults import MAX_ERROR_RATE
from gblend.embedding.extractor import MOTION
from gblend.embedding.presets import FPS, PresetEncoder, with_options
from gblend.errors import InputError
from gblend.pipelines.annotations.media_extensions import are_media
from gblend.pipelines.annotations.notes import LeftOutNote, SplitNote
from gblend.pipelines.annotations.table import BadRowsError
from gblend.pipelines.annotations.table_splits import find_tables, names_divide
from gblend.pipelines.build_manifest import ConflictingRowsError
from gblend.pipelines.decoding.clip_types import SPARSE_LIMITS, DecodeLimits
from gblend.pipelines.manifest import DrawnSplits, earlier_manifest, earlier_splits
from gblend.pipelines.media.root import MediaRoot
from gblend.pipelines.settings import TENSOR_EXTENSIONS
from gblend.process.logs import muted
from gblend.schemas.embedding_options import Device
from gblend.schemas.embedding_source import EmbeddingSource
from gblend.schemas.run import AUTO_DATA
from gblend.schemas.tables import pc
from gblend.storage.dataset_files import find_dataset_info, read_dataset_info, read_ledger
from gblend.storage.files import exists, is_directory
from gblend.storage.paths import absolute, path_text
from gblend.storage.patterns import expand_pattern
from gblend.storage.table_parts import parquet_parts

logger = logging.getLogger(__name__)

MANIFEST_FILE = "clips.parquet"


FRACTION = 0.1
"""Fraction of the clips for val, and for test, if the user has given no such split."""

REDO = ("--on-change", "redo")


def log_command(*words: str) -> None:
    """Log the command that a step stands for."""
    logger.info(f"$ {shlex.join(['gblend', *words])}")


def read_source(
    source: Any, media: MediaRoot, *, groups: str, val: float = FRACTION, file: str = ""
) -> tuple[Manifest, list[str]]:
    """Return the manifest of a folder or a table, and the command that writes it to ``file``. It logs nothing.

    ``media`` has a URL if the user gave the root of a table.
    """
    path = path_text(source) if isinstance(source, str | os.PathLike) else None
    flags = ["--out", file or MANIFEST_FILE, *media.flags()]
    options: dict[str, Any] = {"out": file, "val": val, "test": FRACTION}
    options |= {"follow_links": media.follow_links, "frame_rate": media.frame_rate_hz}
    if path is not None and not exists(expand_pattern(absolute(path))[0]):
        raise InputError(f"{path} does not exist; give a folder with a folder for each class, or a table of clips")
    if path is not None and is_directory(absolute(path)) and not parquet_parts(absolute(path)):
        if media.url:
            raise InputError(f"--videos is for a table, and {path} is a folder; leave it out")
        words = ["manifest", "folder", "--videos", path, *flags, *(["--groups", groups] if groups else [])]
        with muted(Manifest.__module__):
            return Manifest.from_folder(path, groups=groups or "names", **options), words
    if groups:
        raise InputError("--groups is for a folder; in a table, name the groups in a column 'group'")
    if not media.url and path is None:
        raise InputError(
            "videos= must name the root directory of the media files, because the table is no file; for features "
            "in memory, pass gblend.Dataset.from_arrays(...)"
        )
    root = path_text(media.url or root_of_table(path or ""))
    words = ["manifest", "csv", "--annotations", path or "TABLE", "--videos", root, *flags, "--val", f"{val}"]

    def read_table(test: float) -> tuple[Manifest, list[str]]:
        command = [*words, "--test", f"{test}"]
        try:
            with muted(Manifest.__module__):
                return Manifest.from_table(source, videos=root, **{**options, "test": test}), command
        except BadRowsError as error:
            raise InputError(f"{error}; --bad-rows is a flag of `{shlex.join(['gblend', *command])}`") from error

    if file and _takes_named_splits(source, file):
        may_draw = not exists(absolute(file))  # A draw would replace the splits of earlier work for good.
        earlier = earlier_manifest(absolute(file))
        # Tables that share nearly all their clips or videos cannot be kept apart.
        with suppress(ConflictingRowsError) if may_draw else nullcontext():
            named, command = read_table(test=0.0)
            if (separated := without_shared_videos(named.table, earlier)) is not None:
                named.table = separated
            if not may_draw or (separated is not None and _can_validate(separated)):
                return named, command
    return read_table(test=FRACTION)


def _takes_named_splits(source: Any, file: str) -> bool:
    """Whether the names of some tables give the splits of a manifest. One that has drawn its splits keeps them."""
    tables = source if isinstance(source, list | tuple) else [source]
    if not all(isinstance(table, str | os.PathLike) for table in tables):
        return False
    has_drawn = earlier_splits(absolute(file), {"val": FRACTION, "test": FRACTION})
    return not has_drawn and names_divide(find_tables([*map(path_text, tables)]))


def _can_validate(clips: pa.Table) -> bool:
    """Whether there is a val split, or a group of train to hold out."""
    training = clips.filter(pc.equal(clips["split"], "train"))
    return "val" in pc.unique(clips["split"]).to_pylist() or len(pc.unique(training["group"])) > 1


def list_clips(source: Any, media: MediaRoot, *, groups: str, out: str) -> Manifest:
    """Write the manifest of a folder or a table."""
    file = f"{out}/{MANIFEST_FILE}"
    earlier = earlier_manifest(absolute(file))
    manifest, command = read_source(source, media, groups=groups, file=file)
    log_command(*command)
    table, report = manifest.table, manifest.report
    assert report is not None, "it was not loaded"
    if "test" in DrawnSplits.of(table.schema).splits:
        report = replace(report, notes=tuple(note for note in report.notes if not isinstance(note, SplitNote)))
    for line in report.lines():
        logger.info(line)
    if len(table) > 1 and len(table["uri"].unique()) == 1:
        raise InputError(
            f"all {len(table)} clips are of one file, {table['uri'][0]}, and so of one group, which leaves none to "
            "hold out for a score; add other recordings, or cut this one into three or more files"
        )
    if set(table["split"].unique().to_pylist()) == {"train"}:
        count = len(table["group"].unique())
        left_out = "".join(f"; {note}" for note in report.notes if isinstance(note, LeftOutNote))
        raise InputError(
            f"{len(table)} clips of {'one group' if count == 1 else f'{count} groups'} are too few to hold some out "
            f"for a score; a class needs three files or groups{left_out}"
        )
    record = replace(DrawnSplits.of(table.schema), is_requested=False)
    if earlier is not None and is_review_table(table):  # It repeats the splits of the tables that it came from.
        before = DrawnSplits.of(earlier.schema)
        record = replace(record, tables=before.tables, warnings=tuple(dict.fromkeys(before.warnings + record.warnings)))
    manifest.table = record.attach(table)
    manifest.save(file)
    return manifest


def embedded_dataset(
    manifest: Manifest,
    media: MediaRoot,
    settings: AutoSettings,
    *,
    out: str,
    device: Device,
    accelerator_type: str | None,
    max_error_rate: float,
) -> Dataset:
    """Return the dataset with embeddings of the media that its clips have.

    Files that have changed are read again.
    """
    data, uris = f"{out}/{AUTO_DATA}", manifest.table["uri"]
    require_same_collection(uris.to_pylist(), media, data=data)
    places = ["--manifest", f"{out}/{MANIFEST_FILE}", "--videos", manifest.videos, "--out", data, *REDO]
    places += [] if max_error_rate == MAX_ERROR_RATE else ["--max-error-rate", f"{max_error_rate:g}"]
    places += media.flags()
    write = partial(
        preprocess, manifest, out=data, max_error_rate=max_error_rate, on_change="redo", follow_links=media.follow_links
    )
    if media.is_table or are_media(uris, TENSOR_EXTENSIONS).any():
        if accelerator_type is not None:
            raise InputError("--accelerator-type is for the encoders, and features need none; leave it out")
        log_command("preprocess", *places)  # Features need no encoder.
        return write()
    stored = features_to_store(uris, settings)
    encoders = {name: by for name, by in settings.encoders.items() if by.reads in stored.modalities}
    if read_ledger(absolute(data)) is None:
        for by in encoders.values():
            if by.encoder != MOTION:
                download_encoder(by, stored)
    else:
        warn_without_digests(data, manifest.videos)
    log_command("preprocess", *places, *feature_flags(stored))
    limits = SPARSE_LIMITS if stored.is_sparse else DecodeLimits()
    before = find_dataset_info(absolute(data))
    dataset = write(
        modalities=stored.modalities, rgb=stored.rgb, flow=stored.flow, waveform=stored.waveform, limits=limits
    )
    present, sources = dataset.counts["present"], read_embedding_sources(dataset.path, read_dataset_info(dataset.path))
    if before is not None and (lost := sorted(set(before.columns) - {*settings.encoders, *dataset.modalities})):
        logger.warning(
            f"all clips were decoded again, so the dataset has lost the modalities that you added ({', '.join(lost)}); "
            "add them again, and repeat this command"
        )
    if present.get("waveform") and settings.loops_audio and (loop_s := length_to_loop_s(dataset.path)):
        logger.info(f"the length of a clip predicts its class, so shorter audio is repeated up to {loop_s} s")
        encoders = with_options(encoders, "waveform", loop_s=loop_s)
    for name, by in encoders.items():
        if not present.get(by.reads):
            logger.info(f"no clip has {by.reads}, so there is no modality {name}")
            continue
        flags = [*by.options.flags(), *([] if device == "auto" else ["--device", device])]
        if accelerator_type is not None:
            flags += ["--accelerator-type", accelerator_type]
        is_changed = name in sources and _is_outdated(sources[name], by)
        log_command("embed", "--data", data, "--name", name, "--encoder", by.encoder, *flags, *REDO * is_changed)
        is_complete = present.get(name) == present[by.reads]  # Added and replaced files have no embeddings yet.
        if is_complete and name in sources and is_made_by(sources[name], by):
            continue  # Loading the encoder would take longer than all else that a corrected label needs here.
        on_change = "redo" if is_changed else "refuse"
        embedded = dataset.embed(
            by.encoder,
            name=name,
            fps=FPS,
            device=device,
            accelerator_type=accelerator_type,
            on_change=on_change,
            **asdict(by.options),
        )
        present[name] = embedded.counts["present"]
    return dataset


def _is_outdated(stored: EmbeddingSource, by: PresetEncoder) -> bool:
    """Whether stored embeddings differ only in options that `auto` changes.

    Otherwise, the user has made them.
    """
    updated = replace(stored.options, max_frames=by.options.max_frames, loop_s=by.options.loop_s)
    return stored.encoder == with_absolute_folder(by.encoder) and stored.options != updated == by.options
