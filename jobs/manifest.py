r"""Make a clip manifest from annotations and a directory of videos, and report what is missing.

ray job submit --working-dir . -- \
    gblend manifest csv --annotations clips.csv --videos s3://b/v --out s3://b/clips.parquet

The report is printed with long lists shortened. The full report is written beside the manifest (clips.report.json).
"""

import functools
import inspect
import json
import sys
from collections.abc import Callable
from dataclasses import asdict, is_dataclass
from typing import Any

import gblend
from gblend.jobs.cli import Flat, main, prints_log
from gblend.jobs.terminal import Result
from gblend.pipelines.manifest_report import report_path
from gblend.pipelines.sources import SOURCES


def _subcommand(name: str, source: Callable[..., object]) -> Callable[..., Result]:
    """Return a job with the arguments and the help of a source. The fields of its configurations become flags."""

    def job(*, flags: Any, **options: Any) -> Result:
        if not flags.out:
            raise gblend.InputError("--out must name the manifest to write, such as clips.parquet")
        clips = gblend.Manifest.from_dataset(name, **asdict(flags), **options)
        assert clips.path is not None
        assert clips.report is not None
        events = {"events": clips.events_path} if clips.events_path else {}
        report = {"report": report_path(clips.path), **json.loads(clips.report.to_json())}
        return Result(path=clips.path, data={**report, **events})

    signature = inspect.signature(source)
    parameters = [
        each.replace(annotation=Flat[each.annotation]) if is_dataclass(each.annotation) else each  # pyright: ignore[reportInvalidTypeForm]
        for each in signature.parameters.values()
    ]
    wrapper: Any = functools.update_wrapper(job, source, updated=())
    del wrapper.__wrapped__
    wrapper.__signature__ = signature.replace(parameters=parameters, return_annotation=Result)
    wrapper.__annotations__ = {each.name: each.annotation for each in parameters}
    return prints_log(wrapper)


manifest = {name: _subcommand(name, source) for name, source in SOURCES.items()}


if __name__ == "__main__":
    sys.exit(main(job="manifest"))
