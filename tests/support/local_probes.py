"""A stand-in for the workers that train ``spread`` probes: it trains them in this process."""

from collections.abc import Mapping
from dataclasses import dataclass, field

import torch

from gblend.config import ComputeConfig
from gblend.data.run_data import RunData
from gblend.estimation.probes import PollProbes, ProbeTask, run_probe
from gblend.training.train_state import State


@dataclass(kw_only=True)
class LocalProbes:
    """A `SubmitProbes` that trains one probe per poll, the last branch first."""

    data: RunData
    tasks: list[ProbeTask] = field(default_factory=list)
    """Submitted tasks."""

    def __call__(self, task: ProbeTask) -> PollProbes:
        self.tasks.append(task)
        branches = list(task.branches)

        def poll() -> Mapping[str, State]:
            branch = branches.pop()
            return {branch: run_probe(task, branch, self.data, device=torch.device("cpu"), compute=ComputeConfig())}

        return poll
