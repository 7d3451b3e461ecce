"""The columns of the tables of a comparison, with the text of every cell, for the terminal and for pages.

The terminal shows what decides between methods; pages have all columns.
"""

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from operator import attrgetter
from typing import Literal

from gblend.data.choose_window import CENTRAL
from gblend.methods.names import short_name
from gblend.results.differences import Difference
from gblend.results.noise import Spread
from gblend.results.predictor_scores import PredictorRow
from gblend.results.score_label import TRAINED_CLIPS, ScoreLabel
from gblend.results.selection import ViewScores
from gblend.results.table import BASELINES, MIXED, NAIVE, ComparisonTable
from gblend.results.text_format import PREDICTOR_NAMES, aligned_within, decimal, wrapped
from gblend.schemas.heads import FUSED
from gblend.schemas.run import STACK
from gblend.scoring.head_metrics import ACCURACY, BALANCED_ACCURACY, metric_text

Group = Literal["score", "clips", "predictor", "differences", "cost", "heads", "other heads", "metrics", "repeats"]
"""What columns show: the primary score, its clips and its predictor, differences from baselines, the cost, the score of
every head, those of the heads that are not primary in every row, further metrics of the primary predictor, or the
number of seeds."""

TELLING = 0.05
"""Difference from which balanced accuracy is shown beside accuracy on the terminal. Pages always have both."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Cell:
    """Text of one cell."""

    text: str
    """A number, for example a mean. Empty for an empty cell."""
    spread: str = ""
    """The 95 % interval of a difference, or the standard deviation of a score. May be empty."""
    is_noise: bool = False
    """Whether this is a difference that may be chance."""

    def __str__(self) -> str:
        """Return the cell as plain text."""
        return f"{self.text} {self.spread}".rstrip()


@dataclass(frozen=True, kw_only=True, slots=True)
class Column:
    """A column of a table."""

    title: str
    cells: tuple[Cell, ...]
    is_difference: bool = False

    @property
    def is_filled(self) -> bool:
        """Whether a cell has text."""
        return any(cell.text for cell in self.cells)


def comparison_columns(table: ComparisonTable, baselines: Sequence[str] = BASELINES) -> dict[Group, list[Column]]:
    """Return all columns of a comparison table but the names of the methods, by what they show."""
    rows = table.rows
    metrics = dict.fromkeys(metric for row in rows for metric in row.others)
    by_head = [
        {MIXED if row.is_mixed and head == row.primary else head: score for head, score in table.scores(row).items()}
        for row in rows
    ]
    heads = {head: _column(head, (scores.get(head) for scores in by_head)) for head in (*table.heads, MIXED)}
    differences = {name: [row.differences.get(name) for row in rows] for name in baselines}
    if table.baseline:
        others = {name: of for name, of in differences.items() if name not in (NAIVE, table.baseline)}
        differences = {short_name(table.baseline): [row.baseline_difference for row in rows], **others}
    return {
        "score": [_column(table.label().title, (table.scores(row).get(row.primary) for row in rows))],
        "clips": clip_columns(table, table.split),
        "predictor": [_text_column("predictor", (row.predictor for row in rows))],
        "differences": [
            _column(f"vs {name}", of_baseline, signed=True)
            for name, of_baseline in differences.items()
            if any(of_baseline)
        ],
        "cost": [
            _number_column("cost", (row.training.cost for row in rows), 2),
            _text_column("branch epochs", (f"{row.branch_epochs:g}" for row in rows)),
            _text_column("borrowed", (f"{row.borrowed_epochs:g}" if row.borrowed_epochs else "" for row in rows)),
            _text_column("seconds", (f"{row.seconds:.0f}" for row in rows)),
        ],
        "heads": [column for column in heads.values() if column.is_filled],
        "other heads": [
            column
            for head, column in heads.items()
            if any(head != row.primary and head in table.scores(row) for row in rows)
        ],
        "metrics": [_column(metric_text(metric), (row.others.get(metric) for row in rows)) for metric in metrics],
        "repeats": [_text_column(f"{table.repeat}s", (str(len(row.seeds)) for row in rows))],
    }


def clip_columns(table: ComparisonTable, split: str, *, names_split: bool = False) -> list[Column]:
    """Return the clips of each row if the rows differ in them, and the trained ones if there are any."""
    labels = [table.label(row, split) for row in table.rows]
    prefix = f"{split} " if names_split else ""
    has_trained = any(label.trained for label in labels)
    columns = []
    if has_trained or len({label.clips for label in labels} - {0}) > 1:
        columns.append(_text_column(f"{prefix}clips", (str(label.clips or "") for label in labels)))
    if has_trained:
        trained = (
            "" if not label.clips else "unknown" if label.trained is None else str(label.trained) for label in labels
        )
        columns.append(_text_column(f"{prefix}{TRAINED_CLIPS}", trained))
    return columns


def verdict_columns(table: ComparisonTable, predictors: Sequence[PredictorRow]) -> list[Column]:
    """Return the columns below the verdict. Clips and epochs have one only if the methods differ in them."""
    rows = table.rows
    joining = STACK if table.joint_predictor == FUSED else table.joint_predictor
    joined = {row.method: row.scores[joining].mean for row in predictors if joining in row.scores}
    columns = [
        _text_column(_train_title(table), (decimal(row.training.score) if row.training.clips else "" for row in rows)),
        _text_column(
            table.split, ("" if table.label(row).is_mostly_trained else decimal(row.plain_score) for row in rows)
        ),
        difference_column(table),
        _number_column(f"with {joining}", (joined.get(row.method, math.nan) for row in rows)),
        _number_column("cost", (row.training.cost for row in rows), 2),
        _text_column("runs at epoch 0", (str(row.training.runs_at_epoch_0 or "") for row in rows)),
    ]
    epochs = _number_column("epochs", (row.training.epochs for row in rows), 0)
    if len({cell.text for cell in epochs.cells} - {""}) > 1:
        columns.append(epochs)
    return [column for column in [*columns, *clip_columns(table, table.split)] if column.is_filled]


def _train_title(table: ComparisonTable) -> str:
    titles = (table.train_label(row).title_beside(table.label()) for row in table.rows if row.training.clips)
    return " or ".join(dict.fromkeys(titles))


def _most_clips(table: ComparisonTable, split: str) -> ScoreLabel:
    """Return the label of the row with the most clips. Columns have the counts that differ between the rows."""
    return replace(max((table.label(row, split) for row in table.rows), key=attrgetter("clips")), trained=None)


def difference_column(table: ComparisonTable) -> Column:
    """Return the differences to the table's reference."""
    return _column(f"vs {short_name(table.reference)}", map(table.shown_difference, table.rows), signed=True)


