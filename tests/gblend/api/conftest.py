from pathlib import Path

import pytest

import gblend as gb
from tests.support.tone_videos import RGB, write_videos


@pytest.fixture(scope="session")
def tone_videos(tmp_path_factory) -> Path:
    return write_videos(tmp_path_factory.mktemp("tone-videos"))


@pytest.fixture(scope="session")
def tone_data(tone_videos, tmp_path_factory) -> gb.Dataset:
    """Tests that add a modality copy it first."""
    clips = gb.Manifest.from_folder(tone_videos)
    out = tmp_path_factory.mktemp("tone-data")
    return gb.preprocess(clips, out=out, modalities=["rgb", "logmel", "waveform"], rgb=RGB, clips_per_shard=6)
