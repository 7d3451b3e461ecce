"""Adds the embedding of every clip by a pre-trained encoder, as one more modality of a dataset.

A clip gets a sequence of feature vectors at equal distances in time, or one vector of its text.
"""

import logging
from collections.abc import Collection, Iterable, Sequence
from dataclasses import asdict, dataclass, replace
from functools import cached_property
from typing import Any, Literal

import numpy as np

from gblend.config.code_checksum import warn_of_unseen_changes
from gblend.data.clip_texts import ClipTexts, describe_texts, is_made_of_texts
from gblend.data.shard_reader import ClipReader
from gblend.data.stored_clip import StoredClip
from gblend.defaults import EMBEDDING_BATCH_SIZE, EMBEDDING_FPS
from gblend.embedding.clip_encoder import load_clip_encoder, load_clip_text_encoder
from gblend.embedding.dense_frames import DenseShards, lacks_frames, videos_of_auto
from gblend.embedding.finished_dataset import EmbedShards, FinishedDataset, ShardColumn, embed_here, is_done
from gblend.embedding.upgrades import may_hide_an_edit
from gblend.errors import InputError
from gblend.pipelines.shards.tensors import tensor_table
from gblend.pipelines.tensor_files import TensorColumn
from gblend.process.durations import Step
from gblend.process.system import expect_large_tensors
from gblend.schemas.bursts import FRAME_INTERVAL_S
from gblend.schemas.checks import require
from gblend.schemas.embedding_options import DEFAULT_OPTIONS, EmbeddingOptions
from gblend.schemas.embedding_source import EmbeddingSource
from gblend.schemas.features import StoredModality
from gblend.schemas.layout import ShardDone, feature_file
from gblend.schemas.shard_specs import modality_read_by, skipped_rows
from gblend.schemas.tensor import TensorForm, require_custom_name, tensor_schema
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.rows_in_use import count_used, rows_in_use, used_rows
from gblend.storage.shard_files import ShardFiles
from gblend.storage.tensor_specs import no_tensors, specs_of, summarize_used
from gblend.storage.urls import check_url
from gblend.storage.wrong_colors import OF_WRONG_COLORS_KEY

logger = logging.getLogger(__name__)


@dataclass(frozen=True, kw_only=True, slots=True)
class EmbedConfig:
    """Settings for `embed_dataset`."""

    data: str
    """Dataset directory: local path or fsspec URL."""
    encoder: str
    """Name of the encoder (`gblend.embedding.clip_encoder`)."""
    name: str
    """Name of the new modality."""
    text: str = ""
    """Column of text to encode, instead of video or audio."""
    fps: float = EMBEDDING_FPS
    """Feature vectors per second. Text has one vector."""
    options: EmbeddingOptions = DEFAULT_OPTIONS
    """Layers, pooling and what else changes the features."""
    batch_size: int = EMBEDDING_BATCH_SIZE
    """Frames or texts per batch."""
    device: str = "cpu"
    """Device of the encoder."""
    threads: int = 1
    """Threads that decode and scale frames while the encoder works."""
    on_change: Literal["refuse", "redo"] = "refuse"
    """Whether to refuse or replace a modality of this name that another encoder made."""
    videos: str = ""
    """Root of the videos, if frames are decoded from them (`gblend.embedding.dense_frames`)."""

    def __post_init__(self) -> None:
        check_url(self.data)
        require_custom_name(self.name, what="name")
        require(self.fps > 0, "fps", "positive", self.fps)
        require(self.batch_size >= 1, "batch_size", "at least 1", self.batch_size)
        require(self.threads >= 1, "threads", "at least 1", self.threads)
        if self.text:
            self.options.require_only((), encoder="an encoder of text")


