"""The training loop for runs, unimodal baselines and probes. They differ only in the model and loss weights.

Several models can train together on the same batches, each as if it were alone. Random numbers depend on (seed,
stream, epoch), never on global state, so a probe between two epochs of a run cannot change the run. Training can stop
after any step and continue in another process from its `gblend.training.train_state.TrainState`.

Refitting trains a new fused head on the frozen encoders of a run (paper, Fig. 5b). It shows what the features are
worth, however they were trained: a fused head with little weight in the blend is undertrained, even if its features are
good. Everything below the head is frozen, BatchNorm statistics included, and the run itself does not change. The head
is trained once, at the end of the run; in the paper's Fig. 5b it is trained at every super-epoch. The training is
short, but goes through the whole learning-rate schedule of the run.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

import numpy as np
import torch
from torch import Tensor

from gblend.config import TrainConfig
from gblend.config.automatic_rules import repeats_windows
from gblend.data.batches import MIN_CLIPS, Batch, batch_sizes, passes_per_epoch, training_batches, training_loader
from gblend.data.inputs import to_inputs
from gblend.data.randomness import ALL_RANKS, preserve_random_state, seed_generators, seed_of
from gblend.data.run_data import RunData
from gblend.data.sampler import ClipWeights
from gblend.errors import InputError
from gblend.networks import distributed
from gblend.networks.backbones.encoder import PretrainedEncoder
from gblend.networks.encoders import CustomEncoder
from gblend.networks.model import BlendModel
from gblend.schedule import learning_rate_at
from gblend.schemas.heads import FUSED
from gblend.training.hook_arguments import Epoch, StepPosition
from gblend.training.loss import class_weights_by_task
from gblend.training.mixup import draw_mixup
from gblend.training.optimizer import make_optimizer
from gblend.training.pooled_inputs import pool_inputs
from gblend.training.precise_bn import estimate_statistics
from gblend.training.step import ActiveLearner, head_masks, repeat_first_pass, train_step
from gblend.training.step_hooks import overriding
from gblend.training.step_trace import StepTrace, mark, with_marks
from gblend.training.train_state import Learner, TrainState

RUN_STREAM = 0
"""Random stream of runs. All probes from epoch e of a run have the stream ``1 + e``."""

MIXUP_DRAWS = 2
"""Ends the entropy of mixup, which keeps its draws apart from all others."""


@dataclass(frozen=True, kw_only=True, slots=True)
class EpochRange:
    """Epochs to train, as a part of the run's schedule."""

    start_epoch: int
    """Finished epochs when training starts."""
    epochs: int
    """Number of epochs to train."""
    stretch: float = 1.0
    """Epochs of the learning rate schedule per trained epoch. With 5, two epochs follow a schedule of ten."""

    @property
    def end_epoch(self) -> int:
        """Finished epochs when training ends."""
        return self.start_epoch + self.epochs


def train(
    model: BlendModel,
    data: RunData,
    config: TrainConfig,
    *,
    weights: Mapping[str, float],
    position: EpochRange,
    seed: int,
    stream: int = RUN_STREAM,
    optimizer: torch.optim.Optimizer | None = None,
    after_epoch: Callable[[int, float], object] | None = None,
) -> None:
    """Train one model in place.

    Args:
        model: The model.
        data: Clips to train on.
        config: Configuration of the run.
        weights: Loss weight of every head.
        position: Epochs to train.
        seed: Seed of the run. With ``stream`` and the epoch, it decides batches, windows and dropout.
        stream: Separates the random numbers of runs and probes.
        optimizer: Optimizer of the model. None: a new one.
        after_epoch: Called after each epoch with the number of finished epochs and the last learning rate.
    """
    optimizer = make_optimizer(model, config) if optimizer is None else optimizer
    learner = Learner(model=model, weights=weights, optimizer=optimizer)
    train_state = TrainState(learners=[learner], epoch=position.start_epoch)
    train_networks(train_state, data, config, epoch_range=position, seed=seed, stream=stream, after_epoch=after_epoch)


