r"""Add your own tensors, one per clip, to a finished dataset as a modality.

ray job submit --working-dir . -- \
    gblend column --data s3://b/data --name pose --values s3://b/pose.parquet
"""

import sys
from dataclasses import asdict
from typing import Literal

from gblend.embedding.column import ColumnConfig, add_column
from gblend.jobs.cli import main
from gblend.jobs.paths import absolute
from gblend.jobs.terminal import Result, say, say_aside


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
    config = ColumnConfig(data=absolute(data), name=name, values=absolute(values), on_change=on_change)
    summary = add_column(config, say=say_aside)
    say(f"{summary.present} of {summary.clips} clips have {name}, shape {'x'.join(map(str, summary.spec.shape))}")
    say(f"{summary.shards} shards ({summary.kept_shards} kept); {summary.elsewhere} rows are for other clips")
    counts = {key: value for key, value in asdict(summary).items() if key != "spec"}
    return Result(path=config.data, data={"modality": name, "shape": list(summary.spec.shape), **counts})


if __name__ == "__main__":
    sys.exit(main(["column", *sys.argv[1:]]))
