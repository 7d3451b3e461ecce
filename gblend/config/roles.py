"""Roles of settings: each field declares its roles, and lists of setting names are derived from them.

A setting without a role identifies a run, may differ between the methods of a comparison, and stays the same throughout
a run. A new setting needs a default with which runs train as before, or a row in ``automatic_rules.py``.
"""

from dataclasses import fields, is_dataclass
from enum import Flag, auto


class Role(Flag):
    """A property of a setting.

    The role of a section holds for all settings in the section.
    """

    CHANGEABLE = auto()
    """``later`` can change the setting, which must not decide which epochs, clips or models a run has."""
    NO_IDENTITY = auto()
    """The setting identifies no run: it changes no result, or another setting or the data's fingerprint shows that."""
    CLIPS = auto()
    """The setting decides the clips or the windows on which all methods are trained and measured."""
    HOLDOUT = auto()
    """The setting decides the holdout set, which a run on the dataset of its source run keeps."""
    CHOICE_OF_CLIPS = auto()
    """The setting names a part of one dataset, so a schedule omits it."""
    SAMPLING = auto()
    """The setting decides which of the training clips and modalities a step sees."""
    SHARED = auto()
    """All methods of a comparison share the setting, as they share the settings with `CLIPS` or `SAMPLING`."""
    SOLVER = auto()
    """The setting matters to a method without gradient steps, as the settings with `CLIPS` do."""
    GPU = auto()
    """``gpus`` chooses the value of the setting."""
    NETWORK = auto()
    """The setting is inherited from a source run (``init``), unless it has one of the next four roles."""
    AUGMENTATION = auto()
    """The setting changes training windows only."""
    FINE_TUNING = auto()
    """The setting controls how pre-trained encoders are trained."""
    WEIGHTS = auto()
    """The setting names initial weights, which a run identifies by their contents."""
    NOT_INHERITED = auto()
    """The setting is not inherited from a source run, for another reason."""


def roles(declared: Role) -> dict[type, Role]:
    """Return the ``metadata`` of a field."""
    return {Role: declared}


def names_with(config: type, wanted: Role) -> tuple[str, ...]:
    """Return the dotted names of the settings that have any of some roles, in the order of their fields.

    >>> from gblend.config import TrainConfig
    >>> names_with(TrainConfig, Role.GPU)
    ('precision', 'micro_batches', 'batch_norm')
    """

    def names(section: type, prefix: str, inherited: Role) -> list[str]:
        matching = []
        for item in fields(section):
            own = inherited | item.metadata.get(Role, Role(0))
            if isinstance(item.type, type) and is_dataclass(item.type):
                matching += names(item.type, f"{prefix}{item.name}.", own)
            elif own & wanted:
                matching.append(prefix + item.name)
        return matching

    return tuple(names(config, "", Role(0)))