class ShardEmbedder:
    """A loaded encoder that makes the features of shards."""

    def __init__(self, config: EmbedConfig) -> None:
        """Load the encoder. It is an `InputError` if the dataset lacks what it reads."""
        expect_large_tensors()
        self.config = config
        self.info = read_dataset_info(config.data)
        self._texts = ClipTexts(config.data, self.info, config.text) if config.text else None
        self.dense = DenseShards(config.data, config.videos) if config.videos else None
        if config.text:
            self._encoder = load_clip_text_encoder(config.encoder, device=config.device, batch_size=config.batch_size)
            return
        self._encoder = load_clip_encoder(
            config.encoder,
            self.info.features.as_dense() if config.videos else self.info.features,
            device=config.device,
            fps=config.fps,
            options=config.options,
            batch_size=config.batch_size,
            threads=config.threads,
        )
        defaults = EmbedConfig(data=config.data, encoder=config.encoder, name=config.name)
        if self._encoder.extract is not None and (config.fps, config.batch_size) != (defaults.fps, defaults.batch_size):
            raise InputError(
                f"{config.encoder} is an extractor, which gets whole clips; leave --fps and --batch-size out"
            )
        if self._encoder.frames and config.fps != defaults.fps:
            raise InputError(f"{config.encoder} encodes videos, and has one vector for a clip; leave --fps out")

    @cached_property
    def source(self) -> EmbeddingSource:
        """How the features are made."""
        config = self.config
        identity = self._encoder.identity
        reads = self._encoder.reads
        source = EmbeddingSource(
            encoder=config.encoder,
            weights_sha256=identity.sha256,
            former_sha256=identity.former(),
            code_sha256=identity.code_sha256,
            fps=0.0,
            dense_frames=bool(config.videos),
        )
        if self._encoder.extract is not None and reads != "text":
            return replace(source, extracts_from=reads, timed_by=self.timed_by)
        speech = {} if self._texts is None or self._texts.speech is None else asdict(self._texts.speech)
        return replace(
            source,
            revision=identity.revision,
            fps=0.0 if config.text else config.fps,
            column=config.text,
            modality=None if reads == "text" or reads == modality_read_by(config.encoder) else reads,
            options=replace(config.options, frames=self._encoder.frames or config.options.frames),
            **speech,
        )

    def has_column(self, shard: str, done: ShardDone) -> bool:
        """Whether a shard has these features, of the text that its clips have today."""
        name = self.config.name
        source = _source(done, name)
        if source is None or not (_is_same(source, self.source) and source.hears_same(self.source)):
            return False
        checksums = source.weights_sha256, source.code_sha256
        if self.config.on_change == "redo" and may_hide_an_edit(*checksums, now=self._encoder.identity):
            return False
        if self.reads == "rgb" and OF_WRONG_COLORS_KEY in done.specs[name]:
            return False
        if self._texts is None:
            return True
        rows = set(used_rows(self.config.data, self.info, shard)) - set(skipped_rows(done, name))
        return is_made_of_texts(done.specs[name], self._texts.of(shard), rows)

    @property
    def reads(self) -> str:
        """The stored modality that the encoder reads."""
        return self._encoder.reads

    @property
    def timed_by(self) -> StoredModality | None:
        """Another modality that the encoder needs the length of."""
        return self._encoder.timed_by

    @property
    def crops_frames(self) -> bool:
        """Whether the encoder reads only a part of a wide or tall frame."""
        return self._encoder.at_crop is not None

    def make(self, shard: str, rows: Sequence[int], clips: Iterable[StoredClip], clip_ids: Any) -> ShardColumn:
        """Return the features of some rows of a shard."""
        texts = None if self._texts is None else self._texts.of(shard)
        if self.dense is not None:  # Reading the stored clips lets the caller stop between two.
            clips = (dense for _, dense in zip(clips, self.dense.clips(shard, rows), strict=True))
        tensors: list[np.ndarray | None] = []
        try:
            tensors.extend(self._encoder.encode(clips if texts is None else [texts[row] for row in rows]))
        except InputError as error:
            if self._encoder.extract is None:
                raise
            raise InputError(f"clip {clip_ids[len(tensors)]}: {error}") from error
        forms = {TensorForm.of(tensor.shape): tensor.shape for tensor in tensors if tensor is not None}
        if len(forms) > 1:
            shapes = " and ".join(map(str, list(forms.values())[:2]))
            raise InputError(
                f"{self.config.encoder} returns the shapes {shapes}; only time, the first axis, may differ"
            )
        form = next(iter(forms), None) or self._form
        column = TensorColumn.of(tensors)
        spec = {**no_tensors(form).add(column.values, column.sizes).describe(), "source": self.source.to_json()}
        if texts is not None:
            spec |= describe_texts(texts)
        table = tensor_table(clip_ids, column, tensor_schema(self.config.name, form))
        return ShardColumn(table=table, fingerprint=form.fingerprint(), spec=spec)

    @cached_property
    def _form(self) -> TensorForm:
        """The form of the tensors, for a shard in which no clip has one."""
        if self._encoder.channels is not None:
            return TensorForm(time="any" if self._texts is None else "none", shape=(self._encoder.channels(),))
        reader = ClipReader(ShardFiles.by_checked_ranges(self.config.data), self.info, (self.reads,))
        used = rows_in_use(self.config.data, self.info)
        clips = (reader.read(shard, row) for shard in used for row in used[shard].rows.tolist())
        tensor = next((tensor for tensor in self._encoder.encode(clips) if tensor is not None), None)
        if tensor is None:
            raise InputError(f"{self.config.encoder} returns None for every clip of {self.config.data}")
        return TensorForm.of(tensor.shape)


@dataclass(frozen=True, kw_only=True, slots=True)
class EmbedSummary:
    """Result of `embed_dataset`: the length of a feature vector, and numbers of clips and shards."""

    channels: int
    clips: int
    present: int
    """Clips that have features."""
    shards: int
    kept_shards: int
    """Shards that had the features already."""


