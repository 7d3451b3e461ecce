"""The dataset directory: names of its files, and the contents of ``done.json`` and ``dataset.json``.

``done.json`` is written last in a shard, and ``dataset.json`` last of all. Readers ignore a shard without the first and
refuse a directory without the second, so they never read unfinished data.
"""

import json
import re
from dataclasses import asdict, dataclass, field, fields
from typing import Any, get_origin

from gblend.errors import InputError
from gblend.schemas.features import (
    COMPACT_FORMAT,
    FORMAT_VERSION,
    PAIRS_FORMAT,
    READABLE_FORMATS,
    STORED_MODALITIES,
    FeatureSpec,
)
from gblend.schemas.tables import SPLITS
from gblend.schemas.task import Task, tasks_from_json
from gblend.schemas.tensor import TensorSpec

DATASET_FILE = "dataset.json"
LEDGER_FILE = "ledger.parquet"
ANNOTATIONS = "annotations-"
"""Start of the names of the tables in `gblend.schemas.tables`. A checksum follows."""
ANNOTATIONS_FORMAT = 4
"""First format of datasets with such a table."""
DONE_FILE = "done.json"
CLIPS_FILE = "clips.arrow"
SHARD_LEDGER_FILE = "ledger.arrow"


def feature_file(modality: str) -> str:
    """Return the file name of a modality in a shard. Custom modalities follow the same rule.

    >>> feature_file("rgb")
    'rgb.arrow'
    """
    return f"{modality}.arrow"


def feature_name(file: str) -> str:
    """Return the modality that has this `feature_file`."""
    return file.removesuffix(".arrow")


def shard_name(split: str, index: int) -> str:
    """Return the directory of a shard, relative to the dataset.

    >>> shard_name("train", 12)
    'train/00012'
    """
    return f"{split}/{index:05d}"


@dataclass(frozen=True, kw_only=True, slots=True)
class ShardDone:
    """Contents of ``done.json``: what a finished shard holds and how it was made."""

    clips: int
    """Number of stored clips."""
    failed: int
    """Manifest rows of this shard without a stored clip. The shard's ``ledger.arrow`` has the reasons."""
    manifest: str
    """SHA-256 of the shard's manifest rows and tasks."""
    present: dict[str, int]
    """Number of clips that have each modality."""
    sampling: dict[str, Any]
    """`FeatureSpec.describe_clips`: the settings that ``clips.arrow`` depends on."""
    fingerprints: dict[str, str]
    """`FeatureSpec.fingerprint` of each modality."""
    specs: dict[str, dict[str, Any]]
    """`FeatureSpec.describe` of each modality, to name the settings that differ if a fingerprint does."""
    checksums: dict[str, str]
    """SHA-256 of each file of the shard, by file name."""
    sizes: dict[str, int]
    """Size of each file in bytes, by file name. A resumed job compares sizes, because checksums need a full read."""
    limits: dict[str, Any]
    """Decoding limits that applied. They decide whether a failed clip is tried again."""
    versions: dict[str, str]
    """Versions of the libraries that affect the stored values."""

    def dumps(self) -> str:
        """Return the document as deterministic JSON."""
        # `asdict` would copy the statistics of embeddings number by number.
        return (
            json.dumps({item.name: getattr(self, item.name) for item in fields(self)}, sort_keys=True, indent=1) + "\n"
        )

    @classmethod
    def loads(cls, text: str) -> "ShardDone":
        """Read the result of `dumps`. Raise `InputError` if the text is anything else."""
        values = json.loads(text)
        kinds: dict[str, Any] = {item.name: get_origin(item.type) or item.type for item in fields(cls)}
        if (
            not isinstance(values, dict)
            or values.keys() != kinds.keys()
            or not all(isinstance(values[name], kind) for name, kind in kinds.items())
        ):
            raise InputError(f"not a {DONE_FILE} of this version")
        return cls(**values)


@dataclass(frozen=True, kw_only=True, slots=True)
class ShardEntry:
    """Entry of a finished shard in ``dataset.json``."""

    split: str
    """train, val or test. Corrected annotations may have moved clips to another split."""
    name: str
    """Directory of the shard, relative to the dataset."""
    clips: int
    """Number of rows, also those of removed clips (`gblend.storage.rows_in_use`)."""


