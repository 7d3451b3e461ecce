r"""Write one self-contained HTML page about runs.

ray job submit --working-dir . -- \
    gblend report s3://b/comparison --out s3://b/report.html
"""

import inspect
import shlex
import sys
from typing import Literal

import gblend
from gblend.config.settings import to_flags
from gblend.jobs.cli import Positional, main, prints_log, refuse_unused
from gblend.jobs.terminal import Result
from gblend.process.invocation import invoked_as
from gblend.storage.outputs import require_writable_file
from gblend.storage.paths import absolute, require_suffix


@prints_log
def report(
    runs: Positional[tuple[str, ...]],
    /,
    *,
    out: str = "report.html",
    title: str = "Gradient-Blending report",
    data: str = "",
    clips_per_split: int = 2,
    predict_by: Literal["fused", "best-head", "mean", "stack"] | None = None,
    measure_by: Literal["accuracy", "balanced-accuracy", "f1"] | None = None,
    baseline: str = "",
    figures: str = "",
) -> Result:
    """Write one HTML page about runs: results, overfitting curves, OGR, weights, sample clips and data.

    Args:
        runs: Run directories or comparison directories, or the directory of one search. Of unfinished runs, the page
            shows the steps so far. Paths or fsspec URLs.
        out: HTML file to write.
        title: Title of the page.
        data: Dataset directory for the sample clips and the data section. Default: that of the runs.
        clips_per_split: Number of sample clips per split.
        predict_by: Main predictor of models with several heads. Default: that of the runs.
        measure_by: Metric by which methods are compared if clips have one label. Default: that of the runs.
        baseline: The method to which the table shows paired differences, in place of naive. The verdict stays.
        figures: Directory that also gets each figure of the page as an SVG file, with its legend.
    """
    require_suffix(out, ".html", ".htm", holds="an HTML page")
    given = {
        "title": title,
        "data": data,
        "clips_per_split": clips_per_split,
        "predict_by": predict_by,
        "measure_by": measure_by,
        "baseline": baseline,
    }
    directory = figures and absolute(figures)
    defaults = inspect.signature(report).parameters
    from gblend.runs.finished_runs import begun_runs, has_scores
    from gblend.search.trial_config import is_search  # Not at the top, so that `--help` responds at once.

    if len(runs) == 1 and is_search(absolute(runs[0])):
        from gblend.report.search_page import write_search_report

        refuse_unused(report, "for a search", **{name: value for name, value in given.items() if name != "title"})
        require_writable_file(absolute(out))
        title = "" if title == defaults["title"].default else title
        return Result(path=write_search_report(absolute(runs[0]), out=absolute(out), title=title, figures=directory))
    begun = [[] if has_scores(path) else begun_runs(path) for path in map(absolute, runs)]
    if begun and all(begun):
        from gblend.report.step_figures import write_progress_report

        refuse_unused(report, "before a run has finished", **{k: v for k, v in given.items() if k != "title"})
        require_writable_file(absolute(out))
        unfinished = [run for of_path in begun for run in of_path]
        page = write_progress_report(unfinished, out=absolute(out), title=title, figures=directory)
        return Result(path=page, data={"runs": [], "unfinished": [run.rpartition("/")[2] for run in unfinished]})
    flags = to_flags(
        {name: value for name, value in (given | {"figures": figures}).items() if value != defaults[name].default}
    )
    comparison = gblend.load_comparison(*runs, predict_by=predict_by, measure_by=measure_by, baseline=baseline)
    with invoked_as(command=shlex.join(["gblend", "report", *runs, "--out", out, *flags])):
        page = comparison.write_report(out, title=title, data=data, clips_per_split=clips_per_split, figures=directory)
    names = [f"{run.method} seed {run.seed}" for run in comparison.runs]
    return Result(path=page, data={"runs": names, "unfinished": list(comparison.unfinished)})


if __name__ == "__main__":
    sys.exit(main(job="report"))
