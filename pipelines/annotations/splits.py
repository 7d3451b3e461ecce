"""Find out which split clips belong to, from cells, names of files and folders, or ``--splits``, or draw it at random.

A draw gives every class about the same share, and puts all clips of a group into the same split.
"""

import os
import random
import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence

from gblend.errors import InputError
from gblend.schemas.tables import SPLITS

SPLIT_ALIASES = {
    "training": "train",
    "validation": "val",
    "validate": "val",
    "valid": "val",
    "testing": "test",
    "eval": "test",
}
"""Other datasets' names of the splits."""

DEVELOPMENT = ("dev", "development")
"""Names of the validation split beside a training split. Alone, they can mean the training split."""

FOLDER_WORDS = frozenset(
    {"set", "data", "dataset", "split", "splits", "list", "video", "videos", "clip", "clips", "files"}
)
"""Words beside the name of a split in folder names."""

JOINED_WORDS = re.compile(
    rf"(?i)\b(train(?:ing)?|val(?:id(?:ation)?)?|test(?:ing)?)({'|'.join(sorted(FOLDER_WORDS, reverse=True))})(?![a-z])"
)
"""Matches these words without a space between them, as in ``trainset``."""


def canonical_split(name: str) -> str:
    """Return gblend's name of a split. Unknown names are only converted to lower case.

    >>> canonical_split("Validation")
    'val'
    """
    name = name.lower()
    return SPLIT_ALIASES.get(name, name)


def splits_of_folders(names: Iterable[str]) -> dict[str, str]:
    """Map the folders that are named after a split to this split.

    >>> splits_of_folders(["Val_256", "testset", "training-videos", "train whistle", "dev"])
    {'Val_256': 'val', 'testset': 'test', 'training-videos': 'train', 'dev': 'val'}
    """
    splits: dict[str, str] = {}
    development = []
    for name in names:
        words = [canonical_split(word) for word in re.split(r"[\W\d_]+", JOINED_WORDS.sub(r"\1 \2", name)) if word]
        named = [word for word in words if word in (*SPLITS, *DEVELOPMENT)]
        if len(named) != 1 or not {word for word in words if word != named[0]} <= FOLDER_WORDS:
            continue
        if named[0] in SPLITS:
            splits[name] = named[0]
        else:
            development.append(name)
    return splits | dict.fromkeys(development, "val") if "train" in splits.values() else splits


def named_split(name: str) -> str:
    """Return the split that the name of a file or folder tells; empty if it tells none or several."""
    splits = {canonical_split(word) for word in re.split(r"[^a-z]+", os.path.basename(name).lower())} & set(SPLITS)
    return splits.pop() if len(splits) == 1 else ""


def split_from_filename(name: str) -> str:
    """Return the split that is part of the name of an annotation file.

    >>> split_from_filename("data/EPIC_100_validation.csv"), split_from_filename("unbalanced_train_segments.csv")
    ('val', 'train')
    >>> split_from_filename("vggsound.csv")
    Traceback (most recent call last):
        ...
    gblend.errors.InputError: cannot tell from the name of vggsound.csv which split it holds; ...
    """
    if split := named_split(name):
        return split
    raise InputError(
        f"cannot tell from the name of {name} which split it holds; say so with --splits (train, val or test)"
    )


def given_splits(splits: Sequence[str], *, files: int) -> list[str]:
    """Return our names of the splits that the user gives for annotation files; none if their names tell them."""
    if not files:
        raise InputError("no annotation file is given; name at least one with --annotations")
    if splits and len(splits) != files:
        raise InputError(f"--splits names {len(splits)} splits for {files} annotation files; give one for each")
    given = [canonical_split(split) for split in splits]
    for split in given:
        if split not in SPLITS:
            raise InputError(f"--splits: {split!r} is unknown; allowed: {', '.join(SPLITS)}")
    return given


