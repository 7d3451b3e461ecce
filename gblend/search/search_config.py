"""The configuration of a search: what all its trials have in common, and how Ray Tune runs them.

It is checked before the search starts, so that each problem is one clear error instead of many failed trials.
"""

import importlib.util
import math
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Literal, cast

from gblend.config import ComputeConfig, TrainConfig
from gblend.config.data_basis import DataBasis
from gblend.config.versions import VERSION
from gblend.data.clip_index import ClipIndex
from gblend.data.run_clips import by_holdout_unit
from gblend.data.run_data import HOLDOUT_SPLIT, load_run_data, without_test
from gblend.data.run_source import modalities_of
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.errors import InputError
from gblend.methods import find_method
from gblend.runs.identity.dataset_location import DatasetLocation
from gblend.schemas.checks import require
from gblend.schemas.heads import task_names
from gblend.search.cuts import default_first_cut
from gblend.search.near_recipe import UNCUT_TRIALS, points_near_recipe
from gblend.search.recipe_spaces import RECIPE_SPACES
from gblend.search.sampling import Draw, Sample, sample_at
from gblend.search.search_spaces import find_space
from gblend.search.trial_config import TrialConfig
from gblend.storage.dataset_files import read_dataset_info

SearchAlgorithm = Literal["random", "grid", "optuna"]

SchedulerName = Literal["asha", "median", "pbt", "none"]

SAMPLES, SAMPLES_NEAR_RECIPE = 16, 8
"""Default numbers of trials. Fewer are enough near the recipe, which leaves the cost of the others to the race."""

CUTTING = ("asha", "median")
"""Schedulers that stop trials."""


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
    location: DatasetLocation | None = None
    """Checksums of the clips, by which the dataset is known at another path."""
    basis: DataBasis | None = None
    """How all its runs read the dataset."""
    first_data: str = ""
    """Path of the dataset when the search began, if it has begun. The names of shared runs have a hash of it."""
    first_micro_batches: int | None = None
    """Likewise. A search may continue with more, after a GPU was out of memory."""
    defaults: TrainConfig | None = None
    """The recipe without the user's flags. A trial need not read what it sets."""
    split: str = "val"
    """What trials are scored on (`gblend.data.run_data.without_test`)."""
    final_split: str = "test"
    """What the winner is scored on."""
    first_cut: int | None = None
    """First epoch after which a trial may stop. None: it follows from the trial's settings."""
    rung_fraction: float | None = None
    """Fraction of their epochs at which trials are first compared. None: each at its own first cut."""
    starts_from_recipe: bool = False
    """Whether trial 0 is the recipe's own ``online``, which stays the winner unless it loses a `gblend.search.race`."""
    race_seeds: tuple[int, ...] = ()
    """Further seeds of that race."""
    final_seeds: tuple[int, ...] = ()
    """Seeds of the final comparison. Without any, nothing trains after the trials (``choice_without_race.py``)."""
    scales_paper_schedule: bool = True
    """Whether the final comparison scales the paper's super-epochs to the length of the run."""
    settings_version: int = VERSION
    """That of the recipe when the search began (`gblend.config.versions`)."""

    @property
    def tasks(self) -> tuple[str, ...]:
        """Names of all tasks. Empty if there is only one."""
        return task_names(self.heads)

    def points_near_recipe(self, count: int) -> list[Sample]:
        """Return the first points of a search that `starts_from_recipe`."""
        return points_near_recipe(self.draw_trial, self.recipe, seed=self.seed, count=count)

    def rung_epochs_of(self, trial_config: TrialConfig) -> float | None:
        """Return `rung_fraction` in the epochs of a trial."""
        return self.rung_fraction and round(self.rung_fraction * self.epochs_of(trial_config), 12)

    def first_cut_of(self, trial_config: TrialConfig) -> int:
        """Return the first epoch after which a trial may stop. If there is none, it is beyond the last one."""
        if self.starts_from_recipe and trial_config in [each.output for each in self.points_near_recipe(UNCUT_TRIALS)]:
            return self.epochs_of(trial_config) + 1
        config = trial_config.config(self.recipe)
        cut = self.first_cut or default_first_cut(trial_config.method, config, self.recipe)
        cut = max(cut, math.ceil(self.rung_epochs_of(trial_config) or 0))
        return cut if cut < self.epochs_of(trial_config) else cut + 1

    def config_of(self, trial_config: TrialConfig) -> TrainConfig:
        """Return the settings of a trial's runs. They refit no fused head, because the objective does not use it."""
        return trial_config.config(self.recipe).with_settings({"blend.refit_epochs": 0})

    def modalities_of(self, config: TrainConfig) -> tuple[str, ...]:
        """Return the modalities of a trial, which a space may change."""
        if config.modalities == self.recipe.modalities:
            return self.modalities
        return modalities_of(read_dataset_info(self.data), config, self.basis)

    def scored_clips(self, config: TrainConfig) -> ClipIndex:
        """Return the clips on which a trial with these settings is scored, with the groups that count for errors."""
        (clips,) = without_test(load_run_data(self.data, config, basis=self.basis), self.data).splits.values()
        index = cast(StoredClipDataset, clips).index
        return by_holdout_unit(index, config.blend) if self.split == HOLDOUT_SPLIT else index

    def epochs_of(self, trial_config: TrialConfig) -> int:
        """Return the epochs of a trial, which a space or a method may change."""
        return find_method(trial_config.method).configure(trial_config.config(self.recipe)).epochs

    def draw_trial(self, draw: Draw) -> TrialConfig:
        """Draw a trial from the search space. This method is a `gblend.search.sampling.Space`."""
        space = RECIPE_SPACES[self.space] if self.starts_from_recipe else find_space(self.space)
        trial_config = space(draw, self.recipe, self.heads)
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
    """Stops trials early (`gblend.search.schedulers`), or evolves them as a population (``pbt``)."""
    samples: int
    max_concurrent: int = 1
    race_runs_at_once: int = 1
    """Number of parallel runs with which the trials reserve time for the race."""

    def follows_best(self, search: Search) -> bool:
        """Return whether new trials take the optimizer settings of the best one (`gblend.search.near_recipe`)."""
        return search.starts_from_recipe and self.search == "random" and self.scheduler != "pbt"

    def adopts_optimizer(self, search: Search, number: int) -> bool:
        """Return whether `follows_best` applies to a trial. The first ones are always the same."""
        return self.follows_best(search) and number >= UNCUT_TRIALS


