"""One optimizer step of a model: forward and backward passes, the blended loss, hooks and the update.

Workers train the same model on different parts of a batch. The losses are divided so that the mean of the workers'
gradients is the gradient for the whole batch.
"""

from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, replace

import torch
from torch import Tensor

from gblend.config import TrainConfig
from gblend.data.batches import Batch
from gblend.data.randomness import ALL_RANKS, Randomness, seed_of
from gblend.networks import distributed
from gblend.networks.model import BeforeFusion
from gblend.schedule import encoder_rate_factors
from gblend.schemas import Task
from gblend.schemas.heads import FUSED, branch_of, task_key_of
from gblend.scoring.combine_heads import head_mask
from gblend.training.hook_arguments import ForwardPass, Step, StepPosition
from gblend.training.hook_calls import FusionHooks, HookLosses
from gblend.training.loss import as_vector, labelled, trained_heads, weighted_losses
from gblend.training.mixed_precision import bf16_autocast
from gblend.training.step_hooks import overriding
from gblend.training.step_trace import LossTerms, StepOutcome
from gblend.training.train_state import MODALITY, RATE_FACTOR, Learner
from gblend.training.unreached import drop_unreached_gradients

MULTI_LABEL_CLIP_NORM = 5.0
"""See `max_gradient_norm`. On a task of 527 classes, limits of 1, 2 and 5 gave the same mAP within 0.03."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ActiveLearner:
    """A learner during one epoch, with its random generators on this worker."""

    learner: Learner
    network: torch.nn.Module
    """The learner's model, wrapped to share gradients with the other workers."""
    randomness: Randomness
    """Random generators for dropout, different on each worker."""
    noise: torch.Generator
    """Random generator for hooks, the same on all workers."""

    @classmethod
    def begin(
        cls, learner: Learner, network: torch.nn.Module, entropy: tuple[int, ...], states: list[Tensor]
    ) -> "ActiveLearner":
        """Set the modes of the model for training (`set_modes`).

        Restore the generators from the result of `generators`, or seed them with ``entropy`` if there is none. They
        are also seeded if another kind of device has saved the states: CPUs and GPUs have different generators.
        """
        set_modes(network)
        device = next(learner.model.parameters()).device
        noise = torch.Generator(device).manual_seed(seed_of((*entropy, ALL_RANKS)))
        if states and states[0].shape != noise.get_state().shape:
            states = []
        if states:
            noise.set_state(states[0])
        worker_entropy = (*entropy, distributed.rank())
        randomness = Randomness(device=device, entropy=worker_entropy, states=states[1:])
        return cls(learner=learner, network=network, randomness=randomness, noise=noise)

    def generators(self) -> list[Tensor]:
        """Return the states of all random generators after a step."""
        return [self.noise.get_state(), *self.randomness.states]


def set_modes(network: torch.nn.Module) -> None:
    """Set a model to training mode, but parts with only frozen parameters to eval mode."""
    network.train()
    for part in network.modules():
        parameters = list(part.parameters())
        if parameters and not any(parameter.requires_grad for parameter in parameters):
            part.eval()


def train_step(
    active: ActiveLearner,
    batch: Batch,
    masks: Tensor,
    rate: float,
    *,
    position: StepPosition,
    config: TrainConfig,
    class_weights: Mapping[str, Tensor | None],
    tasks: Mapping[str, Task],
) -> StepOutcome:
    """Train a model on this worker's part of a batch, which is on its device. ``masks`` come from `head_masks`."""
    learner, terms, clipped_by = active.learner, list[LossTerms](), None
    counts = _loss_counts(learner.possible_heads, masks, batch.labels, class_weights, tasks)
    for update in range(max((hook.updates_per_batch for hook in learner.hooks), default=1)):
        for group in learner.optimizer.param_groups:
            group["lr"] = rate * group.get(RATE_FACTOR, 1.0)
            if MODALITY in group:
                group["lr"] *= encoder_rate_factors(learner.weights, learner.model.modalities)[group[MODALITY]]
            for parameter in group["params"]:  # `Optimizer.zero_grad` takes ten times as long.
                parameter.grad = None
        step = Step(
            epoch=position.entropy[-1],
            number=position.number,
            update=update,
            model=learner.model,
            optimizer=learner.optimizer,
            batch=batch,
            generator=active.noise,
            _position=position,
            _values=learner.values,
        )
        for hook in learner.hooks:
            if overriding([hook], "before_step"):
                hook.before_step(step)
            if overriding([hook], "before_forward"):
                hook.before_forward(learner.model, batch)
        terms += _accumulate_gradients(
            active, step, masks, counts, config=config, class_weights=class_weights, tasks=tasks
        )
        clipped_by = _update(active, batch, max_gradient_norm(config, tasks))
    return StepOutcome(terms=terms, clipped_by=clipped_by)


