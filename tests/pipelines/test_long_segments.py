"""No segment of EPIC-KITCHENS-100 is lost to the limits of its guide."""

import math

import numpy as np
import pandas as pd
import pytest

import gblend as gb
from gblend.pipelines.decoding.frame_sampler import check_stored_size
from gblend.pipelines.decoding.stored_shape import scaled_size
from tests.support.commands import assert_taken, commands_in
from tests.support.media import write_media
from tests.support.paths import ROOT, SHARED

LONGEST_S = 297.15
"""P23_101_47 of the training split."""

DECODE_S_PER_S = 1.2
"""CPU time for a second of 1080p at 60 frames/s (docs/clusters.md)."""


@pytest.fixture
def guide(monkeypatch, capsys):
    """What the guide gives to `preprocess`."""
    commands = commands_in((ROOT / "docs/guides/epic-kitchens.md").read_text().partition("## 3.")[2].split("```")[1])
    with monkeypatch.context() as patch:
        return assert_taken(commands[:1], patch, capsys)[0]


def test_the_official_durations_pass_the_limits(guide):
    folder = SHARED / "fixtures" / "annotations" / "epic100"
    if not folder.is_dir():
        pytest.skip(f"no annotations at {folder}")
    tables = [table for path in folder.rglob("*.csv") if "stop_timestamp" in (table := pd.read_csv(path))]
    segments = pd.concat(tables).drop_duplicates("narration_id").merge(pd.read_csv(folder / "EPIC_100_video_info.csv"))
    segments["s"] = (
        pd.to_timedelta(segments["stop_timestamp"]) - pd.to_timedelta(segments["start_timestamp"])
    ).dt.total_seconds()
    assert len(segments) > 0
    longest = {"1920x1080": LONGEST_S}
    for resolution, seconds in segments.groupby("resolution")["s"].max().items():
        longest[resolution] = max(seconds, longest.get(resolution, 0))
    limits, rgb = guide["limits"], guide["rgb"]
    for resolution, seconds in longest.items():
        width, height = map(int, resolution.split("x"))
        size = scaled_size(
            height=height, width=width, pixel_aspect=1.0, short_side_px=rgb.short_side_px, fixed_size_px=None
        )
        check_stored_size(math.ceil(seconds * rgb.fps), *size, limits)
        assert seconds < limits.max_duration_s
        assert 4 * DECODE_S_PER_S * seconds < limits.max_decode_s, "also on a core that is four times as slow"


@pytest.mark.release
def test_the_longest_segment_is_stored_within_the_limit_of_memory(guide, tmp_path):
    """Every frame differs, so that each takes its own memory."""
    times = np.arange(300 * 30) / 30
    write_media(tmp_path / "a.mkv", pts_s=times.tolist(), image=lambda i: np.full((18, 32, 3), i % 256, np.uint8))
    (tmp_path / "table.csv").write_text(f"path,start,end,split,label\na.mkv,1,{1 + LONGEST_S},train,x\n")
    clips = gb.Manifest.from_table(tmp_path / "table.csv", videos=tmp_path)
    data = gb.preprocess(clips, out=tmp_path / "data", modalities=["rgb"], rgb=guide["rgb"], limits=guide["limits"])
    assert data.splits == {"train": 1}
