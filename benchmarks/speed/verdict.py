"""Times the verdict of six methods with three seeds, with val and test as large as AudioSet's eval set.

    python -m benchmarks.verdict [--check]

The predictions are random. The seeds of a method share one file, so that all take 1 GB, but each run is scored anew.
The verdict takes 32 s on one core of an AMD EPYC.
"""

import argparse
import sys
import tempfile
import time
from dataclasses import replace
from pathlib import Path

import numpy as np

import gblend as gb
from benchmarks.shared.table import table
from benchmarks.studies.calibration import ACCURACIES
from benchmarks.studies.simulated_runs import unscored_run
from gblend.schemas.heads import FUSED
from gblend.schemas.run import CONFIG_FILE, OUTPUTS_FILE, RESULT_FILE, STACK
from gblend.scoring.combine_heads import log_sigmoid
from gblend.scoring.head_outputs import HeadOutputs, save_outputs
from gblend.scoring.predictors import score_heads, score_predictions
from gblend.storage.documents import to_json, write_json

CLIPS, CLASSES, MAX_S = 20_371, 527, 180
SPLITS = ("val", "test")


def write_comparison(out: Path) -> None:
    rng = np.random.default_rng(0)
    labels = rng.random((CLIPS, CLASSES)) < 0.005
    features = {"vectors": rng.standard_normal((3 * CLIPS, 2), dtype=np.float32)}
    splits = np.repeat(["train", *SPLITS], CLIPS)
    data = gb.Dataset.from_arrays(features, np.tile(labels, (3, 1)), splits=splits, out=out / "data")
    for method, skill in ACCURACIES.items():
        run = unscored_run(method)
        heads = ("rgb", "flow", "logmel", FUSED) if method in ("equal", "online") else run.heads
        logits = rng.standard_normal((len(heads), CLIPS, CLASSES), dtype=np.float32) + labels * np.float32(3 * skill)
        counted = np.ones((len(heads), CLIPS), dtype=bool)
        outputs = HeadOutputs(
            heads=heads, log_probs=log_sigmoid(logits), counted=counted, labels=labels, positions=np.arange(CLIPS)
        )
        save_outputs(f"{out}/{method}.npz", {"": dict.fromkeys(SPLITS, outputs)})
        run = replace(run, heads=heads, scores=dict.fromkeys(SPLITS, score_heads({"": outputs})), predict_by=STACK)
        if len(heads) > 1:
            fitted = score_predictions(outputs.take(range(100)), {"test": outputs})
            run = replace(run, predictions=replace(fitted, scores=dict.fromkeys(SPLITS, fitted.scores["test"])))
        for seed in range(3):
            directory = out / "runs" / gb.RunSpec(method=method, seed=seed).name
            write_json(f"{directory}/{CONFIG_FILE}", {"method": method, "data": data.path})
            write_json(f"{directory}/{RESULT_FILE}", to_json(replace(run, seed=seed)))
            (directory / OUTPUTS_FILE).hardlink_to(out / f"{method}.npz")


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--check", action="store_true", help=f"exit with 1 if it takes more than {MAX_S} s")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as out:
        write_comparison(Path(out))
        started_s = time.monotonic()
        comparison = gb.load_comparison(out)
        seconds = time.monotonic() - started_s
    print(comparison.to_text(brief=True), end="\n\n")
    print(table(["runs", "clips", "classes", "seconds"], [[len(comparison.runs), CLIPS, CLASSES, seconds]]))
    return int(args.check and seconds > MAX_S)


if __name__ == "__main__":
    sys.exit(main())
