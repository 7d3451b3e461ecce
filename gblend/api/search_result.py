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
from gblend.results.table import ComparisonTable
from gblend.results.table_columns import table_to_text
from gblend.results.text_format import wrapped
from gblend.search.point_text import method_text
from gblend.search.search_config import Search
from gblend.search.trial_config import CHEAPEST_FILE, TrialConfig
from gblend.search.trial_results import Trial, to_table
from gblend.search.verdict import FinalResult, verdict
from gblend.search.winner import Selection, select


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
        selection: Selection | None = None,
        final: FinalResult | None = None,
    ) -> None:
        selection = selection or select(trials, None, starts_from_recipe=False)
        if selection is None:
            raise JobError("no trial has a score yet")
        self._tables = tables
        self.path = search.out
        """The search directory, with ``best.json``, ``cheapest.json``, ``trials.parquet`` and ``report.html``."""
        self.best_method = winner.method
        """Name of the method of the best trial."""
        self.best_config = best_config
        """Settings of the best trial."""
        self.notes = tuple(notes)
        """What limits the winner, such as failed or unfinished trials, in sentences."""
        self.verdict = tuple(verdict(selection, final, tasks=search.tasks))
        """What the search has gained over no search, and what else is as good or better, in sentences."""
        self._search, self._trials, self._final = search, trials, final
        self._best, self._cheapest = selection.winner, selection.cheapest

    @cached_property
    def best_run(self) -> Run:
        """The winner's model: its run with the first final seed, or without a final comparison, its trial."""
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
            "cheapest": {"trial": self._cheapest.number, "schedule": f"{self.path}/{CHEAPEST_FILE}"},
            "verdict": list(self.verdict),
            "notes": list(self.notes),
        }

    def to_text(self, *, columns: int | None = None) -> str:
        """Return the winner beside its baselines, each sentence of `verdict` and `notes` once, wrapped at a width."""
        tables = self._tables if self._final is None else self._final.labelled_tables
        lines = ["\n\n".join(table_to_text(table, columns=columns) for table in tables)] if tables else []
        if self._final is not None:
            lines += [wrapped(self._final.legend, columns), ""]
        return "\n".join([*lines, *(wrapped(text, columns) for text in dict.fromkeys((*self.verdict, *self.notes)))])

    def __fspath__(self) -> str:
        return self.path

    def __repr__(self) -> str:
        winner = self._best.trial_config
        best = f"trial {self._best.number} of {len(self._trials)}: {method_text(winner)} {winner.settings}"
        return f"SearchResult({self.path!r}), best is {best}\n\n{self.to_text(columns=120)}"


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
