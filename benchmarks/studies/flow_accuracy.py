"""Asks what the default flow changes in accuracy: a model of flow alone, with the presets ``auto`` and ``fast``.

    python -m benchmarks.flow_accuracy --out DIR        (about 15 minutes on one core)

The clips are those of the demo's games, whose sprites are small, stored at 128 x 128 px. The model is that of the
recipe ``demo`` on windows of 64 px. No setting is chosen, so val is not used.

There are 576 training and 432 test clips, and guessing scores 0.167.
"""

import argparse
import logging
from pathlib import Path
from statistics import fmean

import gblend as gb
from benchmarks.shared.intervals import gain, hits_of
from benchmarks.shared.table import table
from gblend.demo.atari import GAMES, generate, plan_clips
from gblend.results.text_format import with_interval
from gblend.runs.finished_runs import read_run
from gblend.schemas import FlowSpec, RgbSpec

SEEDS, CLIPS_PER_CLASS = range(5), {"train": 32, "test": 24}
RGB, WINDOW_PX = RgbSpec(fps=10.0, fixed_size_px=(128, 128)), 64


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--out", type=Path, required=True, help="directory that keeps the clips and the runs")
    out = parser.parse_args().out.absolute()
    logging.getLogger("gblend").setLevel(logging.ERROR)
    made = generate(plan_clips(GAMES, clips_per_class=CLIPS_PER_CLASS), out / "videos")
    manifest = gb.Manifest.from_table(made.annotations, videos=out / "videos")
    config = gb.recipes.demo().with_settings({"input.scale_px": WINDOW_PX, "input.crop_px": WINDOW_PX})
    scores = {}
    hits = {}
    for flow in (FlowSpec(preset="fast"), FlowSpec()):
        folder = out / flow.preset
        data = gb.preprocess(manifest, out=folder / "data", modalities=["flow"], rgb=RGB, flow=flow)
        runs = [gb.fit(data, config, method="uni:flow", seed=seed, out=folder / f"run-{seed}") for seed in SEEDS]
        hits[flow.preset] = [hits_of(read_run(run.path)) for run in runs]
        scores[flow.preset] = [run.scores["test"] for run in runs]
    rows = [
        [
            name,
            f"{fmean(each):.3f}",
            with_interval(gain(hits[name], hits["fast"])),
            " ".join(f"{score:.3f}" for score in each),
        ]
        for name, each in scores.items()
    ]
    print(table(["--flow.preset", "test accuracy", "difference to fast", "seeds"], rows))


if __name__ == "__main__":
    main()
