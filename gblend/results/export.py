"""A comparison as a flat table with a row for each method: ``to_pandas()`` and ``table.csv``."""

import csv
import io
import logging
import math
from collections.abc import Collection, Sequence

import pyarrow as pa

from gblend.data.choose_window import CENTRAL
from gblend.errors import InputError
from gblend.methods import method_of_row
from gblend.pipelines.annotations.csv_cells import format_csv, unescaped
from gblend.results.table import ComparisonTable, MethodRow
from gblend.results.views import ViewScores
from gblend.runs.finished_runs import FinishedRun, read_run
from gblend.runs.trained_network import ensemble_members, load_source
from gblend.scoring.head_metrics import METRICS
from gblend.storage.documents import read_optional
from gblend.storage.files import exists, read_bytes, write_bytes

logger = logging.getLogger(__name__)

CSV_FILE = "table.csv"

SPLITS = ("val", "test")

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

SCHEMA = pa.schema(
    {
        **FIRST_COLUMNS,
        **{f"{split}_{name}": pa.int64() for split in SPLITS for name in ("windows", "crops")},
        **{f"{split}_{name}": pa.float64() for name in ("central", *METRICS) for split in SPLITS},
    }
)

HEADERS = [[*columns, *last] for columns in (FIRST_COLUMNS, SCHEMA.names) for last in ((), ("data",))]
"""Every header that a release has written. A table of several datasets ends with ``data``."""


def flat_table(table: ComparisonTable, runs: Sequence[FinishedRun], views: Sequence[ViewScores] = ()) -> pa.Table:
    """Return the rows of a table about these runs. ``views`` have the central window beside scores of more windows."""
    first_runs = {run.result.method: run for run in reversed(runs)}
    rows = []
    for row in table.rows:
        values = _values(table, row) | {"parameters": count_parameters(first_runs[row.method])}
        for split in SPLITS:
            values |= _split_values(table, row, split, views)
        rows.append({name: None if isinstance(v, float) and math.isnan(v) else v for name, v in values.items()})
    return pa.Table.from_pylist(rows, schema=SCHEMA)


def _values(table: ComparisonTable, row: MethodRow) -> dict[str, object]:
    difference = table.shown_difference(row)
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
    }


def _split_values(table: ComparisonTable, row: MethodRow, split: str, views: Sequence[ViewScores]) -> dict[str, object]:
    score = row.scores(split).get(row.primary)
    if score is None:
        return {}
    metrics = {table.metric: score, **(row.others if split == table.split else row.val_others)}
    values: dict[str, object] = {split: score.mean, f"{split}_sd": score.sd}
    values |= {f"{split}_{name}": each.mean for name, each in metrics.items() if name in METRICS}
    if (windows := table.windows.get(split)) is None:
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
    """Whether gblend has written a file: it has one of the `HEADERS`, and only rows of the comparison's methods.

    These are ``methods``, and those of the JSON file that was written with it. So call this before that is replaced.
    """
    if not exists(path):
        return False
    try:
        header, *rows = csv.reader(io.StringIO(read_bytes(path).decode("utf-8-sig"), newline=""))
    except (ValueError, csv.Error):  # It is empty, or no text.
        return False
    if header not in HEADERS or any(len(row) != len(header) for row in rows):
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
