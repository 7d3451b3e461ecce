import pytest

from gblend.search.search_file import read_search, require_same_search, write_search
from gblend.search.trial_config import TrialConfig
from gblend.search.trial_files import (
    begin_trial,
    end_trial,
    load_trial,
    load_trials,
    read_reached,
    trial_directory,
    write_reached,
)
from gblend.search.trial_results import TrialEpoch
from gblend.storage.dataset_files import read_dataset_info
from tests.support.edited_datasets import Collection

TRIAL_CONFIG = TrialConfig(method="online", settings={"blend.first_epochs": 3, "blend.shrinkage": "noise"})
POINT = {"method": "online", "first": 3}


def begin(out, number: int, **changes) -> str:
    directory = trial_directory(str(out), number)
    begin_trial(directory, **{"number": number, "point": POINT, "trial_config": TRIAL_CONFIG, "seed": 0, **changes})
    return directory


def results(epoch: int) -> TrialEpoch:
    return TrialEpoch(epoch=epoch, super_epoch=1, value=epoch / 10, branch_epochs=4.0 * epoch, seconds=1.5)


def test_a_trial_is_loaded_from_its_directory_at_every_stage(tmp_path):
    assert load_trial(trial_directory(str(tmp_path), 2)) is None
    directory = begin(tmp_path, 2)
    begun = load_trial(directory)
    assert (begun.number, begun.point, begun.trial_config, begun.seed) == (2, POINT, TRIAL_CONFIG, 0)
    assert (begun.state, begun.reached, begun.checkpoint) == ("running", (), "")
    write_reached(directory, "mAP", [results(1), results(2)])
    (tmp_path / "trials" / "0002" / "run" / "state" / "000008").mkdir(parents=True)
    (tmp_path / "trials" / "0002" / "run" / "state" / "000009").mkdir()
    training = load_trial(directory)
    assert (training.metric, training.objective, training.reached) == ("mAP", 0.2, read_reached(directory))
    assert training.checkpoint == f"{directory}/run/state/000009"
    end_trial(directory, "finished")
    assert load_trial(directory).state == "finished"
    assert load_trial(directory).checkpoint == f"{directory}/run/checkpoint.pt"


def test_the_reason_of_a_failure_is_one_line_and_is_not_overwritten(tmp_path):
    directory = begin(tmp_path, 0)
    end_trial(directory, "failed", "RuntimeError: out of\n  memory")
    end_trial(directory, "stopped")
    assert (load_trial(directory).state, load_trial(directory).reason) == ("failed", "RuntimeError: out of memory")


@pytest.mark.parametrize(("scheduler", "cut"), [("asha", 5), ("median", 5), ("none", None)])
def test_a_search_of_an_earlier_release_keeps_its_first_cut_at_a_ninth(tmp_path, scheduler, cut):
    write_search(str(tmp_path), {"epochs": 45, "scheduler": scheduler})
    assert read_search(str(tmp_path)).first_cut_epoch == cut
    require_same_search(str(tmp_path), {"epochs": 45, "scheduler": scheduler, "first_cut_epoch": cut})


def test_trials_are_sorted_by_number(tmp_path):
    assert load_trials(str(tmp_path)) == []
    for number in (10, 2):
        begin(tmp_path, number)
    (tmp_path / "trials" / "0003").mkdir()
    (tmp_path / "trials" / "notes").mkdir()
    assert [trial.number for trial in load_trials(str(tmp_path))] == [2, 10]


def test_a_search_on_corrected_data_can_go_on_with_the_annotations_that_it_began_with(tmp_path):
    data = Collection(tmp_path, has_videos=False).store().path
    file = read_dataset_info(data).annotations
    begun = {"data": data, "data_fingerprint": "a", "annotations_file": file}
    write_search(str(tmp_path), begun)
    require_same_search(str(tmp_path), begun)
    corrected = {**begun, "data_fingerprint": "b", "annotations_file": "annotations-2.parquet"}
    with pytest.raises(ValueError, match=rf"of the dataset have changed\).*: --annotations-file {file}"):
        require_same_search(str(tmp_path), corrected)


def test_a_search_of_an_earlier_version_was_made_with_the_defaults_of_newer_settings(tmp_path):
    write_search(str(tmp_path), {"epochs": 3, "space": "small"})
    require_same_search(str(tmp_path), {"epochs": 3, "space": "small", "fold": ""})
    with pytest.raises(ValueError, match=r"holds another search \(fold:  there, f=1 now\)"):
        require_same_search(str(tmp_path), {"epochs": 3, "space": "small", "fold": "f=1"})
