"""What a built-in recipe declares. Other code asks its entry, and never compares its name."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from gblend.config import TrainConfig
from gblend.config.settings import Settings
from gblend.schemas.features import MODALITIES
from gblend.schemas.task import Task


@dataclass(frozen=True, kw_only=True, slots=True)
class Entry:
    """All that is particular to a recipe. Called, it returns the configuration, as any recipe does."""

    settings: Callable[[], TrainConfig]
    """Returns the configuration, whose ``name`` and ``base_recipe`` are the name of the entry."""
    modalities: tuple[str, ...] = MODALITIES
    """What ``preprocess --recipe`` stores if the settings name no modalities.
    Empty: the recipe reads the modalities that were added to a dataset, such as embeddings."""
    dataset: Settings | Callable[[TrainConfig, Sequence[str]], Settings] = field(default_factory=dict)
    """Flags of ``preprocess`` by dotted name, or a function from a configuration and the stored modalities to them.
    Those of a modality apply if it is stored, and frames are enlarged to the size of the windows."""
    method: str = ""
    """The method of ``train`` for several modalities, which ``compare`` adds to its own. Empty: the usual one."""
    weighted_tasks: Callable[[Sequence[Task]], bool] = lambda _: True
    """Whether its ``blend.fixed_weights`` are for these tasks. They are for the modalities of its settings."""
    final_settings: Settings = field(default_factory=dict)
    """Changes with which it trains the final model after a comparison that had its own epochs."""

    def __call__(self) -> TrainConfig:
        """Return the configuration."""
        return self.settings()

    @property
    def reads_added_modalities(self) -> bool:
        """Whether it trains on feature vectors, and not on media."""
        return not self.modalities

    def dataset_settings(self, config: TrainConfig, stored: Sequence[str]) -> Settings:
        """Return `dataset` for a configuration that was made from the recipe."""
        return self.dataset(config, stored) if callable(self.dataset) else self.dataset
