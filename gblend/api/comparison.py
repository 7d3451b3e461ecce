"""`Comparison`: finished runs side by side."""

import html
import logging
import os
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, Literal

import pyarrow as pa

from gblend.api.ablation import ComparisonEvaluation, evaluate_ablation, groups_of
from gblend.api.evaluation import are_labelled_files, evaluate_runs, refuse_file_options, require_predictor
from gblend.api.prediction_inputs import media_root
from gblend.api.run import Run
from gblend.api.tabular import Tabular
from gblend.config import ComputeConfig
from gblend.data.choose_window import Crops, Views
from gblend.defaults import VIEWS
from gblend.errors import InputError
from gblend.report.defaults import CLIPS_PER_SPLIT, TITLE
from gblend.report.freshness import update_report
from gblend.results.ablation import Ablation, AblationResult, compare_ablated
from gblend.results.comparison import ComparisonResult, compare_runs
from gblend.results.export import CSV_FILE, flat_table, write_csv
from gblend.results.table_columns import clips_caption, scored_splits, table_cells
from gblend.results.text_format import capitalize
from gblend.runs.finished_runs import FinishedRun, begun_runs, read_run
from gblend.runs.identity.dataset_location import is_dataset_of
from gblend.schemas.checks import require_one_of
from gblend.schemas.run import FIGURE_FILE, REPORT_FILE, TABLE_FILE
from gblend.scoring.compared_by import predicting_by
from gblend.storage.documents import read_optional, write_json, write_text
from gblend.storage.outputs import require_writable_file
from gblend.storage.paths import PathLike, absolute, require_suffix
from gblend.training.mixed_precision import Precision, require_precision

if TYPE_CHECKING:  # Importing what draws takes seconds.
    import gblend.report.page

