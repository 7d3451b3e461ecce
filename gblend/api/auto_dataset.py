"""The first steps of `auto`: from labelled files to a dataset with embeddings."""

import logging
import os
import re
import shlex
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict
from functools import partial
from typing import Any, Literal

from gblend.api.arrays import DRAWN_COLUMN
from gblend.api.dataset import Dataset, Device
from gblend.api.manifest import Manifest
from gblend.api.preprocessing import preprocess
from gblend.data.annotations import read_annotations
from gblend.embedding.clip_encoder import load_clip_encoder
from gblend.embedding.presets import FPS, STORED_SIDE_PX, Preset, PresetEncoder
from gblend.errors import InputError
from gblend.pipelines.annotations.files import AUDIO_EXTENSIONS, are_media
from gblend.pipelines.annotations.folder import find_levels
from gblend.pipelines.annotations.table import DRAWN_VAL
from gblend.pipelines.decoding.clip_types import IMAGE_EXTENSIONS
from gblend.pipelines.manifest import DRAWN_KEY
from gblend.pipelines.settings import TENSOR_EXTENSIONS, is_table
from gblend.pipelines.shards.media_digests import digest_media, read_digests
from gblend.schemas.features import FeatureSpec, RgbSpec
from gblend.storage.dataset_files import read_dataset_info, read_ledger
from gblend.storage.files import Store, exists, is_directory, is_local
from gblend.storage.paths import PathLike, absolute

logger = logging.getLogger(__name__)

MANIFEST_FILE, DATA = "clips.parquet", "data"

MAX_ERROR_RATE = 0.05
"""As in `preprocess`."""

FRACTION = 0.1
"""Fraction of the clips for val, and for test, if the user has given no such split."""

GivenSplit = Literal["", "val", "test"]

REDO = ("--on-change", "redo")

MANIFEST_FLAGS = re.compile("--bad-rows|--shared-videos")


def log_command(*words: str) -> None:
    """Log the command that a step stands for."""
    logger.info(f"$ {shlex.join(['gblend', *words])}")


@contextmanager
def _step(*words: str) -> Iterator[None]:
    """Log a command, and add it to an error that advises one of its flags which `auto` lacks."""
    log_command(*words)
    try:
        yield
    except InputError as error:
        if not (flag := MANIFEST_FLAGS.search(str(error))):
            raise
        raise InputError(f"{error}; {flag[0]} is a flag of `{shlex.join(['gblend', *words])}`") from error


def list_clips(
    source: Any, videos: PathLike | None, *, groups: str, out: str, follow_links: bool
) -> tuple[Manifest, GivenSplit]:
    """Return the manifest, and the split that the user has set aside for a score."""
    path, file = os.fspath(source) if isinstance(source, str | os.PathLike) else None, f"{out}/{MANIFEST_FILE}"
    flags = ["--out", file, *(["--follow-links"] if follow_links else [])]
    if path is not None and not exists(absolute(path)):
        raise InputError(f"{path} does not exist; give a folder with a folder for each class, or a table of clips")
    if path is not None and is_directory(absolute(path)):
        if videos:
            raise InputError(f"--videos is for a table, and {path} is a folder; leave it out")
        log_command("manifest", "folder", "--videos", path, *flags, *(["--groups", groups] if groups else []))
        manifest = Manifest.from_folder(path, out=file, groups=groups or "names", follow_links=follow_links)
        folders = {f"{uri.rpartition('/')[0]}/" for uri in manifest.table["uri"].to_pylist()}
        is_drawn = find_levels(folders).split is None
    else:
        if groups:
            raise InputError("--groups is for a folder; in a table, name the groups in a column 'group'")
        if not videos and path is None:
            raise InputError(
                "videos= must name the root directory of the media files, because the table is no file; for features "
                "in memory, pass gblend.Dataset.from_arrays(...)"
            )
        root = os.fspath(videos or os.path.dirname(path or "") or ".")
        words = ["manifest", "csv", "--annotations", path or "TABLE", "--videos", root, *flags]
        with _step(*words, "--val", f"{FRACTION}", "--test", f"{FRACTION}"):
            manifest = Manifest.from_table(
                source, videos=root, out=file, val=FRACTION, test=FRACTION, follow_links=follow_links
            )
        is_drawn = DRAWN_KEY in manifest.table.schema.metadata
    splits = set(manifest.table["split"].unique().to_pylist())
    if splits == {"train"}:
        raise InputError(
            f"{len(manifest)} clips are too few to hold some out for a score; a class needs three files or groups"
        )
    if manifest.report is not None and any(DRAWN_VAL in note for note in manifest.report.notes):
        splits.discard("val")
    return manifest, "" if is_drawn else _scored_split(splits)


