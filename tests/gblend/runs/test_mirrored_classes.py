"""A run that mirrors its frames or its flow warns of classes that are each other's mirror image."""

import pytest

import gblend as gb
from gblend.runs.finished_runs import read_run
from gblend.schemas import Task
from tests.support.shards import gradient_clip, write_dataset
from tests.support.tiny import tiny_config

pytestmark = pytest.mark.in_process

SWIPES = ("Swiping Left", "Swiping Right", "Turn Right")


@pytest.mark.parametrize(
    ("classes", "flip", "method", "is_noted"),
    [
        (SWIPES, "horizontal", "uni:flow", True),
        (SWIPES, "horizontal", "equal", True),
        (SWIPES, "horizontal", "uni:logmel", False),
        (SWIPES, "none", "equal", False),
        (("copyleft", "copyright", "turn right"), "horizontal", "equal", False),
    ],
)
def test_the_log_and_the_result_name_the_classes_and_the_flag(classes, flip, method, is_noted, tmp_path, lines):
    clips = [gradient_clip(str(at), seed=at, label=at % 3) for at in range(12)]
    task = Task(name="gesture", kind="single", classes=classes)
    data = write_dataset(tmp_path / "data", {"train": clips[:9], "val": clips[9:]}, tasks=(task,))
    config = tiny_config(epochs=1).with_settings({"input.flip": flip})
    run = gb.fit(data, config, method=method, out=tmp_path / "run")
    for texts in (lines, read_run(run.path).result.notes):
        notes = [text for text in texts if "--input.flip none" in text]
        assert len(notes) == is_noted
        assert all("gesture into each other: 'Swiping Left' and 'Swiping Right'. " in note for note in notes)
