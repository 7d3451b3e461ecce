"""`SearchResult`: what `gblend.tune` has found."""

from collections import Counter
from collections.abc import Sequence
from functools import cached_property
from typing import Any

import pyarrow as pa

from gblend.api.run import Run, load_run
from gblend.api.tabular import Tabular
from gblend.config import TrainConfig
from gblend.errors import JobError
from gblend.process.invocation import current_invocation
from gblend.report.search_page import headline
from gblend.results.table import ComparisonTable
from gblend.results.table_columns import table_to_text
from gblend.results.text_format import wrapped
from gblend.scoring.head_metrics import metric_text
from gblend.search.final_comparison import (
    WINNER,
    rows_legend,
    with_labels,
)
from gblend.search.search_config import (
    Search,
)
from gblend.search.trial_config import TrialConfig
from gblend.search.trial_results import (
    Trial,
    best_so_far,
    to_table,
)


class SearchResult(Tabular):
    """The trials of a search, its winner, and the final comparison. It can be passed wherever a path can."""

    def __init__(
        self,
        search: Search,
        trials: list[Trial],
        *,
        winner: TrialConfig,
        best_config: TrainConfig,
        tables: Sequence[ComparisonTable],
        notes: Sequence[str] = (),
    ) -> None:
        self.path = search.out
        """The search directory, with ``best.json``, ``trials.parquet`` and ``report.html``."""
        self.best_method = winner.method
        """Name of the method of the best trial."""
        self.best_config = best_config
        """Settings of the best trial."""
        self.notes = tuple(notes)
        """What limits the winner, such as failed or unfinished trials, in sentences."""
        self._search, self._trials, self._tables, self._best = search, trials, tables, best_of(trials)

    @cached_property
    def best_run(self) -> Run:
        """The winner's model: its run with the first final seed, or before the final comparison, the best trial."""
        return load_run(self.path)

    @property
    def best_score(self) -> float:
        """Score of the best trial on val or the holdout set. It is too optimistic, because it chose the trial."""
        return self._best.objective

    @property
    def trials(self) -> pa.Table:
        """A row per trial, as in ``trials.parquet``."""
        return to_table(self._trials)

    def to_arrow(self) -> pa.Table:
        """Return `trials`."""
        return self.trials

    def to_json(self) -> dict[str, Any]:
        """Return the numbers of trials, the winner, and the tables of the final comparison (``test``)."""
        return {
            "trials": len(self._trials),
            "ended": dict(Counter(trial.state for trial in self._trials)),
            **about(self._best, self._search),
            **self._best.trial_config.to_json(),
            "test": [table.to_json() for table in self._tables],
            "notes": list(self.notes),
        }

    def to_text(self, *, columns: int | None = None) -> str:
        """Return the winner beside its baselines, and `notes`, wrapped at a width."""
        epochs = self.best_config.epochs
        legend = (
            f"'{WINNER}' is the best trial ({self.best_method}), trained again with new seeds. {rows_legend(epochs)}"
        )
        first = legend if self._tables else headline(self._best, (), metric_text(self._best.metric))
        tables = [table_to_text(with_labels(table, epochs), columns=columns) for table in self._tables]
        return "\n".join([*tables, *(wrapped(text, columns) for text in (first, *self.notes))])

    def __fspath__(self) -> str:
        return self.path

    def __repr__(self) -> str:
        best = (
            f"trial {self._best.number} of {len(self._trials)}: {self.best_method} {self._best.trial_config.settings}"
        )
        return f"SearchResult({self.path!r}), best is {best}\n\n{self.to_text(columns=120)}"


def best_of(trials: list[Trial]) -> Trial:
    """Return the winner, or raise ``JobError`` with the reason why there is none."""
    best = best_so_far(trials)
    if best is None:
        failed = [trial for trial in trials if trial.state == "failed"]
        if not failed:
            raise JobError("no trial has a score yet; the same command with a larger --time-limit-s continues")
        raise JobError(
            f"no trial was finished, and {len(failed)} failed (trial {failed[0].number}: {failed[0].reason}); the same "
            "command tries them again"
        )
    return best


def about(best: Trial, search: Search) -> dict:
    """Where a schedule comes from."""
    return {
        "recipe": search.recipe.name,
        "trial": best.number,
        "val": {best.metric: best.objective},
        "split": best.split,
        "branch_epochs": best.branch_epochs,
        "seed": best.seed,
        "data": search.data,
        "data_fingerprint": search.fingerprint,
        "command": current_invocation().command,
    }
