"""Everything that `test_distributed` trains and measures, the same with one worker or two."""

import dataclasses
from dataclasses import replace
from pathlib import Path

import numpy as np
import timm
import torch
import torch.distributed as dist
from timm.models import save_for_hf
from torch import nn

from gblend.config import BlendConfig, ComputeConfig, EncodersConfig, LossConfig, OptimConfig
from gblend.data.batches import measuring_loader, training_batches
from gblend.data.inputs import to_inputs
from gblend.estimation.estimate_weights import ProbeLosses, estimate
from gblend.estimation.probes import Probes
from gblend.methods import RunSpec
from gblend.methods.mmpareto import MMPareto
from gblend.methods.ogm_ge import OgmGe
from gblend.methods.umt import Teachers
from gblend.methods.uncertainty import LearnedWeights
from gblend.networks import distributed
from gblend.networks.batch_norm import SyncedBatchNorm
from gblend.networks.make_model import make_model
from gblend.networks.prepare import prepare_for_training
from gblend.runs.runner import Runner
from gblend.scoring.head_outputs import load_outputs
from gblend.scoring.predictors import score_predictions
from gblend.storage.documents import to_json
from gblend.training.loop import EpochRange, make_optimizer, train, train_networks
from gblend.training.measure import measure
from gblend.training.outputs import measure_outputs
from gblend.training.snapshots import snapshots_to_state
from gblend.training.step_hooks import StepHook
from gblend.training.train_state import Learner, TrainState
from tests.support.tiny import CLASSES, EVENT, MODALITIES, TASK, VERB, MemoryClips, tiny_config, tiny_data

HEADS = (*MODALITIES, "fused")
ABSENT = {"logmel": [0, 3, 4]}
"""Clips without audio, so that the workers' shares of a batch differ in the number of clips that count."""

BY_ACCURACY = {"measure": "accuracy", "overfitting_floor": "standard-error", "fused_floor": 0.2}
ZERO_BUT_ONE = {"rgb": 0.0, "flow": 0.0, "logmel": 1.0, "fused": 0.0}
STEPS = ("blend", "weighted", "learned", "modulated", "pareto", "taught", "detached", "experts", "probes", "tasks")
"""Kinds of training: a blend; with class weights; with learned weights; with modulated gradients; with those of
MMPareto; with teachers; with a fused head whose gradient does not reach the encoders; with experts whose predictions
are joined with that of the model; branches side by side; and several tasks, one of them multi-label, with unlabelled
clips."""

MICRO_BATCHED = ("blend", "learned", "modulated", "pareto", "taught", "tasks", "scarce")
"""Kinds that are also trained with three micro-batches per worker. In ``scarce``, no last micro-batch contains audio,
but one worker's first does."""

TASKS = (replace(VERB, name="unlabelled"), replace(EVENT, name="event-unlabelled"))
"""Every fourth clip has no label, so that the workers' shares differ in the number of clips that count."""

TWO_EPOCHS = EpochRange(start_epoch=0, epochs=2)


def joint_model():
    return make_model(MODALITIES, len(CLASSES), tiny_config().model, seed=0)


def odd_data(tasks=(TASK,)):
    return tiny_data(train=25, heldout=9, absent=ABSENT, tasks=tasks)


def scarce_data():
    """Return data in which only the first two clips of worker 0 have audio.

    With a single worker, both clips are in the first of three micro-batches.
    """
    (batch,) = training_batches(25, batch_size=100, entropy=(0, 0, 0), rank=0, world=2)
    silent = [i for i in range(25) if i not in batch[:2]]
    return replace(odd_data(), train=MemoryClips(25, seed=1, absent={"logmel": silent}))


def multi_task_model():
    return make_model(MODALITIES, {task.name: len(task.classes) for task in TASKS}, tiny_config().model, seed=0)


def trained(weights: dict[str, float]) -> dict[str, torch.Tensor]:
    network = joint_model()
    train(network, odd_data(), tiny_config(), weights=weights, position=TWO_EPOCHS, seed=0)
    return network.state_dict()


