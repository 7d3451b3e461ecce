"""What a setting means to the code that does not read it. Its field declares that, and all lists of names follow.

A setting without a role identifies a run, may differ between the methods of a comparison, and stays the same throughout
a run. Every new setting needs `Role.LATER`, and a default with which runs train as before.
"""

from dataclasses import fields, is_dataclass
from enum import Flag, auto


class Role(Flag):
    """A property of a setting. That of a section holds for all settings in it."""

    LATER = auto()
    """It was added after directories had been named by hashes of all settings, so its default is left out of these."""
    CHANGEABLE = auto()
    """``later`` can change it. It must not decide which epochs, clips or models a run has."""
    NO_IDENTITY = auto()
    """It identifies no run: it changes no result, or another setting or the data's fingerprint shows its effect."""
    CLIPS = auto()
    """It decides the clips or the windows on which all methods are trained and measured."""
    HOLDOUT = auto()
    """It decides the holdout set, which a run on the dataset of its source run keeps."""
    CHOICE_OF_CLIPS = auto()
    """It names a part of one dataset, so a schedule leaves it out."""
    SAMPLING = auto()
    """It decides which of the training clips and modalities a step sees."""
    SHARED = auto()
    """All methods of a comparison share it, as they do those with `CLIPS` or `SAMPLING`."""
    SOLVER = auto()
    """It matters to a method without gradient steps, as those with `CLIPS` do."""
    GPU = auto()
    """``gpus`` chooses it."""
    NETWORK = auto()
    """A source run (``init``) brings it, unless it has one of the next four roles."""
    AUGMENTATION = auto()
    """It changes training windows only."""
    FINE_TUNING = auto()
    """It says how pre-trained encoders are trained."""
    WEIGHTS = auto()
    """It names parameters to start from, which a run knows by their contents."""
    NOT_INHERITED = auto()
    """It belongs to one training for another reason."""


def roles(declared: Role) -> dict[type, Role]:
    """Return the ``metadata`` of a field."""
    return {Role: declared}


def names_with(config: type, wanted: Role, *, whole_sections: bool = False) -> tuple[str, ...]:
    """Return the dotted names of the settings that have any of some roles, in the order of their fields.

    With ``whole_sections``, the name of a section stands for its settings if the section has the role.

    >>> from gblend.config import TrainConfig
    >>> names_with(TrainConfig, Role.GPU)
    ('precision', 'micro_batches', 'batch_norm')
    """

    def names(section: type, prefix: str, inherited: Role) -> list[str]:
        matching = []
        for item in fields(section):
            own = inherited | item.metadata.get(Role, Role(0))
            if isinstance(item.type, type) and is_dataclass(item.type) and not (whole_sections and own & wanted):
                matching += names(item.type, f"{prefix}{item.name}.", own)
            elif own & wanted:
                matching.append(prefix + item.name)
        return matching

    return tuple(names(config, "", Role(0)))
