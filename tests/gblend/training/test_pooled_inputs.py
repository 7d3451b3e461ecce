"""Sequences that are pooled once give the bits of pooling them in every step."""

from dataclasses import replace

import numpy as np
import pytest
import torch

import gblend as gb
from gblend.api.settings.resolve import resolve_config
from gblend.data.run_data import load_run_data
from gblend.networks.make_model import make_model
from gblend.networks.tensor_encoders import TemporalPooling
from gblend.training.loop import EpochRange, train
from tests.support.feature_tables import CLASSES, noisy_vectors, write_features


def weights_after_an_epoch(data, config):
    model = make_model(data.modalities, data.classes, config.model, seed=0, shapes=data.shapes)
    weights = dict.fromkeys(model.head_names, 1.0)
    train(model, data, config, weights=weights, position=EpochRange(start_epoch=0, epochs=1), seed=0)
    return model.state_dict()


@pytest.mark.parametrize("others", [(), ("narrow", "vector")])
def test_training_pools_every_clip_once_and_has_the_same_bits(others, tmp_path, monkeypatch):
    rng = np.random.default_rng(0)
    wide = noisy_vectors(300, seed=0)[:, None] + rng.normal(size=(len(CLASSES), 3, 300))
    features = {"wide": [*wide], "narrow": wide[:, :, :4], "vector": wide[:, 0, :5]}
    if others:
        features["wide"][::7] = [None] * len(wide[::7])
    path = write_features(tmp_path, {name: features[name] for name in ("wide", *others)}).path
    config = resolve_config(replace(gb.recipes.features(), missing="zero"), data=path, out=str(tmp_path / "run"))
    data, pool, pooled = load_run_data(path, config), TemporalPooling.statistics, []

    def counting_pool(self, x):
        pooled.append(len(x))
        return pool(self, x)

    def trained():
        pooled.clear()
        return weights_after_an_epoch(data, config)

    monkeypatch.setattr(TemporalPooling, "statistics", counting_pool)
    once = trained()
    assert sum(pooled) == len(data.train) * (2 if others else 1)
    monkeypatch.setattr("gblend.training.pooled_inputs.MAX_VALUES", 0)
    torch.testing.assert_close(trained(), once, rtol=0, atol=0)
    assert sum(pooled) > 10 * len(data.train)


@pytest.mark.parametrize("settings", [{"precision": "bf16"}, {"micro_batches": 4}, {"missing": "zero"}], ids=str)
def test_segment_means_keep_their_bits_in_bf16_and_for_parts_of_a_batch(settings, tmp_path, monkeypatch):
    narrow = [*np.random.default_rng(0).normal(size=(len(CLASSES), 24, 1))]
    if "missing" in settings:
        narrow = [None if at % 5 else values for at, values in enumerate(narrow)]
    path = write_features(tmp_path, {"narrow": narrow, "vector": noisy_vectors(5, seed=0)}).path
    config = resolve_config(replace(gb.recipes.features(), **settings), data=path, out=str(tmp_path / "run"))
    data = load_run_data(path, config)
    once = weights_after_an_epoch(data, config)
    monkeypatch.setattr("gblend.training.pooled_inputs.MAX_VALUES", 0)
    torch.testing.assert_close(weights_after_an_epoch(data, config), once, rtol=0, atol=0)
