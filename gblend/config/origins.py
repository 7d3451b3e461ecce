"""Settings together with where each value comes from (`gblend.api.settings.resolve.resolve_settings`)."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from enum import Enum

from gblend.config.dotted_names import Settings
from gblend.config.train_config import TrainConfig
from gblend.errors import InputError


class Origin(Enum):
    """Where the value of a setting comes from. The texts are for messages."""

    DEFAULT = "the built-in recipe"
    RECIPE = "your recipe"
    DATASET = "the dataset"
    SOURCE = "--init"
    WEIGHTS = "the pre-trained weights"
    ENCODER = "the pre-trained encoder"
    SCHEDULE = "--schedule"
    HARDWARE = "--gpus"
    USER = "your settings"
    BEGUN = "the work that has begun in --out"


@dataclass(frozen=True, kw_only=True, slots=True)
class TracedConfig:
    """A configuration that knows the origin of each value.

    >>> traced = TracedConfig(config=TrainConfig(name="doc")).set({Origin.USER: {"epochs": 3}})
    >>> traced = traced.fill({"epochs": 5, "precision": "bf16"}, Origin.BEGUN)
    >>> traced.config.epochs, traced.origin("precision").name
    (3, 'BEGUN')
    """

    config: TrainConfig
    origins: Mapping[str, Origin] = field(default_factory=dict)
    """By dotted name, without `Origin.DEFAULT`."""

    def origin(self, name: str) -> Origin:
        """Return where a value comes from."""
        return self.origins.get(name, Origin.DEFAULT)

    def names_from(self, *origins: Origin) -> list[str]:
        """Return the settings with one of these origins."""
        return [name for name, origin in self.origins.items() if origin in origins]

    def is_open(self, name: str) -> bool:
        """Return whether nothing has set a value yet."""
        return name not in self.origins

    def set(self, layers: Mapping[Origin, Settings]) -> "TracedConfig":
        """Replace values. Later layers win, and all are checked together, because one may need another."""
        values = {name: value for settings in layers.values() for name, value in settings.items()}
        origins = {**self.origins, **{name: origin for origin, settings in layers.items() for name in settings}}
        with TracedConfig(config=self.config, origins=origins).explain_errors():
            return TracedConfig(config=self.config.with_settings(values), origins=origins)

    def fill(self, settings: Settings, origin: Origin) -> "TracedConfig":
        """Replace the values that nothing has set yet."""
        return self.set({origin: {name: value for name, value in settings.items() if self.is_open(name)}})

    def reopen(self, names: Iterable[str]) -> "TracedConfig":
        """Forget the origin of some values, so that `fill` replaces them."""
        opened = set(names)
        origins = {name: origin for name, origin in self.origins.items() if name not in opened}
        return TracedConfig(config=self.config, origins=origins)

    @contextmanager
    def explain_errors(self) -> Iterator[None]:
        """Let an `InputError` about settings name the origins that its reader may not expect."""
        try:
            yield
        except InputError as error:
            unexpected = [name for name in error.settings if self.origin(name) not in (Origin.DEFAULT, Origin.USER)]
            error.origins = error.origins or tuple(
                f"{name} comes from {self.origin(name).value}" for name in unexpected
            )
            raise
