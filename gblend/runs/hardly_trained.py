"""The rule by which ``stack`` predicts in place of a fused head that estimates have hardly trained.

The training stays the paper's, whose online weights of that head fall below 0.1 in three of eight estimates. So jobs
have no floor, and one epoch with a higher weight is enough for the head to predict.
"""

from collections.abc import Mapping, Sequence

from gblend.schemas.heads import FUSED, head_name, heads_by_task

LOW_SHARE = 0.1
"""The share of its task's loss weights below which a head is hardly trained, unless there are more than five heads."""

ROUNDING = 1e-6
"""The weights of an epoch are means over its steps, and a floor of exactly `LOW_SHARE` must count as enough."""


def is_fused_hardly_trained(weights_by_epoch: Sequence[Mapping[str, float]]) -> bool:
    """Whether the fused head had less than `LOW_SHARE`, and less than half of an equal share, in every epoch and task.

    >>> low, high = {"rgb": 0.9, "logmel": 0.08, "fused": 0.02}, {"rgb": 0.5, "logmel": 0.2, "fused": 0.3}
    >>> is_fused_hardly_trained([low, low]), is_fused_hardly_trained([low, high])
    (True, False)
    """
    is_low = [
        (fused := head_name(task, FUSED)) in heads
        and weights[fused] < (min(LOW_SHARE, 0.5 / len(heads)) - ROUNDING) * sum(weights[head] for head in heads)
        for weights in weights_by_epoch
        for task, heads in heads_by_task(tuple(weights)).items()
    ]
    return bool(is_low) and all(is_low)
