"""On a clock that counts the clips in encoders, a dry run projects the time of the real run."""

import random

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import torch

import gblend as gb
from gblend.data.batches import batch_sizes, training_loader
from gblend.data.shared_loader import LoaderSettings, SharedLoader
from gblend.dry_run.sample import count_clips, sample_data
from tests.support.cases import seeds
from tests.support.counting_clock import counting_clock, write_data


@pytest.fixture
def clock():
    with counting_clock() as counting:
        yield counting


def project_and_train(data, config, clock, *, loaders=0, **options):
    options["compute"] = gb.ComputeConfig(in_process=True, loader_processes=loaders)
    estimate = gb.fit(data, config, dry_run=True, **options)
    clock.now_s = 0.0
    gb.fit(data, config, **options)
    return estimate.seconds, clock.now_s


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(5))
def test_the_projection_counts_the_work_of_the_real_run(seed, tmp_path, clock):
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
    projected, real = project_and_train(data, config, clock, method=method, out=tmp_path / "run")
    # The plan's check of the model adds two clips to the several thousand of a run.
    assert projected == pytest.approx(real, rel=0.01)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2))
def test_it_counts_slow_saves_by_the_rule_of_the_trainer(seed, tmp_path, clock, monkeypatch):
    rng = random.Random(seed)
    model_s = rng.choice([0.1, 17, 53, 1001])
    clock.save_s = lambda state: model_s * sum(name.endswith(".parameters") for name in state)
    settings = {"epochs": 4, "min_epoch_steps": 0, "batch_size": 32, "model.tensor_width": 128}
    settings |= {"blend.first_epochs": 2, "blend.next_epochs": 2, "blend.refit_epochs": rng.randint(0, 1)}
    config = gb.recipes.features().with_settings(settings)
    every = [None, None, 7, 0][seed % 4]
    monkeypatch.setattr("gblend.runs.save_rule.DEFAULT_STEPS", [4, 7][seed % 2])  # In proportion to these epochs.
    options = {
        "method": "online",
        "out": tmp_path / "run",
        "compute": gb.ComputeConfig(in_process=True, checkpoint_every=every),
    }
    data = write_data(tmp_path / "data", 800)
    estimate = gb.fit(data, config, dry_run=True, **options)
    vars(clock).update(now_s=0.0, saves=[], peak_bytes=0)
    gb.fit(data, config, **options)
    (row,) = estimate.methods
    # Batches differ by a clip, which can move a save to the next occasion.
    assert row.saving_fraction * row.seconds == pytest.approx(sum(each.seconds for each in clock.saves), rel=0.1)
    assert estimate.seconds == pytest.approx(clock.now_s, rel=0.02)
    assert estimate.checkpoint_bytes == pytest.approx(clock.peak_bytes, rel=0.1)


@pytest.mark.slow
def test_each_fold_counts_with_its_own_clips(tmp_path, clock):
    labels = np.arange(600) % 2
    table = {"id": [f"c{at}" for at in range(600)], "label": labels, "split": ["train"] * 600}
    table |= {
        "a": list(np.random.default_rng(0).normal(np.eye(2)[labels])),
        "site": np.repeat(range(4), [300, 200, 50, 50]),
    }
    pq.write_table(pa.table(table), path := tmp_path / "table.parquet")
    data = gb.preprocess(gb.Manifest.from_table(path, videos=path), out=tmp_path / "data")
    config = gb.recipes.features().with_settings({"epochs": 3, "min_epoch_steps": 0, "modalities": ("a",)})
    options = {
        "methods": ["uni:a"],
        "folds": "site",
        "out": tmp_path / "out",
        "compute": gb.ComputeConfig(in_process=True),
    }
    estimate = gb.compare(data, config, dry_run=True, **options)
    clock.now_s = 0.0
    gb.compare(data, config, **options)
    assert sum(row.seconds for row in estimate.methods) == pytest.approx(clock.now_s, rel=0.01)


@pytest.mark.slow
def test_so_it_does_if_the_heads_are_fitted_first(tmp_path, clock):
    settings = {"epochs": 2, "min_epoch_steps": 0, "batch_size": 8, "model.head_init": "regression"}
    config = gb.recipes.features().with_settings(settings | {"model.tensor_width": 4})
    data = write_data(tmp_path / "data", 1300)
    projected, real = project_and_train(data, config, clock, method="equal", out=tmp_path / "run")
    assert projected == pytest.approx(real, rel=0.01)


@pytest.mark.slow
@pytest.mark.parametrize("batch_s", [100, 5000])  # A step takes 192.
def test_and_if_ten_loaders_share_a_store_so_that_their_batches_arrive_together(batch_s, tmp_path, clock, monkeypatch):
    load = SharedLoader.batches

    def load_in_rounds(self, name, modalities, indices):
        started_s = clock.now_s
        for at, batch in enumerate(load(self, name, modalities, indices)):
            if indices[at][1] is not None:
                clock.now_s = max(clock.now_s, started_s + batch_s * min(len(indices), 10 * (at // 10 + 1)))
            yield batch

    monkeypatch.setattr(SharedLoader, "batches", load_in_rounds)
    config = gb.recipes.features().with_settings({"epochs": 5, "min_epoch_steps": 0, "batch_size": 32})
    data = write_data(tmp_path / "data", 5000)
    projected, real = project_and_train(data, config, clock, loaders=10, method="naive", out=tmp_path / "run")
    # The first wait of two short epochs also counts as warm-up: at most 20 steps in a run of over 500.
    assert projected == pytest.approx(real, rel=0.04)


@pytest.mark.parametrize("seed", seeds(20))
def test_a_sample_has_the_batch_sizes_of_a_long_epoch(seed):
    rng = random.Random(seed)
    batch_size = rng.randint(3, 256)
    clips = rng.randint(batch_size**2 + 100, 2_000_000)
    sampled = count_clips(rng.randint(11, 64), of_clips=clips, batch_size=batch_size)
    assert set(batch_sizes(sampled, batch_size)) == set(batch_sizes(clips, batch_size))


@pytest.mark.parametrize("batch_size", [1, 2, 3, 4, 16, 48])
def test_no_batch_of_a_sample_is_too_small_for_the_workers_of_the_real_run(batch_size):
    for clips in range(2, 1100):
        sampled = count_clips(11, of_clips=clips, batch_size=batch_size)
        assert min(batch_sizes(sampled, batch_size)) >= min(batch_sizes(clips, batch_size)), clips


@pytest.mark.parametrize(("reading", "repeats"), [("memory", True), ("ranges", True), ("disk", False)])
def test_a_sample_spans_the_dataset_and_repeats_no_clips_that_only_it_would_find_cached(reading, repeats, tmp_path):
    data = gb.load_run_data(write_data(tmp_path, 3000), gb.recipes.features(), LoaderSettings())
    sample = sample_data(data, steps=4, train_clips=64, reading=reading).train
    numbers = sorted(map(int, sample.index.clip_ids))
    assert (len(set(numbers)), numbers[0] < 600, numbers[-1] > 2400) == (64, True, True)
    first, second = training_loader(sample, [list(range(16))] * 2, (0,))  # Two passes of one epoch.
    assert first.position.tolist() == list(range(16))
    assert torch.equal(first.arrays["a"], second.arrays["a"]) == repeats
