"""The newest undamaged checkpoint is used, whatever happened to the files."""

import json
from pathlib import Path

import pytest
import torch

from gblend.process.logs import redirect_log
from gblend.runs.checkpoints import CheckpointManager, require_workers, saved_by

SETTINGS = {"epochs": 3, "rate": 0.1}


def make_manager(directory: Path, settings=None) -> CheckpointManager:
    return CheckpointManager(
        directory=str(directory / "state"),
        settings=SETTINGS if settings is None else settings,
    )


def make_state(number: int) -> dict:
    return {"records": f"{number}", "0.parameters": {"w": torch.full((100,), number)}, "0.buffers": {"b": [number]}}


def save(directory: Path, *numbers: int) -> None:
    manager = make_manager(directory)
    manager.newest()
    for number in numbers:
        manager.write(make_state(number), at="somewhere")


def newest(directory: Path, **more) -> tuple[int | None, list[str]]:
    """Load the newest usable checkpoint. Return its number, which all parts of its state hold, and the messages."""
    lines: list[str] = []
    with redirect_log(lines.append):
        state = make_manager(directory, **more).newest()
    if state is None:
        return None, lines
    assert state.keys() == make_state(0).keys()
    number = int(state["records"])
    assert torch.equal(state["0.parameters"]["w"], torch.full((100,), number))
    assert state["0.buffers"] == {"b": [number]}
    return number, lines


def names_in(directory: Path) -> list[str]:
    return sorted(path.name for path in (directory / "state").iterdir())


def flip_bit(path: Path, at: int) -> None:
    contents = bytearray(path.read_bytes())
    contents[at] ^= 1
    path.write_bytes(contents)


def change_json(path: Path, **changes) -> None:
    path.write_text(json.dumps(json.loads(path.read_text()) | changes))


def test_without_checkpoints_nothing_is_loaded_or_reported(tmp_path):
    assert newest(tmp_path) == (None, [])


def test_newest_is_loaded_and_the_one_before_it_is_kept(tmp_path):
    save(tmp_path, 1, 2, 3)
    assert newest(tmp_path) == (3, [])
    assert names_in(tmp_path) == ["000002", "000003"]


@pytest.mark.parametrize(
    ("damage", "reason"),
    [
        (lambda state: (state / "whole.json").unlink(), "it has no whole.json, so it is not finished"),
        (lambda state: (state / "worker-0.pt").unlink(), "it has no worker-0.pt"),
        (lambda state: (state / "shared.pt").unlink(), "it has no shared.pt"),
        (lambda state: (state / "shared.pt").write_bytes(b""), "shared.pt has 0 bytes instead of "),
        (lambda state: flip_bit(state / "shared.pt", 700), "the contents of shared.pt are not those that were written"),
        (
            lambda state: flip_bit(state / "worker-0.pt", -1),
            "the contents of worker-0.pt are not those that were written",
        ),
        (lambda state: (state / "whole.json").write_text(""), "whole.json is not as it was written"),
        (lambda state: (state / "whole.json").write_text("[]"), "whole.json is not as it was written"),
        (
            lambda state: change_json(state / "whole.json", workers=2),
            "the contents of whole.json are not those that were written",
        ),
    ],
)
def test_damaged_checkpoint_is_skipped_with_the_reason(tmp_path, damage, reason):
    save(tmp_path, 1, 2)
    damage(tmp_path / "state" / "000002")
    number, (line,) = newest(tmp_path)
    assert number == 1
    assert line.startswith(f"{tmp_path}/state/000002 is not used: {reason}")


def test_without_an_undamaged_checkpoint_all_are_reported_and_the_run_starts_anew(tmp_path):
    save(tmp_path, 1, 2)
    for state in (tmp_path / "state").iterdir():
        flip_bit(state / "shared.pt", 700)
    number, lines = newest(tmp_path)
    assert number is None
    assert [line.partition(" ")[0].rpartition("/")[2] for line in lines] == ["000002", "000001", "state"]
    assert lines[-1] == f"{tmp_path}/state holds no state that can be used: the run starts anew"


def test_new_checkpoint_gets_a_new_number_and_replaces_unusable_ones(tmp_path):
    save(tmp_path, 1, 2, 3)
    (tmp_path / "state" / "000003" / "whole.json").unlink()
    save(tmp_path, 4)
    assert names_in(tmp_path) == ["000002", "000004"]
    assert newest(tmp_path) == (4, [])


def test_checkpoint_with_other_settings_is_not_used(tmp_path):
    save(tmp_path, 1)
    number, lines = newest(tmp_path, settings={**SETTINGS, "epochs": 4})
    assert number is None
    assert lines[0] == f"{tmp_path}/state/000001 is not used: it was made with other settings"


def test_another_number_of_workers_is_refused_with_the_hook(tmp_path):
    save(tmp_path, 1)
    state = str(tmp_path / "state")
    assert saved_by(state, SETTINGS) == 1
    require_workers(state, 1, 1)
    with pytest.raises(ValueError, match=r"saved by 1 workers, and this run has 4; .*use --workers 1, allow"):
        require_workers(state, 1, 4)
    assert saved_by(state, {}) is None, "a checkpoint with other settings is not used anyway"
    assert saved_by(str(tmp_path / "nothing"), SETTINGS) is None


@pytest.mark.guarantee("no-code")
def test_code_in_a_checkpoint_is_not_run(tmp_path, monkeypatch):
    class Harmful:
        def __reduce__(self):
            return print, ("this must never be printed",)

    make_manager(tmp_path).write({"records": Harmful()}, at="somewhere")
    with pytest.raises(Exception, match="Weights only load failed"):
        make_manager(tmp_path).newest()


def test_checkpoints_can_be_on_any_file_system_of_fsspec(lines):
    directory = "memory://restart/run/state"
    manager = CheckpointManager(directory=directory, settings=SETTINGS)
    for number in (1, 2, 3):
        manager.write(make_state(number), at="somewhere")
    again = CheckpointManager(directory=directory, settings=SETTINGS)
    assert again.newest()["records"] == "3"
    assert (again.number, again.usable, again.obsolete) == (3, [3], [2])
    again.delete()
    assert CheckpointManager(directory=directory, settings=SETTINGS).newest() is None
    assert lines == []


def test_checkpoints_can_be_on_s3(s3_bucket, s3_client, lines):
    directory = f"s3://{s3_bucket}/run/state"
    manager = CheckpointManager(directory=directory, settings=SETTINGS)
    for number in (1, 2, 3):
        manager.write(make_state(number), at="somewhere")
    names = [item["Key"] for item in s3_client.list_objects_v2(Bucket=s3_bucket)["Contents"]]
    assert names == [
        f"run/state/{number}/{name}"
        for number in ("000002", "000003")
        for name in ("shared.pt", "whole.json", "worker-0.pt")
    ]
    s3_client.delete_object(Bucket=s3_bucket, Key="run/state/000003/worker-0.pt")
    again = CheckpointManager(directory=directory, settings=SETTINGS)
    assert again.newest()["records"] == "2"
    assert lines == [f"{directory}/000003 is not used: it has no worker-0.pt"]
    again.delete()
    assert "Contents" not in s3_client.list_objects_v2(Bucket=s3_bucket)
