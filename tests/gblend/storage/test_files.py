"""Files and directories are whole or absent, and nothing of the user is overwritten."""

import os
import pickle
import re
import subprocess
import sys
from pathlib import Path

import fsspec
import pytest

from gblend.config import TrainConfig
from gblend.runs.identity.run_files import finished_run
from gblend.storage.documents import read_json, write_json, write_text
from gblend.storage.files import UNFINISHED, Store, delete, new_directory
from tests.support.paths import ROOT


def test_local_bytes_are_on_the_disk_before_the_file_has_its_name(tmp_path, monkeypatch):
    events, fsync, replace = [], os.fsync, os.replace
    monkeypatch.setattr(os, "fsync", lambda file: (events.append(os.readlink(f"/proc/self/fd/{file}")), fsync(file)))
    monkeypatch.setattr(os, "replace", lambda old, new: (events.append((old, new)), replace(old, new)))
    path = tmp_path / "run" / "config.json"
    write_text(str(path), "x")
    partial = events[0]
    assert Path(partial).name.startswith(".tmp-")
    assert events == [partial, (partial, str(path))]
    assert path.read_text() == "x"


@pytest.mark.parametrize(("text", "problem"), [("", "no JSON document"), ('{"epochs": ', "no JSON document")])
def test_a_damaged_document_is_named_with_what_to_do(tmp_path, text, problem):
    path = tmp_path / "config.json"
    path.write_text(text)
    with pytest.raises(
        ValueError,
        match=rf"^{re.escape(str(path))} is damaged: it is {problem} .*; restore it, or delete its directory",
    ):
        read_json(str(path))


@pytest.mark.parametrize(
    ("name", "text", "problem"),
    [
        ("config.json", "[]", "is damaged: it holds \\[\\] instead of an object; restore it"),
        ("config.json", "", "is damaged: it is no JSON document"),
        ("result.json", "[]", "is damaged: it holds \\[\\] instead of an object; restore it"),
        ("result.json", "{}", "was not written by this version of gblend"),
    ],
)
def test_a_run_whose_documents_are_damaged_is_not_gone_on_with(tmp_path, name, text, problem):
    settings = TrainConfig(name="test").to_json()
    write_json(str(tmp_path / "config.json"), settings)
    (tmp_path / name).write_text(text)
    with pytest.raises(ValueError, match=f"^{re.escape(str(tmp_path / name))} {problem}"):
        finished_run(str(tmp_path), settings)


def test_a_deletion_ends_though_something_seems_to_be_left(tmp_path, monkeypatch):
    """An object store may keep the marker of an empty directory, which no listing of files contains."""
    (tmp_path / "run").mkdir()
    monkeypatch.setattr(Store, "info", lambda store, name="": {"type": "directory"})
    delete(str(tmp_path / "run"))
    assert not (tmp_path / "run").exists()


@pytest.fixture(params=["local", "memory", "s3"])
def store(request, tmp_path):
    if request.param == "local":
        return Store(str(tmp_path / "data"))
    if request.param == "s3":
        return Store(f"s3://{request.getfixturevalue('s3_bucket')}/data")
    fsspec.filesystem("memory").store.clear()
    return Store("memory://data")


def test_a_file_appears_whole_under_its_name(store):
    store.write("train/x.json", b"1")
    assert store.read("train/x.json") == b"1"
    assert store.read("train/y.json") is None
    store.remove("train")
    assert store.read("train/x.json") is None


def test_nothing_appears_when_writing_fails(store):
    def interrupted():
        with store.publish(["a", "b"]) as paths:
            open(paths["a"], "w").close()
            raise RuntimeError("killed")

    with pytest.raises(RuntimeError, match="killed"):
        interrupted()
    assert store.read("a") is None
    assert store.read("b") is None


def test_a_file_that_already_says_the_same_is_left_alone(tmp_path):
    store = Store(str(tmp_path))
    store.write("x", b"1")
    before = (tmp_path / "x").stat().st_mtime_ns
    store.write("x", b"1")
    assert (tmp_path / "x").stat().st_mtime_ns == before
    assert [p.name for p in tmp_path.iterdir()] == ["x"]