def splits_of_actors(
    val: Sequence[int], test: Sequence[int], *, defaults: tuple[Sequence[int], Sequence[int]], known: Iterable[int]
) -> dict[int, str]:
    """Return the split of the actors in val and test. ``known`` are those who have clips.

    Actors whom the user names for one split leave the default list of the other.

    >>> splits_of_actors([3], [3, 4], defaults=([1, 2], [3, 4]), known=range(9))
    {4: 'test', 3: 'val'}
    """
    known, given = set(known), {"val": set(val), "test": set(test)}
    named = {split for split, default in zip(given, defaults, strict=True) if given[split] != set(default)}
    for split in sorted(named):
        if unknown := sorted(given[split] - known):
            raise InputError(
                f"--{split}-actors: there is no clip of {unknown[0]}; the actors are {min(known)} to {max(known)}"
            )
    if both := sorted(given["val"] & given["test"]):
        if len(named) != 1:
            raise InputError(f"--val-actors and --test-actors both have {both[0]}; give every actor one split")
        (other,) = given.keys() - named
        given[other] -= set(both)
        if not given[other]:
            raise InputError(f"all actors of {other} are in {min(named)} now; name others with --{other}-actors")
    return dict.fromkeys(sorted(given["test"]), "test") | dict.fromkeys(sorted(given["val"]), "val")


def check_shares(val: float, test: float) -> None:
    """Raise `InputError` unless these shares of the clips for val and test leave some for train."""
    for name, share in (("val", val), ("test", test)):
        if not 0 <= share < 1:
            raise InputError(f"the share for {name} must be at least 0 and below 1, got {share}")
    if not val + test < 1:
        raise InputError(f"the shares for val and test must leave some for train: {val} + {test} is not below 1")


def draw_splits(
    labels: Sequence[str],
    groups: Sequence[str],
    *,
    val: float = 0.1,
    test: float = 0.1,
    seed: int = 0,
    known: Mapping[str, str] | None = None,
) -> list[str]:
    """Return the split of every clip, given its class and its group, such as its source video.

    Val and test get at least one group of each class that has three or more. Train always gets one. The result does not
    depend on the order of the classes. Groups in ``known`` keep the split that they have there.

    >>> draw_splits(["dog"] * 6, ["a", "a", "b", "b", "c", "c"])
    ['val', 'val', 'test', 'test', 'train', 'train']
    """
    check_shares(val, test)
    clips_by_class: dict[str, list[int]] = defaultdict(list)
    for clip, label in enumerate(labels):
        clips_by_class[label].append(clip)
    split_by_group = dict(known or {})
    for label in sorted(clips_by_class):
        sizes: dict[str, int] = defaultdict(int)
        for clip in clips_by_class[label]:
            sizes[groups[clip]] += 1
        shares = {"val": val, "test": test}
        if set(sizes.values()) == {1} and not sizes.keys() & split_by_group.keys():
            split_by_group |= dict(zip(sizes, _draw_clips(len(sizes), shares, f"{seed}/{label}"), strict=True))
        else:
            _draw_groups(sizes, split_by_group, shares, f"{seed}/{label}")
    return [split_by_group[group] for group in groups]


def _draw_clips(count: int, shares: dict[str, float], seed: str) -> list[str]:
    """Draw a split for each of ``count`` clips.

    >>> sorted(_draw_clips(10, {"val": 0.1, "test": 0.2}, "0/dog"))
    ['test', 'test', 'train', 'train', 'train', 'train', 'train', 'train', 'train', 'val']
    """
    splits = [split for split, share in shares.items() for _ in range(_target(count, count, share))]
    splits = (splits + ["train"] * count)[:count]
    random.Random(seed).shuffle(splits)
    return splits


def _draw_groups(sizes: dict[str, int], split_by_group: dict[str, str], shares: dict[str, float], seed: str) -> None:
    """Add a split for each group of a class that has none yet. ``split_by_group`` has those of other classes too."""
    free = [group for group in sizes if group not in split_by_group]
    random.Random(seed).shuffle(free)
    have = {split_by_group.get(group) for group in sizes}
    kept = 0 if "train" in have else 1  # Groups that train still needs.
    targets = {split: _target(sum(sizes.values()), len(sizes), share) for split, share in shares.items()}
    without = [split for split, target in targets.items() if target and split not in have]
    for split, target in targets.items():
        without = [other for other in without if other != split]
        count = sum(size for group, size in sizes.items() if split_by_group.get(group) == split)
        chosen = []
        for group in free:
            if count + sizes[group] <= target and len(chosen) + kept + len(without) < len(free):
                chosen.append(group)
                count += sizes[group]
        if target and not count and len(free) > kept:  # Every group is larger than the share.
            chosen = [min(free, key=lambda group: sizes[group])]
        split_by_group |= dict.fromkeys(chosen, split)
        free = [group for group in free if group not in split_by_group]
    split_by_group |= dict.fromkeys(free, "train")


def _target(clips: int, groups: int, share: float) -> int:
    """Return how many clips of a class a split should get."""
    return max(1 if groups >= 3 else 0, round(clips * share)) if share > 0 else 0
