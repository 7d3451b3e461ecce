"""All heads of a run, also the refitted one, read the features of one pass through the encoders."""

from collections.abc import Iterator

import pytest
import torch

from gblend.data.choose_window import Views
from gblend.inference.clip_prediction import predict_clips
from gblend.networks.make_model import make_model
from gblend.runs.evaluation import evaluate, open_evaluation
from gblend.runs.run_scores import score_run
from gblend.schemas.heads import FUSED
from tests.support.noisy_dataset import train_on, write_noisy
from tests.support.tiny import CLASSES, MODALITIES, tiny_config, tiny_data

VIEWS = Views(windows_in_time=3)


@pytest.fixture
def windows() -> Iterator[list[int]]:
    """The sizes of the batches of frames that any convolution reads, also in a copy of a model."""
    sizes = []

    def count(module, inputs):
        if isinstance(module, torch.nn.Conv3d) and module.in_channels == 3:
            sizes.append(len(inputs[0]))

    with torch.nn.modules.module.register_module_forward_pre_hook(count):
        yield sizes


def test_the_scores_at_the_end_of_a_run_take_one_pass(windows):
    model, data = make_model(MODALITIES, len(CLASSES), tiny_config().model, seed=0), tiny_data()
    scores = score_run(model, data, refitted=model.branch(FUSED), stack_sum="at-most-one")
    assert sum(windows) == len(data.heldout) + sum(map(len, data.splits.values()))
    assert scores.predictions.scores["test"]["refit"] == scores.scores["test"][FUSED]


@pytest.mark.slow
def test_evaluate_and_predict_take_one_pass(tmp_path, windows):
    data = write_noisy(tmp_path / "data")
    trained, test = open_evaluation(train_on(data, tmp_path / "runs", "equal"), data, "test", VIEWS)
    expected = VIEWS.count * test.clips.index.present["rgb"].sum()
    windows.clear()
    assert "refit" in evaluate(trained, test).ways
    assert sum(windows) == expected
    windows.clear()
    clips = [test.clips.read(at, trained.model.modalities) for at in range(len(test.clips.index))]
    assert "refit" in predict_clips(trained, clips, views=VIEWS, spec=trained.inputs.features)
    assert sum(windows) == expected
