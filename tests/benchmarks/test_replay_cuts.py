"""The replay of searches keeps the curves of each dataset under the name of its folder."""

import pytest

from benchmarks.studies.replay_cuts import main


def test_datasets_whose_folders_have_one_name_are_refused(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("sys.argv", ["replay_cuts", "clips", "ravdess/data", "utd-mhad/data", "--out", "replay"])
    with pytest.raises(SystemExit, match="2"):
        main()
    assert "different names, got digits, data, data" in capsys.readouterr().err
    assert not (tmp_path / "replay").exists()
