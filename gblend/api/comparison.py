"""`Comparison`: finished runs side by side."""

import html
import math
import os
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Literal

import pyarrow as pa

from gblend.api.evaluation import evaluate_runs
from gblend.api.run import Run
from gblend.api.tabular import Tabular
from gblend.config import ComputeConfig
from gblend.data.choose_window import Crops, Views
from gblend.errors import InputError
from gblend.report.defaults import CLIPS_PER_SPLIT, TITLE
from gblend.report.freshness import update_report
from gblend.report.next_comparison import with_next_comparison
from gblend.results.comparison import ComparisonResult, compare_runs
from gblend.results.run_notes import name_by_settings
from gblend.results.table_columns import table_cells
from gblend.runs.finished_runs import FinishedRun, begun_runs, read_run, read_runs, unfinished_runs
from gblend.schemas.checks import require_one_of
from gblend.schemas.heads import FUSED
from gblend.schemas.run import BEST_HEAD, FIGURE_FILE, MEAN, REPORT_FILE, STACK, TABLE_FILE
from gblend.storage.documents import write_json, write_text
from gblend.storage.outputs import require_writable_file
from gblend.storage.paths import PathLike, absolute, require_suffix
from gblend.training.mixed_precision import Precision, require_precision


class Comparison(Tabular):
    """Finished runs with their scores and a recommendation, from `compare` or `load_comparison`.

    ``print`` shows the verdict, the table and the reasons. In a notebook, it shows its figure and table.
    """

    def __init__(
        self,
        result: ComparisonResult,
        *,
        path: str,
        data: str = "",
        commands: Callable[[FinishedRun], list[str]] | None = None,
        advise: Callable[..., ComparisonResult] = lambda result, **_: result,
        unfinished: Sequence[str] = (),
    ) -> None:
        self.path = path
        """The comparison directory; of several, the first."""
        self.unfinished = tuple(unfinished)
        """Names of the runs in it that have not finished, and are left out."""
        self._result = advise(result)
        self._data = data
        self._commands = commands
        self._advise = advise
        self._best = result.run_of(result.advice.method)
        self._next_steps = None if commands is None else [] if self._best is None else commands(self._best)

    @property
    def runs(self) -> list[Run]:
        """All runs."""
        return [Run(run) for run in self._result.runs]

    @property
    def recommended(self) -> Run | None:
        """The first run of the method that is recommended, by the scores on val. None if no model has learned."""
        return None if self._best is None else Run(self._best)

    @property
    def advice(self) -> list[str]:
        """The verdict (whether joint training hurts, what a remedy gains, what to use), and then its details."""
        return self._result.advice.sentences

    @property
    def table(self) -> pa.Table:
        """A row per method: mean and standard deviation of its score on val and test, training score, cost."""
        table = self._result.table
        rows: list[dict[str, Any]] = []
        for row in table.rows:
            values = {"method": row.method, "metric": table.metric_label, "runs": len(row.seeds)}
            for split in ("val", "test"):
                score = row.scores(split).get(row.primary)
                values |= {split: score and score.mean, f"{split}_sd": score and score.sd}
            training = {
                "train": row.training.score if math.isfinite(row.training.score) else None,
                "cost": row.training.cost,
            }
            rows.append({**values, "branch_epochs": row.branch_epochs, "seconds": row.seconds} | training)
        return pa.Table.from_pylist(rows)

    def to_arrow(self) -> pa.Table:
        """Return `table`."""
        return self.table

    def to_json(self) -> dict[str, Any]:
        """Return the contents of ``table.json``, with the scores of every head, seed and task."""
        return self._result.to_json()

    def to_text(self, *, columns: int | None = None, program: str = "gblend", brief: bool = False) -> str:
        """Return the verdict, the table and the reasons, wrapped at a width. Commands start with ``program``.

        ``brief`` leaves the detailed table and the reasons out, as `gblend compare` does.
        """
        return self._result.to_text(columns=columns, next_steps=self._next_steps or (), program=program, brief=brief)

    def evaluate(
        self,
        data: PathLike | None = None,
        *,
        split: Literal["val", "test"] = "test",
        views: int = 10,
        crops: Crops = "centre",
        compute: ComputeConfig | None = None,
        precision: Precision = "fp32",
    ) -> "Comparison":
        """Evaluate every run as `Run.evaluate` does, and return the comparison by these scores.

        Later reports use them, too. `save` writes the table and the report again.

        Args:
            data: Where the dataset of the runs is, if it has moved.
            split: The split to score.
            views: Windows per clip, spread evenly in time.
            crops: Crops per window: ``centre``, or ``three`` along the longer side of the frame.
            compute: Workers and their resources.
            precision: Precision of the models.
        """
        require_precision(precision)
        require_one_of("split", split, ("val", "test"))
        windows = Views(windows_in_time=views, crops=crops)
        runs = [read_run(run.directory) for run in self._result.runs]  # With the names and predictors of their own.
        evaluate_runs(
            runs, data=absolute(data) if data else "", split=split, views=windows, precision=precision, compute=compute
        )
        result = compare_runs(self._result.runs, data=absolute(data) if data else "")
        advise = partial(self._advise, data=absolute(data)) if data else self._advise
        return Comparison(
            result,
            path=self.path,
            data=self._data,
            commands=self._commands,
            advise=advise,
            unfinished=self.unfinished,
        )

    def save(self, out: PathLike) -> None:
        """Write ``table.json``, ``comparison.svg`` and ``report.html`` into a directory. `compare` has done that."""
        out = absolute(out)
        self.save_table(out)
        if self._data:
            update_report(self._result, out=f"{out}/{REPORT_FILE}", data=self._data, next_steps=self._next_steps)
        else:
            self.write_report(f"{out}/{REPORT_FILE}")

    def save_table(self, out: str) -> None:
        """Write only ``table.json`` and ``comparison.svg``."""
        require_writable_file(f"{out}/{TABLE_FILE}")
        write_json(f"{out}/{TABLE_FILE}", self.to_json())
        if figure := self._figure():
            write_text(f"{out}/{FIGURE_FILE}", figure)

    def write_report(
        self, out: PathLike, *, title: str = TITLE, data: PathLike = "", clips_per_split: int = CLIPS_PER_SPLIT
    ) -> str:
        """Write one self-contained HTML page, and return its path.

        Args:
            out: The file.
            title: Title of the page.
            data: Dataset for the sample clips and the data section. Default: that of the runs.
            clips_per_split: Number of sample clips per split.
        """
        from gblend.report.comparison_report import report_on

        require_suffix(os.fspath(out), ".html", ".htm", holds="an HTML page")
        require_writable_file(absolute(out))
        result = self._result
        if data and result.lacks_groups:
            result = self._advise(compare_runs(result.runs, data=absolute(data)), data=absolute(data))
        return report_on(
            result,
            out=absolute(out),
            title=title,
            data=absolute(data) if data else self._data,
            clips_per_split=clips_per_split,
            notes=[f"Not finished, so without scores: {', '.join(self.unfinished)}."] if self.unfinished else [],
            next_steps=self._next_steps,
            unfinished=begun_runs(self.path) if self.unfinished else (),
        )

    def _figure(self) -> str:
        from gblend.report.page import standalone
        from gblend.report.score_figures import advice_figure

        figure = advice_figure(self._result.advice, self._result.table)
        return figure and standalone(figure)

    def __repr__(self) -> str:
        return self.to_text(columns=120)

    def _repr_html_(self) -> str:
        titles, *lines = table_cells(self._result.table)

        def row(tag: str, cells: Sequence[str]) -> str:
            return f"<tr>{''.join(f'<{tag}>{html.escape(cell)}</{tag}>' for cell in cells)}</tr>"

        answers = self._result.advice.answers
        first = "<br>".join(map(html.escape, answers))
        reasons = map(html.escape, [*self.advice[len(answers) :], *self._result.notes])
        return (
            f'<p><b>{first}</b></p><div style="max-width: 32em">{self._figure()}</div>'
            f"<table><thead>{row('th', titles)}</thead>"
            f"<tbody>{''.join(row('td', line) for line in lines)}</tbody></table>"
            f"<ul>{''.join(f'<li>{reason}</li>' for reason in reasons)}</ul>"
        )


def result_of(comparison: Comparison) -> ComparisonResult:
    """Return what a comparison has computed, for the page of `auto`."""
    return comparison._result


def load_comparison(*paths: PathLike, predict_by: str | None = None, measure_by: str | None = None) -> Comparison:
    """Compare the finished runs of one or more comparison directories and run directories.

    Args:
        paths: The directories.
        predict_by: Predictor of models with several heads: fused, best-head, mean or stack. Default: that of the runs.
        measure_by: Metric, if clips have one label: accuracy, balanced-accuracy or f1. Default: that of the runs.
    """
    if not paths:
        raise InputError("no run given; name at least one run directory or comparison directory")
    require_one_of("predict_by", predict_by or FUSED, (FUSED, BEST_HEAD, MEAN, STACK))
    directories = [absolute(path) for path in paths]
    runs = [run for directory in directories for run in read_runs(directory, predict_by, measure_by)]
    unfinished = [name for directory in directories for name in unfinished_runs(directory)]
    result = compare_runs(name_by_settings(runs))
    if unfinished:  # The next step is to finish them.
        return Comparison(result, path=directories[0], unfinished=unfinished)
    return Comparison(result, path=directories[0], advise=partial(with_next_comparison, out=directories[0]))