def search_options(
    search: Search, algorithm: SearchAlgorithm, scheduler: SchedulerName, samples: int | None
) -> SearchOptions:
    """Return the options of a search, with the default number of trials if none is given."""
    options = SearchOptions(search=algorithm, scheduler=scheduler, samples=samples or SAMPLES)
    return replace(options, samples=samples or SAMPLES_NEAR_RECIPE) if options.follows_best(search) else options


def require_usable_flags(
    num_samples: int | None,
    max_concurrent: int | None,
    scheduler: str,
    search: str,
    config: TrainConfig,
    compute: ComputeConfig,
) -> None:
    """Raise `InputError` if a flag has a value that a search cannot use, alone or with the other flags."""
    if num_samples is not None and num_samples < 1:
        raise InputError(f"--num-samples must be at least 1, got {num_samples}")
    if max_concurrent is not None and max_concurrent < 1:
        raise InputError(f"--max-concurrent must be at least 1, got {max_concurrent}")
    if config.later:
        raise InputError(
            "--later is not for a search; leave it out, or let --scheduler pbt change settings during training"
        )
    require_usable_settings(config)
    if scheduler == "pbt" and search == "optuna":
        raise InputError(
            "--scheduler pbt changes the settings itself, from the points of --search random or grid; use one of them"
        )
    if scheduler == "pbt" and num_samples == 1:
        raise InputError(f"--scheduler pbt needs a population of --num-samples 2 or more, got {num_samples}")
    if search == "optuna" and importlib.util.find_spec("optuna") is None:
        raise InputError("--search optuna needs the package optuna; pip install 'gblend[tune]', or use another search")
    if compute.keep_every is not None:
        raise InputError("--keep-every is not for a search, whose trials keep no epochs; use it with train or compare")
    if compute.ingest == "ray":
        raise InputError("--ingest ray is not for a search: its trials leave no CPUs for reading clips; use torch")


def require_final_seeds(final_seeds: tuple[int, ...], *, seed: int) -> None:
    """Raise `InputError` unless the final comparison of a search with this seed can use these seeds."""
    if not final_seeds or seed in final_seeds or min(final_seeds) < 0:
        raise InputError(
            f"--final-seeds must be one or more seeds, none negative and none the seed of the search ({seed}), which "
            f"chose the winner; got {' '.join(map(str, final_seeds)) or 'none'}"
        )


def require_usable_settings(config: TrainConfig) -> None:
    """Raise `InputError` if no trial can have these settings, whether they come from flags or from the space."""
    if config.blend.refit_splits:
        raise InputError("a search chooses on val, so no trial may train on it; use --blend.refit-on with `train`")
    if config.patience > 0:
        raise InputError("--patience is not for a search, whose --scheduler ends trials; leave it out")
    if config.keep_epoch_0 == "always":
        raise InputError("--keep-epoch-0 always is not for a search, because it undoes every trial; leave it out")
    if config.blend.probes == "spread":
        raise InputError("--blend.probes spread is not for a search: its trials share the machines already; use shared")


def require_usable_budget(scheduler: str, *, first_cut: int | None, time_limit_s: float | None) -> None:
    """Raise `InputError` for a first cut or a time limit that a search cannot use."""
    is_epoch = first_cut is None or (isinstance(first_cut, int) and first_cut >= 1)
    require(is_epoch, "--first-cut-epoch", "a whole number of at least 1", first_cut)
    require(time_limit_s is None or 0 < time_limit_s < math.inf, "--time-limit-s", "positive and finite", time_limit_s)
    if first_cut is not None and scheduler not in CUTTING:
        raise InputError(
            f"--first-cut-epoch {first_cut} is for --scheduler asha or median, and {scheduler} stops no trial; leave "
            "it out"
        )