def given_split(dataset: Dataset) -> GivenSplit:
    """Return the split of a dataset that the user has set aside for a score."""
    columns = read_annotations(dataset.path, read_dataset_info(dataset.path)).column_names
    return "" if DRAWN_COLUMN in columns else _scored_split(dataset.splits)


def _scored_split(splits: Collection[str]) -> GivenSplit:
    return "test" if "test" in splits else "val" if "val" in splits else ""


def _require_same_collection(manifest: Manifest, data: str, *, follow_links: bool) -> None:
    """Refuse to replace a dataset that has none of the files, by path or by contents. ``out`` is then a mistake."""
    ledger = read_ledger(absolute(data))
    uris = manifest.table["uri"].to_pylist()
    if ledger is None or not {*uris}.isdisjoint(ledger["uri"].to_pylist()):
        return
    digests = digest_media(manifest.videos, uris, follow_links=follow_links)
    if {*digests.values()}.isdisjoint(read_digests(Store(absolute(data))).values()):
        raise InputError(f"{data} was made of other files, and has none of these; choose another --out")


def embedded_dataset(
    manifest: Manifest, preset: Preset, *, out: str, device: Device, max_error_rate: float, follow_links: bool
) -> Dataset:
    """Return the dataset with the embeddings of what its clips have. Files that have changed are read again."""
    data = f"{out}/{DATA}"
    _require_same_collection(manifest, data, follow_links=follow_links)
    places = ["--manifest", f"{out}/{MANIFEST_FILE}", "--videos", manifest.videos, "--out", data, *REDO]
    places += [] if max_error_rate == MAX_ERROR_RATE else ["--max-error-rate", f"{max_error_rate:g}"]
    places += ["--follow-links"] if follow_links else []
    write = partial(
        preprocess, manifest, out=data, max_error_rate=max_error_rate, on_change="redo", follow_links=follow_links
    )
    if is_table(manifest.videos) or are_media(manifest.table["uri"], TENSOR_EXTENSIONS).any():
        log_command("preprocess", *places)  # Features need no encoder.
        return write()
    stored = _stored_features(manifest, preset)
    encoders = {name: by for name, by in preset.items() if by.reads in stored.modalities}
    for by in encoders.values():
        _download(by, stored)
    if (
        read_ledger(absolute(data)) is not None
        and is_local(manifest.videos)
        and not read_digests(Store(absolute(data)))
    ):
        logger.warning(
            f"{data} is from an earlier release, which kept no digests of its files; if some were replaced since by "
            "older ones with the same names, delete that folder and repeat the command"
        )
    size = ["--rgb.fps", f"{stored.rgb.fps:g}", "--rgb.short-side-px", str(stored.rgb.short_side_px)]
    log_command("preprocess", *places, "--modalities", *stored.modalities, *size)
    dataset = write(modalities=stored.modalities, rgb=stored.rgb)
    present = dataset.counts["present"]
    for name, by in encoders.items():
        if not present.get(by.reads):
            logger.info(f"no clip has {by.reads}, so there is no modality {name}")
            continue
        flags = [*by.options.flags(), *([] if device == "auto" else ["--device", device])]
        log_command("embed", "--data", data, "--name", name, "--encoder", by.encoder, *flags)
        dataset.embed(by.encoder, name=name, fps=FPS, device=device, **asdict(by.options))
    return dataset


def _stored_features(manifest: Manifest, preset: Preset) -> FeatureSpec:
    """Return what to decode for the encoders. Images have no audio, and audio files no frames."""
    uris = manifest.table["uri"]
    only = {"rgb": IMAGE_EXTENSIONS, "waveform": AUDIO_EXTENSIONS}
    modalities: Sequence[Any] = [name for name, endings in only.items() if are_media(uris, endings).all()] or [*only]
    side_px = max(by.options.size_px or STORED_SIDE_PX for by in preset.values() if by.reads == "rgb")
    return FeatureSpec(modalities=tuple(modalities), rgb=RgbSpec(fps=FPS, short_side_px=side_px))


def _download(by: PresetEncoder, stored: FeatureSpec) -> None:
    """Load an encoder, so that a missing package or connection shows before the clips are decoded."""
    logger.info(f"loading {by.encoder}, which is downloaded the first time")
    try:
        load_clip_encoder(by.encoder, stored, device="cpu", fps=FPS, options=by.options)
    except InputError as error:
        raise InputError(
            f"{error}; then repeat the command. `gblend compare small-cpu` needs no pre-trained encoder"
        ) from error
