"""What a run starts from: the network that its method trains, its optimiser, and what the method changes in a step."""

import copy
from collections.abc import Mapping

import torch
from torch import Tensor

from gblend.config import ComputeConfig, TrainConfig
from gblend.config.heads import FUSED
from gblend.config.methods import RunSpec, starts_from_single
from gblend.data.run_data import RunData
from gblend.networks.model import BlendModel, make_model
from gblend.networks.prepare import prepare_for_training, require_audio_rate
from gblend.runs.finished_runs import network_of
from gblend.runs.run_files import CHECKPOINT_FILE, read_checkpoint
from gblend.training.loop import make_optimizer
from gblend.training.step_hooks import LearnedWeights, MMPareto, OgmGe, StepHook, Teachers
from gblend.training.train_state import Learner


def make_learner(
    spec: RunSpec,
    data: RunData,
    config: TrainConfig,
    needed: Mapping[str, str],
    *,
    compute: ComputeConfig,
    device: torch.device,
) -> tuple[Learner, Mapping[str, Tensor]]:
    """Make the learner of a run. Also return the initial parameters of the fused head, from which a refit starts.

    ``needed`` are the directories of the finished runs that the method builds on, by branch.
    """
    joint = make_model(data.modalities, data.classes, config.model, seed=spec.seed, shapes=data.shapes)
    require_audio_rate(joint, data.spec)
    single = {name: needed[name] for name in joint.modalities if name in needed}
    if starts_from_single(spec.method, config):
        _load_single(joint, single)
    fresh_head = copy.deepcopy(joint.heads[FUSED].state_dict())
    model = network_of(spec.method, joint)
    if spec.method == "i2m2":
        finished = {name: joint.branch(name) for name in joint.branches}
        for name, network in finished.items():
            network.load_state_dict(read_checkpoint(f"{needed[name]}/{CHECKPOINT_FILE}"))
        model = finished.pop(FUSED)
        model.add_experts(finished)
    model = model.to(device)
    model.detached = spec.method == "detached"

    blend = config.blend
    hooks: list[StepHook] = []
    learned = None
    if spec.method == "umt":
        teacher = copy.deepcopy(model)
        _load_single(teacher, single)
        hooks.append(Teachers(dict(teacher.encoders.items()), strength=blend.teacher_strength))
    elif spec.method == "uncertainty":
        total = blend.total(len(model.branches)) * len(model.classes)
        learned = LearnedWeights(model.head_names, total=total).to(device)
        hooks.append(learned)
    elif spec.method == "ogm-ge":
        hooks.append(OgmGe(alpha=blend.ogm_alpha))
    elif spec.method == "mmpareto":
        hooks.append(MMPareto(gain=blend.pareto_gain))

    prepare_for_training(model, config, compute)
    learner = Learner(
        model=model,
        weights={} if learned is None else learned.values(),
        optimizer=make_optimizer(model, config, learned),
        hooks=hooks,
    )
    return learner, fresh_head


def _load_single(model: BlendModel, runs: Mapping[str, str]) -> None:
    """Load the encoders of finished single-modality runs, and their heads where the network has them.

    ``runs`` are the run directories by modality.
    """
    expected = model.state_dict()
    for modality, directory in runs.items():
        stored = read_checkpoint(f"{directory}/{CHECKPOINT_FILE}")
        expected |= {name: values for name, values in stored.items() if name in expected}
        missing = [name for name in expected if name.startswith(f"encoders.{modality}.") and name not in stored]
        assert not missing, f"{directory} has the same settings, so its encoder has the same parameters"
    model.load_state_dict(expected)
