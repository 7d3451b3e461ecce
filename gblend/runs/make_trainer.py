"""The trainer of a run before its first step, or before it loads a checkpoint."""

from collections.abc import Callable, Mapping
from functools import partial

import torch

from gblend.config import ComputeConfig, TrainConfig
from gblend.config.settings import Settings
from gblend.config.versions import former_rules, unchosen_settings, version_of
from gblend.data.run_data import RunData
from gblend.methods import RunSpec, find_method
from gblend.methods.average import Average
from gblend.runs.average_trainer import AverageTrainer, begin_fit
from gblend.runs.make_learner import make_learner
from gblend.runs.trainer import Trainer
from gblend.training.train_state import TrainState


def prepare_trainer(
    spec: RunSpec,
    data: RunData,
    config: TrainConfig,
    *,
    settings: Settings,
    needed: Mapping[str, str],
    compute: ComputeConfig,
    device: torch.device,
) -> Callable[..., Trainer]:
    """Make the model and its optimizer. Return a function that takes the optional arguments of `Trainer`.

    ``settings`` are the contents of ``config.json``, whose version supplies the settings that it lacks.
    """
    method = find_method(spec.method)
    version = version_of(settings)
    config = method.configure(config.with_settings(unchosen_settings(settings) | former_rules(version)))
    if isinstance(method, Average):
        state = begin_fit(data, data, config, run_seed=spec.seed, compute=compute, device=device)
        make = AverageTrainer
    else:
        learner, fresh_head = make_learner(
            method, data, config, needed, seed=spec.seed, compute=compute, device=device, settings_version=version
        )
        state = TrainState(learners=[learner])
        refits = method.heads == "all" and config.blend.refit_epochs > 0
        make = partial(Trainer, fresh_head=fresh_head if refits else None)
    return partial(
        make,
        data=data,
        config=config,
        spec=spec,
        train_state=state,
        needed=needed,
        compute=compute,
        settings_version=version,
    )
