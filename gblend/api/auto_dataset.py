"""The first steps of `auto`: from labelled files to a dataset with embeddings."""

import logging
import os
import shlex
from dataclasses import asdict, replace
from functools import partial
from typing import Any, Literal

from gblend.api.auto_checks import length_to_loop_s
from gblend.api.dataset import Dataset, Device
from gblend.api.embedding import with_absolute_folder
from gblend.api.manifest import Manifest
from gblend.api.preprocessing import preprocess
from gblend.data.annotations import drawn_splits
from gblend.data.embedding_source import EmbeddingSource, read_embedding_sources
from gblend.embedding.clip_encoder import load_clip_encoder
from gblend.embedding.extractor import MOTION
from gblend.embedding.presets import FPS, Preset, PresetEncoder, stored_features, with_options
from gblend.errors import InputError
from gblend.networks.backbones.hub import cached_revision
from gblend.pipelines.annotations.files import AUDIO_EXTENSIONS, are_media
from gblend.pipelines.annotations.notes import LeftOutNote, SplitNote
from gblend.pipelines.annotations.table import BadRowsError
from gblend.pipelines.decoding.clip_types import IMAGE_EXTENSIONS, SPARSE_LIMITS, DecodeLimits
from gblend.pipelines.manifest import DrawnSplits
from gblend.pipelines.settings import TENSOR_EXTENSIONS, is_table
from gblend.pipelines.shards.media_digests import digest_media, of_samples, read_digests
from gblend.process.logs import muted
from gblend.schemas.features import FeatureSpec, FlowSpec
from gblend.schemas.run import AUTO_DATA, AUTO_FILE
from gblend.storage.dataset_files import find_dataset_info, read_dataset_info, read_ledger
from gblend.storage.documents import read_object
from gblend.storage.files import Store, exists, is_directory, is_local
from gblend.storage.paths import PathLike, absolute, path_text

logger = logging.getLogger(__name__)

MANIFEST_FILE, DATA = "clips.parquet", AUTO_DATA

MAX_ERROR_RATE = 0.05
"""As in `preprocess`."""

FRACTION = 0.1
"""Fraction of the clips for val, and for test, if the user has given no such split."""

GivenSplit = Literal["", "val", "test"]

REDO = ("--on-change", "redo")


def log_command(*words: str) -> None:
    """Log the command that a step stands for."""
    logger.info(f"$ {shlex.join(['gblend', *words])}")


def read_source(
    source: Any, videos: PathLike | None, *, groups: str, follow_links: bool, val: float = FRACTION, file: str = ""
) -> tuple[Manifest, list[str]]:
    """Return the manifest of a folder or a table, and the command that writes it to ``file``. It logs nothing."""
    path = path_text(source) if isinstance(source, str | os.PathLike) else None
    flags = ["--out", file or MANIFEST_FILE, *(["--follow-links"] if follow_links else [])]
    options: dict[str, Any] = {"out": file, "val": val, "test": FRACTION, "follow_links": follow_links}
    if path is not None and not exists(absolute(path)):
        raise InputError(f"{path} does not exist; give a folder with a folder for each class, or a table of clips")
    if path is not None and is_directory(absolute(path)):
        if videos:
            raise InputError(f"--videos is for a table, and {path} is a folder; leave it out")
        words = ["manifest", "folder", "--videos", path, *flags, *(["--groups", groups] if groups else [])]
        with muted(Manifest.__module__):
            return Manifest.from_folder(path, groups=groups or "names", **options), words
    if groups:
        raise InputError("--groups is for a folder; in a table, name the groups in a column 'group'")
    if not videos and path is None:
        raise InputError(
            "videos= must name the root directory of the media files, because the table is no file; for features "
            "in memory, pass gblend.Dataset.from_arrays(...)"
        )
    root = path_text(videos or _root_of_table(path or ""))
    words = ["manifest", "csv", "--annotations", path or "TABLE", "--videos", root, *flags]
    words += ["--val", f"{val}", "--test", f"{FRACTION}"]
    try:
        with muted(Manifest.__module__):
            return Manifest.from_table(source, videos=root, **options), words
    except BadRowsError as error:
        raise InputError(f"{error}; --bad-rows is a flag of `{shlex.join(['gblend', *words])}`") from error


def _root_of_table(path: str) -> str:
    """Return the folder of a table, or for one in a directory of `auto`, the root of that directory's files."""
    folder = os.path.dirname(path) or "."
    settings = f"{absolute(folder)}/{AUTO_FILE}"
    if Store(settings).is_web or not exists(settings):
        return folder
    if not (videos := read_object(settings).get("videos")):
        raise InputError(
            f"{folder} does not know the files of {path}; name their root with --videos, or for features from arrays, "
            "make the Dataset again with the corrected labels"
        )
    return videos


def list_clips(source: Any, videos: PathLike | None, *, groups: str, out: str, follow_links: bool) -> Manifest:
    """Write the manifest of a folder or a table."""
    file = f"{out}/{MANIFEST_FILE}"
    manifest, command = read_source(source, videos, groups=groups, follow_links=follow_links, file=file)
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
    manifest.table = replace(DrawnSplits.of(manifest.table.schema), is_requested=False).attach(manifest.table)
    manifest.save(file)
    return manifest


def given_split(dataset: Dataset) -> GivenSplit:
    """Return the split of a dataset that the user has set aside for a score."""
    info = read_dataset_info(dataset.path)
    splits = set(dataset.splits) - set(drawn_splits(dataset.path, info))
    return "test" if "test" in splits else "val" if "val" in splits else ""


