"""The comparison of runs on different datasets: a verdict and a table for each dataset, and none across them."""

import html
import logging
from collections.abc import Mapping
from functools import cached_property
from typing import Any

import pyarrow as pa

from gblend.api.comparison import Comparison, result_of
from gblend.api.evaluation import are_labelled_files
from gblend.api.run import Run
from gblend.errors import InputError
from gblend.report.datasets_page import join_pages
from gblend.report.page import Page
from gblend.results.export import join_datasets
from gblend.runs.identity.dataset_location import is_copy_of_dataset

logger = logging.getLogger(__name__)

INTRO = "These runs were trained on different datasets, so methods are compared only within each."


class DatasetComparisons(Comparison):
    """Has the interface of one comparison, given the comparison on each dataset by its path."""

    def __init__(self, parts: Mapping[str, Comparison]) -> None:
        self.path = next(iter(parts.values())).path
        self.unfinished = tuple(name for part in parts.values() for name in part.unfinished)
        self._parts = dict(parts)
        self._data, self._best = "", None

    @property
    def runs(self) -> list[Run]:
        """All runs."""
        return [run for part in self._parts.values() for run in part.runs]

    @property
    def advice(self) -> list[str]:
        """The verdict on each dataset."""
        return [INTRO, *(f"On {data}: {text}" for data, part in self._parts.items() for text in part.advice)]

    @cached_property
    def table(self) -> pa.Table:
        """The rows of each dataset, whose path is in the column ``data``."""
        return join_datasets({data: part.table for data, part in self._parts.items()})

    def to_json(self) -> dict[str, Any]:
        """Return the contents of ``table.json`` for each dataset."""
        return {"by_dataset": {data: part.to_json() for data, part in self._parts.items()}}

    def to_text(self, **options: Any) -> str:
        """Return the text of each dataset."""
        return "\n\n".join([INTRO, *(f"On {data}:\n\n{part.to_text(**options)}" for data, part in self._parts.items())])

    def evaluate(self, data: Any = None, **options: Any) -> Comparison:
        """Evaluate every run on its own dataset."""
        if are_labelled_files(data) or data or options.get("without"):
            raise InputError(
                f"the runs have {len(self._parts)} datasets ({', '.join(self._parts)}); for data or without, load the "
                "runs of one"
            )
        return DatasetComparisons({path: _own(part.evaluate(**options)) for path, part in self._parts.items()})

    def _updated(self, data: str) -> Comparison:
        return DatasetComparisons({path: part._updated(data) for path, part in self._parts.items()})

    def _page(self, *, title: str, data: str, clips_per_split: int) -> Page:
        moved = self._parts_of(data) if data else []
        pages = {
            path: part._page(title=f"On {path}", data=data if path in moved else "", clips_per_split=clips_per_split)
            for path, part in self._parts.items()
        }
        return join_pages(pages, title=title, intro=INTRO)

    def _parts_of(self, data: str) -> list[str]:
        """Return the former paths of the dataset that is now at ``data``."""
        first_runs = {path: result_of(part).runs[0] for path, part in self._parts.items()}
        paths = [path for path, run in first_runs.items() if is_copy_of_dataset(run.directory, run.config, data)]
        if not paths:
            logger.warning(f"warning: --data is not used, because {data} is none of the datasets of the runs")
        return paths

    def _figure(self) -> str:
        return ""

    def _repr_html_(self) -> str:
        return "".join(f"<h3>{html.escape(data)}</h3>{part._repr_html_()}" for data, part in self._parts.items())


def _own(evaluated: object) -> Comparison:
    assert isinstance(evaluated, Comparison), "it is no ablation"
    return evaluated