def train_networks(
    train_state: TrainState,
    data: RunData,
    config: TrainConfig,
    *,
    epoch_range: EpochRange,
    seed: int,
    stream: int = RUN_STREAM,
    part: Sequence[int] | None = None,
    after_step: Callable[[], object] | None = None,
    after_epoch: Callable[[int, float], object] | None = None,
) -> None:
    """Train models in place, all on the same batches, so that each clip is decoded once.

    Each model ends with the same parameters as if it were trained alone, because it has its own random generators.
    Training goes on from the epoch and step in ``train_state``, which changes after every step. ``seed``, ``stream``
    and the epoch decide batches, windows and dropout. ``part`` has the positions in ``data.train`` of the clips to
    train on; None means all. Every worker calls ``after_step``, and ``after_epoch`` with the number of finished epochs
    and the last learning rate.
    """
    learners = train_state.learners
    for learner in learners:
        heads = learner.model.head_names
        if set(learner.weights) != set(heads):
            raise InputError(f"weights for {sorted(learner.weights)}, but the model's heads are {sorted(heads)}")
    device = next(learners[0].model.parameters()).device
    class_weights = class_weights_by_task(config.loss, data.class_counts or {}, data.tasks, device)
    step = partial(train_step, config=config, class_weights=class_weights, tasks=data.tasks)
    networks = [_share_gradients(learner, config) for learner in learners]
    modalities = tuple(m for m in data.modalities if any(m in learner.model.modalities for learner in learners))
    pooled = pool_inputs(learners, data.train.select_modalities(modalities), config, device)
    clips = data.train.select_modalities(tuple(m for m in modalities if not pooled.replaces(m)))
    positions = range(len(data.train)) if part is None else part
    balanced = None if data.sampling_weights is None else data.sampling_weights[np.asarray(positions)]
    if config.sampling == "balanced" and balanced is None:
        raise InputError("sampling is balanced, and the data have no sampling_weights; load them with this setting")
    is_resumed = (train_state.epoch, train_state.step) != (epoch_range.start_epoch, 0)

    while train_state.epoch < epoch_range.end_epoch:
        # The seed, the stream and the epoch decide the batches. Steps that are done already are left out.
        entropy = (seed, stream, train_state.epoch)
        if train_state.step == 0:
            _begin_epoch(train_state, data, config, entropy)
        count, weights = len(positions), balanced
        if train_state.sample_weights is not None:
            weights = train_state.sample_weights.cpu().numpy()[np.asarray(positions)]
            count = round(float(weights.sum()))
        passes = [entropy, *((*entropy, repeat) for repeat in range(1, passes_per_epoch(len(data.train), config)))]
        batches = [batch for each in passes for batch in _choose_batches(positions, count, config, each, weights)]
        sizes = batch_sizes(count, config.batch_size) * len(passes)
        epochs = [train_state.epoch + number / len(batches) for number in range(len(batches))]
        rates = [learning_rate_at(config.optim, epoch * epoch_range.stretch, config.epochs) for epoch in epochs]
        # Within an epoch, generators are seeded anew only if another number of workers or kind of device resumes.
        seeds = (*entropy, train_state.step) if train_state.step else entropy
        states = train_state.generators or [[] for _ in learners]
        active_learners = [
            ActiveLearner.begin(learner, network, seeds, state)
            for learner, network, state in zip(learners, networks, states, strict=True)
        ]
        if is_resumed and distributed.world_size() > 1:
            (batch,) = map(pooled.add_to, training_loader(clips, batches[:1], entropy))
            batch = _to_network_inputs(batch, data, device)
            for active in active_learners:
                repeat_first_pass(active, batch, config)
        is_resumed = False

        # A clip that comes several times in an epoch needs a window for each time, so the step must be in its seed.
        draws_by_step = weights is not None or (len(passes) > 1 and not repeats_windows(config.to_json()))
        first_step = train_state.step if draws_by_step else None
        loader = (
            () if train_state.has_diverged else training_loader(clips, batches[train_state.step :], entropy, first_step)
        )
        for batch, requested, arrived in with_marks(map(pooled.add_to, loader), device):
            masks = [head_masks(learner, batch, device) for learner in learners]
            batch = _to_training_inputs(batch, data, config, device, (*entropy, train_state.step))
            rate, outcomes = rates[train_state.step], []
            at = StepPosition(entropy=entropy, number=train_state.step, clips=sizes[train_state.step])
            for active, mask in zip(active_learners, masks, strict=True):
                with active.randomness.in_use():
                    outcomes.append(step(active, batch, mask, rate, position=at))
            train_state.step += 1
            train_state.last_step = StepTrace(
                outcomes=outcomes,
                epoch=train_state.epoch + train_state.step / len(batches),
                learning_rate=rate,
                clips=at.clips,
                marks=(requested, arrived, mark(device)),
            )
            train_state.generators = [active.generators() for active in active_learners]
            if after_step is not None:
                after_step()
            if train_state.has_diverged:
                break

        for learner in learners:
            distributed.average_buffers(learner.model)
            estimate_statistics(
                learner.model, data, config, max_batches=config.precise_bn_iters, seed=seed, part=part, weights=balanced
            )
        train_state.epoch, train_state.step, train_state.generators = train_state.epoch + 1, 0, []
        train_state.sample_weights = None
        if after_epoch is not None:
            after_epoch(train_state.epoch, rates[-1])


