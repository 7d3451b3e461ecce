"""Describes how two ways to compute a modality differ, without the values that follow from another difference."""

from gblend.config.settings import Settings, flatten_settings, setting_differences

FOLLOWING = {
    "flow.algorithm": ("flow.preset", "flow.raft_", "flow.parameters.", "flow.working_side_px"),
    "flow.preset": ("flow.parameters.", "flow.working_side_px"),
    "flow.pairs": ("flow.parameters.", "flow.working_side_px"),
    "flow.codec": ("flow.jpeg_quality",),
}
"""By setting, the beginnings of the names that it decides, or that only one of its values reads."""

UNSTORED = {"flow.downscale": 1}
"""Values that descriptions leave out."""


def described_differences(before: Settings, now: Settings, *, places: tuple[str, str] = ("there", "now")) -> list[str]:
    """Return `setting_differences` for two results of `FeatureSpec.describe`. It is empty only if they are equal.

    >>> from gblend.schemas import FeatureSpec, FlowSpec
    >>> other = FeatureSpec(flow=FlowSpec(algorithm="tvl1", downscale=2))
    >>> described_differences(FeatureSpec().describe("flow"), other.describe("flow"))
    ['flow.algorithm: dis there, tvl1 now', 'flow.downscale: 1 there, 2 now']
    """
    old = UNSTORED | flatten_settings(before)
    new = UNSTORED | flatten_settings(now)
    hidden = tuple(start for name, starts in FOLLOWING.items() if old.get(name) != new.get(name) for start in starts)
    shown = ({name: value for name, value in each.items() if not name.startswith(hidden)} for each in (old, new))
    return setting_differences(*shown, places=places)
