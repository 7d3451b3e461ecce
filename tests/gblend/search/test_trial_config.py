from dataclasses import replace

import pytest

from gblend.config import EncodersConfig, ModelConfig, TrainConfig
from gblend.config.settings import settings_to_repeat
from gblend.search.trial_config import TrialConfig, read_schedule, write_schedule


def test_a_schedule_is_read_as_it_was_written_and_goes_into_a_configuration(tmp_path):
    trial_config = TrialConfig(
        method="fixed", settings={"blend.fixed_weights": (0.25, 0.75), "optim.learning_rate": 0.1}
    )
    write_schedule(str(tmp_path / "best.json"), trial_config, about={"trial": 3})
    again = read_schedule(str(tmp_path / "best.json"))
    assert again == trial_config
    config = again.config(TrainConfig(name="base"))
    assert (config.blend.fixed_weights, config.optim.learning_rate) == ((0.25, 0.75), 0.1)


def test_a_schedule_repeats_the_flags_of_its_search_except_which_clips_it_had(tmp_path):
    encoders = EncodersConfig(other={"touch": "mine:encoder"})
    searched = TrainConfig(name="base", epochs=15, modalities=("rgb", "touch"), model=ModelConfig(encoders=encoders))
    on_a_fold = replace(searched, fold="speaker=3", annotations_file="annotations-0a.parquet")
    settings = settings_to_repeat(TrainConfig(name="base"), on_a_fold)
    write_schedule(str(tmp_path / "best.json"), TrialConfig(method="online", settings=settings), about={})
    assert read_schedule(str(tmp_path / "best.json")).config(TrainConfig(name="base")) == searched


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("{", "is no schedule"),
        ("[]", "is no schedule of format 1"),
        ('{"format": 2, "method": "online", "settings": {}}', r"is no schedule of format 1 \(it says 2\)"),
        ('{"format": 1, "settings": {}}', "is no schedule"),
        ('{"format": 1, "method": "ensemble", "settings": {}}', "the method of a schedule must train a multimodal"),
    ],
)
def test_a_file_that_is_not_a_schedule_is_refused(tmp_path, text, message):
    (tmp_path / "best.json").write_text(text)
    with pytest.raises(ValueError, match=message):
        read_schedule(str(tmp_path / "best.json"))


def test_a_missing_schedule_is_named(tmp_path):
    with pytest.raises(ValueError, match=r"there is no schedule .*best.json"):
        read_schedule(str(tmp_path / "best.json"))