def verdict_caption(table: ComparisonTable, guess: float | None) -> str:
    """Say what the scores of `verdict_columns` stand for."""
    label = _most_clips(table, table.split)
    has_train = any(row.training.clips for row in table.rows)
    train = " Train has the central window." if has_train and label.windows not in (None, CENTRAL) else ""
    guessing = "" if guess is None else f"; guessing scores {decimal(guess)}"
    return (
        f"Mean {label.metric_text} on {label.clips_text}, by the fused or only head{guessing}.{train} ± is a 95 % "
        "interval. Cost is relative to naive training."
    )


def predictor_columns(rows: Sequence[PredictorRow]) -> list[Column]:
    """Return the columns of the table of predictors: all scores, then their differences from the best modality."""
    columns = [
        *(_column(name, (row.scores.get(name) for row in rows)) for name in PREDICTOR_NAMES),
        *(
            _column(f"{name} vs best single", (row.over_best_single.get(name) for row in rows), signed=True)
            for name in PREDICTOR_NAMES
        ),
    ]
    return [column for column in columns if column.is_filled]


def same_seeds(table: ComparisonTable) -> bool:
    """Return whether all methods were trained with the same seeds."""
    return len({row.seeds for row in table.rows}) == 1


def scored_splits(table: ComparisonTable) -> list[str]:
    """Return the table's split, and then the other one if a row has clips there."""
    return [*dict.fromkeys([table.split, *(split for row in table.rows for split in row.exposure)])]


def clips_caption(table: ComparisonTable, splits: Sequence[str]) -> str:
    """Name the clips and the windows behind the scores on some splits. Empty if there are none."""
    labels = [label for split in splits if (label := _most_clips(table, split)).clips]
    differ = any(table.label(row, label.split).clips not in (0, label.clips) for label in labels for row in table.rows)
    clips = " and ".join(label.clips_text for label in labels)
    return f"Scores on {'up to ' if differ else ''}{clips}." if labels else ""


