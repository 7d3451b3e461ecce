"""A comparison as a flat table with a row for each method: ``to_pandas()`` and ``table.csv``."""

import logging
import math
from collections.abc import Sequence

import pyarrow as pa

from gblend.errors import InputError
from gblend.methods import method_of_row
from gblend.pipelines.annotations.csv_cells import format_csv
from gblend.results.table import ComparisonTable, MethodRow
from gblend.runs.finished_runs import FinishedRun, read_run
from gblend.runs.trained_network import ensemble_members, load_source
from gblend.storage.files import exists, read_bytes, write_bytes

logger = logging.getLogger(__name__)

CSV_FILE = "table.csv"

SCHEMA = pa.schema(
    {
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
)

HEADER = b"method,metric,runs,"
"""Start of every such file, and of those that users exported before gblend wrote one."""


def flat_table(table: ComparisonTable, runs: Sequence[FinishedRun]) -> pa.Table:
    """Return the rows of a table about these runs. It loads one model of each method, to count its parameters."""
    first_runs = {run.result.method: run for run in reversed(runs)}
    rows = [_values(table, row) | {"parameters": count_parameters(first_runs[row.method])} for row in table.rows]
    return pa.Table.from_pylist(rows, schema=SCHEMA)


def _values(table: ComparisonTable, row: MethodRow) -> dict[str, object]:
    difference = table.shown_difference(row)
    values: dict[str, object] = {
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
    for split in ("val", "test"):
        score = row.scores(split).get(row.primary)
        values |= {split: score and score.mean, f"{split}_sd": score and score.sd}
    return {name: None if isinstance(value, float) and math.isnan(value) else value for name, value in values.items()}


def count_parameters(run: FinishedRun) -> int | None:
    """Count the parameters of a run's model, also frozen ones, or of all models of an ensemble.

    None if a model cannot be loaded, as without its checkpoint or its custom code. Scores need neither.
    """
    try:
        is_ensemble = method_of_row(run.result.method).is_ensemble
        directories = ensemble_members(read_run(run.directory)).values() if is_ensemble else [run.directory]
        return sum(each.numel() for directory in directories for each in load_source(directory).model.parameters())
    except (InputError, ImportError, OSError) as error:
        logger.info(f"the parameters of {run.result.method} are not counted: {error}")
        return None


def to_csv(table: pa.Table) -> bytes:
    """Return a table as CSV. Spreadsheets need a byte order mark to read other letters than ASCII."""
    text = format_csv([table.column_names, *zip(*(column.to_pylist() for column in table.columns), strict=True)])
    return text.encode("utf-8" if text.isascii() else "utf-8-sig")


def is_exported(path: str) -> bool:
    """Whether a file has such a table. A user's table of clips may have the same name."""
    return exists(path) and read_bytes(path).removeprefix("\ufeff".encode()).startswith(HEADER)


def write_csv(path: str, table: pa.Table) -> None:
    """Write a `flat_table`, unless a file of the user is in the way."""
    if exists(path) and not is_exported(path):
        logger.warning(f"warning: {path} is a file of yours, so the table is not written there; rename that file")
    else:
        write_bytes(path, to_csv(table))
