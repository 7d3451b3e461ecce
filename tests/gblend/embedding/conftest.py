"""A small dataset for `gblend embed`."""

import shutil

import pytest

from gblend.pipelines.build_manifest import build_manifest
from gblend.pipelines.dataset import PreprocessConfig, preprocess
from gblend.pipelines.manifest import write_manifest
from gblend.schemas.features import FeatureSpec, RgbSpec
from tests.support.media import moving_square, steady, tone, write_media
from tests.support.one_process import write_in_one_process
from tests.support.text_tables import parse_table

RGB = RgbSpec(fps=10.0, short_side_px=40, codec="raw")


@pytest.fixture(scope="session")
def made(tmp_path_factory):
    """A dataset of four clips with images and one with audio alone."""
    folder = tmp_path_factory.mktemp("clips")
    lengths_s = {"a": 0.5, "b": 2.0, "c": 1.2, "d": 0.3}
    for name, seconds in lengths_s.items():
        start = ord(name)
        write_media(
            folder / "videos" / f"{name}.mkv",
            pts_s=steady(seconds),
            image=lambda i, start=start: moving_square((i + start) % 16, step_px=(2, 1)),
        )
    write_media(folder / "videos" / "e.mkv", waveform=tone(440, seconds=0.5))
    rows = "".join(f"{name}.mkv,{'train' if name < 'd' else 'val'},x\n" for name in "abcde")
    table, _ = build_manifest(
        parse_table(f"path,split,label\n{rows}", what="x"), files=[f"{name}.mkv" for name in "abcde"]
    )
    write_manifest(table, str(folder / "clips.parquet"))
    config = PreprocessConfig(
        manifest=str(folder / "clips.parquet"),
        videos=str(folder / "videos"),
        out=str(folder / "data"),
        features=FeatureSpec(modalities=("rgb",), rgb=RGB),
        clips_per_shard=2,
    )
    with pytest.MonkeyPatch.context() as patch:
        write_in_one_process(patch)
        preprocess(config)
    return folder / "data"


@pytest.fixture
def data(made, tmp_path):
    return shutil.copytree(made, tmp_path / "data")
