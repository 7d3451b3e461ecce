"""The jobs of ``gblend demo --ray``: their clips, their commands, and a summary of their results."""

from collections.abc import Sequence
from pathlib import Path

import numpy as np
import pyarrow as pa

from gblend.demo.atari import ACTIONS, ClipPlan, plan_clips
from gblend.demo.ray_jobs import WORKERS
from gblend.errors import InputError
from gblend.results.model_score import ModelScore, bootstrap_variance, interval
from gblend.results.text_format import aligned, decimal
from gblend.scoring.head_metrics import ACCURACY

GAME = "enduro"
"""A few hundred clips are enough for one game. In this one, frames and audio both tell the action."""

CLIPS_PER_CLASS = {"train": 32, "val": 6, "test": 16}

JOBS = {
    "preprocess on Ray Data: frames, optical flow and log-mel": (
        'gblend preprocess --manifest "$OUT/clips.parquet" --videos "$OUT/videos" --out "$OUT/data" '
        "--rgb.fps 10 --rgb.fixed-size-px 48 48 --flow.preset fast --flow.bound-px 16 --flow.codec raw"
    ),
    "search schedules of online Gradient-Blending on Ray Tune": (
        'gblend tune demo --data "$OUT/data" --out "$OUT/search" '
        "--space schedules --num-samples 3 --epochs 6 --blend.probe-epochs 1 --final-seeds 1"
    ),
    f"train the best schedule on {WORKERS} workers of Ray Train": (
        f'gblend train demo --data "$OUT/data" --out "$OUT/run" --schedule "$OUT/search/best.json" --workers {WORKERS}'
    ),
    "predict the test clips on Ray Data": (
        'gblend predict --run "$OUT/run" "$OUT/videos/test" --out "$OUT/predictions.parquet" --clips 1'
    ),
}
"""Commands by their titles."""


def plan_game(videos: Path, *, seed: int) -> tuple[ClipPlan, ...]:
    """List the clips to record into a directory. It must have no others, because a search cannot change its data."""
    plans = plan_clips([GAME], clips_per_class=CLIPS_PER_CLASS, seed=seed)
    if others := {*videos.glob("*/*.mp4")} - {videos / plan.path for plan in plans}:
        raise InputError(
            f"{min(others)} is not a clip of --seed {seed}; use the seed that recorded it, or another --out"
        )
    return plans


def score_predictions(predictions: pa.Table, plans: Sequence[ClipPlan]) -> tuple[ModelScore, str]:
    """Return the accuracy of the rows that `gblend predict` has written, and a table of the first episode's rows."""
    by_name = {Path(row["file"]).name: row for row in predictions.to_pylist()}
    pairs = [(plan, by_name[Path(plan.path).name]) for plan in plans if plan.split == "test"]
    is_right = np.array([row["label"] == plan.action for plan, row in pairs])
    episodes = np.array([plan.seed for plan, _ in pairs])
    accuracy, clips, groups = float(is_right.mean()), len(pairs), len(set(episodes))
    variance = bootstrap_variance(lambda rows: float(is_right[rows].mean()), episodes)
    low, high = interval(accuracy, variance, clips=clips, groups=groups)
    score = ModelScore(
        task="",
        metric=ACCURACY,
        value=accuracy,
        low=low,
        high=high,
        clips=clips,
        groups=groups,
        source="test",
        guessing=1 / len(ACTIONS),
    )
    examples = [
        [plan.path, plan.action, row["error"] or f"{row['label']} {decimal(row['probability'], 2)}"]
        for plan, row in pairs[: len(ACTIONS)]
    ]
    return score, aligned(["clip", "action", "prediction"], examples)
