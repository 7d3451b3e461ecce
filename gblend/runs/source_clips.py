"""Which clips of a run its source run (``init``) has trained on. Losses and scores on them are too good."""

from collections.abc import Callable, Iterator, Mapping
from hashlib import sha256
from typing import Any

from gblend.config import TrainConfig
from gblend.config.roles import Role, names_with
from gblend.config.settings import flatten_settings, with_defaults
from gblend.data.annotations import with_annotations
from gblend.data.run_data import RunData, load_run_data
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.errors import InputError
from gblend.pipelines.shards.media_digests import read_digests
from gblend.runs.dataset_location import find_dataset, read_location
from gblend.runs.finished_runs import read_run
from gblend.runs.trained_network import TrainedNetwork
from gblend.runs.training_files import files_of_splits, known_files, training_files
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.files import Store
from gblend.storage.shard_files import ShardFiles

HOLDOUT_SETTINGS = names_with(TrainConfig, Role.HOLDOUT)
"""Settings that decide the holdout set of a dataset."""

Count = Callable[[StoredClipDataset], int]


def is_dataset_of(run: str, settings: Mapping[str, Any], data: str) -> bool:
    """Return whether a run with these stored settings was trained on a dataset, perhaps at another path."""
    before, info = read_location(run, settings), read_dataset_info(data)
    if before.path == data.rstrip("/"):
        return True
    shared = tuple(name for name in before.checksums if name in info.stored_modalities)
    now = ShardFiles.by_checked_ranges(data).modality_checksums(info, shared)
    return bool(now) and now.items() <= before.checksums.items()


def leak_notes(source: TrainedNetwork, loaded: RunData, data: str) -> list[str]:
    """Return a sentence if the source has trained on clips that now measure O and G or a score."""
    run = f"The source run {source.directory}"
    try:
        count = _by_tensors(source, loaded, data) or _by_files(source, data)
    except (InputError, OSError):
        return [
            f"{run} may have trained on holdout, val or test clips; checking that needs its dataset, {source.data}."
        ]
    sets = {**({} if loaded.trains_on_heldout else {"holdout": loaded.heldout}), **loaded.splits}
    counts = {name: count(clips) for name, clips in sets.items() if isinstance(clips, StoredClipDataset)}
    leaks = {name: f"{known} of the {len(sets[name])} {name} clips" for name, known in counts.items() if known}
    effects = ["O and G are wrong"] * ("holdout" in leaks) + ["scores are too high"] * bool(leaks.keys() - {"holdout"})
    return [f"{run} has trained on {', '.join(leaks.values())}, so {' and '.join(effects)}."] if leaks else []


def _source_dataset(source: TrainedNetwork, data: str) -> str:
    """Return ``data`` if it is a copy of the source's dataset; otherwise empty, so that this is looked for."""
    return data if is_dataset_of(source.directory, read_run(source.directory).config, data) else ""


def _by_files(source: TrainedNetwork, data: str) -> Count:
    """Count clips by the contents of their media files, and by their paths where those are unknown."""
    if _source_dataset(source, data):
        info = read_dataset_info(data)
        info = with_annotations(data, info, source.annotations_file or info.annotations)
        trained_on = files_of_splits(data, info, source.config.blend.refit_splits, fold=source.result.fold)
    else:
        trained_on = training_files(source.directory)
    digests = read_digests(Store(data))
    unseen = set(() if source.config.blend.refit_splits else source.heldout_ids or ())

    def count(clips: StoredClipDataset) -> int:
        same, undecided = known_files({uri: digests.get(uri, "") for uri in clips.index.uris}, trained_on)
        known = same | (undecided & trained_on.keys())
        return sum(
            uri in known and clip not in unseen
            for clip, uri in zip(clips.index.clip_ids, clips.index.uris, strict=True)
        )

    return count


def _by_tensors(source: TrainedNetwork, loaded: RunData, data: str) -> Count | None:
    """Count clips by their values, if these come from no media files. Their ids may be mere row numbers."""
    if source.inputs.not_in_videos != source.inputs.modalities:
        return None
    shared = tuple(name for name in loaded.modalities if name in source.inputs.modalities)

    def digests(clips: Any) -> Iterator[bytes]:
        for number in range(len(clips)):
            if columns := clips.read(number, shared).columns:
                yield sha256(b"".join(columns[name].tobytes() for name in sorted(columns))).digest()

    stored = read_run(source.directory).config
    settings = flatten_settings(with_defaults(stored))
    names = (*HOLDOUT_SETTINGS, "annotations_file", "blend.train_on")
    config = TrainConfig(name="").with_settings({name: settings[name] for name in names})
    then = load_run_data(_source_dataset(source, data) or find_dataset(source.directory, stored), config)
    added = (clips for name, clips in then.splits.items() if name in source.config.blend.refit_splits)
    known = {digest for clips in (then.train, *added) for digest in digests(clips)}
    return lambda clips: sum(digest in known for digest in digests(clips))
