"""The finished and the remaining work of a whole search while its trials train, from which the time left follows."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from gblend.process.durations import Step
from gblend.search.cost import cost_after, final_cost
from gblend.search.race import entrants
from gblend.search.sampling import Sample
from gblend.search.search_config import Search
from gblend.search.trial_config import TrialConfig
from gblend.search.trial_results import Trial, best_trial


@dataclass(kw_only=True)
class SearchProgress:
    """Counts branch epochs.

    A trial counts with all its epochs until it is stopped. The race and the final comparison count as if the trials
    that have ended decided them. There is no total, and so no time left, until a trial has ended: a probe's epoch is
    faster than a model's, so only a whole trial tells the speed.
    """

    search: Search
    drawn: Sequence[Sample]
    """Points by trial. They stand in for those that Optuna will choose, until such a trial has ended."""
    samples: int
    step: Step
    trials_end_together: bool = False
    """Whether no trial ends before the last round, as in population-based training. Then the total is not withheld."""
    epochs: dict[int, int] = field(default_factory=dict)
    """Number of finished epochs of each trial that has trained since this start."""
    _costs: dict[tuple[int, int], float] = field(default_factory=dict)

    def show(self, trials: Mapping[int, Trial], note: str = "") -> None:
        """Report the progress, given the trials that have ended or had begun before this start, by number."""
        ended = [trial for trial in trials.values() if trial.state != "running"]
        done = sum(trial.branch_epochs for trial in ended)
        total = done + self._later_cost(ended)
        for number in set(range(self.samples)) - {trial.number for trial in ended}:
            begun = trials.get(number)
            trial_config = begun.trial_config if begun else self.drawn[number % len(self.drawn)].output
            epoch = max(self.epochs.get(number, 0), len(begun.reached) if begun else 0)
            whole = self._cost_after(number, trial_config, 0)
            done += whole - self._cost_after(number, trial_config, epoch)
            total += whole
        is_known = self.trials_end_together or any(trial.state != "failed" for trial in ended)
        note = "; ".join(filter(None, [f"{len(ended)} of {self.samples} trials have ended", note]))
        self.step(done, total if is_known else None, note)

    def _cost_after(self, number: int, trial_config: TrialConfig, epoch: int) -> float:
        if (number, epoch) not in self._costs:
            self._costs[number, epoch] = cost_after(self.search, trial_config, epoch)
        return self._costs[number, epoch]

    def _later_cost(self, ended: Sequence[Trial]) -> float:
        if not self.search.final_seeds:
            return 0.0
        racing = entrants(ended)
        race = len(self.search.race_seeds) * sum(trial.branch_epochs for trial in racing) if len(racing) > 1 else 0.0
        best = best_trial(ended)
        return race + final_cost(self.search, best.trial_config if best else self.drawn[0].output)
