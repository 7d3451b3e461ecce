"""Join the traces of some steps, from all workers, into one record. Nothing here changes the training."""

import math
from collections import defaultdict
from collections.abc import Sequence

import torch
from torch import Tensor

from gblend.networks import distributed
from gblend.schemas.steps import StepRecord, StepStage
from gblend.training.step_trace import StepOutcome, StepTrace, has_passed, seconds_between
from gblend.training.train_state import Learner


def summarize_steps(
    traces: Sequence[StepTrace], learners: Sequence[Learner], *, step: int, stage: StepStage, micro_batches: int
) -> StepRecord:
    """Return the record of the last steps, whose final gradients the models still have. All workers call it together.

    It waits for the queued work of a GPU once.
    """
    device = next(learners[0].model.parameters()).device
    heads = [head for learner in learners for head in learner.model.head_names]
    norms = _gradient_norms(learners, traces[-1].outcomes)
    # Times are known only of the steps that the GPU has finished, which are all but the last few.
    timed = [trace for trace in traces if has_passed(trace.marks[-1])] or traces[:1]
    own = _speed_and_memory(timed, device)
    by_worker = torch.zeros(distributed.world_size(), len(own) + len(traces))
    waits_s = [seconds_between(*trace.marks[:2]) for trace in timed]
    by_worker[distributed.rank()] = torch.tensor([*own, *waits_s, *[math.inf] * (len(traces) - len(timed))])
    shared = torch.cat(
        [_loss_sums(traces, heads, device).T.flatten(), by_worker.flatten().to(device, non_blocking=True)]
    )
    numbers = torch.cat([distributed.all_reduce_sum(shared), *(norm.float().view(1) for norm in norms.values())]).cpu()
    totals, counts, by_worker, norm_values = numbers.split([len(heads), len(heads), by_worker.numel(), len(norms)])
    # Every step waits for its latest worker, which may be another one each time.
    clip_s, memory_bytes, *waits_s = by_worker.view(distributed.world_size(), -1).amax(dim=0).tolist()
    waits_s = [*filter(math.isfinite, waits_s)]
    steps_s = clip_s * sum(trace.clips for trace in traces[: len(waits_s)])
    losses = (micro_batches * totals / counts).tolist()  # The count of every micro-batch is that of its whole batch.
    return StepRecord(
        step=step,
        stage=stage,
        epoch=traces[-1].epoch,
        loss={head: loss for head, loss, count in zip(heads, losses, counts, strict=True) if count},
        learning_rate=traces[-1].learning_rate,
        gradient_norm=dict(zip(norms, norm_values.tolist(), strict=True)),
        clips_per_s=1 / clip_s,
        waiting_fraction=min(1.0, sum(waits_s) / steps_s),
        gpu_memory_bytes=int(memory_bytes) if device.type == "cuda" else None,
    )


def _loss_sums(traces: Sequence[StepTrace], heads: Sequence[str], device: torch.device) -> Tensor:
    """Return the summed loss of this worker's clips, and their count, float32 (heads, 2)."""
    by_heads = defaultdict[tuple[str, ...], list[Tensor]](list)
    for terms in (terms for trace in traces for outcome in trace.outcomes for terms in outcome.terms):
        by_heads[terms.heads] += terms.values
    sums = torch.zeros(len(heads), 2, device=device)
    for names, values in by_heads.items():
        weighted, weights, counts = torch.stack(values).view(-1, 3, len(names)).unbind(1)
        pairs = torch.where(weights != 0, torch.stack([weighted / weights * counts, counts]), 0.0).sum(dim=1)
        for name, pair in zip(names, pairs.T, strict=True):
            sums[heads.index(name)] += pair
    return sums


def _gradient_norms(learners: Sequence[Learner], outcomes: Sequence[StepOutcome]) -> dict[str, Tensor]:
    """Return the norm for each modality, in the first model that has its encoder. All workers have the same."""
    norms: dict[str, Tensor] = {}
    for learner, outcome in zip(learners, outcomes, strict=True):
        for name, encoder in learner.model.encoders.items():
            gradients = [each.grad for each in encoder.parameters() if each.grad is not None]
            if gradients and name not in norms:
                norm = torch.nn.utils.get_total_norm([each.to_dense() for each in gradients])
                norms[name] = norm if outcome.clipped_by is None else norm * outcome.clipped_by.clamp(min=1.0)
    return norms


def _speed_and_memory(traces: Sequence[StepTrace], device: torch.device) -> tuple[float, float]:
    """Return this worker's seconds for a clip, and its peak of GPU memory."""
    marks = [trace.marks for trace in traces]
    total_s = max(sum(seconds_between(requested, ended) for requested, _, ended in marks), 1e-6)
    memory_bytes = torch.cuda.max_memory_allocated(device) if device.type == "cuda" else 0
    return total_s / sum(trace.clips for trace in traces), float(memory_bytes)
