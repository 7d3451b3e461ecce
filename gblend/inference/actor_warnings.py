"""The warnings of an actor that predicts. They travel with its result rows, because the driver does not see its log."""

import logging
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from gblend.process.logs import handle_log

logger = logging.getLogger(__name__)

Row = dict[str, Any]


def with_warnings(work: Callable[[Row], Row], row: Row) -> Row:
    """In an actor that takes one row at a time, return the result of ``work`` with the warnings that it has logged."""
    warnings = list[str]()
    with handle_log(lambda record: warnings.append(record.getMessage()), level=logging.WARNING):
        result = work(row)
    return {**result, "warnings": "\n".join(warnings)}


def log_warnings(results: Iterable[Row]) -> Iterator[Row]:
    """In the driver, yield the results, and log each of their warnings once."""
    logged = set[str]()
    for result in results:
        for line in result.get("warnings", "").splitlines():
            if line not in logged:
                logged.add(line)
                logger.warning(line)
        yield result
