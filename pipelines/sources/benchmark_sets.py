"""Manifests of the small datasets on which audio-visual methods are compared."""

from typing import Literal

from gblend.pipelines.annotations import (
    ave,
    crema_d,
    hmdb51,
    kinetics,
    kinetics_sounds,
    meld,
    music21,
    name_files,
    open_texts,
    pick_files,
    ravdess,
    ucf101,
)
from gblend.pipelines.sources.build import BuiltManifest, ListFlags, ManifestPaths, build


def _crema_d(
    *,
    flags: ListFlags,
    split: crema_d.Split = "actors",
    annotations: tuple[str, ...] = (),
    val_actors: tuple[int, ...] = crema_d.VAL_ACTORS,
    test_actors: tuple[int, ...] = crema_d.TEST_ACTORS,
    task: str = "emotion",
) -> BuiltManifest:
    """Make a manifest of CREMA-D. Its file names say which emotion is acted, so no annotation file is needed.

    Args:
        flags: Paths and bad rows. The videos are in the folder VideoFlash.
        split: Every actor in one split; or the lists of OGM-GE, which most papers use. They have all actors both in
            train and in test.
        annotations: train.csv and test.csv of OGM-GE, or their folder, for the split ogm-ge.
        val_actors: Actors for validation.
        test_actors: Actors for testing.
        task: Name of the task.
    """
    listing = flags.list_videos()
    files = listing.files
    actors = {"val_actors": val_actors, "test_actors": test_actors}
    with open_texts(pick_files(annotations, crema_d.LISTS) if annotations else []) as texts:
        clips = crema_d.parse(files, split=split, texts=texts, task=task, bad_rows=flags.bad_rows, **actors)
    return build(clips, flags, listing=listing)


def _ravdess(
    *,
    flags: ManifestPaths,
    channel: ravdess.Channel = "speech",
    val_actors: tuple[int, ...] = ravdess.VAL_ACTORS,
    test_actors: tuple[int, ...] = ravdess.TEST_ACTORS,
    task: str = "emotion",
) -> BuiltManifest:
    """Make a manifest of RAVDESS. Its file names say which emotion is acted, so no annotation file is needed.

    Args:
        flags: Paths. The videos are in the folders Actor_01 to Actor_24.
        channel: Speech, song, or both.
        val_actors: Actors for validation.
        test_actors: Actors for testing.
        task: Name of the task.
    """
    listing = flags.list_videos()
    files = listing.files
    clips = ravdess.parse(files, channel=channel, val_actors=val_actors, test_actors=test_actors, task=task)
    return build(clips, flags, listing=listing)


def _kinetics_sounds(
    *,
    annotations: tuple[str, ...],
    flags: ListFlags,
    val: float = 0.1,
    seed: int = 0,
    task: str = "action",
) -> BuiltManifest:
    """Make a manifest of Kinetics-Sounds: 31 classes of Kinetics-400, in the lists of OGM-GE.

    Args:
        annotations: my_train.txt and my_test.txt, or their folder.
        flags: Paths and bad rows. The videos are those of the training and the test set of Kinetics-400.
        val: Share of the training clips that become validation. 0 keeps all in train.
        seed: Seed of this draw.
        task: Name of the task.
    """
    with open_texts(pick_files(annotations, kinetics_sounds.LISTS)) as texts:
        clips = kinetics_sounds.parse(texts, task=task, val=val, seed=seed, bad_rows=flags.bad_rows)
    listing = flags.list_videos()
    files = listing.files
    return build(name_files(clips, paths=files, holds="clips", official=kinetics.FILES), flags, listing=listing)


def _ave(*, annotations: tuple[str, ...], flags: ListFlags, task: str = "event") -> BuiltManifest:
    """Make a manifest of AVE. Each clip is a whole file of ten seconds.

    Args:
        annotations: trainSet.txt, valSet.txt and testSet.txt, or their folder AVE_Dataset.
        flags: Paths and bad rows.
        task: Name of the task.
    """
    with open_texts(pick_files(annotations, ave.LISTS)) as texts:
        clips = ave.parse(texts, task=task, bad_rows=flags.bad_rows)
    return build(clips, flags)