logger = logging.getLogger(__name__)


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
        asked: AblationResult | None = None,
    ) -> None:
        self.path = path
        """The comparison directory; of several, the first."""
        self.unfinished = tuple(unfinished)
        """Names of the runs in it that have not finished, and are left out."""
        self._result = advise(result)
        self._asked = asked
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
        """The first run of the method that is recommended, by the scores on val.

        None if no model has learned, or if the runs have different datasets.
        """
        return None if self._best is None else Run(self._best)

    @property
    def advice(self) -> list[str]:
        """The verdict (whether joint training hurts, what a remedy gains, what to use), and then its details."""
        return self._result.advice.sentences

    @cached_property
    def table(self) -> pa.Table:
        """A row per method, as in ``table.csv``.

        ``val`` and ``test`` are mean scores by the main ``predictor``. ``val_fused`` and ``test_fused`` are those of
        the fused or only head, and ``difference`` is that of this head to the ``baseline``, ± ``difference_95``.
        ``parameters`` counts those of a method's model, and ``val_windows`` and ``test_windows`` the windows of a clip.
        Columns such as ``test_top5`` have the other metrics, and ``test_central`` the score of one window.
        ``test_clips`` counts the clips of a score, and ``test_trained_clips`` those that the model or its source has
        trained on; if these are more than half, the score is left out. With several tasks, each has its own columns,
        such as ``verb/test``.
        """
        return flat_table(self._result.tables, self._result.runs, self._result.views)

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
        text = self._result.to_text(columns=columns, next_steps=self._next_steps or (), program=program, brief=brief)
        return text if self._asked is None else f"{text}\n\n{self._asked.to_text(columns=columns)}"

    def evaluate(
        self,
        data: Any = None,
        *,
        split: Literal["val", "test"] = "test",
        views: int = VIEWS,
        crops: Crops = "centre",
        without: Sequence[str] = (),
        compute: ComputeConfig | None = None,
        videos: PathLike | None = None,
        groups: str = "",
        follow_links: bool = False,
        frame_rate: float | None = None,
        precision: Precision = "fp32",
        predict_by: str | None = None,
    ) -> "Comparison | ComparisonEvaluation":
        """Evaluate every run as `Run.evaluate` does, and return the comparison by these scores.

        Later reports use them, too. `save` writes the table and the report again. If the verdict is on other scores,
        ``print`` ends with a table of these.

        With ``without`` or other data, return a `ComparisonEvaluation`, whose files are in ``evaluation/``. Later
        reports do not change. Differences are to the baseline of this object, or else to that of ``table.json``.

        Args:
            data: Where the dataset of the runs is, if it has moved. Or another dataset, or a folder or table of
                labelled files. If these have the clip ids of the runs' dataset, each run is scored on its own fold.
            split: The split to score.
            views: Windows per clip, spread evenly in time.
            crops: Crops per window: ``centre``, or ``three`` along the longer side of the frame.
            without: Modalities to hide from the models. A model that reads no other one gets no row.
            compute: Workers and their resources.
            videos: For a table of files, their root. Default: the folder of the table.
            groups: For a folder, which files have the same source, as for `gblend.auto`.
            follow_links: For files, follow links that lead out of their root.
            frame_rate: For files, the frames per second of folders of frames.
            precision: Precision of the models.
            predict_by: Main predictor in the result and in the saved predictions, as for `Run.evaluate`. The runs
                keep their own, so `load_comparison` needs it again.
        """
        require_precision(precision)
        require_predictor(predict_by)
        require_one_of("split", split, ("val", "test"))
        windows, result = Views(windows_in_time=views, crops=crops), self._result
        compared = tuple(replace(run, result=predicting_by(run.result, predict_by)) for run in result.runs)
        without = tuple(sorted({without} if isinstance(without, str) else set(without)))
        baseline = self._baseline()
        files = None
        if are_labelled_files(data):
            from gblend.api.file_evaluation import list_files  # Not at the top, so that other jobs start sooner.

            files = list_files(
                data, media_root(videos, follow_links=follow_links, frame_rate=frame_rate), groups=groups
            )
            other, data = absolute(data) if isinstance(data, str | os.PathLike) else "table", ""
        else:
            refuse_file_options(videos=videos, groups=groups, follow_links=follow_links, frame_rate=frame_rate)
            data = absolute(data) if data else ""
            other = "" if not data or all(is_dataset_of(r.directory, r.config, data) for r in result.runs) else data
        ablation = Ablation(split=split, views=windows, without=without, data=other)
        options: dict[str, Any] = {"data": data, "precision": precision, "compute": compute, "predict_by": predict_by}
        if without or other:
            result = replace(result, runs=compared)
            return evaluate_ablation(result, ablation, out=self.path, files=files, baseline=baseline, **options)
        runs = [read_run(run.directory, predict_by) for run in compared]  # With the names of their own.
        evaluate_runs(runs, split=split, views=windows, **options)
        evaluated = compare_runs(
            compared, data=data, baseline=baseline, search_notes=result.search_notes, asked=(split, windows)
        )
        asked = None
        if beside := evaluated.beside:
            by_id = groups_of(compared[0], data)
            asked = compare_ablated(compared, ablation, files=beside, groups=by_id, baseline=baseline, notes=())
        return self._with_result(evaluated, data=data, asked=asked)

    def _baseline(self) -> str:
        table, stored = self._result.table, read_stored_table(self.path).get("baseline", "")
        return table.baseline or (stored if table.row(stored) else "")

    def _updated(self, data: str) -> "Comparison":
        result = self._result
        evaluated = compare_runs(result.runs, data=data, baseline=self._baseline(), search_notes=result.search_notes)
        return self._with_result(evaluated, data=data)

    def _with_result(self, result: ComparisonResult, *, data: str, asked: AblationResult | None = None) -> "Comparison":
        return Comparison(
            result,
            path=self.path,
            data=self._data,
            commands=self._commands,
            advise=partial(self._advise, data=data) if data else self._advise,
            unfinished=self.unfinished,
            asked=asked,
        )

    def save(self, out: PathLike) -> None:
        """Write ``table.json``, ``table.csv``, ``comparison.svg`` and ``report.html``, as `compare` has done."""
        out = absolute(out)
        self.save_table(out)
        if self._data:
            update_report(self._result, out=f"{out}/{REPORT_FILE}", data=self._data, next_steps=self._next_steps)
        else:
            self.write_report(f"{out}/{REPORT_FILE}")

    def save_table(self, out: str) -> None:
        """Write only ``table.json``, ``table.csv`` and ``comparison.svg``."""
        require_writable_file(f"{out}/{TABLE_FILE}")
        write_csv(f"{out}/{CSV_FILE}", self.table)  # First, because the former JSON file tells whose it is.
        write_json(f"{out}/{TABLE_FILE}", self.to_json())
        if figure := self._figure():
            write_text(f"{out}/{FIGURE_FILE}", figure)

    def write_report(
        self,
        out: PathLike,
        *,
        title: str = TITLE,
        data: PathLike = "",
        clips_per_split: int = CLIPS_PER_SPLIT,
        figures: PathLike = "",
    ) -> str:
        """Write one self-contained HTML page, and return its path.

        Args:
            out: The file.
            title: Title of the page.
            data: Dataset for the sample clips and the data section. Default: that of the runs.
            clips_per_split: Number of sample clips per split.
            figures: A directory that also gets each figure of the page as an SVG file.
        """
        from gblend.report.figure_files import write_figures

        require_suffix(os.fspath(out), ".html", ".htm", holds="an HTML page")
        require_writable_file(absolute(out))
        page = self._page(title=title, data=absolute(data) if data else "", clips_per_split=clips_per_split)
        write_figures(page, absolute(figures) if figures else "")
        return page.write(absolute(out))

    def _page(self, *, title: str, data: str, clips_per_split: int) -> "gblend.report.page.Page":
        from gblend.report.comparison_report import report_on

        result = self._result
        if data and result.lacks_groups:
            kept: dict[str, Any] = {"baseline": result.table.baseline, "search_notes": result.search_notes}
            result = self._advise(compare_runs(result.runs, data=data, **kept), data=data)
        return report_on(
            result,
            title=title,
            data=data or self._data,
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

        table = self._result.table
        caption = f"{capitalize(table.metric_label)}. " * bool(table.tasks) + clips_caption(table, scored_splits(table))
        answers = self._result.advice.answers
        first = "<br>".join(map(html.escape, answers))
        reasons = map(html.escape, [*self.advice[len(answers) :], *self._result.notes])
        return (
            f'<p><b>{first}</b></p><div style="max-width: 32em">{self._figure()}</div>'
            f"<table><caption>{html.escape(caption)}</caption><thead>{row('th', titles)}</thead>"
            f"<tbody>{''.join(row('td', line) for line in lines)}</tbody></table>"
            f"<ul>{''.join(f'<li>{reason}</li>' for reason in reasons)}</ul>"
        )


def result_of(comparison: Comparison) -> ComparisonResult:
    """Return what a comparison has computed, for the page of `auto`."""
    return comparison._result


def updated(comparison: Comparison, *, data: str) -> Comparison:
    """Return a comparison with the evaluations that were stored since it was loaded. Its dataset may be at ``data``."""
    return comparison._updated(absolute(data) if data else "")


def read_stored_table(directory: str) -> dict[str, Any]:
    """Return ``table.json`` of a comparison, for what no run stores. The runs can be compared without it."""
    try:
        return read_optional(f"{directory}/{TABLE_FILE}")
    except InputError as error:
        logger.warning(f"warning: the baseline and the notes on a search are unknown: {error}")
        return {}
