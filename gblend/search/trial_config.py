"""The method and settings of a trial. The file ``best.json`` stores those of the winner.

``--schedule best.json`` trains a run of the same recipe with the winner's settings. These replace the recipe's
settings, and flags on the command line replace them. If the recipe has changed since the search, the run gets the
former recipe, which was tuned.
"""

import json
import posixpath
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from gblend.config import BlendConfig, TrainConfig
from gblend.config.roles import Role, names_with
from gblend.config.settings import with_settings
from gblend.config.versions import BASE_RECIPE, VERSION, VERSION_KEY
from gblend.errors import InputError
from gblend.methods import MethodLike, Tracked, find_method, method_name
from gblend.methods.average import Average
from gblend.methods.own_settings import implied_settings, split_settings
from gblend.schemas.run import SEARCH_FILE
from gblend.search.upgrades import upgrade_schedule
from gblend.storage.documents import read_optional, write_json
from gblend.storage.files import exists, read_bytes
from gblend.storage.urls import hide_signature

BEST_FILE, CHEAPEST_FILE = "best.json", "cheapest.json"

FORMAT = 1
"""Version of the format of ``best.json``."""

GPU_CHOICES = "gpu_choices"
"""Key in ``about`` for the settings that ``--gpus`` chose in the search.
The schedule omits them, to suit any GPUs."""

FINISHED_TRIALS = "finished_with_trials"
"""Key in ``about`` for the number of trials of a search that is finished without final runs (``--no-retrain``)."""

CHOICE_OF_CLIPS = names_with(TrainConfig, Role.CHOICE_OF_CLIPS)
"""Settings that a schedule omits, because a schedule also applies to other clips than those of its search."""


@dataclass(frozen=True, slots=True, init=False)
class TrialConfig:
    """A method and the settings that replace those of a recipe. A search space returns one for each trial."""

    method: str
    """Name of a method that trains a multimodal model. It can be given as a `gblend.Method`, too."""
    settings: dict[str, Any]
    """Values by dotted name, for example ``blend.first_epochs``."""
    settings_version: int = field(compare=False, repr=False)
    """Version of the recipe that was searched (`gblend.config.versions`)."""

    def __init__(
        self, *, method: MethodLike, settings: Mapping[str, Any] | None = None, settings_version: int = VERSION
    ) -> None:
        name, own = split_settings(method_name(method))  # The controls of a search must get these settings, too.
        found = find_method(name)
        if found.heads not in ("all", "fused") or found.has_solver or isinstance(found, Average):
            raise InputError(f"the method of a schedule must train a multimodal model by epochs, got {name!r}")
        implied = implied_settings(name)  # A search may change these, so it spells ``probe-free`` out.
        object.__setattr__(self, "method", Tracked().name if implied else name)
        given = {key: hide_signature(v) if isinstance(v, str) else v for key, v in (settings or {}).items()}
        object.__setattr__(self, "settings", implied | given | own)
        object.__setattr__(self, "settings_version", settings_version)

    def config(self, recipe: TrainConfig) -> TrainConfig:
        """Return the recipe's configuration with these settings.

        >>> trial_config = TrialConfig(method="online", settings={"blend.first_epochs": 4})
        >>> trial_config.config(TrainConfig(name="doc")).blend.first_epochs
        4
        """
        return with_settings(recipe, self.settings_for(recipe))

    def settings_for(self, recipe: TrainConfig) -> dict[str, Any]:
        """Return the settings that the trial applies to a recipe.

        A method without probes gets the default of ``blend.probes``, because it would refuse any other value. A link
        to weights keeps the recipe's signature, which no schedule stores.
        """
        links = {name: link for name, link in recipe.model.weight_files().items() if self.settings.get(name) == link}
        no_probes = {} if find_method(self.method).reads("probes") else {"blend.probes": BlendConfig().probes}
        return {**no_probes, **self.settings, **links}

    def without(self, names: Collection[str]) -> "TrialConfig":
        """Return a copy without some settings."""
        return replace(self, settings={name: value for name, value in self.settings.items() if name not in names})

    def to_json(self) -> dict[str, Any]:
        """Return JSON values. Tuples become lists."""
        return json.loads(json.dumps({"method": self.method, "settings": self.settings}))

    @classmethod
    def from_json(cls, values: Mapping[str, Any]) -> "TrialConfig":
        """Read the result of `to_json`.

        Other keys are ignored, except for the version of a schedule.

        >>> weights = TrialConfig(method="fixed", settings={"blend.fixed_weights": (0.5, 0.5)})
        >>> TrialConfig.from_json(weights.to_json()) == weights
        True
        """
        settings = {
            name: tuple(value) if isinstance(value, list) else value for name, value in dict(values["settings"]).items()
        }
        return cls(method=values["method"], settings=settings, settings_version=values.get(VERSION_KEY, VERSION))