def _ucf101(
    *,
    annotations: tuple[str, ...],
    flags: ListFlags,
    fold: Literal[1, 2, 3] = 1,
    keep: ucf101.Keep = "all",
    val: float = 0.1,
    seed: int = 0,
    task: str = "action",
) -> BuiltManifest:
    """Make a manifest of UCF101. Half of its classes have no audio.

    Args:
        annotations: The folder ucfTrainTestlist, or its lists and classInd.txt.
        flags: Paths and bad rows.
        fold: Official fold.
        keep: All 101 classes, or the 51 with audio.
        val: Share of the training clips that become validation, in whole source videos. 0 keeps all in train.
        seed: Seed of this draw.
        task: Name of the task.
    """
    with open_texts(pick_files(annotations, [name.format(fold=fold) for name in ucf101.LISTS])) as texts:
        clips = ucf101.parse(texts, keep=keep, task=task, val=val, seed=seed, bad_rows=flags.bad_rows)
    return build(clips, flags)


def _hmdb51(
    *,
    annotations: tuple[str, ...],
    flags: ListFlags,
    fold: Literal[1, 2, 3] = 1,
    split: hmdb51.Split = "clean",
    val: float = 0.1,
    seed: int = 0,
    task: str = "action",
) -> BuiltManifest:
    """Make a manifest of HMDB51.

    Args:
        annotations: The folder testTrainMulti_7030_splits, or its lists.
        flags: Paths and bad rows.
        fold: Official fold.
        split: The fold without training clips whose source video is also in test, or the official fold with them.
        val: Share of the training clips that become validation, in whole source videos. 0 keeps all in train.
        seed: Seed of this draw.
        task: Name of the task.
    """
    with open_texts(pick_files(annotations, [name.format(fold=fold) for name in hmdb51.LISTS])) as texts:
        clips = hmdb51.parse(texts, split=split, task=task, val=val, seed=seed, bad_rows=flags.bad_rows)
    return build(clips, flags)


def _meld(
    *,
    annotations: tuple[str, ...],
    flags: ListFlags,
    task: Literal["emotion", "sentiment"] = "emotion",
    split: meld.Split = "episodes",
) -> BuiltManifest:
    """Make a manifest of MELD.

    Args:
        annotations: train_sent_emo.csv, dev_sent_emo.csv and test_sent_emo.csv, or their folder.
        flags: Paths and bad rows. The official folders of the videos tell apart files of the same name.
        task: Label to read.
        split: Every episode in one split; or the official split, which has most episodes in train and in test.
    """
    listing = flags.list_videos()
    files = listing.files
    with open_texts(pick_files(annotations, meld.LISTS)) as texts:
        clips = meld.parse(texts, paths=files, task=task, split=split, bad_rows=flags.bad_rows)
    return build(clips, flags, listing=listing)


def _music21(
    *,
    annotations: tuple[str, ...],
    flags: ManifestPaths,
    seconds: float = 60.0,
    val: float = 0.1,
    test: float = 0.2,
    seed: int = 0,
    task: str = "instrument",
) -> BuiltManifest:
    """Make a manifest of MUSIC-21. Each clip is the start of a video of YouTube.

    Args:
        annotations: MUSIC21_solo_videos.json; with MUSIC_duet_videos.json, clips have several labels.
        flags: Paths. The videos are named after their YouTube id.
        seconds: Length of the clips.
        val: Share of each instrument for validation.
        test: Share of each instrument for testing.
        seed: Seed of this draw.
        task: Name of the task.
    """
    with open_texts(annotations) as texts:
        clips = music21.parse(texts, seconds=seconds, task=task, val=val, test=test, seed=seed)
    return build(clips, flags)


BENCHMARK_SETS = {
    "crema-d": _crema_d,
    "ave": _ave,
    "kinetics-sounds": _kinetics_sounds,
    "ucf101": _ucf101,
    "hmdb51": _hmdb51,
    "ravdess": _ravdess,
    "meld": _meld,
    "music21": _music21,
}
"""Name of each dataset -> its subcommand."""
