"""Sorts runs by their datasets. Scores on different datasets do not compare methods, so each gets its own verdict."""

from collections.abc import Sequence

from gblend.runs.finished_runs import FinishedRun
from gblend.runs.identity.dataset_location import DatasetLocation, read_location
from gblend.runs.identity.run_files import ANNOTATIONS


def runs_by_dataset(runs: Sequence[FinishedRun], *, joins_same_clips: bool) -> dict[str, list[FinishedRun]]:
    """Return the runs of each dataset, by its first path. One that was moved or copied stays one dataset.

    With ``joins_same_clips``, so do datasets with the same clips, labels and splits, whose features are compared.
    """
    by_path: dict[str, list[FinishedRun]] = {}
    for run in runs:
        by_path.setdefault(run.config.get("data", ""), []).append(run)
    if len(by_path.keys() - {""}) < 2:  # A run without settings may belong to any dataset.
        return {max(by_path, default=""): list(runs)}
    locations = {run.directory: read_location(run.directory, run.config) for run in runs}

    def are_same(one: FinishedRun, other: FinishedRun) -> bool:
        if joins_same_clips and _share(one, other, ANNOTATIONS):
            return True
        has_same_contents = _agree(locations[one.directory], locations[other.directory])
        fingerprints = {run.config.get("data_fingerprint") for run in (one, other)} - {None, ""}
        return has_same_contents and len(fingerprints) < 2

    datasets: dict[str, list[FinishedRun]] = {}
    for path, own in by_path.items():
        same = (first for first, known in datasets.items() if any(are_same(a, b) for a in own for b in known))
        datasets.setdefault(next(same, path), []).extend(own)
    return datasets


def _share(one: FinishedRun, other: FinishedRun, key: str) -> bool:
    return bool(one.config.get(key)) and one.config[key] == other.config.get(key)


def _agree(one: DatasetLocation, other: DatasetLocation) -> bool:
    """Whether no modality is known to have other contents. A clean and a noisy copy have one fingerprint."""
    return all(other.checksums.get(name, checksum) == checksum for name, checksum in one.checksums.items())
