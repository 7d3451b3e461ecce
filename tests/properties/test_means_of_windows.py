"""The prediction for a clip or a long file is the mean probability of those of its windows that a head can predict."""

import tempfile
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given, strategies as st
from scipy.special import log_expit, log_softmax

import gblend as gb
from gblend.schemas import RgbSpec
from gblend.scoring.head_outputs import HeadOutputs, average_groups, average_views
from tests.support.cases import examples
from tests.support.labelled_videos import Colors
from tests.support.media import steady, write_media

HEADS, CLASSES = ("rgb", "logmel", "fused"), 4


def outputs_of(counted, rng, *, is_multi_label, positions):
    """Return random outputs for windows. A head that cannot predict a window has a placeholder there."""
    logits = rng.normal(0, 3, (*counted.shape, CLASSES))
    log_probs = log_expit(logits) if is_multi_label else log_softmax(logits, axis=-1)
    return HeadOutputs(
        heads=HEADS,
        log_probs=np.where(counted[:, :, None], log_probs, 0.0).astype(np.float32),
        counted=counted,
        labels=np.zeros((len(positions), CLASSES), bool) if is_multi_label else np.zeros(len(positions), np.int64),
        positions=positions,
    )


def assert_means(averaged, windows, clip_of_window):
    for head, clip in np.ndindex(averaged.counted.shape):
        used = windows.counted[head] & (clip_of_window == clip)
        assert averaged.counted[head, clip] == used.any()
        if used.any():
            expected = np.exp(windows.log_probs[head, used]).mean(axis=0)
            np.testing.assert_allclose(np.exp(averaged.log_probs[head, clip]), expected, atol=1e-6)


@given(sizes=st.lists(st.integers(1, 5), min_size=1, max_size=4), is_multi_label=st.booleans(), seed=st.integers(0, 99))
def test_the_windows_of_a_long_file_may_lack_a_modality(sizes, is_multi_label, seed):
    rng, count = np.random.default_rng(seed), sum(sizes)
    counted = rng.random((len(HEADS), count)) < 0.6
    windows = outputs_of(counted, rng, is_multi_label=is_multi_label, positions=np.arange(count))
    assert_means(average_groups(windows, sizes), windows, np.repeat(np.arange(len(sizes)), sizes))


@given(clips=st.integers(1, 4), views=st.integers(1, 5), is_multi_label=st.booleans(), seed=st.integers(0, 99))
def test_workers_may_return_the_views_of_clips_in_any_order(clips, views, is_multi_label, seed):
    rng = np.random.default_rng(seed)
    positions = rng.permutation(clips * views)
    counted = (rng.random((len(HEADS), clips)) < 0.6)[:, positions // views]
    windows = outputs_of(counted, rng, is_multi_label=is_multi_label, positions=positions)
    assert_means(average_views(windows, views), windows, positions // views)


def write_scenes(path, colors):
    """Write a video that shows each color for a second."""
    images = np.broadcast_to(np.uint8(colors)[:, None, None], (len(colors), 16, 16, 3))
    return write_media(path, pts_s=steady(len(colors), 25), image=lambda at: images[at // 25].copy())


@pytest.fixture(scope="module")
def model_of_colors(tmp_path_factory):
    root, colors = tmp_path_factory.mktemp("colors"), np.random.default_rng(0).integers(0, 256, (24, 3))
    for number, color in enumerate(colors):
        write_scenes(root / f"videos/train/{color.argmax()}/{number}.mkv", [color])
    clips = gb.Manifest.from_folder(root / "videos", groups="files")
    data = gb.preprocess(clips, out=root / "data", modalities=["rgb"], rgb=RgbSpec(fps=5.0, short_side_px=16))
    config = gb.recipes.features().with_settings({"modalities": ("colors",), "epochs": 1})
    here = gb.ComputeConfig(in_process=True)
    with gb.fit(
        data.extract(Colors, name="colors"), config, method="uni:colors", out=root / "run", compute=here
    ) as run:
        yield run


@pytest.mark.slow
@examples(6)
@given(views=st.integers(2, 4), part_s=st.sampled_from([3, 1, 5]), seed=st.integers(0, 99))
def test_a_long_file_gets_the_mean_of_windows_in_the_middles_of_equal_parts(model_of_colors, views, part_s, seed):
    colors = np.random.default_rng(seed).integers(0, 256, (views * part_s, 3))
    with tempfile.TemporaryDirectory() as folder:
        files = [write_scenes(Path(folder, "long.mkv"), colors)]
        files += [
            write_scenes(Path(folder, f"{at}.mkv"), [colors[at]]) for at in range(part_s // 2, len(colors), part_s)
        ]
        of_file, *of_windows = (each.outputs["colors"] for each in model_of_colors.predict(files, views=views))
    np.testing.assert_allclose(of_file, np.mean(of_windows, axis=0), atol=1e-5)