def _require_same_collection(manifest: Manifest, data: str, *, follow_links: bool) -> None:
    """Refuse to replace a dataset that has none of the files, by path or by contents. ``out`` is then a mistake."""
    ledger = read_ledger(absolute(data))
    uris = manifest.table["uri"].to_pylist()
    if ledger is None or not {*uris}.isdisjoint(ledger["uri"].to_pylist()):
        return
    digests = digest_media(manifest.videos, uris, follow_links=follow_links, only_samples=True)
    if {*digests.values()}.isdisjoint(map(of_samples, read_digests(Store(absolute(data))).values())):
        raise InputError(f"{data} was made of other files, and has none of these; choose another --out")


def embedded_dataset(
    manifest: Manifest,
    preset: Preset,
    *,
    out: str,
    device: Device,
    max_error_rate: float,
    follow_links: bool,
    is_sparse: bool,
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
    stored = _stored_features(manifest, stored_features(preset) if is_sparse else stored_features(preset).as_dense())
    encoders = {name: by for name, by in preset.items() if by.reads in stored.modalities}
    for by in encoders.values():
        if by.encoder != MOTION and read_ledger(absolute(data)) is None:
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
    log_command("preprocess", *places, *_feature_flags(stored))
    limits = SPARSE_LIMITS if stored.is_sparse else DecodeLimits()
    before = find_dataset_info(absolute(data))
    dataset = write(
        modalities=stored.modalities, rgb=stored.rgb, flow=stored.flow, waveform=stored.waveform, limits=limits
    )
    present, sources = dataset.counts["present"], read_embedding_sources(dataset.path, read_dataset_info(dataset.path))
    if before is not None and (lost := sorted(set(before.columns) - {*preset, *dataset.modalities})):
        logger.warning(
            f"all clips were decoded again, so the dataset has lost the modalities that you added ({', '.join(lost)}); "
            "add them again, and repeat this command"
        )
    is_former_preset = "motion" not in preset  # A directory of an earlier release keeps its features.
    if present.get("waveform") and not is_former_preset and (loop_s := length_to_loop_s(dataset.path)):
        logger.info(f"the length of a clip predicts its class, so shorter audio is repeated up to {loop_s} s")
        encoders = with_options(encoders, "waveform", loop_s=loop_s)
    for name, by in encoders.items():
        if not present.get(by.reads):
            logger.info(f"no clip has {by.reads}, so there is no modality {name}")
            continue
        flags = [*by.options.flags(), *([] if device == "auto" else ["--device", device])]
        is_changed = name in sources and _is_outdated(sources[name], by)
        log_command("embed", "--data", data, "--name", name, "--encoder", by.encoder, *flags, *REDO * is_changed)
        is_complete = present.get(name) == present[by.reads]  # Added and replaced files have no embeddings yet.
        if is_complete and name in sources and _is_made_by(sources[name], by):
            continue  # Loading the encoder would take longer than all else that a corrected label needs here.
        on_change = "redo" if is_changed else "refuse"
        embedded = dataset.embed(
            by.encoder, name=name, fps=FPS, device=device, on_change=on_change, **asdict(by.options)
        )
        present[name] = embedded.counts["present"]
    return dataset


def _is_made_by(stored: EmbeddingSource, by: PresetEncoder) -> bool:
    """Tell that without loading the encoder. Weights in a folder and custom code may have changed."""
    is_fixed = by.encoder == MOTION or (bool(stored.revision) and stored.revision == cached_revision(by.encoder))
    return is_fixed and (stored.encoder, stored.options) == (by.encoder, by.options)


def _is_outdated(stored: EmbeddingSource, by: PresetEncoder) -> bool:
    """Whether a modality differs only in the options that `auto` changes. Otherwise, it is the user's work."""
    updated = replace(stored.options, max_frames=by.options.max_frames, loop_s=by.options.loop_s)
    return stored.encoder == with_absolute_folder(by.encoder) and stored.options != updated == by.options


def _stored_features(manifest: Manifest, features: FeatureSpec) -> FeatureSpec:
    """Return what to decode for the encoders. Images have neither audio nor flow, and audio files no frames."""
    if are_media(manifest.table["uri"], IMAGE_EXTENSIONS).all():
        return replace(features.as_dense(), modalities=("rgb",), flow=FlowSpec())
    if are_media(manifest.table["uri"], AUDIO_EXTENSIONS).all():
        return replace(features, modalities=("waveform",), rgb=features.as_dense().rgb, flow=FlowSpec())
    return features


def _feature_flags(stored: FeatureSpec) -> list[str]:
    rgb, flow = stored.rgb, stored.flow
    flags = f"--modalities {' '.join(stored.modalities)} --rgb.fps {rgb.fps:g} --rgb.short-side-px {rgb.short_side_px}"
    flags += "".join(f" --rgb.{name.replace('_', '-')} {count}" for name, count in rgb.frame_limits.items())
    if flow.pairs:
        flags += f" --flow.preset {flow.preset} --flow.downscale {flow.downscale} --flow.pairs {flow.pairs}"
    if stored.is_sparse:
        flags += f" --waveform.max-duration-s {stored.waveform.max_duration_s}"
        flags += f" --limits.max-duration-s {SPARSE_LIMITS.max_duration_s:g}"
        flags += f" --limits.max-decode-s {SPARSE_LIMITS.max_decode_s:g}"
    return flags.split()


def _download(by: PresetEncoder, stored: FeatureSpec) -> None:
    """Load an encoder, so that a missing package or connection shows before the clips are decoded."""
    logger.info(f"loading {by.encoder}, which is downloaded the first time")
    try:
        load_clip_encoder(by.encoder, stored, device="cpu", fps=FPS, options=by.options)
    except InputError as error:
        raise InputError(
            f"{error}; then repeat the command. `gblend compare small-cpu` needs no pre-trained encoder"
        ) from error
