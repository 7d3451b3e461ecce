"""The report about runs as a file, with the contents that a test gives it."""

from gblend.report.run_report import render_report


def write_report(comparison, *, out, **contents):
    return render_report(comparison, **contents).write(out)
