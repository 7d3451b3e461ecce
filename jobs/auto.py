"""From a folder of labelled videos to a model: manifest, preprocess, embed and compare in one command.

gblend auto videos --out my-model
gblend auto clips.csv --videos videos --out my-model
"""

import sys
from typing import Literal

import gblend
from gblend.jobs.cli import Positional, main, prints_log
from gblend.jobs.shell import as_typed_here
from gblend.jobs.terminal import Result, echo, terminal_columns


@prints_log
def auto(
    source: Positional[str],
    /,
    *,
    out: str,
    videos: str = "",
    device: Literal["auto", "cpu", "cuda"] = "auto",
    max_error_rate: float = 0.05,
) -> Result:
    """Embed labelled clips with pre-trained encoders, compare methods, and keep the best model: OUT/model.

    It prints the commands that it stands for. If it was stopped, run it again to finish. It needs
    `pip install 'gblend[backbones]'`, and the first time a connection to the Hugging Face hub.

    Args:
        source: A folder with a folder of videos, audio files or images for each class, or a table with the columns
            path, split and label.
        out: A new directory, for the model, report.html, the runs and the dataset.
        videos: Root directory of the files that a table names. Default: the folder of the table.
        device: Device of the encoders. A GPU gets larger ones; a directory keeps those that it began with.
        max_error_rate: The job stops if a larger fraction of the clips cannot be decoded.
    """
    made = gblend.auto(source, out=out, videos=videos or None, device=device, max_error_rate=max_error_rate)
    # Loaded again, it has no commands for the next steps, which are done.
    echo(f"\n{gblend.load_comparison(made.comparison.path).to_text(columns=terminal_columns())}")
    echo(f"\nReport: {made.report}\nTo use the model:\n  {as_typed_here(made.command)}")
    summary = {"report": made.report, "command": made.command, "advice": made.comparison.advice}
    return Result(path=made.model.path, data={**summary, **made.model.to_json()})


if __name__ == "__main__":
    sys.exit(main(["auto", *sys.argv[1:]]))
