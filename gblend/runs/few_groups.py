"""The warning on a holdout set or a split with so few groups that they decide what is measured on it."""

from gblend.config import BlendConfig
from gblend.data.run_data import RunData

MIN_GROUPS = 5
"""With fewer, neither a bootstrap nor a standard error can show how much depends on the choice of the groups."""


def count_text(count: int, unit: str) -> str:
    """Return a number of groups or videos.

    >>> count_text(1, "group"), count_text(3, "video")
    ('1 group', '3 videos')
    """
    return f"{count} {unit}{'s' * (count != 1)}"


def larger_holdout(blend: BlendConfig) -> str:
    """Return how a holdout set that is taken from train gets more groups."""
    by_video = ", or add --blend.holdout-by video if groups have several videos" * (blend.holdout_by == "group")
    return f"raise --blend.holdout-share{by_video}"


def few_groups_notes(data: RunData, blend: BlendConfig) -> list[str]:
    """Return the note for a job that estimates loss weights, if its holdout set has fewer than `MIN_GROUPS`."""
    count = len(set(data.groups["heldout"]))
    if count >= MIN_GROUPS:
        return []
    return [
        f"The loss weights are estimated on {count_text(count, blend.holdout_by)} of the holdout set, and may not suit "
        f"others; for {MIN_GROUPS} or more, {larger_holdout(blend)}."
    ]
