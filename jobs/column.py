r"""Add your own tensors, one per clip, to a finished dataset as a modality.

ray job submit --working-dir . -- \
    gblend column --data s3://b/data --name pose --values s3://b/pose.parquet
"""

import sys
from typing import Literal

import gblend
from gblend.jobs.cli import main, prints_log
from gblend.jobs.terminal import Result


@prints_log
def column(*, data: str, name: str, values: str, on_change: Literal["refuse", "redo"] = "refuse") -> Result:
    """Store a tensor for each clip beside its frames, optical flow and log-mel, as a modality to train on.

    The file needs a column `clip_id` and a column NAME (or a single other column). Its cells hold numbers, or nested
    lists: a vector, or (time, channels). All tensors have the same shape. Clips that the file leaves out lack the
    modality, or keep the tensor that they have. If the job was stopped, run it again to finish it.

    Args:
        data: Dataset directory, written by `gblend preprocess`.
        name: Name of the modality, used in `--modalities` and `uni:NAME`: letters, digits and underscores.
        values: Parquet file. Path or fsspec URL.
        on_change: What to do if the dataset has this column with other values.
    """
    dataset = gblend.Dataset(data).add_column(values, name=name, on_change=on_change)
    return Result(path=dataset.path, data=dataset.counts)


if __name__ == "__main__":
    sys.exit(main(job="column"))