def _accumulate_gradients(
    active: ActiveLearner,
    step: Step,
    masks: Tensor,
    counts: Tensor,
    *,
    config: TrainConfig,
    class_weights: Mapping[str, Tensor | None],
    tasks: Mapping[str, Task],
) -> list[LossTerms]:
    """Do the forward and backward pass of every micro-batch. Workers average the gradients in the last one."""
    learner, first, terms = active.learner, 0, []
    possible, hook_losses = learner.possible_heads, HookLosses(learner.hooks)
    pieces = step.batch.split(config.micro_batches)
    for piece, piece_masks in zip(pieces, masks.tensor_split(config.micro_batches, dim=1), strict=True):
        is_last = piece is pieces[-1]
        fusion_hooks = FusionHooks(learner.hooks, ForwardPass(step=step, batch=piece, _first=first))
        with nullcontext() if is_last else distributed.keep_gradients(active.network):
            logits = _forward(active, piece, config, fusion_hooks if learner.hooks else None)
            weights = learner.weights_after_hooks()
            # If hooks set all weights to 0, the backward pass still needs a graph.
            heads = trained_heads({name: weights[name] for name in possible}) or possible
            rows = slice(None) if heads == possible else [possible.index(name) for name in heads]
            vector, counted = as_vector([weights[name] for name in heads], piece_masks.device), counts[rows]
            losses = weighted_losses(
                {name: logits[name] for name in heads},
                piece.labels,
                piece_masks[rows],
                vector,
                torch.where(counted > 0, counted, 1.0),
                loss=config.loss,
                class_weights=class_weights,
                kinds={key: task.kind for key, task in tasks.items()},
            )
            terms.append(LossTerms(heads=tuple(heads), values=(losses.detach(), vector.detach(), counted)))
            loss = losses.sum()  # The sum of w_i L_i (Eq. 7).
            if learner.hooks:
                forward = fusion_hooks.forward
                by_head = dict.fromkeys(trained_heads(learner.weights), losses.new_zeros(()))
                by_head |= zip(heads, losses / forward.scale, strict=True)
                loss = hook_losses.add_to(loss, replace(forward, logits=logits, losses=by_head), is_last=is_last)
            if overriding(learner.hooks, "loss_weights"):
                learner.loss_weights.add({name: weights[name] for name in learner.weights})
            loss.backward()
        first += len(piece.position)
    if distributed.world_size() > 1:
        drop_unreached_gradients(learner.model, {branch_of(head) for each in terms for head in each.heads})
    return terms


def _update(active: ActiveLearner, batch: Batch, limit: float | None) -> Tensor | None:
    """Let hooks change the gradients, clip them, and update the parameters. Return `StepOutcome.clipped_by`."""
    learner, clipped_by = active.learner, None
    for hook in learner.hooks:
        if isinstance(hook, torch.nn.Module) and distributed.world_size() > 1:
            distributed.average_gradients(parameters_outside(hook, learner.model))
        if overriding([hook], "after_backward"):
            hook.after_backward(learner.model, batch, active.noise)
    if limit is not None:
        trained = [parameter for group in learner.optimizer.param_groups for parameter in group["params"]]
        clipped_by = torch.nn.utils.clip_grad_norm_(trained, limit) / limit
    learner.optimizer.step()
    return clipped_by


def parameters_outside(hooks: torch.nn.Module, model: torch.nn.Module) -> list[torch.nn.Parameter]:
    """Return the parameters of hooks, without those of the model, which a hook may keep as an attribute."""
    of_model = set(model.parameters())
    return [parameter for parameter in hooks.parameters() if parameter not in of_model]


def max_gradient_norm(config: TrainConfig, tasks: Mapping[str, Task]) -> float | None:
    """Return the norm to which gradients are clipped; None if they are not.

    The gradient of softmax cross-entropy by the logits is shorter than 2. That of summed binary cross-entropy has no
    such bound: after one step too far, hundreds of classes may be wrong at once, and the next step ends the learning
    of most ReLUs. SGD needs a limit against this, while adaptive optimizers limit their steps themselves.

    The authors of Gradient-Blending do not clip, but their loss is smaller by the number of classes over a GPU's clips.
    With the schedule of `paper-r3d50`, a narrow audio ResNet-50 on 527 synthetic classes reached an mAP of 0.67 in
    1,500 steps with the limit, and 0.07 without. In 450 steps, the limit only slowed it: 0.05 against 0.11 (one seed).
    """
    is_summed = config.loss.multi_label == "sum" and config.loss.callable is None
    is_unbounded = is_summed and config.optim.name == "sgd" and any(task.kind == "multi" for task in tasks.values())
    return config.optim.clip_norm or (MULTI_LABEL_CLIP_NORM if is_unbounded else None)


