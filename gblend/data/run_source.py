"""Opens a dataset as a run sees it: with its annotations, its modalities, and the basis that its work began with."""

from dataclasses import dataclass, replace

from gblend.config import TrainConfig
from gblend.config.data_basis import DataBasis
from gblend.data.annotations import with_annotations
from gblend.data.clip_index import resolve_modalities
from gblend.data.clip_memory import ClipMemory
from gblend.data.shard_reader import ClipReader
from gblend.data.shared_loader import LoaderSettings
from gblend.schemas import DatasetInfo, FeatureSpec, ShardEntry
from gblend.schemas.features import STORED_MODALITIES, StoredModality
from gblend.storage.dataset_files import changed_dataset_error, read_dataset_info
from gblend.storage.rows_in_use import rows_in_use
from gblend.storage.shard_files import ShardFiles
from gblend.storage.tensor_specs import is_shortened, specs_of_all_rows, with_columns_in_use


@dataclass(frozen=True, kw_only=True, slots=True)
class RunSource:
    """An open dataset."""

    info: DatasetInfo
    basis: DataBasis
    reader: ClipReader
    memory: ClipMemory
    shards: tuple[ShardEntry, ...]
    """Those that ``dataset.json`` names, which may be more than former annotations need."""


def modalities_of(info: DatasetInfo, config: TrainConfig, basis: DataBasis | None) -> tuple[str, ...]:
    """Return the modalities of a run. Begun work keeps those that it began with, if its settings name none."""
    return resolve_modalities(info, config.modalities or (basis.modalities if basis else ()))


def open_source(
    data: str, config: TrainConfig, feeding: LoaderSettings | None = None, *, begun: DataBasis | None = None
) -> RunSource:
    """Open a dataset. It is an `InputError` if its shards are no longer those that the running job began with."""
    present = read_dataset_info(data)
    info = with_annotations(data, present, config.annotations_file or present.annotations)
    counts_removed = begun is not None and begun.counts_removed
    if counts_removed:
        info = replace(info, columns=info.columns | specs_of_all_rows(data, present))
    else:
        info = with_columns_in_use(data, info)
    # Former annotations have no counts.
    modalities = modalities_of(replace(info, present=present.present), config, begun)
    long = [name for name in modalities if name in info.columns and is_shortened(info.columns[name])]
    if begun is not None:
        columns = {
            name: replace(info.columns[name], averaged=name not in begun.sampled)
            for name in long
            if name in begun.modalities
        }
        features = begun.features if stores_alike(begun.features, info.features, modalities) else info.features
        info = replace(info, columns=info.columns | columns, features=features)
    files = ShardFiles.for_reading(data, info, modalities, None if feeding is None else feeding.cache)
    checksums = files.modality_checksums(info, modalities, rows_in_use(data, info))
    if begun is not None and any(begun.checksums.get(name, each) != each for name, each in checksums.items()):
        raise changed_dataset_error(data)
    return RunSource(
        info=info,
        basis=DataBasis(
            modalities=modalities,
            features=info.features,
            counts_removed=counts_removed,
            sampled=tuple(name for name in long if not info.columns[name].averaged),
            checksums=checksums,
        ),
        reader=ClipReader(files, info, modalities),
        memory=ClipMemory(files, info, None if feeding is None else feeding.memory_bytes),
        shards=present.shards,
    )


def stores_alike(former: FeatureSpec, present: FeatureSpec, modalities: tuple[str, ...]) -> bool:
    """Whether two versions of a dataset's features are the same to a run that reads these modalities."""
    read: list[StoredModality] = [name for name in STORED_MODALITIES if name in modalities]
    if former.format_version != present.format_version or not {*read} <= {*former.modalities} <= {*present.modalities}:
        return False
    # The frame rate also places the windows of audio.
    is_sampled_alike = not read or present.samples_like(former.describe_clips(), read)
    return is_sampled_alike and all(former.describe(name) == present.describe(name) for name in read)