def table_cells(table: ComparisonTable) -> list[list[str]]:
    """Return the titles of the columns that decide between methods, and then their cells, row by row."""
    every, splits = comparison_columns(table), scored_splits(table)
    shown = [
        *every["predictor"],
        *(
            _column(table.label(split=split).short_title, (row.scores(split).get(row.primary) for row in table.rows))
            for split in splits
        ),
        *_balanced(table),
        *(column for split in splits for column in clip_columns(table, split, names_split=True)),
        every["cost"][0],
        *([] if same_seeds(table) else every["repeats"]),
    ]
    shown = [column for column in shown if column.is_filled]
    lines = [[row.method, *(str(column.cells[i]) for column in shown)] for i, row in enumerate(table.rows)]
    return [["method", *(column.title for column in shown)], *lines]


def table_to_text(table: ComparisonTable, *, columns: int | None = None) -> str:
    """Return `table_cells` aligned, with an explanation below them, and with several tasks, a title above.

    ``columns`` is the width of the terminal, at which text is wrapped. None: there is no terminal and no limit.
    """
    titles, *lines = table_cells(table)
    note = f"Mean and standard deviation (SD) over {table.repeat}s. " if table.min_seeds > 1 else ""
    note += "'cost' is relative to naive training, with probes and all models that a method builds on."
    note = " ".join(filter(None, [clips_caption(table, scored_splits(table)), note, *table.predictor_notes]))
    title = f"{table.metric_label}\n\n" if table.tasks else ""
    return f"{title}{aligned_within(titles, lines, columns)}\n{wrapped(note, columns)}"


def views_columns(
    views: Sequence[ViewScores], table: ComparisonTable, *, metrics: Sequence[str]
) -> tuple[list[str], list[Column]]:
    """Return the methods of a table, and a column for each of these metrics on every split and choice of windows."""
    methods = [row.method for row in table.rows]
    columns = [
        _column(
            f"{metric_text(metric)}: {each.title}",
            (each.scores.get(table.task, {}).get(method, {}).get(metric) for method in methods),
        )
        for metric in metrics
        for each in views
    ]
    return methods, [column for column in columns if column.is_filled]


def columns_to_text(methods: Sequence[str], columns: Sequence[Column], *, width: int | None = None) -> str:
    """Return columns aligned, with a row for each method. ``width`` is that of the terminal."""
    lines = [[method, *(str(column.cells[at]) for column in columns)] for at, method in enumerate(methods)]
    return aligned_within(["method", *(column.title for column in columns)], lines, width)


def _balanced(table: ComparisonTable) -> list[Column]:
    """Return balanced accuracy as a column if it says something else than accuracy, because some classes are rare."""
    scores = [row.others.get(BALANCED_ACCURACY) for row in table.rows]
    differ = any(
        score is not None and abs(score.mean - table.score(row)) >= TELLING
        for score, row in zip(scores, table.rows, strict=True)
    )
    return [_column(metric_text(BALANCED_ACCURACY), scores)] if table.metric == ACCURACY and differ else []


def _column(title: str, values: Iterable[Spread | Difference | None], *, signed: bool = False) -> Column:
    cells = tuple(_cell(value, signed=signed) for value in values)
    return Column(title=title, cells=cells, is_difference=signed)


def _cell(value: Spread | Difference | None, *, signed: bool) -> Cell:
    if value is None:
        return Cell(text="")
    text = decimal(value.mean, signed=signed)
    if isinstance(value, Difference):
        interval = "" if value.noise is None else f"± {decimal(value.noise)}"
        return Cell(text=text, spread=interval, is_noise=not value.is_clear)
    return Cell(text=text, spread="" if value.sd is None else f"(SD {decimal(value.sd)})")


def _number_column(title: str, values: Iterable[float], digits: int = 3) -> Column:
    return _text_column(title, (decimal(value, digits) if math.isfinite(value) else "" for value in values))


def _text_column(title: str, texts: Iterable[str]) -> Column:
    return Column(title=title, cells=tuple(Cell(text=text) for text in texts))