def head_masks(learner: Learner, batch: Batch, device: torch.device) -> Tensor:
    """Return the labelled clips that each trained head can predict for: bool (heads, batch), on the device.

    The batch must still be on the CPU. On a GPU, this would wait for all work that is queued there.
    """
    has_label = {key: labelled(label) for key, label in batch.labels.items()}
    heads = learner.possible_heads
    masks = torch.stack([has_label[task_key_of(name)] for name in heads])
    if not batch.is_complete:
        present = {name: batch.present[name] for name in learner.model.modalities}
        masks &= torch.stack([head_mask(name, present) for name in heads])
    return masks.to(device, non_blocking=True)


def repeat_first_pass(active: ActiveLearner, batch: Batch, config: TrainConfig) -> None:
    """Do a backward pass that has no effect except inside DistributedDataParallel.

    DistributedDataParallel groups gradients into buckets in the order of its first backward pass. With three workers or
    more, the last bits of a sum depend on the position in a bucket. So a resumed training must repeat the first pass of
    an uninterrupted one.
    """
    buffers = [(buffer, buffer.clone()) for buffer in active.learner.model.buffers()]
    with Randomness(device=active.randomness.device, entropy=(0,)).in_use():
        logits = _forward(active, batch.split(config.micro_batches)[0], config)
        torch.stack([values.float().sum() for values in logits.values()]).sum().backward()
    active.learner.optimizer.zero_grad(set_to_none=True)
    for buffer, before in buffers:
        buffer.copy_(before)


def _forward(
    active: ActiveLearner, piece: Batch, config: TrainConfig, before_fusion: BeforeFusion | None = None
) -> dict[str, Tensor]:
    """Compute the logits of every head in the precision of training."""
    model = active.learner.model
    present = {name: piece.present[name] for name in model.modalities}
    drops = config.modality_dropout > 0 and FUSED in model.heads
    fused = drop_modalities(present, config.modality_dropout) if drops else None
    # With masks, synchronized workers agree on which encoders run, so either all of them pass masks or none.
    needs_masks = (config.batch_norm == "sync" and config.missing == "zero") or not piece.is_complete
    arguments = (piece.arrays, present if needs_masks else None, fused, before_fusion)
    if config.precision == "fp32":
        return active.network(*arguments)
    with bf16_autocast(active.randomness.device):
        return active.network(*arguments)


def drop_modalities(present: Mapping[str, Tensor], share: float) -> dict[str, Tensor]:
    """Return masks in which this share of the clips lack one more modality, chosen at random, but never their last one.

    >>> masks = drop_modalities({"rgb": torch.ones(1000) > 0, "logmel": torch.arange(1000) < 500}, 0.5)
    >>> both = (masks["rgb"] & masks["logmel"]).sum()
    >>> bool(200 < both < 300), bool((masks["rgb"] | masks["logmel"]).all()), bool(masks["rgb"][500:].all())
    (True, True, True)
    """
    masks = torch.stack(list(present.values()))
    dropped = (torch.rand(masks.shape[1]) < share) & (masks.sum(dim=0) > 1)
    chosen = torch.where(masks, torch.rand(masks.shape), -1.0).argmax(dim=0)
    kept = masks & ~(dropped & (torch.arange(len(masks))[:, None] == chosen))
    return dict(zip(present, kept, strict=True))


def _loss_counts(
    heads: Sequence[str],
    masks: Tensor,
    labels: Mapping[str, Tensor],
    class_weights: Mapping[str, Tensor | None],
    tasks: Mapping[str, Task],
) -> Tensor:
    """Return the number by which the summed loss of each head is divided on every worker, float32 (heads).

    It is the sum of the class weights of all clips of the whole batch that count for the head, divided by the number of
    workers. A mean of the workers' means would differ, because their parts of a batch may have different sizes, classes
    and missing modalities. A clip of a multi-label task counts 1, because its loss contains the class weights.
    """
    counted = masks.float()
    for row, name in enumerate(heads):
        label, weights = labels[task_key_of(name)], class_weights.get(task_key_of(name))
        if weights is not None and tasks[task_key_of(name)].kind == "single":
            counted[row] *= label @ weights if label.is_floating_point() else weights[label.clamp(min=0)]
    return distributed.all_reduce_sum(counted.sum(dim=1)) / distributed.world_size()
