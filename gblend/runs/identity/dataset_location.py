"""Where the dataset of a run or a search is now, and whether a dataset at another path is the same one.

``config.json`` and ``search.json`` keep the path that the work began with, because checkpoints and the names of shared
runs have a hash of it. ``data.json`` beside them has the current path, a checksum of every modality that is read, and
what else the work knows of its clips.

``data_fingerprint`` alone would not do. It covers ids, labels and feature settings, which a clean and a noisy copy of
the same videos share. Work of earlier releases has no checksums: its former dataset provides them while it exists, and
after that the fingerprint decides.
"""

import logging
import posixpath
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any

from gblend.config.data_basis import DataBasis
from gblend.data.clip_index import resolve_modalities
from gblend.data.fingerprints import ClipsIdentity
from gblend.data.run_data import RunData
from gblend.data.run_dataset_info import RunDatasetInfo
from gblend.errors import InputError, StoreError
from gblend.schemas import DatasetInfo, FeatureSpec
from gblend.schemas.layout import DATASET_FILE
from gblend.schemas.run import CONFIG_FILE, DATA_FILE, INPUTS_FILE
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.documents import DAMAGED, read_object, write_json
from gblend.storage.files import exists
from gblend.storage.shard_files import ShardFiles

logger = logging.getLogger(__name__)

NEARBY_LEVELS = 4
"""A dataset that has moved with its run is looked for this many directories above the run."""


@dataclass(frozen=True, kw_only=True, slots=True)
class DatasetLocation:
    """Contents of ``data.json``."""

    path: str
    checksums: Mapping[str, str]
    """By modality (`gblend.storage.shard_files.ShardFiles.modality_checksums`); empty if they are unknown."""
    basis: DataBasis | None = None
    clips: ClipsIdentity | None = None
    """Releases up to 0.15.0 stored neither this nor the basis."""

    @classmethod
    def of(cls, path: str, loaded: RunData) -> "DatasetLocation":
        """Describe the clips that were loaded from a path."""
        return cls(path=path, checksums=loaded.checksums, basis=loaded.basis, clips=loaded.identity)


def read_location(directory: str, settings: Mapping[str, Any]) -> DatasetLocation:
    """Return where the dataset of a run or search with these stored settings was last."""
    path = f"{directory}/{DATA_FILE}"
    if not exists(path):  # Earlier versions kept a slash at the end of a URL.
        return DatasetLocation(path=str(settings.get("data", "")).rstrip("/"), checksums={})
    try:
        values = read_object(path)
        if "basis" in values:
            values |= {"basis": DataBasis.from_json(values["basis"]), "clips": ClipsIdentity(**values["clips"])}
        return DatasetLocation(**values)
    except (KeyError, TypeError):
        raise InputError(f"{path} is damaged: it must have the keys path and checksums; {DAMAGED}") from None


def write_location(directory: str, location: DatasetLocation) -> None:
    """Record where the dataset is. Clips that come from no dataset directory have no checksums, and no record."""
    values: dict[str, Any] = {"path": location.path, "checksums": location.checksums}
    if location.basis is not None and location.clips is not None:
        values |= {"basis": location.basis.to_json(), "clips": asdict(location.clips)}
    if location.checksums:
        write_json(f"{directory}/{DATA_FILE}", values)


def other_contents(before: DatasetLocation, now: DatasetLocation) -> list[str]:
    """Return the modalities in which the clips of some work differ, as far as its checksums tell."""
    of_clips = now.checksums if now.clips is None else now.clips.contents
    if before.clips is not None and now.clips is not None:
        return [name for name, checksum in of_clips.items() if before.clips.contents.get(name, checksum) != checksum]
    known = before.checksums
    return [
        name for name, of_all in now.checksums.items() if known.get(name, of_all) not in (of_all, of_clips.get(name))
    ]


def describe_other_dataset(
    directory: str, stored: Mapping[str, Any], now: DatasetLocation, *, fingerprint: str
) -> tuple[list[str], str]:
    """Return, in a list, why a dataset at another path differs from the stored work's dataset, and the end of a hint.

    The list is empty if the path or the contents are the same.
    """
    before = read_location(directory, stored)
    if before.path == now.path.rstrip("/"):
        return [], ""
    paths, hint = f"data: {before.path} there, {now.path} now", ", or name its own dataset with --data"
    if not fingerprint or stored.get("data_fingerprint") != fingerprint:
        return [paths], hint
    known = before.checksums or _checksums_at(before.path, list(now.checksums))
    others = other_contents(replace(before, checksums=known), now)
    return ([f"{paths}, with other contents of {' and '.join(others)}"], hint) if others else ([], "")


