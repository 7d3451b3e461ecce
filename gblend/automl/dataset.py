"""What `auto` stores of its source, and which parts of an existing dataset still hold."""

import logging
import os
from dataclasses import replace
from typing import Literal

import pyarrow as pa

from gblend.automl.settings import AutoSettings, read_settings
from gblend.data.annotations import drawn_splits
from gblend.embedding.clip_encoder import load_clip_encoder
from gblend.embedding.extractor import MOTION
from gblend.embedding.presets import FPS, PresetEncoder, stored_features
from gblend.errors import InputError
from gblend.networks.backbones.hub import cached_revision
from gblend.pipelines.annotations.media_extensions import AUDIO_EXTENSIONS, are_media
from gblend.pipelines.decoding.clip_types import SPARSE_LIMITS
from gblend.pipelines.media.names import IMAGE_EXTENSIONS
from gblend.pipelines.media.root import MediaRoot
from gblend.pipelines.shards.media_digests import read_digests
from gblend.schemas.embedding_source import EmbeddingSource
from gblend.schemas.features import FeatureSpec, FlowSpec
from gblend.schemas.run import AUTO_FILE
from gblend.storage.dataset_files import read_dataset_info, read_ledger
from gblend.storage.files import Store, exists
from gblend.storage.paths import absolute
from gblend.storage.patterns import is_pattern

logger = logging.getLogger(__name__)


def root_of_table(path: str) -> str:
    """Return the folder of a table, or for one in a directory of `auto`, the root of that directory's files."""
    folder = os.path.dirname(path.rstrip("/")) or "."
    if is_pattern(absolute(folder)):
        raise InputError(f"{path} has wildcards in its folder; name the root of the media files with --videos")
    settings = f"{absolute(folder)}/{AUTO_FILE}"
    if Store(settings).is_web or not exists(settings):
        return folder
    if not (videos := read_settings(absolute(folder)).videos):
        raise InputError(
            f"{folder} does not know the files of {path}; name their root with --videos, or for features from arrays, "
            "make the Dataset again with the corrected labels"
        )
    return videos


def require_same_collection(uris: list[str], media: MediaRoot, *, data: str) -> None:
    """Refuse to replace a dataset that has none of the files, by path or by contents. ``out`` is then a mistake."""
    ledger = read_ledger(absolute(data))
    if ledger is None or not {*uris}.isdisjoint(ledger["uri"].to_pylist()):
        return
    stored = {digest.of_samples() for digest in read_digests(Store(absolute(data))).values()}
    if stored.isdisjoint(media.digests(uris, only_samples=True).values()):
        raise InputError(f"{data} was made of other files, and has none of these; choose another --out")


def features_to_store(uris: pa.ChunkedArray, settings: AutoSettings) -> FeatureSpec:
    """Return what to decode for the encoders. Images have neither audio nor flow, and audio files no frames."""
    features = stored_features(settings.encoders) if settings.sparse else stored_features(settings.encoders).as_dense()
    if are_media(uris, IMAGE_EXTENSIONS).all():
        return replace(features.as_dense(), modalities=("rgb",), flow=FlowSpec())
    if are_media(uris, AUDIO_EXTENSIONS).all():
        return replace(features, modalities=("waveform",), rgb=features.as_dense().rgb, flow=FlowSpec())
    return features


def feature_flags(stored: FeatureSpec) -> list[str]:
    """Return the flags with which `preprocess` stores these features."""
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


def download_encoder(by: PresetEncoder, stored: FeatureSpec) -> None:
    """Load an encoder, so that a missing package or connection shows before the clips are decoded."""
    logger.info(f"loading {by.encoder}, which is downloaded the first time")
    try:
        load_clip_encoder(by.encoder, stored, device="cpu", fps=FPS, options=by.options)
    except InputError as error:
        raise InputError(
            f"{error}; then repeat the command. `gblend compare small-cpu` needs no pre-trained encoder"
        ) from error


def is_made_by(stored: EmbeddingSource, by: PresetEncoder) -> bool:
    """Tell that without loading the encoder. Weights in a folder and custom code may have changed."""
    is_fixed = by.encoder == MOTION or (bool(stored.revision) and stored.revision == cached_revision(by.encoder))
    return is_fixed and (stored.encoder, stored.options) == (by.encoder, by.options)


def given_split(data: str) -> Literal["", "val", "test"]:
    """Return the split of a dataset that the user has set aside for a score."""
    info = read_dataset_info(data)
    splits = set(info.splits) - set(drawn_splits(data, info))
    return "test" if "test" in splits else "val" if "val" in splits else ""