def write_schedule(path: str, winner: TrialConfig, *, about: Mapping[str, Any], version: int = VERSION) -> None:
    """Write ``best.json``.

    ``about`` tells where the schedule comes from. ``version`` is the recipe's version (`gblend.config.versions`).
    """
    schedule = winner.without(CHOICE_OF_CLIPS).to_json()
    write_json(path, {"format": FORMAT, VERSION_KEY: version, **schedule, "about": dict(about)})


def is_search(directory: str) -> bool:
    """Return whether a search has begun in a directory."""
    return exists(posixpath.join(directory, SEARCH_FILE))


def read_schedule(path: str, *, for_gpus: bool = False) -> TrialConfig:
    """Read a schedule file, or a search directory's ``best.json``.

    ``for_gpus``: ``--gpus`` chooses settings.
    """
    path = _schedule_file(path)
    try:
        values = json.loads(read_bytes(path))
    except FileNotFoundError:
        raise InputError(f"there is no schedule {path}; `gblend tune` writes one as OUT/best.json") from None
    except (json.JSONDecodeError, UnicodeDecodeError) as error:
        raise InputError(f"{path} is no schedule ({error}); `gblend tune` writes one as OUT/best.json") from None
    if not isinstance(values, dict) or values.get("format") != FORMAT:
        stated = values.get("format") if isinstance(values, dict) else None
        raise InputError(f"{path} is no schedule of format {FORMAT} (it says {stated}); `gblend tune` writes best.json")
    try:
        return TrialConfig.from_json(upgrade_schedule(path, values, for_gpus=for_gpus))
    except (KeyError, TypeError, AttributeError) as error:
        raise InputError(
            f"{path} is no schedule (a key is missing or has a wrong value: {error}); `gblend tune` writes best.json"
        ) from None


def schedule_notes(path: str, recipe: TrainConfig) -> list[str]:
    """Return notes if a schedule is for another recipe, or from an unfinished search.

    `read_schedule` must have accepted the schedule.
    """
    path = _schedule_file(path)
    about, notes = read_optional(path).get("about", {}), []
    searched = {about.get("recipe"), about.get(BASE_RECIPE)} - {None, ""}
    if searched and searched.isdisjoint((recipe.name, recipe.base_recipe)):
        notes.append(
            f"{path} was searched for the recipe {about.get('recipe')}, so its learning rate and other settings may "
            f"not suit {recipe.name}; train that recipe, or search with this one"
        )
    if posixpath.basename(path) == CHEAPEST_FILE:  # Only best.json lists the runs of the final comparison.
        about = read_optional(path.removesuffix(CHEAPEST_FILE) + BEST_FILE).get("about", {})
    if about.get("runs") == {} and not about.get(FINISHED_TRIALS):
        notes.append(f"{path} is of an unfinished search, whose winner may change; repeat `gblend tune` to finish it")
    return notes


def _schedule_file(path: str) -> str:
    return posixpath.join(path, BEST_FILE) if not path.endswith(".json") and is_search(path) else path
