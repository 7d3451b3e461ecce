"""The numbers and the size of the report on a model."""

from pathlib import Path

import numpy as np
import pytest

from gblend.data.stored_clip import StoredClip
from gblend.report.model_report import ModelReport, ShownClip, task_details
from gblend.report.previews import Preview, Previews, spectrogram
from gblend.results.mistakes import JudgedClips
from gblend.schemas import FeatureSpec, Task
from gblend.schemas.features import RgbSpec
from tests.support.media import tone


def judged(probabilities, labels, name=""):
    classes = tuple(f"{at}{name}" for at in range(probabilities.shape[1]))
    return JudgedClips(
        task=Task(name="label", kind="single", classes=classes),
        clip_ids=[f"{at}{name}" for at in range(len(labels))],
        heads=("fused",),
        probabilities=probabilities[None],
        truth=np.eye(len(classes), dtype=bool)[labels],
        scored=len(labels),
    )


def test_precision_recall_thresholds_and_the_order_of_mistakes():
    first = np.array([0.96, 0.85, 0.4, 0.08, 0.25])
    clips = judged(np.c_[first, 1 - first], [0, 0, 0, 0, 1])
    (task,) = task_details(
        {"": clips}, lambda name, _: ShownClip(name=name, link="", preview=Preview()), method="equal"
    )
    assert [row.scores for row in task.classes] == [{"precision": 1, "recall": 0.5}, {"precision": 1 / 3, "recall": 1}]
    assert [each.clip.name for each in task.mistakes] == ["3", "2"]
    assert task.thresholds[2:] == [(0.7, 0.8, 0.75), (0.8, 0.6, 2 / 3), (0.9, 0.4, 0.5), (0.95, 0.2, 1.0)]


def test_a_spectrogram_shows_when_and_how_high_a_tone_is():
    image = spectrogram(np.r_[np.zeros(16_000), tone(2050, seconds=1.0)]).sum(axis=2)
    assert image[:, 200].argmax() == 23  # A quarter of 8 kHz lies at half the height.
    assert image[:, :100].max() == image.min()


@pytest.mark.release
def test_noise_with_many_tasks_classes_and_long_names_stays_below_5_mb(tmp_path):
    rng = np.random.default_rng(0)
    noise = StoredClip(rgb=[(255 * rng.integers(0, 2, 112 * 160 * 3, np.uint8)).tobytes()] * 4, height=112, width=160)
    previews = Previews(lambda _: noise, FeatureSpec(rgb=RgbSpec(codec="raw")))
    clips = judged(rng.dirichlet(np.ones(700), 2000), rng.integers(700, size=2000), name="é" * 120)

    def show(name, is_example):
        return ShownClip(name=name, link="%C3%A9" * 120, preview=previews.of(name, is_example=is_example))

    tasks = task_details(dict.fromkeys("abcdefghij", clips), show, method="equal")
    page = ModelReport(title="", scores=(), tasks=tasks, notes=(), table="").write(str(tmp_path / "page.html"))
    assert 2.5e6 < Path(page).stat().st_size < 4.7e6  # The comparison of methods needs the rest.
