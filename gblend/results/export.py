"""A comparison as a flat table with a row for each method: ``to_pandas()`` and ``table.csv``."""

import csv
import io
import logging
import math
from collections.abc import Collection, Iterable, Mapping, Sequence

import pyarrow as pa

from gblend.data.choose_window import CENTRAL
from gblend.errors import InputError
from gblend.methods import method_of_row
from gblend.pipelines.annotations.csv_cells import format_csv, unescaped
from gblend.results.selection import ViewScores
from gblend.results.table import ComparisonTable, MethodRow
from gblend.runs.finished_runs import FinishedRun, read_run
from gblend.runs.trained_network import ensemble_members, load_source
from gblend.schemas.heads import head_name, task_key_of
from gblend.storage.documents import read_optional
from gblend.storage.files import exists, read_bytes, write_bytes

logger = logging.getLogger(__name__)

CSV_FILE = "table.csv"

SPLITS = ("val", "test")

METRICS = ("accuracy", "top5", "balanced_accuracy", "f1", "mAP", "mAUC", "d_prime", "LRAP")
"""The metrics with columns of their own. One that is added later must come after `COLUMNS_BEFORE_DATA`."""

FIRST_COLUMNS = {
    "method": pa.string(),
    "metric": pa.string(),
    "runs": pa.int64(),
    "predictor": pa.string(),
    **dict.fromkeys(("val", "val_sd", "test", "test_sd", "val_fused", "test_fused"), pa.float64()),
    **dict.fromkeys(("branch_epochs", "seconds", "train", "cost"), pa.float64()),
    "parameters": pa.int64(),
    "baseline": pa.string(),
    **dict.fromkeys(("difference", "difference_95"), pa.float64()),
}
"""Those that 0.16.0 wrote."""

COLUMNS_BEFORE_DATA = {
    **FIRST_COLUMNS,
    **{f"{split}_{name}": pa.int64() for split in SPLITS for name in ("windows", "crops")},
    **{f"{split}_{name}": pa.float64() for name in ("central", *METRICS) for split in SPLITS},
}
"""Those that 0.17.0 wrote. They keep their positions, and so does ``data``, which several datasets add."""

CLIP_COLUMNS = {f"{split}_{name}": pa.int64() for split in SPLITS for name in ("clips", "trained_clips")}

COLUMNS_AFTER_DATA = {
    **CLIP_COLUMNS,
    "difference_clips": pa.int64(),
    "train_clips": pa.int64(),
    "train_metric": pa.string(),
}

TASK_COLUMNS = {
    "metric": pa.string(),
    **dict.fromkeys(("train", "val", "val_sd", "test", "test_sd"), pa.float64()),
    **CLIP_COLUMNS,
}
"""With several tasks, each has these at the end, as in ``verb/val``."""


def flat_table(
    tables: Sequence[ComparisonTable], runs: Sequence[FinishedRun], views: Sequence[ViewScores] = ()
) -> pa.Table:
    """Return a row for each method of these runs, given the main table and those of the tasks.

    ``views`` have the central window beside scores of more windows.
    """
    first_runs = {run.result.method: run for run in reversed(runs)}
    main, *by_task = tables
    rows = []
    for at, row in enumerate(main.rows):
        values = _values(main, row, views) | {"parameters": count_parameters(first_runs[row.method])}
        for table in by_task:
            of_task = _values(table, table.rows[at], views)
            values |= {head_name(table.task, name): of_task.get(name) for name in TASK_COLUMNS}
        rows.append({name: None if isinstance(v, float) and math.isnan(v) else v for name, v in values.items()})
    return pa.Table.from_pylist(rows, pa.schema(COLUMNS_BEFORE_DATA | COLUMNS_AFTER_DATA | _task_columns(main.tasks)))


def join_datasets(tables: Mapping[str, pa.Table]) -> pa.Table:
    """Join the `flat_table` of each dataset, given by its path. They may have different tasks."""
    at = len(COLUMNS_BEFORE_DATA)
    named = [rows.add_column(at, "data", pa.repeat(data, len(rows))) for data, rows in tables.items()]
    return pa.concat_tables(named, promote_options="default")


def _task_columns(tasks: Iterable[str]) -> dict[str, pa.DataType]:
    return {head_name(task, name): kind for task in tasks for name, kind in TASK_COLUMNS.items()}


def _is_header(names: list[str]) -> bool:
    """Whether some release has written this header."""
    tasks = [task for task in dict.fromkeys(map(task_key_of, names)) if task]
    today = [*COLUMNS_AFTER_DATA, *_task_columns(tasks)]
    forms = [(FIRST_COLUMNS, ()), (COLUMNS_BEFORE_DATA, ()), (COLUMNS_BEFORE_DATA, today)]
    return any(names == [*first, *data, *last] for first, last in forms for data in ((), ("data",)))


