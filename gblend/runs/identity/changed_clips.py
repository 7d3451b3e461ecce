"""Whether the clips of stored work have changed in what ``data_fingerprint`` lacks: names, files, spans and contents.

Since 0.16.0, ``data.json`` has a hash of each. For work of earlier releases, its table of annotations tells while the
dataset keeps it, and ``inputs.json`` of a finished run has the class names.
"""

import logging
from collections.abc import Mapping
from typing import Any

import numpy as np

from gblend.data.annotations import is_usable_table, with_annotations
from gblend.data.fingerprints import classes_fingerprint, sources_fingerprint
from gblend.runs.identity.dataset_location import DatasetLocation, other_contents, read_location
from gblend.schemas.layout import require_annotations_name
from gblend.schemas.run import INPUTS_FILE
from gblend.schemas.tables import pc
from gblend.schemas.task import decode_tasks, tasks_from_json
from gblend.storage.dataset_files import read_annotations_table, read_dataset_info
from gblend.storage.documents import read_object
from gblend.storage.files import exists
from gblend.storage.rows_in_use import rows_in_use
from gblend.storage.shard_files import ShardFiles

logger = logging.getLogger(__name__)


def describe_changed_clips(
    directory: str, stored: Mapping[str, Any], now: DatasetLocation, *, files: tuple[str, str]
) -> list[str]:
    """Describe how the clips of work with the same fingerprint have changed. Other contents alone are a warning.

    That is no error, because a dataset that was made again on another processor differs by rounding. ``files`` are the
    tables of annotations then and now.
    """
    if now.clips is None:
        return []
    before = read_location(directory, stored)
    others = _other_contents(before, now, former_file=files[0])
    if before.clips is None:
        classes, has_other_sources = _compare_former(directory, now.path, files)
    else:
        sources = before.clips.sources, now.clips.sources
        classes, has_other_sources = before.clips.classes, all(sources) and sources[0] != sources[1]
    changes = ["the class names of the dataset have changed"] if classes not in ("", now.clips.classes) else []
    # Videos that have moved to other paths give the same contents.
    if has_other_sources and (others or not before.checksums):
        changes.append("the files, starts or ends of the dataset's clips have changed")
    if others and not changes:
        logger.warning(
            f"warning: {directory} began with other contents of {' and '.join(others)} than {now.path} has now; if "
            "the media have changed, choose another --out"
        )
    return changes


def _other_contents(before: DatasetLocation, now: DatasetLocation, *, former_file: str) -> list[str]:
    """Return `other_contents`. Work of an earlier release has checksums of the shards that its annotations name."""
    others = other_contents(before, now)
    if not others or before.clips is not None or not former_file or not is_usable_table(now.path, former_file):
        return others
    former = with_annotations(now.path, read_dataset_info(now.path), former_file)
    files = ShardFiles.for_reading(now.path, former, others, None)
    checksums = files.modality_checksums(former, others, rows_in_use(now.path, former))
    return [name for name in others if checksums.get(name) != before.checksums[name]]


def _compare_former(directory: str, data: str, files: tuple[str, str]) -> tuple[str, bool]:
    """Return the hash of the class names of work of an earlier release, and whether its clips have other sources."""
    classes = ""
    if exists(path := f"{directory}/{INPUTS_FILE}"):
        classes = classes_fingerprint(tasks_from_json(read_object(path).get("tasks"), what=path))
    if not all(files) or files[0] == files[1] or not exists(f"{data}/{require_annotations_name(files[0])}"):
        return classes, False
    former, present = (read_annotations_table(data, file) for file in files)
    tasks = decode_tasks(former.schema.metadata, what=files[0])
    is_labelled = np.any([former[task.column].is_valid().to_numpy() for task in tasks], axis=0)
    is_stored = pc.equal(former["ledger.status"], "ok").to_numpy()
    is_kept = pc.is_in(former["clip_id"], value_set=present["clip_id"]).to_numpy()
    clip_ids = former["clip_id"].filter(is_labelled & is_stored & is_kept)
    return classes_fingerprint(tasks), sources_fingerprint(former, clip_ids) != sources_fingerprint(present, clip_ids)