def one_sgd_step(kind: str, *, micro_batches: int = 1) -> dict[str, torch.Tensor]:
    """Train one step on all clips, without dropout and without batch statistics.

    So the division among workers must not change the result.
    """
    loss = LossConfig(label_smoothing=0.1, class_weights=(0.2, 1.0, 3.0) if kind == "weighted" else "equal")
    optim = OptimConfig(learning_rate=0.1, schedule="constant")
    missing = "zero" if kind == "scarce" else "drop"
    config = tiny_config(batch_size=100, optim=optim, loss=loss, missing=missing, micro_batches=micro_batches)
    networks = {"blend": multi_task_model() if kind == "tasks" else joint_model()}
    if kind == "probes":
        networks = {head: joint_model().branch(head) for head in HEADS}
    if kind in ("modulated", "taught", "experts"):
        networks = {"fused": joint_model().branch("fused")}
    if kind == "detached":
        networks["blend"].detached = True
    if kind == "experts":
        networks["fused"].add_experts({name: joint_model().branch(name) for name in MODALITIES})
    other = make_model(MODALITIES, len(CLASSES), tiny_config().model, seed=1)
    learned = LearnedWeights(HEADS)
    hooks: dict[str, StepHook] = {
        "learned": learned,
        "modulated": OgmGe(alpha=0.5),
        "pareto": MMPareto(gain=1.5),
        "taught": Teachers(dict(other.encoders.items()), strength=1.0),
    }
    weights = {"rgb": 0.4, "flow": 0.3, "logmel": 0.2, "fused": 0.1}
    if kind == "tasks":
        weights = {head: 0.1 * i for i, head in enumerate(networks["blend"].head_names)}
    learners = []
    for name, network in networks.items():
        # Frozen in eval mode, whoever asks for training: so there is no dropout either.
        network.train = lambda mode=True, network=network: type(network).train(network, False)  # type: ignore
        learners.append(
            Learner(
                model=network,
                weights=weights if name == "blend" else {name: 1.0},
                optimizer=make_optimizer(network, config, learned if kind == "learned" else None),
                hooks=[hooks[kind]] if kind in hooks else [],
            )
        )
    data = {"tasks": lambda: odd_data(TASKS), "scarce": scarce_data}.get(kind, odd_data)()
    train_networks(TrainState(learners=learners), data, config, epoch_range=EpochRange(start_epoch=0, epochs=1), seed=0)
    parameters = {
        f"{name}.{key}": values for name, network in networks.items() for key, values in network.named_parameters()
    }
    return {**parameters, "log_variance": learned.log_variance}


def clips_to_normalise() -> tuple[torch.Tensor, torch.Tensor]:
    """Return seven clips with a mean far from zero, and the gradients of the outputs."""
    generator = torch.Generator().manual_seed(0)
    x, upstream = torch.randn(2, 7, 3, 2, 4, 4, generator=generator, dtype=torch.float64)
    return 2.0 * x + 50.0, upstream


def synced_norm() -> dict:
    """Normalize five clips on worker 0 and two on worker 1, after a first pass with all clips on worker 0."""
    norm = SyncedBatchNorm.of(nn.BatchNorm3d(3, dtype=torch.float64))
    x, upstream = clips_to_normalise()
    norm(x[:7] if distributed.rank() == 0 else x[7:])
    clips = slice(0, 5) if distributed.rank() == 0 else slice(5, 7)
    x = x[clips].requires_grad_()
    output = norm(x)
    output.backward(upstream[clips])
    return {
        "output": output.detach(),
        "gradient": x.grad,
        "scale": norm.weight.grad,
        "offset": norm.bias.grad,
        "buffers": dict(norm.named_buffers()),
    }


