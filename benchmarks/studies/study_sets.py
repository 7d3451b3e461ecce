r"""Makes datasets for `benchmarks.studies.study`: clips of games, or a manifest with fewer training clips.

    python -m benchmarks.study_sets games --out sets/games-600 --train 33
    python -m benchmarks.study_sets part --manifest clips.parquet --out part.parquet --share 0.5

``games`` records clips of the demo's games (`gblend.demo.atari`, needs ``gblend[demo]``), with ``--train`` training
clips per class and game, and writes a dataset with frames and log-mel to ``OUT/data``. ``part`` keeps a share of the
training clips and all clips of the other splits. It chooses clips like the holdout set V: stratified by class, and
only whole groups.
"""

import argparse
import sys
from pathlib import Path

import numpy as np
import pyarrow.parquet as pq

from gblend.demo.atari import GAMES, generate, plan_clips
from gblend.holdout import hold_out
from gblend.jobs.manifest import manifest
from gblend.jobs.preprocess import preprocess
from gblend.pipelines.sources.build import SpanFlags
from gblend.schemas.features import RgbSpec

VAL, TEST = 12, 24
"""Clips per class and game in val and test."""

RGB = RgbSpec(fps=10.0, fixed_size_px=(32, 32), jpeg_quality=95)
"""Frames at the input size of the models. They are not cropped at random, because positions on the screen show the
action."""


def games(out: Path, train: int) -> str:
    """Record clips of games, preprocess them, and return the dataset directory."""
    plans = plan_clips(GAMES, clips_per_class={"train": train, "val": VAL, "test": TEST})
    recorded = generate(plans, out / "videos")
    clips = manifest["csv"](
        annotations=str(recorded.annotations),
        flags=SpanFlags(videos=str(out / "videos"), out=str(out / "clips.parquet")),
        task="action",
    ).path
    return preprocess(
        manifest=clips,
        videos=str(out / "videos"),
        out=str(out / "data"),
        modalities=("rgb", "logmel"),
        rgb=RGB,
    ).path


def part(manifest_path: str, out: str, share: float, seed: int) -> str:
    """Write a copy of the manifest with a share of the training clips, and return its path."""
    table = pq.read_table(manifest_path)
    label = next(name for name in table.column_names if name.startswith("label."))
    rows = np.flatnonzero(np.array(table["split"].to_pylist()) == "train")
    train = table.take(rows)
    chosen = hold_out(train[label].to_pylist(), train["group"].to_pylist(), share, seed=seed)
    keep = np.ones(len(table), dtype=bool)
    keep[rows[~chosen]] = False
    pq.write_table(table.take(np.flatnonzero(keep)), out)
    return out


def main() -> int:
    """Make a dataset or manifest and print its path."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(dest="command", required=True)
    games_parser = commands.add_parser("games", help="record clips of games and preprocess them")
    games_parser.add_argument("--out", type=Path, required=True)
    games_parser.add_argument("--train", type=int, required=True)
    part_parser = commands.add_parser("part", help="keep a part of the training clips of a manifest")
    part_parser.add_argument("--manifest", required=True)
    part_parser.add_argument("--out", required=True)
    part_parser.add_argument("--share", type=float, required=True)
    part_parser.add_argument("--seed", type=int, default=0)
    args = parser.parse_args()
    if args.command == "games":
        print(games(args.out.resolve(), args.train))
    else:
        print(part(args.manifest, args.out, args.share, args.seed))
    return 0


if __name__ == "__main__":
    sys.exit(main())
