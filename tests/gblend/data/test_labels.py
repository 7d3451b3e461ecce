"""Labels from stored shards: which clips take part in which task, and which datasets are refused."""

from dataclasses import replace

import numpy as np
import pyarrow as pa
import pytest

from gblend.config import BlendConfig, InputConfig, TrainConfig
from gblend.data.export_source import ExportSource
from gblend.data.run_data import load_run_data
from gblend.data.split import left_out_notes, open_split, translate_labels, unknown_class_notes
from gblend.schemas import FeatureSpec, RgbSpec, Task
from gblend.storage.dataset_files import read_dataset_info
from tests.support.shards import TASK, gradient_clip, write_dataset

EVENT = Task(name="event", kind="multi", classes=("x", "y"))
CONFIG = TrainConfig(
    name="test",
    input=InputConfig(frames=3, crop_px=16, mel_frames=10),
    blend=BlendConfig(holdout_share=0.25),
)


def stored(root, labels, *, tasks=(TASK, EVENT), test=None):
    """Write one training clip per pair of labels, and one test clip."""
    clips = [
        gradient_clip(f"c{i}", seed=i, labels=dict(zip(("action", "event"), pair, strict=True)))
        for i, pair in enumerate(labels)
    ]
    others = [gradient_clip("t", labels=test or {"action": 0, "event": [0]})]
    spec = FeatureSpec(rgb=RgbSpec(fps=20.0))
    return write_dataset(root, {"train": clips, "test": others}, spec=spec, tasks=tasks)


PAIRS = [(i % 3 if i % 4 else None, [[0], [1], [0, 1], []][i % 4] if i % 8 else None) for i in range(24)]
"""Labels for both tasks. Every eighth clip has no label at all, and every fourth has no action."""


def test_clips_without_any_label_are_left_out_and_counted(tmp_path):
    data = stored(tmp_path / "data", PAIRS)
    run = load_run_data(data, CONFIG)
    assert run.unlabelled == {"train": 3, "test": 0}
    train = open_split(data, read_dataset_info(data), "train", run.modalities, missing="drop")
    assert [(clips.reason, clips.clip_ids) for clips in train.left_out] == [("unlabelled", ("c0", "c8", "c16"))]
    assert len(run.train) + len(run.heldout) == 21
    assert set(run.heldout_ids).isdisjoint({"c0", "c8", "c16"})


def test_a_sample_has_the_labels_of_all_tasks_as_training_takes_them(tmp_path):
    run = load_run_data(stored(tmp_path / "data", PAIRS), CONFIG)
    for at, name in enumerate(run.train.index.clip_ids):
        action, event = PAIRS[int(name[1:])]
        found = run.train[at, None]["labels"]
        assert found["action"] == (-1 if action is None else action)
        assert found["event"].tolist() == ([-1, -1] if event is None else [float(k in event) for k in (0, 1)])


def test_v_has_its_share_of_every_class_of_every_task(tmp_path):
    run = load_run_data(stored(tmp_path / "data", PAIRS), CONFIG)
    held = [PAIRS[int(name[1:])] for name in run.heldout_ids]
    for task, classes in ((0, 3), (1, 2)):
        for label in range(classes):
            has = [label in np.atleast_1d(pair[task]) for pair in PAIRS if pair[task] is not None]
            kept = [label in np.atleast_1d(pair[task]) for pair in held if pair[task] is not None]
            assert abs(sum(kept) - 0.25 * sum(has)) <= 1.5, (task, label)


def test_class_counts_are_those_of_t_in_every_task(tmp_path):
    run = load_run_data(stored(tmp_path / "data", PAIRS), CONFIG)
    pairs = [PAIRS[int(name[1:])] for name in run.train.index.clip_ids]
    assert run.class_counts["action"] == [sum(action == k for action, _ in pairs) for k in range(3)]
    assert run.class_counts["event"] == [sum(k in (event or []) for _, event in pairs) for k in range(2)]


def test_a_split_without_a_label_of_a_task_is_refused(tmp_path):
    data = stored(tmp_path / "data", PAIRS, test={"action": None, "event": [0]})
    with pytest.raises(ValueError, match="task 'action' has no label on any of the 1 test clips; label some, or leave"):
        load_run_data(data, CONFIG)


@pytest.mark.guarantee("chain")
def test_without_labels_in_test_a_network_is_trained_and_not_scored(tmp_path):
    run = load_run_data(stored(tmp_path / "data", PAIRS, test={"action": None, "event": None}), CONFIG)
    assert (run.splits, len(run.train) + len(run.heldout)) == ({}, 21)
    assert run.notes == (
        "Left out: 3 of 24 train, 1 of 1 test clips, which have no label.",
        "There is no labelled clip in val or test, so the model is not scored.",
    )


def test_without_labels_in_train_there_is_nothing_to_learn(tmp_path):
    data = stored(tmp_path / "data", [(None, None)] * 4)
    with pytest.raises(ValueError, match="no clip of split 'train' has a label"):
        load_run_data(data, CONFIG)


