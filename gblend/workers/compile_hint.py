"""Which jobs may gain by ``--compile inductor``, and the line that tells a long one of it."""

import logging
from collections.abc import Sequence
from dataclasses import dataclass, field

from gblend.config import ComputeConfig
from gblend.process.durations import Rate, duration_text
from gblend.runs.plan import Plan

logger = logging.getLogger(__name__)

LONG_JOB_S = 2 * 3600.0
"""A shorter job saves hardly more than the minutes that it takes to try compiling, and then to compile."""

MIN_OBSERVED_S = 60.0
"""The first steps are slow, and would make a short job look long."""


def may_gain_by_compiling(plans: Sequence[Plan], compute: ComputeConfig) -> bool:
    """Return whether a job trains built-in trunks with local BatchNorm on GPUs, and leaves ``compile`` open."""
    return (
        compute.gpus_per_worker > 0
        and compute.leaves_open("compile")
        and all(plan.facts and plan.facts.has_only_trunks and plan.config.batch_norm == "local" for plan in plans)
    )


@dataclass(kw_only=True)
class CompileHint:
    """Follows the progress of a job, and names the dry run once if the job turns out to be long."""

    is_wanted: bool
    rate: Rate = field(default_factory=lambda: Rate(skips_start=True))

    def update(self, share: float) -> None:
        """Take the finished share of the job, from 0 to 1."""
        per_s = self.rate.at(share) if self.is_wanted else None
        if per_s is None or self.rate.clock() - self.rate.seen[0][0] < MIN_OBSERVED_S:
            return
        if (left_s := (1.0 - share) / per_s) > LONG_JOB_S:
            self.is_wanted = False
            logger.info(
                f"note: about {duration_text(left_s)} are left; with --dry-run, the same command measures what "
                "--compile inductor would save, and a stopped run resumes with that flag"
            )
