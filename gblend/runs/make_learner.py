"""Build the initial `Learner` of a run: the method's model, its optimizer and its step hooks."""

import copy
import logging
from collections.abc import Mapping

import torch
from torch import Tensor, nn

from gblend.config import ComputeConfig, TrainConfig
from gblend.config.versions import VERSION
from gblend.data.randomness import ALL_RANKS, preserve_random_state, seed_generators, seed_of
from gblend.data.run_data import RunData
from gblend.errors import InputError
from gblend.methods import Method, find_method
from gblend.networks import distributed
from gblend.networks.prepare import prepare_for_training, require_audio_rate
from gblend.networks.transfer import copy_fitting
from gblend.runs.source_run import Start, start_model
from gblend.schemas.heads import FUSED
from gblend.training.feature_pass import fit_pooling
from gblend.training.optimizer import make_optimizer
from gblend.training.step_hooks import StepHook
from gblend.training.train_state import Learner

logger = logging.getLogger(__name__)


def make_learner(
    method: Method,
    data: RunData,
    config: TrainConfig,
    needed: Mapping[str, str],
    *,
    seed: int,
    compute: ComputeConfig,
    device: torch.device,
    settings_version: int = VERSION,
) -> tuple[Learner, Mapping[str, Tensor]]:
    """Make the learner of a run. Also return the initial parameters of the fused head, from which a refit starts.

    ``needed`` are the directories of the finished runs that the method builds on, by branch.
    """
    start = start_model(data, config, seed=seed)
    joint = start.model
    require_audio_rate(joint, data.spec)
    fresh_head = copy.deepcopy(joint.heads[FUSED].state_dict())
    # Custom code may draw random numbers, which must be the same in every process that trains the run.
    with preserve_random_state():
        seed_generators(seed_of((seed, ALL_RANKS)))
        model = method.build_model(joint)
        fit_pooling(model, data, fitted=start.loaded.encoders)
        method.initialize(model, config, needed)
        if (source := start.source) and _is_continued(start, method, data) and not method.starts_from_unimodal(config):
            copy_fitting(model, source.model)  # The method may have added parts.
        model = model.to(device)
        hooks = list(method.step_hooks(model, config, needed))
    for hook in hooks:
        if not isinstance(hook, StepHook):
            raise InputError(f"method {method.name}: step_hooks must return instances of gblend.StepHook, got {hook!r}")
    if hooks and method.estimates_weights and (method.probe_epochs(config) or needed) and distributed.rank() == 0:
        logger.warning(
            f"note: the probes of {method.name} train without its hooks; augment with --input.transforms or "
            "--input.mixup-alpha, which probes get too"
        )
    modules = nn.ModuleList(hook for hook in hooks if isinstance(hook, nn.Module)).to(device)
    prepare_for_training(model, config, compute)
    is_weighted = method.reads("encoder_rates") and config.blend.encoder_rates == "weighted"
    # The saved optimizer of a run of an earlier release has the ends of its encoders in another group.
    parts = (model.encoders, model.ends) if settings_version >= 5 else (model.encoders,)
    encoders = {name: nn.ModuleList(each[name] for each in parts if name in each) for name in model.encoders}
    optimizer = make_optimizer(model, config, modules, weighted_encoders=encoders if is_weighted else None)
    return Learner(model=model, weights={}, optimizer=optimizer, hooks=hooks), fresh_head


def _is_continued(start: Start, method: Method, data: RunData) -> bool:
    """Whether the source run has the same method, model and classes."""
    if start.source is None or FUSED not in start.loaded.heads or start.source.inputs.by_key != data.tasks:
        return False
    return type(find_method(start.source.result.method)) is type(method)