def one_step_with_synced_norm(missing: str) -> dict[str, torch.Tensor]:
    """Train one step in training mode without dropout. With ``zero``, worker 1 has no clip with audio."""
    optim = OptimConfig(learning_rate=0.1, schedule="constant")
    config = tiny_config(batch_size=100, optim=optim, missing=missing, batch_norm="sync")
    network = joint_model()
    network.heads["fused"][0].p = 0.0
    prepare_for_training(network, config, ComputeConfig())
    data = scarce_data() if missing == "zero" else odd_data()
    train(
        network,
        data,
        config,
        weights=dict.fromkeys(HEADS, 0.25),
        position=EpochRange(start_epoch=0, epochs=1),
        seed=0,
    )
    return network.state_dict()


def measured(network) -> dict[str, np.ndarray]:
    data = odd_data()
    return {name: losses.loss_nats for name, losses in measure(network, data.heldout, spec=data.spec).items()}


def network_with_statistics(seed: int):
    """Return an untrained model with the running statistics of V, so that its outputs depend on the clip."""
    network, data = make_model(MODALITIES, len(CLASSES), tiny_config().model, seed=seed), odd_data()
    (batch,) = measuring_loader(data.heldout, range(9), batch_size=9, rank=0, world=1)
    inputs = to_inputs(batch.arrays, data.spec)
    with torch.no_grad():
        for _ in range(30):
            network(inputs, batch.present)
    return network


def outputs(network) -> dict:
    data = odd_data()
    return dataclasses.asdict(measure_outputs(network, data.heldout, spec=data.spec)[""])


def measured_tasks() -> dict:
    """Return losses, metrics and outputs for two tasks, one of them multi-label."""
    network, data = multi_task_model(), odd_data(TASKS)
    losses = measure(network, data.heldout, spec=data.spec)
    task_outputs = measure_outputs(network, data.heldout, spec=data.spec)
    return {
        "metrics": {head: result.score().metrics for head, result in losses.items()},
        "correct": {head: result.correct for head, result in losses.items()},
        "outputs": {key: dataclasses.asdict(result) for key, result in task_outputs.items()},
    }


def outputs_of_one_clip() -> dict:
    """Measure fewer clips than there are workers, so that one of them has nothing to do."""
    data = odd_data()
    return dataclasses.asdict(measure_outputs(joint_model(), data.heldout, [4], spec=data.spec)[""])


class Careless(nn.Module):
    """A custom model that changes its input in place and has an unused layer."""

    output_dim = 3

    def __init__(self, channels: int) -> None:
        super().__init__()
        self.used, self.unused = nn.Linear(channels, 3), nn.Linear(2, 2)

    def forward(self, x):
        return self.used(x.sub_(0.5).mean(dim=(2, 3, 4)))


def train_careless_network() -> dict[str, torch.Tensor]:
    encoders = EncodersConfig(rgb="tests.support.distributed_work:Careless")
    network = make_model(MODALITIES, len(CLASSES), replace(tiny_config().model, encoders=encoders), seed=0)
    train(network, odd_data(), tiny_config(), weights=dict.fromkeys(HEADS, 0.25), position=TWO_EPOCHS, seed=0)
    return network.state_dict()


def train_pretrained_network(folder: Path) -> dict[str, torch.Tensor]:
    torch.manual_seed(0)
    weights = timm.create_model("test_resnet", pretrained=False)
    save_for_hf(weights, str(folder), model_config={"architecture": "test_resnet"}, safe_serialization=True)
    encoders = EncodersConfig(rgb=f"timm:{folder}", size_px=16)
    network = make_model(MODALITIES, len(CLASSES), replace(tiny_config().model, encoders=encoders), seed=0)
    train(network, odd_data(), tiny_config(), weights=dict.fromkeys(HEADS, 0.25), position=TWO_EPOCHS, seed=0)
    return network.state_dict()


