"""The configuration of a search: what all its trials have in common, and how Ray Tune runs them.

It is checked before the search starts, so that each problem is one clear error instead of many failed trials.
"""

import importlib.util
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Literal

from gblend.config import ComputeConfig, TrainConfig
from gblend.config.custom_code import require_importable
from gblend.config.settings import changed_settings
from gblend.errors import InputError
from gblend.methods import check_methods
from gblend.schemas import Task
from gblend.search.final_comparison import winner_and_baselines
from gblend.search.sampling import Draw, Sample, random_points, sample_at
from gblend.search.search_spaces import DRAWN_AROUND_RECIPE, find_space
from gblend.search.trial_config import TrialConfig

SearchAlgorithm = Literal["random", "grid", "optuna"]

SchedulerName = Literal["asha", "median", "pbt", "none"]


@dataclass(frozen=True, kw_only=True, slots=True)
class Search:
    """What all trials of a search have in common."""

    data: str
    fingerprint: str
    """Fingerprint of the dataset (`gblend.data.run_data`)."""
    modalities: tuple[str, ...]
    heads: tuple[str, ...]
    out: str
    """Directory of the search, on storage that all nodes share."""
    recipe: TrainConfig
    """Configuration of every trial, except for the settings that the search space draws."""
    space: str
    """Name of the search space (`gblend.search.search_spaces.find_space`)."""
    seed: int
    """Seed of the search and of the training of every trial. So trials differ only in what was drawn."""
    compute: ComputeConfig
    checksums: Mapping[str, str] = field(default_factory=dict)
    """Checksums of the modalities, by which the dataset is known at another path."""
    first_data: str = ""
    """Path of the dataset when the search began, if it has begun. The names of shared runs have a hash of it."""

    def draw_trial(self, draw: Draw) -> TrialConfig:
        """Draw a trial from the search space. This method is a `gblend.search.sampling.Space`."""
        trial_config = find_space(self.space)(draw, self.recipe, self.heads)
        if not isinstance(trial_config, TrialConfig):
            raise InputError(f"space {self.space} must return a gblend.TrialConfig, got {type(trial_config).__name__}")
        return trial_config

    def at(self, point: Mapping[str, Any]) -> Sample:
        """Evaluate the search space at a known point."""
        return sample_at(self.draw_trial, point)


@dataclass(frozen=True, kw_only=True, slots=True)
class SearchOptions:
    """How Ray Tune runs a search."""

    search: SearchAlgorithm
    scheduler: SchedulerName
    """Stops trials early (`gblend.search.run_search`), or evolves them as a population (``pbt``)."""
    samples: int
    max_concurrent: int


def require_usable_flags(
    num_samples: int,
    max_concurrent: int | None,
    scheduler: str,
    search: str,
    seed: int,
    final_seeds: tuple[int, ...],
    config: TrainConfig,
    compute: ComputeConfig,
) -> None:
    """Raise `InputError` if a flag has a value that a search cannot use, alone or with the other flags."""
    if num_samples < 1:
        raise InputError(f"--num-samples must be at least 1, got {num_samples}")
    if max_concurrent is not None and max_concurrent < 1:
        raise InputError(f"--max-concurrent must be at least 1, got {max_concurrent}")
    if not final_seeds or seed in final_seeds or min(final_seeds) < 0:
        raise InputError(
            f"--final-seeds must be one or more seeds, none negative and none the seed of the search ({seed}), which "
            f"chose the winner; got {' '.join(map(str, final_seeds)) or 'none'}"
        )
    if config.later:
        raise InputError(
            "--later is not for a search; leave it out, or let --scheduler pbt change settings during training"
        )
    if config.patience > 0:
        raise InputError("--patience is not for a search, whose --scheduler ends trials; leave it out")
    if scheduler == "pbt" and search == "optuna":
        raise InputError(
            "--scheduler pbt changes the settings itself, from the points of --search random or grid; use one of them"
        )
    if scheduler == "pbt" and num_samples < 2:
        raise InputError(f"--scheduler pbt needs a population of --num-samples 2 or more, got {num_samples}")
    if search == "optuna" and importlib.util.find_spec("optuna") is None:
        raise InputError("--search optuna needs the package optuna; pip install 'gblend[tune]', or use another search")
    if compute.ingest == "ray":
        raise InputError("--ingest ray is not for a search: its trials leave no CPUs for reading clips; use torch")
    if config.blend.probes == "spread":
        raise InputError("--blend.probes spread is not for a search: its trials share the machines already; use shared")


def require_settings_are_used(search: Search, samples: int, tasks: Mapping[str, Task]) -> None:
    """Raise `InputError` if the recipe has a setting that some trial or baseline cannot use."""
    configs: dict[str, TrainConfig] = {}
    for sample in random_points(search.draw_trial, seed=search.seed, count=samples):
        for trial_config in winner_and_baselines(sample.output).values():
            configs.setdefault(trial_config.method, trial_config.config(search.recipe))
    for method, config in configs.items():
        require_importable(method, setting="method")
        check_methods([method], search.modalities, config, tasks)


def require_not_drawn(search: Search, samples: int, *, recipe: TrainConfig) -> None:
    """Raise `InputError` if the user set a flag that the search space draws, because the value would be ignored.

    The recipe of ``search`` includes the user's flags, and ``recipe`` does not.
    """
    flags = changed_settings(recipe.to_json(), search.recipe.to_json())
    for sample in random_points(search.draw_trial, seed=search.seed, count=samples):
        for name in sample.output.settings:
            if name in flags and name not in DRAWN_AROUND_RECIPE:
                raise InputError(
                    f"--{name.replace('_', '-')} {flag_text(flags[name])} would not be used: --space {search.space} "
                    "draws it; leave it out, or search a space that does not draw it"
                )


def flag_text(value: Any) -> str:
    """Format the value of a flag as on the command line."""
    return " ".join(map(str, value)) if isinstance(value, list | tuple) else str(value)