@dataclass(frozen=True, kw_only=True, slots=True)
class DatasetInfo:
    """Contents of ``dataset.json``, which readers need before they open a shard."""

    tasks: tuple[Task, ...]
    """Label columns and their classes."""
    features: FeatureSpec
    """Modalities and how they were computed."""
    shards: tuple[ShardEntry, ...]
    """Every shard, in order."""
    counts: dict[str, dict[str, int]]
    """Clips ok, failed and skipped, by split."""
    present: dict[str, dict[str, int]]
    """Clips that have each modality, by split. A count that takes a lost file is left out."""
    versions: dict[str, str]
    """Versions of the libraries that decoded the clips; several if shards differ."""
    columns: dict[str, TensorSpec] = field(default_factory=dict)
    """Your own and embedded modalities."""
    columns_in_use: bool = False
    """Whether embeddings and features are described without removed clips. If not, readers compute that."""
    partial_columns: tuple[str, ...] = ()
    """Modalities that `gblend column` was extending when it was stopped. Running it again completes them."""
    annotations: str = ""
    """File with the labels, splits, groups and other columns of all clips. They win over ``clips.arrow``."""
    index: str = ""
    """SHA-256 of ``index.parquet`` (`gblend.schemas.indexes`); empty if the dataset has none."""
    drawn_splits: tuple[str, ...] = ()
    """Splits that gblend has drawn without being asked to, and that `gblend.auto` may therefore train on."""
    split_tables: tuple[str, ...] = ()
    """Your tables, if several give the splits."""
    split_warnings: tuple[str, ...] = ()
    """Warnings about the splits, which every score repeats."""
    wrong_color_clips: int | None = None
    """Clips that release 0.7.0 stored with wrong colors, and whose videos were missing for the repair. None without
    H.264, or if that release or an earlier one wrote this file (`gblend.storage.wrong_colors`)."""
    format_version: int = FORMAT_VERSION
    """Format of the directory. That of `features` says how media files were decoded."""

    def dumps(self) -> str:
        """Return the document as deterministic JSON."""
        values = {**asdict(self), "features": self.features.without_paths().to_json()}
        values["columns"] = {name: spec.to_json() for name, spec in self.columns.items()}
        of_splits = ("drawn_splits", "split_tables", "split_warnings")
        for name in ("columns", "columns_in_use", "partial_columns", "annotations", "index", *of_splits):
            if not values[name]:
                del values[name]
        if self.wrong_color_clips is None:
            del values["wrong_color_clips"]
        return json.dumps(values, sort_keys=True, indent=1) + "\n"

    @classmethod
    def loads(cls, text: str, *, what: str) -> "DatasetInfo":
        """Read the result of `dumps`. ``what`` names the file in errors."""
        try:
            values = json.loads(text)
        except ValueError as error:
            raise InputError(f"{what} is not JSON ({error}); rerun `gblend preprocess`") from None
        if not isinstance(values, dict):
            raise InputError(f"{what} must hold a JSON object; rerun `gblend preprocess`")
        readable = sorted((*READABLE_FORMATS, COMPACT_FORMAT, PAIRS_FORMAT))
        if values.get("format_version") not in readable:
            raise InputError(
                f"{what} has format_version {values.get('format_version')}, this version reads "
                f"{', '.join(map(str, readable))}; rerun `gblend preprocess`, or update gblend if the "
                "dataset is newer"
            )
        tasks = tasks_from_json(values.get("tasks"), what=what)
        try:
            return cls(
                tasks=tasks,
                features=FeatureSpec.from_json(values["features"]),
                shards=tuple(ShardEntry(**entry) for entry in values["shards"]),
                counts=values["counts"],
                present=values["present"],
                versions=values["versions"],
                columns={name: TensorSpec.from_json(spec) for name, spec in values.get("columns", {}).items()},
                columns_in_use=bool(values.get("columns_in_use")),
                partial_columns=tuple(values.get("partial_columns", ())),
                annotations=require_annotations_name(values.get("annotations", "")),
                index=str(values.get("index", "")),
                drawn_splits=tuple(values.get("drawn_splits", ())),
                split_tables=tuple(values.get("split_tables", ())),
                split_warnings=tuple(values.get("split_warnings", ())),
                wrong_color_clips=values.get("wrong_color_clips"),
                format_version=values["format_version"],
            )
        except KeyError as error:
            raise InputError(f"{what} lacks {error}; rerun `gblend preprocess`") from None
        except (TypeError, ValueError, AttributeError) as error:
            # A TypeError means that the keys of an entry are not the fields of its dataclass.
            raise InputError(f"{what} is not as this version writes it ({error}); rerun `gblend preprocess`") from None

    @property
    def modalities(self) -> tuple[str, ...]:
        """The modalities that models read by default, then custom ones in alphabetical order."""
        return (*self.features.network_modalities, *sorted(self.columns))

    @property
    def stored_modalities(self) -> tuple[str, ...]:
        """All stored modalities, also the waveform, in the same order."""
        return (*sorted(self.features.modalities, key=STORED_MODALITIES.index), *sorted(self.columns))

    def all_have(self, modality: str) -> bool:
        """Whether no clip lacks a modality, as far as the counts tell."""
        stored = {split: counts.get("ok", 0) for split, counts in self.counts.items()}
        return bool(stored) and all(
            self.present.get(split, {}).get(modality, 0) == clips for split, clips in stored.items()
        )

    def require_split(self, split: str) -> tuple[ShardEntry, ...]:
        """Return the shards that may have clips of a split. An empty split is an error."""
        if split not in self.splits:
            raise InputError(
                f"the dataset has no clip in split {split!r}; splits with clips: {', '.join(self.splits) or 'none'}"
            )
        return tuple(shard for shard in self.shards if shard.clips > 0 and (self.annotations or shard.split == split))

    @property
    def splits(self) -> tuple[str, ...]:
        """The splits that have clips."""
        if self.annotations:
            return tuple(split for split in SPLITS if self.counts.get(split, {}).get("ok"))
        return tuple(split for split in SPLITS if any(s.split == split and s.clips > 0 for s in self.shards))


def require_annotations_name(name: Any) -> str:
    """Return the name of the annotations in the dataset directory. It must not be that of a file outside."""
    if name and not re.fullmatch(rf"{ANNOTATIONS}[0-9a-f]+\.parquet", str(name)):
        raise InputError(f"annotations must name a file such as {ANNOTATIONS}0a1b.parquet, got {name!r}")
    return name