def estimated(**options) -> dict:
    """Estimate weights from two models created from seeds, so that only the measurements can differ."""
    data = odd_data()
    networks = [network_with_statistics(seed) for seed in (0, 1)]
    losses = [
        (measure(network, data.train, data.train_slice, spec=data.spec), measure(network, data.heldout, spec=data.spec))
        for network in networks
    ]
    probes = {
        head: ProbeLosses(
            start_train=losses[0][0][head],
            start_heldout=losses[0][1][head],
            end_train=losses[1][0][head],
            end_heldout=losses[1][1][head],
        )
        for head in HEADS
    }
    return to_json(estimate(probes, BlendConfig(**options), epoch=0, probe_epochs=1))


def averaged() -> dict[str, torch.Tensor]:
    network = joint_model()
    for buffer in network.buffers():
        buffer.fill_(4 + 2 * distributed.rank())  # 4 and 6
    distributed.average_buffers(network)
    return dict(network.named_buffers())


def online(directory: Path) -> dict:
    runner = Runner(data=odd_data(), config=tiny_config(), data_path="memory")
    result = runner.run(RunSpec(method="online", seed=0), str(directory))
    again = runner.run(RunSpec(method="online", seed=0), str(directory))
    # What worker 0 wrote, scored again without the model.
    stored = load_outputs(str(directory / "predictions.npz"))
    splits = {split: outputs for split, outputs in stored.items() if split != "heldout"}
    return {
        "scores": dataclasses.asdict(result)["scores"],
        "again": dataclasses.asdict(again)["scores"],
        "predictions": result.predictions,
        "from file": score_predictions(stored["heldout"], splits),
    }


def all_results(directory: Path) -> dict:
    return {
        "measured": measured(joint_model()),
        "outputs": outputs(joint_model()),
        "tasks": measured_tasks(),
        "one clip": outputs_of_one_clip(),
        "careless": train_careless_network(),
        "pretrained": train_pretrained_network(directory / f"model-{distributed.rank()}"),
        "estimated": estimated(),
        "by accuracy": estimated(**BY_ACCURACY),
        "step": {kind: one_sgd_step(kind) for kind in STEPS},
        "pieces": {kind: one_sgd_step(kind, micro_batches=3) for kind in MICRO_BATCHED},
        "shared norm": synced_norm(),
        "shared norms": {missing: one_step_with_synced_norm(missing) for missing in ("drop", "zero")},
        "trained": trained(dict.fromkeys(HEADS, 0.25)),
        "zero": trained(ZERO_BUT_ONE),
        "averaged": averaged(),
        "agreed": [distributed.all_true(yes, device=torch.device("cpu")) for yes in (True, distributed.rank() == 0)],
        "online": online(directory / "run"),
        "sent": distributed.broadcast_object(
            {"who": distributed.rank(), "values": torch.full((3,), distributed.rank() + 0.5)},
            device=torch.device("cpu"),
        ),
        "probed": probe_losses(),
    }


def probe_losses() -> list[dict]:
    """Return the final losses of probes that both workers trained, and of the same probes received by worker 0."""
    losses, data, received = [], odd_data(), {}
    for mode in ("shared", "spread"):
        config = tiny_config(blend=BlendConfig(probes=mode))
        probes = Probes(model=joint_model(), data=data, config=config, epoch_range=TWO_EPOCHS, seed=0)
        if mode == "spread" and distributed.rank() == 0:
            parts = [{}, {"fused": received["fused"], "rgb": received["rgb"]}, {"flow": received["flow"]}, received]
            probes.submit_probes = lambda task, parts=parts: lambda: parts.pop(0)
        probes.run()
        received = {name: snapshots_to_state(snapshots) for name, snapshots in probes.snapshots.items()}
        losses.append({name: probes.snapshots[name][-1].heldout[name].loss_nats for name in HEADS})
    return losses


def run_worker(rank: int, directory: Path) -> None:
    torch.set_num_threads(1)
    dist.init_process_group("gloo", init_method=f"file://{directory}/meeting", rank=rank, world_size=2)
    try:
        torch.save(all_results(directory), directory / f"{rank}.pt")
    finally:
        dist.destroy_process_group()