def find_dataset(run: str, settings: Mapping[str, Any]) -> str:
    """Return the dataset of a run: where it was, or where both have moved together. Otherwise raise `InputError`."""
    before = read_location(run, settings)
    if not before.path:
        raise InputError(f"{run} does not say which dataset it was trained on; name one with --data")
    if _is_dataset(before.path):
        return before.path
    nearby = [path for path in dict.fromkeys(_nearby(run, before.path)) if _is_dataset(path)]
    for path in nearby:
        if _has_contents(path, before):
            logger.info(f"the dataset of {run} has moved from {before.path} to {path}")
            return path
    example = f", such as --data {nearby[0]}" if nearby and not before.checksums else ""
    raise InputError(
        f"the dataset of {run} has moved or was deleted: it is no longer at {before.path}; name its new place with "
        f"--data{example}"
    )


def modalities_of_run(run: str, settings: Mapping[str, Any], info: DatasetInfo) -> tuple[str, ...]:
    """Return the modalities by which a finished run has chosen its clips. Its dataset may have got others since."""
    named = tuple(settings.get("modalities") or ())
    if not named:
        location = read_location(run, settings)
        named = location.basis.modalities if location.basis else tuple(location.checksums)
    return resolve_modalities(info, named)


def features_of_run(run: str) -> FeatureSpec:
    """Return the features of a run's dataset. Only a stopped run of an earlier release needs the dataset for that."""
    if exists(path := f"{run}/{INPUTS_FILE}"):
        return RunDatasetInfo.from_json(read_object(path), what=path).features
    settings = read_object(f"{run}/{CONFIG_FILE}")
    basis = read_location(run, settings).basis
    return read_dataset_info(find_dataset(run, settings)).features if basis is None else basis.features


def is_dataset_of(run: str, settings: Mapping[str, Any], data: str) -> bool:
    """Whether a path is where the dataset of a run is, or has moved to. A copy beside it may have other labels."""
    before = read_location(run, settings)
    return data == before.path or (_has_contents(data, before) and not _is_dataset(before.path))


def is_copy_of_dataset(run: str, settings: Mapping[str, Any], data: str) -> bool:
    """Whether a dataset is the dataset of a run, or has the same contents in the modalities that both have."""
    before, info = read_location(run, settings), read_dataset_info(data)
    if before.path == data.rstrip("/"):
        return True
    shared = tuple(name for name in before.checksums if name in info.stored_modalities)
    now = ShardFiles.by_checked_ranges(data).modality_checksums(info, shared)
    return bool(now) and now.items() <= before.checksums.items()


def _nearby(run: str, former: str) -> Iterator[str]:
    """Yield candidate paths of a moved dataset: the suffixes of its former path below the directories above a run.

    >>> list(_nearby("/laptop/run", "/cluster/data"))
    ['/laptop/data', '/laptop/cluster/data', '/data', '/cluster/data']
    """
    scheme, separator, above = run.rpartition("://")
    names = former.rpartition("://")[2].strip("/").split("/")[-NEARBY_LEVELS:]
    for _ in range(NEARBY_LEVELS):
        if posixpath.dirname(above) in (above, ""):
            return
        above = posixpath.dirname(above)
        for count in range(1, len(names) + 1):
            yield f"{scheme}{separator}{posixpath.join(above, *names[-count:])}"


def _is_dataset(path: str) -> bool:
    """Whether there is a finished dataset. After a move, the former store may be out of reach."""
    try:
        return exists(f"{path}/{DATASET_FILE}")
    except (StoreError, PermissionError):
        return False


def _has_contents(path: str, location: DatasetLocation) -> bool:
    return bool(location.checksums) and _checksums_at(path, list(location.checksums)) == location.checksums


def _checksums_at(path: str, modalities: Sequence[str]) -> dict[str, str]:
    """Return the checksums of some modalities; empty if there is no dataset that has them."""
    if not _is_dataset(path):
        return {}
    try:
        info = read_dataset_info(path)
        return ShardFiles.for_reading(path, info, modalities, None).modality_checksums(info, modalities)
    except InputError:
        return {}
