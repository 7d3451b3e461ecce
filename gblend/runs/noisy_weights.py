"""The notes on runs whose estimated loss weights are mostly chance, and on the rules that protect them from noise.

Weights that shrinkage has made safe get only the second.
"""

from collections.abc import Sequence

from gblend.config import BlendConfig
from gblend.config.blend_config import PAPER, ROBUST
from gblend.config.settings import Settings, parse_change, to_flags, with_defaults
from gblend.estimation.estimate_weights import BY_FLAG, MIN_CLIPS, UNSTABLE_SHARE
from gblend.methods import method_of_row, method_order
from gblend.methods.gradient_blending import Offline, Online
from gblend.runs.finished_runs import FinishedRun
from gblend.schemas.run import EstimateRecord

NOISE_RULES = (*ROBUST, "generalization_discount", "smoothing", "weight_cap", "fused_floor")
"""Settings of ``blend`` whose defaults are the paper's (`gblend.rules`)."""


def is_noisy(estimate: EstimateRecord) -> bool:
    """Whether resamples move much of the final weight, or a head has too few clips in V to tell."""
    return estimate.weights_moved > UNSTABLE_SHARE or min(estimate.valid_clips) < MIN_CLIPS


def noise_warning(estimates: Sequence[EstimateRecord], settings: Sequence[Settings]) -> str:
    """Describe the worst of some noisy estimates, and the remedy for runs with these nested settings."""
    fewest = min(min(estimate.valid_clips) for estimate in estimates)
    moved = max(estimate.weights_moved for estimate in estimates)
    finding = f"are mostly chance: with another holdout sample, up to {moved:.0%} of them would go to other heads"
    if fewest < MIN_CLIPS:
        finding = f"may be mostly chance: the holdout set has fewer than {MIN_CLIPS} clips for a head ({fewest})"
    blends = [with_defaults(each)["blend"] for each in settings]
    off = {f"blend.{name}": on for name, on in ROBUST.items() if any(blend[name] == PAPER[name] for blend in blends)}
    rules = f" add the rules against noise ({' '.join(to_flags(off))})," if off else ""
    return f"the estimated loss weights {finding}; hold out more clips{BY_FLAG},{rules} or use the method equal"


def noisy_weight_notes(runs: Sequence[FinishedRun]) -> list[str]:
    """Return one note that counts the runs with a noisy estimate, if there are any."""
    noisy = [run for run in runs if any(map(is_noisy, run.estimates))]
    if not noisy:
        return []
    estimates = [estimate for run in noisy for estimate in run.estimates if is_noisy(estimate)]
    warning = noise_warning(estimates, [run.config for run in noisy])
    if len(runs) == 1:
        return [f"{noisy[0].result.method} seed {noisy[0].result.seed}: {warning}"]
    estimating = sum(bool(run.estimates) for run in runs)
    methods = ", ".join(method_order(run.result.method for run in noisy))
    return [f"In {len(noisy)} of {estimating} runs with estimates ({methods}), {warning}."]


def noise_rule_notes(runs: Sequence[FinishedRun]) -> list[str]:
    """Return one note if the paper's methods ran with rules that the paper does not have."""
    ruled = [(run.result.method, name) for run in runs for name in _noise_rules_of(run)]
    if not ruled:
        return []
    methods = method_order(method for method, _ in ruled)
    flags = to_flags({f"blend.{name}": BlendConfig().value_of(name) for _, name in ruled})
    return [
        f"The weights of {', '.join(methods)} follow rules against noise, which the paper does not have. The paper's "
        f"method is {' '.join(flags)}."
    ]


def _noise_rules_of(run: FinishedRun) -> list[str]:
    method = method_of_row(run.result.method)
    if not isinstance(method, Offline | Online):
        return []
    settings, paper = with_defaults(run.config), BlendConfig()
    scheduled = {parse_change(text).name for text in settings["later"]} if isinstance(method, Online) else set()
    return [
        name
        for name in NOISE_RULES
        if method.reads(name) and (settings["blend"][name] != paper.value_of(name) or f"blend.{name}" in scheduled)
    ]
