"""Which media files a run was trained on, so that a score on other files can name those that are not new."""

from collections import Counter
from collections.abc import Mapping, Sequence

from gblend.data.annotations import read_annotations, with_annotations
from gblend.data.split import open_split
from gblend.pipelines.shards.media_digests import is_replaced, of_samples, read_digests
from gblend.runs.dataset_location import find_dataset
from gblend.runs.finished_runs import read_run
from gblend.runs.run_files import ANNOTATIONS_FILE
from gblend.runs.trained_network import network_config
from gblend.schemas import DatasetInfo
from gblend.schemas.tables import LEDGER_PREFIX
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.documents import read_object
from gblend.storage.files import Store, exists

TRAINING_FILES = "training_files.json"
"""The result of `training_files` in the model of `auto`, which outlives its dataset."""


def training_files(run: str) -> dict[str, str]:
    """Return the digest of each file by its path below the root; empty if it is unknown.

    It is an `InputError` if the dataset is needed for that, and no longer has the annotations of the run.
    """
    if exists(f"{run}/{TRAINING_FILES}"):
        return read_object(f"{run}/{TRAINING_FILES}")
    finished = read_run(run)
    data = find_dataset(run, finished.config)
    info = read_dataset_info(data)
    if name := finished.config.get(ANNOTATIONS_FILE):
        info = with_annotations(data, info, name)
    return files_of_splits(data, info, network_config(finished.config).blend.refit_splits, fold=finished.result.fold)


def files_of_splits(data: str, info: DatasetInfo, refit_splits: Sequence[str], *, fold: str = "") -> dict[str, str]:
    """Return the same for the stored clips of train and of some other splits."""
    if not info.annotations:  # Release 0.1.0 kept neither these nor digests.
        return dict.fromkeys(open_split(data, info, "train", (), missing="keep", unlabelled="keep").stored.uris, "")
    clips, digests = read_annotations(data, info, fold), read_digests(Store(data))
    rows = zip(*(clips[name].to_pylist() for name in ("uri", "split", f"{LEDGER_PREFIX}status")), strict=True)
    return {
        uri: digests.get(uri, "") for uri, split, status in rows if status == "ok" and split in ("train", *refit_splits)
    }


def known_files(files: Mapping[str, str], trained_on: Mapping[str, str]) -> tuple[set[str], set[str]]:
    """Return the files with the contents of a training file, and those for which that cannot be decided.

    These have the path of a training file whose contents are unknown, or a digest that several training files share.
    A digest may cover only samples of a file, which are all equal in WAV files that are padded with silence.

    >>> known_files({"copy": "1", "other": "2", "old": "3"}, {"a": "1", "other": "4", "old": ""})
    ({'copy'}, {'old'})
    >>> known_files({"new.wav": "1"}, {"a.wav": "1", "b.wav": "1"})
    (set(), {'new.wav'})
    >>> known_files({"of an older dataset": "0" * 16}, {"a.wav": "0" * 16 + "+1f"})
    ({'of an older dataset'}, set())
    """
    digests = Counter(filter(None, trained_on.values()))
    by_samples = Counter(map(of_samples, digests.elements()))
    matches = {uri: by_samples[now] or digests[of_samples(now)] for uri, now in files.items()}
    same = {uri for uri, now in files.items() if matches[uri] == 1 or (now in digests and now != of_samples(now))}
    ambiguous = {uri for uri in files if matches[uri] > 1} - same
    named = (files.keys() & trained_on.keys()) - same
    return same, ambiguous | {
        uri for uri in named if not (files[uri] and trained_on[uri] and is_replaced(trained_on[uri], files[uri]))
    }