def embed_dataset(config: EmbedConfig, *, step: Step, embed_shards: EmbedShards = embed_here) -> EmbedSummary:
    """Write ``<name>.arrow`` into every shard, in this process or by ``embed_shards``, then update ``dataset.json``."""
    dataset = FinishedDataset(config.data)
    name = config.name
    dataset.require_no_text(name)
    config = _with_videos(config, dataset)
    embedder = ShardEmbedder(config)
    done = dataset.done
    counts = [of_split.get(embedder.reads) for of_split in dataset.info.present.values()]
    if not config.text and counts and not any(count is None or count for count in counts):
        raise InputError(f"no clip of {config.data} has {embedder.reads}, which {config.encoder} reads")
    if embedder.crops_frames:
        logger.info(f"{config.encoder} reads the centre of each frame; --no-crop reads whole frames")
    kept = {shard for shard, document in done.items() if is_done(embedder, shard, document)}
    if embedder.dense is not None:
        embedder.dense.require_videos(done.keys() - kept)
    valid = {shard for shard, document in done.items() if shard in kept or embedder.has_column(shard, document)}
    _remove_other(dataset, embedder.source, config, kept=valid)
    if kept and embedder.source.code_sha256:
        warn_of_unseen_changes(config.encoder)
    dataset.complete(embedder, embed_shards, kept=kept, step=step)
    spec = specs_of(summarize_used(config.data, done, dataset.used, [name]), dataset.info.columns).get(name)
    if spec is None:
        raise InputError(f"{config.encoder} returns no features for any clip of {config.data}")
    # Another embedding with a damaged file may still count removed clips.
    has_others = any(other != name and not each.sha256 for other, each in dataset.info.columns.items())
    present = dataset.publish(name, spec, columns_in_use=dataset.info.columns_in_use or not has_others)
    return EmbedSummary(
        channels=spec.channels,
        clips=count_used(dataset.info),
        present=present,
        shards=len(done),
        kept_shards=len(kept),
    )


def _with_videos(config: EmbedConfig, dataset: FinishedDataset) -> EmbedConfig:
    """Name the videos if the encoder needs them. A modality that has begun keeps its frames, unless it is redone."""
    begun = next(filter(None, (_source(done, config.name) for done in dataset.done.values())), None)
    kept = begun if config.on_change == "refuse" else None
    is_dense = kept is not None and kept.dense_frames
    if config.text or not (is_dense or lacks_frames(dataset, config.encoder, fps=config.fps, options=config.options)):
        return config
    videos, rgb = config.videos or videos_of_auto(config.data), dataset.info.features.rgb
    if videos and (kept is None or is_dense):
        logger.info(f"the dataset stores fewer frames than {config.encoder} reads, so they are decoded from {videos}")
        return replace(config, videos=videos)
    if is_dense:
        raise InputError(
            f"{config.name!r} was made from videos that only the directory of `gblend auto` knows; move {config.data} "
            "back into it, or choose another --name"
        )
    remedy = "add --on-change redo" if videos else "preprocess the videos without --rgb.max-frames"
    logger.warning(
        f"{config.name!r} is made of the stored frames, one for every {FRAME_INTERVAL_S:g} s and at most "
        f"{rgb.max_frames}, which are fewer than {config.encoder} asks for; to get all, {remedy}"
    )
    return config


def _source(done: ShardDone, name: str) -> EmbeddingSource | None:
    """Return how the features of a shard were made; None if it has none."""
    source = done.specs.get(name, {}).get("source") if feature_file(name) in done.sizes else None
    return None if source is None else EmbeddingSource.from_json(source)


def _is_same(source: EmbeddingSource, other: EmbeddingSource) -> bool:
    """Whether both make the same modality. Another column of text makes another one."""
    return source.is_same(other) and (source.column, source.dense_frames) == (other.column, other.dense_frames)


def _remove_other(
    dataset: FinishedDataset, source: EmbeddingSource, config: EmbedConfig, *, kept: Collection[str]
) -> None:
    """Remove a modality of this name that was made in another way from ``dataset.json``, or refuse to.

    One of texts that were corrected since is removed, too. ``kept`` has the shards whose values stay.
    """
    if config.name not in dataset.info.columns:
        return
    sources = {shard: stored for shard, done in dataset.done.items() if (stored := _source(done, config.name))}
    others = [stored for stored in sources.values() if not _is_same(stored, source)]
    if sources and not others and sources.keys() <= set(kept):
        return
    if config.on_change == "refuse" and (others or not sources):
        made = f"by {others[0].text}" if others else "with `gblend column`"
        if others and others[0].code_sha256 not in ("", source.code_sha256) and others[0].encoder == source.encoder:
            made += ", before its code was edited"
        elif others and source.column and replace(others[0], weights_sha256=source.weights_sha256).text == source.text:
            made += ", with other weights or code, or by an earlier version of gblend that computed other vectors"
        raise InputError(
            f"{config.data} has a modality {config.name!r} that was made {made}; choose another --name, or replace it "
            "with --on-change redo"
        )
    dataset.hide(config.name)
