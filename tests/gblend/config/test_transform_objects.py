"""Transforms that are given as objects."""

import sys

import numpy as np
import pytest
import torch
from torchaudio.transforms import TimeMasking
from torchvision.transforms import v2

import gblend as gb
from gblend.data.transforms import transform_window
from tests.support.feature_tables import CLASSES, SPLITS, noisy_vectors

augment = None


@pytest.mark.in_process
def test_a_variable_that_holds_another_transform_by_now_is_refused(tmp_path, monkeypatch):
    data = gb.Dataset.from_arrays({"a": noisy_vectors(8, seed=0)}, CLASSES, splits=SPLITS, out=tmp_path / "data")
    configs = []
    for strength in (0.0, 0.5):
        monkeypatch.setattr(sys.modules[__name__], "augment", v2.Compose([torch.nn.Dropout(strength)]))
        settings = {"epochs": 1, "min_epoch_steps": 0, "input.transforms.other": {"a": augment}}
        configs.append(gb.recipes.features().with_settings(settings))
    with pytest.raises(gb.InputError, match="augment no longer holds the Compose"):
        gb.fit(data, configs[0], out=tmp_path / "first")
    assert gb.fit(data, configs[1], out=tmp_path / "last").scores


def test_the_refusal_of_a_mask_names_the_text_that_works():
    with pytest.raises(gb.InputError, match=r"torchaudio\.transforms:TimeMasking\(argument=value\)"):
        gb.recipes.small_cpu().with_settings({"input.transforms.logmel": TimeMasking(time_mask_param=20)})


def test_augmix_keeps_equal_frames_equal():
    frames = np.random.default_rng(0).integers(0, 255, (1, 3, 16, 16), dtype=np.uint8).repeat(4, axis=0)
    window = transform_window(frames, "rgb", "torchvision.transforms.v2:AugMix", seed=0)
    assert (window == window[0]).all()
    assert (window != frames).any()
