"""Keep a report that is up to date. Drawing it takes seconds, so this module does not import what draws."""

import hashlib
import importlib
from collections.abc import Sequence

import gblend
from gblend.process.invocation import current_invocation
from gblend.report.defaults import TITLE
from gblend.results.comparison import ComparisonResult
from gblend.schemas.layout import DATASET_FILE
from gblend.storage.files import exists, read_bytes


def update_report(
    comparison: ComparisonResult, *, out: str, title: str = TITLE, data: str, next_steps: Sequence[str] | None
) -> None:
    """Write the report, unless ``out`` ends with the checksum of the same runs, dataset, command and release."""
    dataset = read_bytes(f"{data}/{DATASET_FILE}")
    shown = (comparison, title, data, dataset, next_steps, current_invocation(), gblend.__version__)
    checksum = hashlib.sha256(repr(shown).encode()).hexdigest()
    if not (exists(out) and checksum.encode() in read_bytes(out)):
        from gblend.report.comparison_report import report_on

        report_on(comparison, title=title, data=data, next_steps=next_steps, checksum=checksum).write(out)


def import_figures() -> None:
    """Import what draws a report, while the driver would otherwise wait for its first worker."""
    importlib.import_module("gblend.report.comparison_report")
