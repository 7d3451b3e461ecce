"""States of a training that continue it in another way than it was saved."""

import io

import pytest
import torch

from gblend.config import ComputeConfig, OptimConfig, TrainConfig
from gblend.networks.make_model import make_model
from gblend.networks.prepare import prepare_for_training
from gblend.training.loop import EpochRange, make_optimizer, train_networks
from gblend.training.train_state import Learner, State, TrainState
from tests.support.tiny import CLASSES, MODALITIES, tiny_config, tiny_data


def train_epoch(config: TrainConfig, memory_format: str, state: State | None = None) -> State:
    """Train the first epoch, or the second one from the state after the first."""
    network = make_model(MODALITIES, len(CLASSES), config.model, seed=0)
    prepare_for_training(network, config, ComputeConfig(memory_format=memory_format))
    learner = Learner(
        model=network, weights=dict.fromkeys(network.head_names, 0.25), optimizer=make_optimizer(network, config)
    )
    training = TrainState(learners=[learner])
    if state is not None:
        training.load_state_dict(state)
    epoch = EpochRange(start_epoch=training.epoch, epochs=1)
    train_networks(training, tiny_data(), config, epoch_range=epoch, seed=0)
    return training.state_dict()


@pytest.mark.parametrize("optimizer", ["sgd", "adamw"])
def test_a_training_may_continue_in_another_memory_format(optimizer):
    config = tiny_config(optim=OptimConfig(name=optimizer, learning_rate=0.01))
    file = io.BytesIO()
    torch.save(train_epoch(config, "channels-last"), file)
    continued = []
    for memory_format in ("channels-last", "contiguous"):
        file.seek(0)
        continued.append(train_epoch(config, memory_format, torch.load(file, weights_only=True)))
    same, other = (state["0.parameters"] for state in continued)
    torch.testing.assert_close(other, same, rtol=1e-3, atol=1e-4)


class PreemptedError(Exception):
    pass


def test_an_epoch_that_a_gpu_has_begun_continues_on_a_cpu_with_generators_seeded_anew():
    config = tiny_config()

    def preempt() -> None:
        raise PreemptedError

    def finish_epoch(generators: list[list[torch.Tensor]]) -> dict[str, torch.Tensor]:
        network = make_model(MODALITIES, len(CLASSES), config.model, seed=0)
        weights = dict.fromkeys(network.head_names, 0.25)
        training = TrainState(
            learners=[Learner(model=network, weights=weights, optimizer=make_optimizer(network, config))]
        )
        epoch = EpochRange(start_epoch=0, epochs=1)
        with pytest.raises(PreemptedError):
            train_networks(training, tiny_data(), config, epoch_range=epoch, seed=0, after_step=preempt)
        training.load_state_dict({**training.state_dict(), "generators": generators})
        train_networks(training, tiny_data(), config, epoch_range=epoch, seed=0)
        return network.state_dict()

    cuda_state = torch.zeros(16, dtype=torch.uint8)  # The seed and the offset of Philox, 8 bytes each.
    from_a_gpu = [[cuda_state, torch.get_rng_state(), cuda_state]]
    torch.testing.assert_close(finish_epoch(from_a_gpu), finish_epoch([]), rtol=0, atol=0)
