"""Measured losses agree with those of single clips, and measuring changes nothing."""

import math

import numpy as np
import pytest
import torch
import torch.nn.functional as F

from gblend.data.inputs import to_inputs
from gblend.networks.make_model import make_model
from gblend.networks.model import BlendModel
from gblend.schemas import FeatureSpec
from gblend.scoring.predictors import score_heads
from gblend.training import forward_pass
from gblend.training.measure import measure
from gblend.training.outputs import measure_outputs
from tests.support.tiny import CLASSES, MODALITIES, MemoryClips, tiny_config

HEADS = (*MODALITIES, "fused")
SPEC = FeatureSpec()


def model(seed: int = 0) -> BlendModel:
    """Return a model whose BatchNorm statistics are not the initial ones, as after training."""
    network = make_model(MODALITIES, len(CLASSES), tiny_config().model, seed=seed)
    generator = torch.Generator().manual_seed(seed)
    for name, buffer in network.named_buffers():
        if name.endswith("running_mean"):
            buffer.copy_(0.1 * torch.randn(buffer.shape, generator=generator))
    return network


def one_by_one(network: BlendModel, clips: MemoryClips, positions) -> dict[str, list[tuple[float, bool]]]:
    network.eval()
    losses: dict[str, list[tuple[float, bool]]] = {name: [] for name in network.head_names}
    for position in positions:
        sample = clips[position, None]
        inputs = to_inputs({name: torch.from_numpy(a)[None] for name, a in sample["arrays"].items()}, SPEC)
        with torch.no_grad():
            predictions = network(inputs, {name: torch.tensor([p]) for name, p in sample["present"].items()})
        for name, logits in predictions.items():
            loss = F.cross_entropy(logits.double(), torch.tensor([sample["labels"][""]]))
            losses[name].append((float(loss), int(logits.argmax()) == sample["labels"][""]))
    return losses


@pytest.mark.parametrize("batch", [1, 4, 64])
def test_losses_do_not_depend_on_the_batch_size(batch, monkeypatch):
    monkeypatch.setattr(forward_pass, "MEASURE_BATCH", batch)
    network, clips = model(), MemoryClips(11, seed=0)
    expected = one_by_one(network, clips, range(11))
    for name, losses in measure(network, clips, spec=SPEC).items():
        np.testing.assert_allclose(losses.loss_nats, [loss for loss, _ in expected[name]], rtol=2e-5)
        assert losses.correct.tolist() == [correct for _, correct in expected[name]]


class TensorClips(MemoryClips):
    """Clips with two tensors of the user: a vector, and a sequence that few clips have."""

    def __init__(self, count: int) -> None:
        super().__init__(count, seed=0)
        rng = np.random.default_rng(0)
        self._tensors = {name: rng.normal(size=(count, *shape)).astype(np.float32) for name, shape in SHAPES.items()}
        self._modalities = tuple(SHAPES)
        self._has = {"pose": rng.random(count) < 0.9, "steps": rng.random(count) < 0.2}

    def __getitem__(self, window_index):
        position, _ = window_index
        return {
            "position": position,
            "labels": {"": int(self.labels[position])},
            "arrays": {name: values[position] for name, values in self._tensors.items() if name in self._modalities},
            "present": {name: bool(has[position]) for name, has in self._has.items() if name in self._modalities},
        }


SHAPES = {"pose": (5,), "steps": (3, 7)}


@pytest.mark.parametrize("modality", [*SHAPES, "fused"])
def test_larger_batches_of_tensors_change_no_bit(modality, monkeypatch):
    network = make_model(tuple(SHAPES), len(CLASSES), tiny_config().model, seed=0, shapes=SHAPES).branch(modality)
    clips, losses = TensorClips(99), []
    for size in (16, 48):
        for name in ("VECTORS_AT_ONCE", "SEQUENCES_AT_ONCE"):
            monkeypatch.setattr(forward_pass, name, size)
        losses.append(measure(network, clips, spec=SPEC)[modality].loss_nats)
    np.testing.assert_array_equal(*losses)


def test_scores_are_means_over_the_clips():
    network, clips = model(), MemoryClips(11, seed=0)
    expected = one_by_one(network, clips, range(11))
    score = measure(network, clips, spec=SPEC)["fused"].score()
    assert score.loss_nats == pytest.approx(np.mean([loss for loss, _ in expected["fused"]]), rel=1e-5)
    assert (score.value, score.count) == (np.mean([correct for _, correct in expected["fused"]]), 11)


def test_chosen_positions_come_back_in_the_order_asked_for():
    network, clips = model(), MemoryClips(11, seed=0)
    everywhere = measure(network, clips, spec=SPEC)["rgb"].loss_nats
    chosen = measure(network, clips, [7, 0, 10], spec=SPEC)["rgb"].loss_nats
    np.testing.assert_allclose(chosen, everywhere[[7, 0, 10]], rtol=1e-5)


@pytest.mark.guarantee("exact-losses")
def test_every_clip_is_drawn_once_and_in_its_central_window(monkeypatch):
    monkeypatch.setattr(forward_pass, "MEASURE_BATCH", 4)
    clips = MemoryClips(11, seed=0)
    measure(model(), clips, spec=SPEC)
    assert sorted(clips.drawn) == [(position, None) for position in range(11)]


def test_a_branch_is_measured_on_its_own_modality_alone():
    clips = MemoryClips(5, seed=0)
    assert list(measure(model().branch("logmel"), clips, spec=SPEC)) == ["logmel"]