def test_a_clip_with_none_of_the_events_is_a_labelled_one(tmp_path):
    labels = [{"event": [[0], [1], []][i % 3]} for i in range(12)]
    clips = [gradient_clip(f"c{i}", seed=i, labels=of_clip) for i, of_clip in enumerate(labels)]
    data = write_dataset(tmp_path, {"train": clips}, spec=FeatureSpec(rgb=RgbSpec(fps=20.0)), tasks=(EVENT,))
    run = load_run_data(data, CONFIG)
    assert (run.unlabelled, len(run.train) + len(run.heldout)) == ({"train": 0}, 12)


def test_a_class_without_audio_is_named_with_the_flag_that_keeps_it(tmp_path):
    mute = {"logmel": None}
    clips = [gradient_clip(f"c{i}", seed=i, label=i % 3, **(mute if i % 3 == 2 else {})) for i in range(12)]
    data = write_dataset(tmp_path, {"train": clips}, spec=FeatureSpec(rgb=RgbSpec(fps=20.0)))
    lost, hint, *_ = load_run_data(data, CONFIG).notes
    assert lost == "Left out: 4 of 12 train clips, which lack audio (logmel)."
    assert hint.startswith("So no clip is left of c (train). --missing zero keeps clips that lack a modality")
    assert len(load_run_data(data, replace(CONFIG, missing="zero")).notes) == 1


@pytest.mark.parametrize(
    ("kind", "labels", "expected"),
    [("single", [0, 1, 2, None], [None, 1, 0, None]), ("multi", [[0, 1], [0], [], None], [[1], [], [], None])],
)
def test_labels_are_matched_with_the_classes_of_a_network_by_name(kind, labels, expected):
    task, known = (Task(name="a", kind=kind, classes=classes) for classes in (("new", "b", "a"), ("a", "b", "gone")))
    assert translate_labels(pa.array(labels, task.arrow_type), task, known).to_pylist() == expected


def test_events_that_a_network_does_not_know_are_named_as_their_clips_stay():
    other = replace(EVENT, name="sound", classes=("y", "z", "w"))
    (note,) = unknown_class_notes({"": other}, {"": EVENT})
    assert note == "The model does not know z, w; its scores are about the other classes."
    assert unknown_class_notes({"": EVENT}, {"": other}) != unknown_class_notes({"": EVENT}, {"": EVENT}) == ()
    assert unknown_class_notes({"": replace(TASK, classes=("new",))}, {"": TASK}) == ()


VERB, NOUN = (
    Task(name=name, kind="single", classes=of) for name, of in (("verb", ("cut", "wash")), ("noun", ("cup", "hat")))
)


def opened_for(known: dict[str, Task], root, pairs):
    """Open a split with a verb and a noun per clip for a model that knows these classes."""
    clips = [
        gradient_clip(f"c{i}", seed=i, labels={"verb": verb, "noun": noun}) for i, (verb, noun) in enumerate(pairs)
    ]
    data = write_dataset(root, {"test": clips}, spec=FeatureSpec(rgb=RgbSpec(fps=20.0)), tasks=(VERB, NOUN))
    split = open_split(data, read_dataset_info(data), "test", ("rgb",), missing="zero", tasks=known)
    return split, left_out_notes({"test": split}, known)


def test_a_task_names_the_clips_whose_class_the_network_does_not_know(tmp_path):
    known = {"verb": replace(VERB, classes=("cut",)), "noun": replace(NOUN, classes=("cup",))}
    split, notes = opened_for(known, tmp_path, [(0, 0), (0, 1), (0, 1), (0, None), (1, 0), (1, 1)])
    assert split.clips.clip_ids == ("c0", "c1", "c2", "c3", "c4")
    assert notes == (
        "Left out: 1 of 6 test clips, which are of classes that the model does not know (wash, hat).",
        "verb is not scored on 1 of 6 test clips, whose classes the model does not know (wash).",
        "noun is not scored on 2 of 6 test clips, whose classes the model does not know (hat).",
    )


def test_labels_of_a_task_that_a_network_has_not_learned_are_not_unknown_classes(tmp_path):
    split, notes = opened_for({"": replace(VERB, classes=("cut",))}, tmp_path, [(0, 1), (None, 1), (1, 1)])
    assert split.clips.clip_ids == ("c0",)
    assert notes == (
        "Left out: 1 of 3 test clips, which are of classes that the model does not know (wash).",
        "Left out: 1 of 3 test clips, which have no label.",
    )


def test_tasks_that_would_share_a_column_of_an_exported_table_are_refused(tmp_path):
    tasks = (replace(TASK, name="verb.main"), replace(TASK, name="verb_main"))
    clip = gradient_clip("c", labels={"verb.main": 0, "verb_main": 1})
    data = write_dataset(tmp_path / "data", {"train": [clip]}, tasks=tasks)
    with pytest.raises(ValueError, match="two tasks have the column label_verb_main"):
        ExportSource(data).table_schema()
