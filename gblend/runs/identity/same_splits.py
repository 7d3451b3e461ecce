"""Whether a dataset still gives a run the clips that it had. Only annotations count, and not where clips are stored.

A dataset keeps a run's table of annotations only for a while. After that, the hash in ``config.json`` tells.
"""

import pyarrow as pa

from gblend.data.annotations import DRAWN_FOLDS, former_annotations, read_annotations
from gblend.data.clip_index import read_index
from gblend.data.fingerprints import annotations_fingerprint
from gblend.errors import InputError
from gblend.runs.finished_runs import FinishedRun
from gblend.runs.identity.run_files import ANNOTATIONS, ANNOTATIONS_FILE
from gblend.schemas import SPLITS, DatasetInfo
from gblend.schemas.heads import tasks_by_key
from gblend.schemas.run import HOLDOUT_FILE
from gblend.schemas.tables import pc
from gblend.schemas.task import class_names
from gblend.storage.documents import read_json
from gblend.storage.files import exists


def heldout_ids(run: FinishedRun) -> list[str]:
    """Return the ids of a run's holdout set; none if its directory was copied without them."""
    path = f"{run.directory}/{HOLDOUT_FILE}"
    return read_json(path) if exists(path) else []


def require_same_draw(run: FinishedRun, data: str, info: DatasetInfo) -> None:
    """Raise `InputError` if a run's fold was drawn, and now has other clips."""
    fold, file = run.result.fold, run.config.get(ANNOTATIONS_FILE) or info.annotations
    if not DRAWN_FOLDS.fullmatch(fold.partition("=")[0]) or file == info.annotations:
        return
    now = splits_by_id(read_annotations(data, info, fold))
    if (former := former_annotations(data, info, file)) is not None:
        is_same = splits_by_id(read_annotations(data, former, fold)) == now
    else:  # The draw also depends on the order of the rows, which the hash leaves out.
        of_heldout = {now.get(clip) for clip in heldout_ids(run)}
        is_same = of_heldout in (set(), {"train"}, {"val"}) and _has_hash_of(run, data, info)
    if not is_same:
        raise InputError(
            f"the clips or labels of {data} have changed since the run's fold {fold} was drawn, so it would now have "
            "training clips; repeat `gblend compare --folds` with another --out, best with a column of folds"
        )


def has_training_clips_of(run: FinishedRun, data: str, info: DatasetInfo) -> bool:
    """Whether the split train has the clips, groups and labels that it had for a run without a fold."""
    file = run.config.get(ANNOTATIONS_FILE) or info.annotations
    if file == info.annotations:
        return True
    former = former_annotations(data, info, file)
    return (
        _has_hash_of(run, data, info) if former is None else _train_rows(data, former).equals(_train_rows(data, info))
    )


def splits_by_id(annotations: pa.Table) -> dict[str, str]:
    """Return the split of each clip that has one."""
    rows = zip(annotations["clip_id"].to_pylist(), annotations["split"].to_pylist(), strict=True)
    return {clip: split for clip, split in rows if split is not None}


def _has_hash_of(run: FinishedRun, data: str, info: DatasetInfo) -> bool:
    fold = run.result.fold
    indexes = {split: read_index(data, info, split, (), fold=fold) for split in (SPLITS if fold else info.splits)}
    now = annotations_fingerprint(indexes, tasks_by_key(info.tasks), splits="folds" if fold else "given")
    return now == run.config.get(ANNOTATIONS)


def _train_rows(data: str, info: DatasetInfo) -> pa.Table:
    table = read_annotations(data, info)
    is_used = pc.and_(pc.equal(table["split"], "train"), pc.equal(table["ledger.status"], "ok"))
    rows = table.filter(is_used).sort_by("clip_id")
    labels = {task.column: class_names(rows[task.column].combine_chunks(), task) for task in info.tasks}
    return pa.table({name: rows[name] for name in ("clip_id", "group", "uri", "start_s", "end_s")} | labels)
