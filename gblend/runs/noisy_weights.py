"""The note on runs whose estimated loss weights are mostly chance. Weights that shrinkage has made safe get none."""

from collections.abc import Sequence

from gblend.config.blend_config import PAPER, ROBUST
from gblend.config.settings import Settings, to_flags, with_defaults
from gblend.estimation.estimate_weights import BY_FLAG, MIN_CLIPS, UNSTABLE_SHARE
from gblend.methods import method_order
from gblend.runs.finished_runs import FinishedRun
from gblend.schemas.run import EstimateRecord


def is_noisy(estimate: EstimateRecord) -> bool:
    """Whether resamples move much of the final weight, or a head has too few clips in V to tell."""
    return estimate.weights_moved > UNSTABLE_SHARE or min(estimate.valid_clips) < MIN_CLIPS


def noise_warning(estimates: Sequence[EstimateRecord], settings: Sequence[Settings]) -> str:
    """Describe the worst of some noisy estimates, and the remedy for runs with these nested settings."""
    fewest = min(min(estimate.valid_clips) for estimate in estimates)
    moved = max(estimate.weights_moved for estimate in estimates)
    finding = f"are mostly chance: with another holdout sample, up to {moved:.0%} of them would go to other heads"
    if fewest < MIN_CLIPS:
        finding = f"may be mostly chance: V has fewer than {MIN_CLIPS} clips for a head ({fewest})"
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