def test_a_clip_that_lacks_the_modality_does_not_count_for_its_head():
    clips = MemoryClips(10, seed=0, absent={"logmel": [2, 5]})
    measured = measure(model(), clips, spec=SPEC)
    assert measured["logmel"].counted.tolist() == [i not in (2, 5) for i in range(10)]
    assert measured["rgb"].score().count == measured["fused"].score().count == 10
    kept = measure(model(), clips, [i for i in range(10) if i not in (2, 5)], spec=SPEC)
    assert measured["logmel"].score().loss_nats == pytest.approx(kept["logmel"].score().loss_nats, rel=1e-6)


def test_the_fused_head_counts_clips_that_have_anything():
    clips = MemoryClips(6, seed=0, absent={"rgb": [0, 1], "flow": [0, 1], "logmel": [0]})
    assert measure(model(), clips, spec=SPEC)["fused"].counted.tolist() == [False, *[True] * 5]


def test_a_head_without_a_single_clip_scores_nan():
    clips = MemoryClips(4, seed=0, absent={"flow": [0, 1, 2, 3]})
    score = measure(model(), clips, spec=SPEC)["flow"].score()
    assert math.isnan(score.loss_nats)
    assert score.count == 0


def test_losses_that_are_nan_are_reported():
    network = model()
    with torch.no_grad():
        network.heads["rgb"].bias.fill_(float("nan"))
    measured = measure(network, MemoryClips(4, seed=0), spec=SPEC)
    assert np.isnan(measured["rgb"].loss_nats).all()
    assert np.isfinite(measured["fused"].loss_nats).all()


def test_a_head_that_returns_nan_has_no_correct_clip():
    network = model()
    with torch.no_grad():
        network.heads["rgb"].bias.fill_(float("nan"))
    assert not measure(network, MemoryClips(6, seed=0), spec=SPEC)["rgb"].correct.any()


def test_outputs_are_log_probabilities_in_the_order_asked_for(monkeypatch):
    monkeypatch.setattr(forward_pass, "MEASURE_BATCH", 4)
    network, clips = model(), MemoryClips(11, seed=0)
    chosen = [7, 0, 10, 3, 5]
    outputs = measure_outputs(network, clips, chosen, spec=SPEC)[""]
    assert outputs.heads == HEADS
    assert outputs.log_probs.dtype == np.float32
    assert outputs.labels.tolist() == [clips[position, None]["labels"][""] for position in chosen]
    assert outputs.positions.tolist() == chosen
    network.eval()
    for at, position in enumerate(chosen):
        sample = clips[position, None]
        inputs = to_inputs({name: torch.from_numpy(a)[None] for name, a in sample["arrays"].items()}, SPEC)
        with torch.no_grad():
            predictions = network(inputs, {name: torch.tensor([p]) for name, p in sample["present"].items()})
        for head, name in enumerate(HEADS):
            expected = F.log_softmax(predictions[name].double(), dim=1)[0]
            np.testing.assert_allclose(outputs.log_probs[head, at], expected, rtol=2e-5, atol=1e-6)


def test_outputs_do_not_count_clips_that_lack_the_modality():
    clips = MemoryClips(10, seed=0, absent={"logmel": [2, 5]})
    outputs = measure_outputs(model(), clips, spec=SPEC)[""]
    head = HEADS.index("logmel")
    assert np.flatnonzero(~outputs.counted[head]).tolist() == [2, 5]
    assert (outputs.log_probs[head, [2, 5]] == 0).all()
    assert outputs.counted.sum() == 4 * 10 - 2


def test_scores_from_outputs_equal_measured_scores():
    network, clips = model(), MemoryClips(11, seed=0, absent={"flow": [1, 4]})
    measured = {head: losses.score() for head, losses in measure(network, clips, spec=SPEC).items()}
    scores = score_heads(measure_outputs(network, clips, spec=SPEC))
    for head, score in scores.items():
        assert (score.loss_nats, score.count) == (measured[head].loss_nats, measured[head].count)
        assert score.metrics.items() >= measured[head].metrics.items()


@pytest.mark.parametrize("function", [measure, measure_outputs])
@pytest.mark.parametrize("training", [True, False])
def test_measuring_does_not_change_the_network_or_random_state(training, function):
    network = model().train(training)
    for parameter in network.parameters():
        parameter.grad = torch.ones_like(parameter)
    state = {name: values.clone() for name, values in network.state_dict().items()}
    numpy_state, torch_state = np.random.get_state()[1].copy(), torch.get_rng_state()  # noqa: NPY002
    function(network, MemoryClips(9, seed=0), spec=SPEC)
    assert all(module.training is training for module in network.modules())
    assert all(torch.equal(values, state[name]) for name, values in network.state_dict().items())
    assert all((parameter.grad == 1).all() for parameter in network.parameters())
    assert torch.equal(torch.get_rng_state(), torch_state)
    np.testing.assert_array_equal(np.random.get_state()[1], numpy_state)  # noqa: NPY002


def test_the_mode_is_restored_when_reading_fails():
    class Broken(MemoryClips):
        def select_modalities(self, modalities):
            return self

        def __getitem__(self, draw):
            raise ValueError("damaged")

    network = model().train()
    with pytest.raises(ValueError, match="damaged"):
        measure(network, Broken(4, seed=0), spec=SPEC)
    assert network.training
