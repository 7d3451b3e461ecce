"""`auto` tells the files of a user from those that gblend writes into the directory of a run."""

from gblend.automl.directory import files_of_user


def test_the_log_of_train_is_no_file_of_the_user(tmp_path):
    for name in ("result.json", "job.log", "notes.log"):
        (tmp_path / name).touch()
    assert files_of_user(str(tmp_path)) == ["notes.log"]
