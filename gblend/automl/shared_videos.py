"""Files that have clips in several of the splits that the names of a user's tables give.

Training refuses a file that is in train and is held out. The model of `auto` also trains on val, if there is a test.
"""

from dataclasses import replace

import numpy as np
import pyarrow as pa

from gblend.errors import shorten
from gblend.pipelines.annotations.table_overlap import rows_to_leave_out
from gblend.pipelines.manifest import DrawnSplits
from gblend.schemas.tables import pc
from gblend.schemas.task import decode_tasks


def without_shared_videos(clips: pa.Table, earlier: pa.Table | None) -> pa.Table | None:
    """Leave clips out, with a warning, until every file has one split. None if too few would remain.

    Val and test go on sharing files if they do in the ``earlier`` manifest.
    """
    record = DrawnSplits.of(clips.schema)
    sides = _sides(clips)
    warnings = []
    has_shared = earlier is not None and _in_val_and_test(earlier, np.array(earlier["split"].to_pylist()))
    if has_shared and (files := _in_val_and_test(clips, sides)):
        sides = np.where(sides == "val", "test", sides)
        warnings.append(
            f"The model also trains on val, which shares files with test: {shorten(files)}. With a new --out, they "
            "count only as test."
        )
    is_left_out = rows_to_leave_out(clips["uri"], pa.array(sides))
    if is_left_out is None:
        return None
    if is_left_out.any():
        files = pc.unique(clips["uri"].filter(is_left_out)).to_pylist()
        splits = " and ".join(pc.unique(clips["split"].filter(is_left_out)).to_pylist())
        warnings.append(
            f"The tables {shorten(record.tables)} have clips of the same files: {shorten(files)}. So "
            f"{is_left_out.sum()} of the clips of {splits} are left out."
        )
    return replace(record, warnings=(*record.warnings, *warnings)).attach(clips.filter(~is_left_out))


def _sides(clips: pa.Table) -> np.ndarray:
    """Return the splits as the user gave them. A test clip without a label has no score, and so counts like val."""
    splits = np.array(clips["split"].to_pylist())
    tasks = decode_tasks(clips.schema.metadata, what="the manifest")
    has_label = np.any([clips[task.column].is_valid().to_numpy() for task in tasks], axis=0)
    is_train = np.isin(splits, ["train", *DrawnSplits.of(clips.schema).splits])
    return np.where(is_train, "train", np.where(has_label, splits, "val"))


def _in_val_and_test(clips: pa.Table, sides: np.ndarray) -> list[str]:
    val, test = ({*clips["uri"].filter(sides == name).to_pylist()} for name in ("val", "test"))
    return sorted(val & test)