def _begin_epoch(train_state: TrainState, data: RunData, config: TrainConfig, entropy: tuple[int, ...]) -> None:
    """Call `gblend.StepHook.before_epoch`, and keep the weights of the sampler in the state if a hook changes them."""
    for learner in train_state.learners:
        learner.loss_weights.clear()
        learner.values.clear()
        if not (hooks := overriding(learner.hooks, "before_epoch")):
            continue
        usual = np.ones(len(data.train)) if data.sampling_weights is None else data.sampling_weights
        usual = torch.from_numpy(usual / usual.mean())
        epoch = Epoch(
            number=train_state.epoch,
            seed=entropy[0],
            config=config,
            model=learner.model,
            optimizer=learner.optimizer,
            generator=torch.Generator().manual_seed(seed_of((*entropy, ALL_RANKS, 1))),
            data=data,
            sample_weights=usual.clone(),
            _values=learner.values,
        )
        with preserve_random_state():
            seed_generators(seed_of((*entropy, ALL_RANKS, 2)))
            for hook in hooks:
                hook.before_epoch(epoch)
        weights = epoch.sample_weights
        if not (bool((weights.isfinite() & (weights >= 0)).all()) and weights.sum() >= MIN_CLIPS):
            raise InputError(
                f"Epoch.sample_weights must be finite and at least 0, and sum to at least {MIN_CLIPS} clips, "
                f"where 1 draws a clip once; got {weights.min():g} to {weights.max():g} with sum {weights.sum():g}"
            )
        if not torch.equal(weights, usual):
            train_state.sample_weights = weights


def _choose_batches(
    positions: Sequence[int], count: int, config: TrainConfig, entropy: tuple[int, ...], weights: ClipWeights | None
) -> list[list[int]]:
    """Return this worker's part of every batch of one pass of ``count`` clips, as positions in the training clips."""
    batches = training_batches(
        count,
        batch_size=config.batch_size,
        entropy=entropy,
        rank=distributed.rank(),
        world=distributed.world_size(),
        micro_batches=config.micro_batches,
        weights=weights,
    )
    return [[positions[index] for index in batch] for batch in batches]


def _to_network_inputs(batch: Batch, data: RunData, device: torch.device) -> Batch:
    """Move a batch to the device and convert its arrays to the inputs of the models."""
    moved = batch if device.type == "cpu" else batch.to(device)
    return replace(moved, arrays=to_inputs(moved.arrays, data.spec, enlarged=moved.enlarged))


def _to_training_inputs(
    batch: Batch, data: RunData, config: TrainConfig, device: torch.device, entropy: tuple[int, ...]
) -> Batch:
    """Return `_to_network_inputs`, with mixup if the settings have it."""
    inputs = _to_network_inputs(batch, data, device)
    if not config.input.mixup_alpha:
        return inputs
    rng = np.random.default_rng((*entropy, distributed.rank(), MIXUP_DRAWS))
    return draw_mixup(batch, data.train, alpha=config.input.mixup_alpha, rng=rng).apply(inputs, data.tasks)


def _share_gradients(learner: Learner, config: TrainConfig) -> torch.nn.Module:
    """Wrap a model so that workers average its gradients."""
    # Some parameters may get no gradient: those of a head with weight 0, those of an encoder if all clips of this
    # worker lack its modality, and perhaps some of a custom or pre-trained encoder, or by a hook.
    foreign = any(isinstance(part, (CustomEncoder, PretrainedEncoder)) for part in learner.model.encoders.values())
    hooked = any(overriding(learner.hooks, name) for name in ("loss_weights", "before_fusion"))
    unused = foreign or hooked or config.missing == "zero" or any(weight == 0.0 for weight in learner.weights.values())
    return distributed.wrap_ddp(learner.model, unused=unused)


def refit(
    model: BlendModel,
    data: RunData,
    config: TrainConfig,
    *,
    fresh_head: Mapping[str, Tensor],
    seed: int,
) -> BlendModel:
    """Return the branch of the fused head, with the head trained from scratch for ``blend.refit_epochs`` epochs.

    The trained ``model`` does not change. ``fresh_head`` has the parameters of the head that the run started from.
    """
    train_state = begin_refit(model, config, fresh_head=fresh_head)
    continue_refit(train_state, data, config, seed=seed)
    return train_state.learners[0].model


def begin_refit(model: BlendModel, config: TrainConfig, *, fresh_head: Mapping[str, Tensor]) -> TrainState:
    """Return the new head before its first step."""
    branch = model.branch(FUSED)
    branch.compiled = False  # Frozen encoders would need graphs of their own, for a few epochs of forward passes.
    branch.requires_grad_(False)
    branch.heads.requires_grad_(True)
    branch.heads[FUSED].load_state_dict(fresh_head)
    weights = dict.fromkeys(branch.head_names, 1.0)
    learner = Learner(model=branch, weights=weights, optimizer=make_optimizer(branch, config))
    return TrainState(learners=[learner])


def continue_refit(
    train_state: TrainState,
    data: RunData,
    config: TrainConfig,
    *,
    seed: int,
    after_step: Callable[[], object] | None = None,
    after_epoch: Callable[[int, float], object] | None = None,
) -> None:
    """Train the new head from its current state to the end."""
    epochs = config.blend.refit_epochs
    train_networks(
        train_state,
        data,
        config,
        epoch_range=EpochRange(start_epoch=0, epochs=epochs, stretch=config.epochs / epochs),
        seed=seed,
        stream=1 + config.epochs,  # No probe uses this random stream, because none starts at the end of the run.
        after_step=after_step,
        after_epoch=after_epoch,
    )
