"""On a clock that counts the clips in encoders, a dry run projects the time of the real run."""

import random
import time

import numpy as np
import pytest
import torch

import gblend as gb
from gblend.data.batches import training_loader
from gblend.data.shared_loader import LoaderSettings
from gblend.dry_run.sample import sample_data
from gblend.networks.tensor_encoders import PooledMlp
from tests.support.cases import seeds


def write_data(out, clips):
    labels = np.arange(clips) % 3
    rng = np.random.default_rng(0)
    return gb.Dataset.from_arrays({name: rng.normal(np.eye(3)[labels]) for name in "ab"}, labels, out=out).path


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(5))
def test_the_projection_counts_the_work_of_the_real_run(seed, tmp_path, monkeypatch):
    rng = random.Random(seed)
    method = rng.choice(["naive", "tracked", "online", "online", "online", "offline"])
    settings = {"epochs": rng.randint(3, 5), "min_epoch_steps": rng.choice([0, 0, 30]), "batch_size": 32}
    settings |= {"model.tensor_width": 4, "blend.refit_epochs": rng.randint(0, 2), "blend.first_epochs": 2}
    if method == "online":
        settings["blend.probes"] = rng.choice(["shared", "sequential"])
        settings["blend.probe_end"] = rng.choice(["last", "best-v"])
        settings["blend.probe_fraction"] = rng.choice([0.5, 1.0])
    config = gb.recipes.features().with_settings(settings)
    data = write_data(tmp_path / "data", rng.choice([200, 1300]))
    clock = [0.0]

    def count(module, inputs):
        if isinstance(module, PooledMlp):
            clock[0] += len(inputs[0]) * (3 if module.training else 1)

    monkeypatch.setattr(time, "perf_counter", lambda: clock[0])
    options = {"method": method, "out": tmp_path / "run", "compute": gb.ComputeConfig(in_process=True)}
    with torch.nn.modules.module.register_module_forward_pre_hook(count):
        estimate = gb.fit(data, config, dry_run=True, **options)
        clock[0] = 0.0
        gb.fit(data, config, **options)
    # The plan's check of the model adds two clips to the several thousand of a run.
    assert estimate.seconds == pytest.approx(clock[0], rel=0.01)


@pytest.mark.parametrize(("reading", "repeats"), [("memory", True), ("ranges", True), ("disk", False)])
def test_a_sample_spans_the_dataset_and_repeats_no_clips_that_only_it_would_find_cached(reading, repeats, tmp_path):
    data = gb.load_run_data(write_data(tmp_path, 3000), gb.recipes.features(), LoaderSettings())
    sample = sample_data(data, steps=4, train_clips=64, reading=reading).train
    numbers = sorted(map(int, sample.index.clip_ids))
    assert (len(set(numbers)), numbers[0] < 600, numbers[-1] > 2400) == (64, True, True)
    first, second = (next(training_loader(sample, [list(range(16))], (epoch,))) for epoch in range(2))
    assert first.position.tolist() == list(range(16))
    assert torch.equal(first.arrays["a"], second.arrays["a"]) == repeats