def _values(table: ComparisonTable, row: MethodRow, views: Sequence[ViewScores]) -> dict[str, object]:
    difference, train = table.shown_difference(row), table.train_label(row)
    return {
        "method": row.method,
        "metric": table.metric_label,
        "runs": len(row.seeds),
        "predictor": row.predictor,
        "val_fused": row.plain_val_score,
        "test_fused": row.plain_score if table.split == "test" else None,
        "branch_epochs": row.branch_epochs,
        "seconds": row.seconds,
        "train": row.training.score,
        "cost": row.training.cost,
        "baseline": difference and difference.against,
        "difference": difference and difference.mean,
        "difference_95": difference and difference.noise,
        "difference_clips": difference and difference.clips,
        "train_clips": train.clips or None,
        "train_metric": train.metric_text,
        **{name: value for split in SPLITS for name, value in _split_values(table, row, split, views).items()},
    }


def _split_values(table: ComparisonTable, row: MethodRow, split: str, views: Sequence[ViewScores]) -> dict[str, object]:
    score, label = row.scores(split).get(row.primary), table.label(row, split)
    values: dict[str, object] = {}
    if split in row.exposure:
        values |= {f"{split}_clips": label.clips, f"{split}_trained_clips": label.trained}
    if score is None:
        return values
    metrics = {table.metric: score, **(row.others if split == table.split else row.val_others)}
    values |= {split: score.mean, f"{split}_sd": score.sd}
    values |= {f"{split}_{name}": each.mean for name, each in metrics.items() if name in METRICS}
    if (windows := label.windows) is None:
        return values
    of_central = next((each.scores for each in views if (each.split, each.windows) == (split, CENTRAL)), {})
    central = score if windows == CENTRAL else of_central.get(table.task, {}).get(row.method, {}).get(table.metric)
    return values | {
        f"{split}_windows": windows.windows_in_time,
        f"{split}_crops": windows.count // windows.windows_in_time,
        f"{split}_central": central and central.mean,
    }


def count_parameters(run: FinishedRun) -> int | None:
    """Return `RunResult.parameters`. For a run of an earlier release, load its models to count them.

    None if a model cannot be loaded, as without its checkpoint or its custom code. Scores need neither.
    """
    if run.result.parameters is not None:
        return run.result.parameters
    try:
        is_ensemble = method_of_row(run.result.method).is_ensemble
        directories = ensemble_members(read_run(run.directory)).values() if is_ensemble else [run.directory]
        return sum(each.numel() for directory in directories for each in load_source(directory).model.parameters())
    except (Exception, SystemExit) as error:  # Custom code may raise anything.
        logger.info(f"the parameters of {run.result.method} are not counted: {type(error).__name__}: {error}")
        return None


def to_csv(table: pa.Table) -> bytes:
    """Return a table as CSV. Spreadsheets need a byte order mark to read other letters than ASCII."""
    text = format_csv([table.column_names, *zip(*(column.to_pylist() for column in table.columns), strict=True)])
    return text.encode("utf-8" if text.isascii() else "utf-8-sig")


def is_exported(path: str, methods: Collection[str] = ()) -> bool:
    """Whether gblend has written a file: it has the header of a release, and only rows of the comparison's methods.

    These are ``methods``, and those of the JSON file that was written with it. So call this before that is replaced.
    """
    if not exists(path):
        return False
    try:
        header, *rows = csv.reader(io.StringIO(read_bytes(path).decode("utf-8-sig"), newline=""))
    except (ValueError, csv.Error):  # It is empty, or no text.
        return False
    if not _is_header(unescaped(header)) or any(len(row) != len(header) for row in rows):
        return False
    others = {unescaped(row)[0] for row in rows} - {*methods}
    return not others or others <= _stored_methods(f"{path.removesuffix('.csv')}.json")


def _stored_methods(path: str) -> set[str]:
    try:
        stored = read_optional(path)
        return {row["method"] for table in stored.get("by_dataset", {"": stored}).values() for row in table["rows"]}
    except (InputError, KeyError, TypeError, AttributeError):  # It is damaged, or a file of the user.
        return set()


def write_csv(path: str, table: pa.Table) -> None:
    """Write a `flat_table`, unless a file of the user is in the way."""
    if exists(path) and not is_exported(path, table["method"].to_pylist()):
        logger.warning(f"warning: {path} is a file of yours, so the table is not written there; rename that file")
    else:
        write_bytes(path, to_csv(table))
