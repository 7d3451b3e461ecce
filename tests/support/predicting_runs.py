"""Runs of `tests.support.synthetic` with a dataset and stored predictions: each head is right on the first clips."""

from pathlib import Path

import numpy as np

import gblend as gb
from gblend.schemas.run import OUTPUTS_FILE, RunResult
from gblend.scoring.head_outputs import HeadOutputs, save_outputs

CLIPS = 200
LABELS = np.arange(CLIPS) % 4


def write_clips(out: Path, *, groups: int = CLIPS, modalities=("vectors",)) -> str:
    """Write a dataset with so many groups in each split."""
    splits = np.repeat(["train", "val", "test"], CLIPS)
    names = [f"{split}{clip % groups}" for clip, split in enumerate(splits)]
    features = dict.fromkeys(modalities, np.arange(6 * CLIPS, dtype=np.float32).reshape(-1, 2))
    return gb.Dataset.from_arrays(features, np.tile(LABELS, 3), splits=splits, groups=names, out=out).path


def write_predictions(directory: Path | str, run: RunResult) -> None:
    """Store outputs with the accuracies of the heads. A head with fewer clips lacks the last ones."""
    clips = np.arange(CLIPS)
    outputs = {}
    for split, heads in run.scores.items():
        is_right = np.array([clips < np.round(score.value * score.count) for score in heads.values()])
        outputs[split] = HeadOutputs(
            heads=tuple(heads),
            log_probs=np.log(0.1 + 0.6 * np.eye(4, dtype=np.float32)[(LABELS + ~is_right) % 4]),
            counted=np.array([clips < score.count for score in heads.values()]),
            labels=LABELS,
            positions=clips,
        )
    save_outputs(f"{directory}/{OUTPUTS_FILE}", {"": outputs})