def test_leftovers_of_a_killed_writer_are_removed(tmp_path):
    (tmp_path / "train").mkdir()
    (tmp_path / "train" / ".tmp-123-rgb.arrow").write_bytes(b"half")
    (tmp_path / "train" / "rgb.arrow").write_bytes(b"whole")
    Store(str(tmp_path)).clear_unfinished("train")
    assert [p.name for p in (tmp_path / "train").iterdir()] == ["rgb.arrow"]


def test_only_names_of_directories_are_listed(store):
    for name in ("train/00001/x", "train/00000/x", "train/y"):
        store.write(name, b"1")
    assert store.directories("train") == ["00000", "00001"]
    assert store.directories("val") == []
    assert store.size("train/y") == 1
    assert store.size("train/00001") is None


def test_a_link_counts_as_what_it_leads_to_and_is_removed_alone(tmp_path):
    (tmp_path / "disk/00000").mkdir(parents=True)
    (tmp_path / "disk/notes").write_text("x")
    store = Store(str(tmp_path / "data"))
    store.put("00001/done.json", b"")
    for name in ("00000", "notes"):
        (tmp_path / "data" / name).symlink_to(tmp_path / "disk" / name)
    assert store.entries() == {"00000": "directory", "00001": "directory", "notes": "file"}
    store.remove("00000")
    assert store.directories() == ["00001"]
    assert (tmp_path / "disk/00000").is_dir()


def test_a_pickled_store_is_the_same_place(store):
    store.write("x", b"1")
    assert pickle.loads(pickle.dumps(store)).read("x") == b"1"


def test_bytes_and_then_names_reach_the_disk_in_the_order_that_a_crash_needs(tmp_path, monkeypatch):
    events = []

    def name_of(handle):
        return os.readlink(f"/proc/self/fd/{handle}")

    fsync, replace = os.fsync, os.replace
    monkeypatch.setattr(os, "fsync", lambda handle: (events.append(("sync", name_of(handle))), fsync(handle))[1])
    monkeypatch.setattr(os, "replace", lambda old, new: (events.append(("rename", old, new)), replace(old, new))[1])
    with Store(str(tmp_path)).publish(["s/a", "s/b"]) as paths:
        for path in paths.values():
            Path(path).write_bytes(b"1")
    temporary = {name: str(Path(path).resolve()) for name, path in paths.items()}
    assert events == [
        ("sync", temporary["s/a"]),
        ("sync", temporary["s/b"]),
        ("rename", paths["s/a"], str(tmp_path / "s/a")),
        ("rename", paths["s/b"], str(tmp_path / "s/b")),
        ("sync", str((tmp_path / "s").resolve())),
    ]


def test_a_limit_on_the_size_of_files_is_one_line(tmp_path):
    call = """
import resource
import sys
from gblend.storage.files import Store
resource.setrlimit(resource.RLIMIT_FSIZE, (1000, 1000))
with Store(sys.argv[1]).publish(["s/a"]) as paths, open(paths["s/a"], "wb") as file:
    file.write(bytes(5000))
"""
    command = [sys.executable, "-c", call, str(tmp_path)]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert f"StoreError: there is no space left at {tmp_path}; make room and run again" in ended.stderr
    assert list((tmp_path / "s").iterdir()) == []


def test_an_empty_directory_is_used_as_it_is(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with new_directory(str(tmp_path)) as directory:
        directory.write("a/b", b"1")
        assert (tmp_path / UNFINISHED).exists()
    assert [path.name for path in tmp_path.iterdir()] == ["a"]
    assert (tmp_path.cwd() / "a" / "b").read_bytes() == b"1"


def test_what_an_interrupted_job_left_is_replaced(tmp_path):
    def interrupted() -> None:
        with new_directory(str(tmp_path)) as directory:
            directory.write("old/file", b"1")
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        interrupted()
    with new_directory(str(tmp_path)) as directory:
        directory.write("new", b"2")
    assert [path.name for path in tmp_path.iterdir()] == ["new"]


@pytest.mark.parametrize("name", ["out", "out/mine.txt"])
def test_a_file_or_a_directory_of_the_user_is_refused(name, tmp_path):
    path = tmp_path / name
    path.parent.mkdir(exist_ok=True)
    path.write_text("mine")
    with pytest.raises(ValueError, match="exists already; choose another --out, or delete it"):  # noqa: SIM117
        with new_directory(str(tmp_path / "out")):
            pass
    assert path.read_text() == "mine"
