r"""Show what a dataset holds, and draw some of its clips as one image.

ray job submit --working-dir . -- \
    gblend inspect s3://b/data --contact-sheet s3://b/sheet.png
"""

import sys

import gblend
from gblend.errors import InputError
from gblend.jobs.cli import Positional, SheetFlag, main, prints_log
from gblend.jobs.terminal import Result


@prints_log
def inspect(
    dataset: Positional[str] = "",
    /,
    *,
    data: str = "",
    contact_sheet: SheetFlag = "",
    clips: tuple[str, ...] = (),
) -> Result:
    """Show what a dataset holds: splits, classes, failed clips, storage, and differences between the splits.

    All clips are counted. Brightness, motion and loudness are measured on up to 256 clips per split.

    Args:
        dataset: Dataset directory, written by `gblend preprocess`. Path or fsspec URL.
        data: The same as a flag, as other jobs take it.
        contact_sheet: PNG file to draw, with a row per class: frames, optical flow as colors, log-mel.
        clips: Ids of clips to draw instead, one per row.
    """
    directory = dataset or data
    if not directory or (dataset and data and dataset != data):
        raise InputError("name one dataset: gblend inspect DATA")
    if clips and not contact_sheet:
        raise InputError("clips are for the image; name its file with --contact-sheet FILE.png")
    opened = gblend.Dataset(directory)
    sheet = opened.write_contact_sheet(contact_sheet, clips=clips) if contact_sheet else ""
    summary = opened.summary()
    return Result(path=sheet, text=str(summary), data={**summary.counts, "findings": list(summary.findings)})


if __name__ == "__main__":
    sys.exit(main(job="inspect"))
