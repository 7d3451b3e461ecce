"""Settings and result of a preprocessing job, and the kinds of files that it reads besides media."""

from dataclasses import dataclass, field
from typing import Literal

from gblend.defaults import MAX_ERROR_RATE
from gblend.errors import InputError
from gblend.pipelines.decoding.clip_types import DecodeLimits
from gblend.pipelines.media.names import is_table
from gblend.pipelines.media.root import MediaRoot
from gblend.schemas.features import FeatureSpec
from gblend.storage.urls import check_url, hide_signature

TENSOR_EXTENSIONS = (".npz", ".npy")
"""Extensions of files with the features of a clip."""


def is_clip_table(path: str) -> bool:
    """Whether a file may list clips, by its name."""
    return is_table(path) or hide_signature(path).lower().endswith((".json", ".jsonl", ".ndjson"))


@dataclass(frozen=True, kw_only=True, slots=True)
class PreprocessConfig:
    """Settings of a preprocessing job."""

    manifest: str
    """Path or URL of the clip manifest (Parquet)."""
    videos: str
    """Root of the media files: local path or fsspec URL."""
    out: str
    """Dataset directory to write: local path or fsspec URL."""
    features: FeatureSpec = field(default_factory=FeatureSpec)
    """Modalities to compute, with their settings. There are none if the clips are tensors already."""
    max_error_rate: float = MAX_ERROR_RATE
    """The job stops with an error when more than this share of all clips has failed."""
    clips_per_shard: int | None = None
    """Maximum number of manifest rows per shard. A stopped job repeats the shards that it had not finished. None: the
    sizes follow from the manifest, so that all cores have work until the end (`gblend.pipelines.shards.plan`). Those
    of features follow from their size."""
    on_change: Literal["refuse", "redo"] = "refuse"
    """Whether to refuse or replace finished shards that were made from other rows or with other settings."""
    erase_removed: bool = False
    """Whether to erase all that the dataset holds of clips that the manifest no longer has."""
    limits: DecodeLimits = field(default_factory=DecodeLimits)
    """Limits on size, length, time and memory for each clip."""
    follow_links: bool = False
    """Whether links may lead out of the video root."""

    def __post_init__(self) -> None:
        for name in ("manifest", "videos", "out"):
            check_url(getattr(self, name))
            object.__setattr__(self, name, hide_signature(getattr(self, name)))
        if not 0 <= self.max_error_rate <= 1:
            raise InputError(f"max_error_rate must be in [0, 1], got {self.max_error_rate}")
        if self.clips_per_shard is not None and self.clips_per_shard < 1:
            raise InputError(f"clips_per_shard must be at least 1, got {self.clips_per_shard}")

    @property
    def media(self) -> MediaRoot:
        """The video root with its rules. Frame rates are in the manifest."""
        return MediaRoot(url=self.videos, follow_links=self.follow_links)


@dataclass(frozen=True, kw_only=True, slots=True)
class PreprocessSummary:
    """Result of a preprocessing job."""

    out: str
    """The dataset directory."""
    ok: int
    """Number of stored clips."""
    failed: int
    """Number of clips that could not be stored."""
    reasons: dict[str, int]
    """Number of failed clips by reason."""
    present: dict[str, int]
    """Number of clips that have each modality of the dataset."""
    lost_columns: tuple[str, ...]
    """Custom modalities to add again with `gblend column`, because clips lack them that this run has decoded."""
    shards: int
    """Number of shards in the dataset."""
    kept_shards: int
    """Number of these shards that an earlier run had finished."""
    wall_s: float
    """Duration of this run in seconds."""
    incomplete_columns: tuple[str, ...] = ()
    """Those of `lost_columns` that the other clips still have."""
