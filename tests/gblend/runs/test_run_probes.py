"""Probes do not change the run, cost what is recorded, and end with the right epoch."""

from dataclasses import replace

import pytest

from gblend.config import BlendConfig, OptimConfig
from gblend.estimation import probes as probes_module
from gblend.runs.progress import branch_epochs
from gblend.runs.trainer import Trainer
from gblend.schemas.run import estimate_record
from gblend.storage.documents import read_lines
from tests.support.tiny import MODALITIES, tiny_config, tiny_data
from tests.support.trained_runs import (
    assert_same_parameters,
    estimates_of,
    train_offline,
    train_run,
)

pytestmark = pytest.mark.slow


@pytest.mark.guarantee("probes")
def test_fixed_run_with_the_weights_of_an_offline_run_gives_the_same_bits(tmp_path):
    estimate = train_offline(tmp_path)
    config = tiny_config(blend=BlendConfig(fixed_weights=estimate.weights))
    train_run(tmp_path / "fixed", "fixed", config=config)
    assert_same_parameters(tmp_path / "offline", tmp_path / "fixed")


@pytest.mark.guarantee("probes")
def test_probes_do_not_change_the_run(tmp_path, monkeypatch):
    train_run(tmp_path / "online", "online")
    weights = {
        record.epoch: dict(zip(record.heads, record.weights, strict=True))
        for record in map(estimate_record, read_lines(str(tmp_path / "online" / "weights.jsonl")))
    }
    assert list(weights) == [0, 2]

    monkeypatch.setattr(Trainer, "decide_weights", lambda self, super_epoch: weights[super_epoch.start_epoch])
    train_run(tmp_path / "without-probes", "online")
    assert_same_parameters(tmp_path / "online", tmp_path / "without-probes")


def test_online_probe_over_all_epochs_equals_the_single_modality_run(tmp_path, monkeypatch):
    """Only the random stream differs, so the test replaces it."""
    config = tiny_config(blend=BlendConfig(first_epochs=3))
    train = probes_module.train_networks
    monkeypatch.setattr(probes_module, "train_networks", lambda *args, **kw: train(*args, **{**kw, "stream": 0}))
    offline = train_offline(tmp_path, config)
    train_run(tmp_path / "online", "online", config=config)
    online = estimate_record(read_lines(str(tmp_path / "online" / "weights.jsonl"))[0])
    assert online.weights == offline.weights
    assert online.end_valid == offline.end_valid


def test_probe_is_measured_after_every_epoch_only_with_probe_end_best_v(tmp_path, monkeypatch):
    """Four probes have two epochs, then one. The run itself is measured where a probe starts."""
    measured = []
    take_snapshot = probes_module.take_snapshot
    monkeypatch.setattr(probes_module, "take_snapshot", lambda *args: measured.append(args) or take_snapshot(*args))
    counts = {}
    for end in ("last", "best-v"):
        measured.clear()
        blend = BlendConfig(first_epochs=2, next_epochs=1, probe_end=end)
        train_run(tmp_path / end, "online", config=tiny_config(blend=blend))
        counts[end] = len(measured)
        first, second = estimates_of(tmp_path / end)
        assert set(first.end_epochs) <= ({2} if end == "last" else {1, 2})
        assert set(second.end_epochs) == {1}
    assert counts == {"last": 4 * (1 + 1), "best-v": 4 * (2 + 1)}


def test_smoothing_uses_the_weights_of_the_previous_super_epoch(tmp_path):
    blend = BlendConfig(first_epochs=2, next_epochs=1, smoothing=0.75, shrinkage=1.0)
    train_run(tmp_path / "run", "online", config=tiny_config(blend=blend))
    first, second = (estimate_record(line) for line in read_lines(str(tmp_path / "run" / "weights.jsonl")))
    assert first.previous_weights == ()
    assert second.previous_weights == first.weights


def test_reuse_offline_starts_an_online_run_with_the_offline_estimate(tmp_path):
    config = tiny_config(blend=BlendConfig(first_epochs=2, next_epochs=1, reuse="offline"))
    offline = train_offline(tmp_path, config)
    probes = {head: str(tmp_path / f"uni-{head}-s0") for head in MODALITIES} | {"fused": str(tmp_path / "naive-s0")}
    result = train_run(tmp_path / "online", "online", config=config, needed=probes)
    first, second = estimates_of(tmp_path / "online")
    assert first == offline
    assert (second.epoch, second.probe_epochs) == (2, 1)
    # 3 epochs of the run, 4 probes of 1 epoch, and 4 finished runs of 3 epochs.
    assert (result.branch_epochs, result.borrowed_epochs) == (3 + 4 + 12, 12)
    assert branch_epochs("online", config, modalities=3) == 3 + 4


def test_cost_of_probes_is_proportional_to_their_share_of_the_clips(tmp_path):
    data = replace(tiny_data(), probe_part=list(range(12)), train_slice=list(range(9)))
    result = train_run(tmp_path / "online", "online", data=data)
    assert result.branch_epochs == 3 + 0.5 * 4 * 3
    assert branch_epochs("online", tiny_config(), modalities=3, probe_share=0.5) == result.branch_epochs
    assert result.train_samples == 9 * 24


def test_probe_epochs_shortens_the_probes_and_their_cost(tmp_path):
    short = tiny_config(blend=BlendConfig(first_epochs=2, next_epochs=1, probe_epochs=1))
    result = train_run(tmp_path / "short", "online", config=short)
    train_run(tmp_path / "one", "online", config=tiny_config(blend=BlendConfig(first_epochs=1, next_epochs=2)))
    first, second = estimates_of(tmp_path / "short")
    assert first == estimates_of(tmp_path / "one")[0]
    assert [(record.epoch, record.probe_epochs) for record in (first, second)] == [(0, 1), (2, 1)]
    assert result.branch_epochs == 3 + 4 * (1 + 1)


def test_shared_and_sequential_probes_give_the_same_bits(tmp_path):
    for kind in ("shared", "sequential"):
        train_run(tmp_path / kind, "online", config=tiny_config(blend=BlendConfig(first_epochs=2, probes=kind)))
    assert_same_parameters(tmp_path / "shared", tmp_path / "sequential")


@pytest.mark.parametrize("method", ["online", "tracked", "equal"])
def test_clip_is_decoded_once_per_epoch_for_the_run_and_once_for_all_probes(tmp_path, method):
    data = tiny_data()
    config = tiny_config(blend=BlendConfig(first_epochs=2, next_epochs=1, refit_epochs=0))
    train_run(tmp_path / "run", method, data=data, config=config)
    decoded = [position for position, entropy in data.train.drawn if entropy is not None]
    times = 2 if method == "online" else 1
    assert sorted(decoded) == sorted(list(range(24)) * times * config.epochs)


def test_probe_end_best_v_finds_an_earlier_epoch(tmp_path):
    """The learning rate is so high that the second epoch is worse than the first."""
    blend = BlendConfig(first_epochs=2, next_epochs=1, probe_end="best-v")
    config = tiny_config(blend=blend, optim=OptimConfig(learning_rate=0.3, schedule="constant"))
    train_run(tmp_path / "online", "online", config=config)
    last = replace(config, blend=replace(blend, probe_end="last"))
    train_run(tmp_path / "last", "online", config=last)
    best, end = (estimates_of(tmp_path / name)[0] for name in ("online", "last"))
    assert best.start_valid == end.start_valid
    assert 1 in best.end_epochs
    for head, epoch, one, other in zip(best.heads, best.end_epochs, best.end_valid, end.end_valid, strict=True):
        assert one == other if epoch == 2 else one < other, head
