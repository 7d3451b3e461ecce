"""Predict in your own pipeline of Ray Data. Arguments: run, CSV file with id and path, root of the paths, output."""

import sys

import ray.data

import gblend as gb


class Classify:
    def __init__(self, run, videos):
        self.run = gb.load_run(run)
        self.videos = videos

    def __call__(self, batch):
        # Unlike `predict`, this raises no error if all files of a batch are broken.
        return gb.Predictions(self.run.iter_predictions(batch, videos=self.videos)).to_arrow()


if __name__ == "__main__":
    run, table, videos, out = sys.argv[1:]
    clips = ray.data.read_csv(table)
    predictions = clips.map_batches(Classify, fn_constructor_args=(run, videos), batch_size=64, batch_format="pyarrow")
    predictions.write_parquet(out)
