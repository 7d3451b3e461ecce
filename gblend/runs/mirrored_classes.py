"""Warns of classes that a horizontal flip turns into each other, because a mirrored window keeps its label."""

import re
from collections.abc import Sequence

from gblend.config import TrainConfig
from gblend.data.run_data import RunData
from gblend.errors import shorten
from gblend.methods import method_of_row, modality_of_row, name_in_row

OPPOSITES = {"left": "right", "right": "left"}


def mirrored_class_notes(method: str, config: TrainConfig, loaded: RunData) -> list[str]:
    """Return a note for each task that has such classes, if a run of this method trains on mirrored windows."""
    if config.input.flip == "none" or method_of_row(method).has_solver:
        return []
    alone = modality_of_row(name_in_row(method))
    if {"rgb", "flow"}.isdisjoint([alone] if alone else loaded.modalities):
        return []
    notes = []
    for task in loaded.tasks.values():
        if pairs := [f"{first!r} and {second!r}" for first, second in mirror_pairs(task.classes)]:
            notes.append(
                f"--input.flip horizontal mirrors half of the training windows and keeps their labels, so it turns "
                f"these classes of {task.name} into each other: {shorten(pairs)}. Train with --input.flip none."
            )
    return notes


def mirror_pairs(classes: Sequence[str]) -> list[tuple[str, str]]:
    """Return the pairs of names that are equal after swapping the words left and right, whatever their case.

    >>> mirror_pairs(["SwipeLeft", "swipe_right", "turn right", "copyleft", "copyright"])
    [('SwipeLeft', 'swipe_right')]
    """
    earlier: dict[tuple[str, ...], str] = {}
    pairs = []
    for name in classes:
        words = _words(name)
        mirrored = tuple(OPPOSITES.get(word, word) for word in words)
        if mirrored != words and mirrored in earlier:
            pairs.append((earlier[mirrored], name))
        earlier.setdefault(words, name)
    return pairs


def _words(name: str) -> tuple[str, ...]:
    """Return the words and numbers of a name in lower case. In camel case, a capital begins a word."""
    spaced = re.sub("(?<=[a-z])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])", " ", name)
    return tuple(re.findall(r"[^\W\d_]+|\d+", spaced.casefold()))
