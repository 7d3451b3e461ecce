"""The cache of remote shard files: its contents are right whatever is killed or damaged, and it keeps its limit."""

import errno
import fcntl
import hashlib
import io
import multiprocessing
import os
import signal
import threading
import time
from pathlib import Path

import fsspec
import pytest
from fsspec.implementations.memory import MemoryFileSystem

from gblend.config import ComputeConfig
from gblend.errors import StoreError
from gblend.storage import shard_cache
from gblend.storage.shard_cache import SPARE_FRACTION, ShardCache, StoredFile
from tests.support.small_cache import SIZE, content, make_cache, name, names, put, wait_for

FORK = multiprocessing.get_context("fork")


def test_a_file_is_fetched_once_and_then_read_from_the_disk(source, tmp_path):
    file, cache = put(source, "a"), make_cache(tmp_path)
    assert content(cache, file) == file.sha256
    fsspec.filesystem("memory").rm("/source/a")
    assert content(make_cache(tmp_path), file) == file.sha256
    assert names(tmp_path) == {name(file)}


@pytest.mark.parametrize("damage", ["flipped", "truncated", "empty", "longer"])
def test_a_damaged_copy_is_noticed_and_fetched_again(source, tmp_path, damage):
    file, cache = put(source, "a"), make_cache(tmp_path)
    cache.fetch(file)
    copy = tmp_path / "cache" / name(file)
    data = copy.read_bytes()
    if damage == "flipped":
        with copy.open("r+b") as opened:
            opened.seek(SIZE // 2)
            opened.write(bytes([data[SIZE // 2] ^ 1]))
    else:
        copy.write_bytes({"truncated": data[:-1], "empty": b"", "longer": data + b"x"}[damage])
    assert content(cache, file) == file.sha256


def test_a_copy_that_was_only_touched_is_checked_and_kept(source, tmp_path):
    file, cache = put(source, "a"), make_cache(tmp_path)
    cache.fetch(file)
    fsspec.filesystem("memory").rm("/source/a")
    os.utime(tmp_path / "cache" / name(file))
    assert content(cache, file) == file.sha256


def in_child(work) -> multiprocessing.Process:
    child = FORK.Process(target=work)
    child.start()
    return child


def test_who_waits_for_a_download_goes_on_when_another_process_has_mapped_the_file_first(source, tmp_path):
    file, cache = put(source, "a"), make_cache(tmp_path)
    path = tmp_path / "cache" / name(file)
    part = Path(f"{path}.part")
    part.parent.mkdir()
    with fsspec.open(file.url) as data:
        part.write_bytes(data.read())
    with part.open() as mapped:
        fcntl.flock(mapped, fcntl.LOCK_SH)
        waiting = threading.Thread(target=cache.fetch, args=(file,), daemon=True)
        waiting.start()
        waiting.join(0.3)
        assert waiting.is_alive()
        os.utime(part, ns=(0, shard_cache.CHECKED_NS))
        part.rename(path)
        waiting.join(10.0)
        assert not waiting.is_alive()
    assert names(tmp_path) == {name(file)}


def test_a_download_that_was_killed_leaves_nothing_that_is_taken_for_the_file(source, tmp_path, monkeypatch):
    file, cache = put(source, "a"), make_cache(tmp_path)
    part = tmp_path / "cache" / f"{name(file)}.part"

    def half(descriptor: int, data: bytes) -> None:
        os.write(descriptor, data[: len(data) // 2])
        time.sleep(60)

    def work() -> None:
        monkeypatch.setattr(shard_cache, "_write", half)
        cache.fetch(file)

    child = in_child(work)
    wait_for(lambda: part.is_file() and any(part.read_bytes()))
    assert names(tmp_path) == {part.name}
    os.kill(child.pid, signal.SIGKILL)
    child.join()
    assert content(cache, file) == file.sha256
    assert names(tmp_path) == {name(file)}


def test_what_a_killed_download_left_makes_room_for_other_files(source, tmp_path):
    cache = make_cache(tmp_path, files=2)
    cache.fetch(put(source, "a"))
    dead = put(source, "dead")
    if (process := os.fork()) == 0:
        ShardCache._download = lambda *_: os.kill(os.getpid(), signal.SIGKILL)
        cache.fetch(dead)
    os.waitpid(process, 0)
    assert f"{name(dead)}.part" in names(tmp_path)
    cache.fetch(put(source, "b"))
    assert names(tmp_path) == {name(put(source, "a")), name(put(source, "b"))}


def test_a_full_cache_is_not_listed_for_every_download(source, tmp_path, monkeypatch):
    cache, listings, scandir = make_cache(tmp_path, files=2), [], os.scandir
    monkeypatch.setattr(os, "scandir", lambda path: listings.append(path) or scandir(path))
    for number in range(600):  # The cache has room for 200.
        cache.open_derived(f"{number}.index", lambda: bytes(SIZE // 100))
    assert len(listings) <= 1 + 400 / (SPARE_FRACTION * 200)
    assert 190 <= len(names(tmp_path)) <= 200


def test_of_several_processes_that_want_a_file_one_fetches_it(source, tmp_path, monkeypatch):
    file, cache, log = put(source, "a"), make_cache(tmp_path), tmp_path / "log"
    download = ShardCache._download

    def slow(self, file, descriptor):
        with log.open("a") as lines:
            lines.write("download\n")
        time.sleep(0.3)
        download(self, file, descriptor)

    monkeypatch.setattr(ShardCache, "_download", slow)

    def work() -> None:
        assert content(cache, file) == file.sha256

    children = [in_child(work) for _ in range(4)]
    for child in children:
        child.join()
    assert [child.exitcode for child in children] == [0] * 4
    assert log.read_text() == "download\n"


def test_a_file_that_another_finished_in_the_meantime_is_not_fetched_again(source, tmp_path, monkeypatch):
    file, cache, opened = put(source, "a"), make_cache(tmp_path), os.open

    def late(path, *args, **given) -> int:
        if str(path).endswith(".part"):
            monkeypatch.undo()
            cache.fetch(file)
            fsspec.filesystem("memory").rm("/source/a")
        return opened(path, *args, **given)

    monkeypatch.setattr(os, "open", late)
    cache.fetch(file)
    assert names(tmp_path) == {name(file)}


def test_the_least_recently_used_file_goes_first(source, tmp_path):
    a, b, c = (put(source, n) for n in "abc")
    cache = make_cache(tmp_path, files=2)
    cache.fetch(a)
    cache.fetch(b)
    content(cache, a)
    cache.fetch(c)
    assert names(tmp_path) == {name(a), name(c)}


def test_a_file_that_another_process_has_mapped_is_not_evicted(source, tmp_path):
    a, b, c = (put(source, n) for n in "abc")
    cache, ready, done = make_cache(tmp_path, files=2), FORK.Event(), FORK.Event()

    def work() -> None:
        mapped = cache.open(a)
        ready.set()
        done.wait()
        os._exit(hashlib.sha256(memoryview(mapped)).hexdigest() != a.sha256)

    child = in_child(work)
    ready.wait()
    cache.fetch(b)
    cache.fetch(c)
    assert names(tmp_path) == {name(a), name(c)}
    done.set()
    child.join()
    assert child.exitcode == 0
    cache.fetch(b)
    assert names(tmp_path) == {name(b), name(c)}


def test_a_mapping_holds_its_file_until_it_is_gone(source, tmp_path):
    a, b = put(source, "a"), put(source, "b")
    cache = make_cache(tmp_path, files=1, max_wait_s=0.1)
    mapped = cache.open(a).slice(5, 10)
    with pytest.raises(ValueError, match=r"may hold \S+ GiB, all of it in use, and .*/b takes .*; raise --cache-gib$"):
        cache.fetch(b)
    del mapped
    cache.fetch(b)
    assert names(tmp_path) == {name(b)}


def test_a_file_larger_than_the_cache_is_one_line(source, tmp_path):
    with pytest.raises(ValueError, match=r"^memory://source/a has .* GiB, more than the cache may hold .*--cache-gib"):
        make_cache(tmp_path, files=0.9).fetch(put(source, "a"))


def test_a_file_that_is_not_what_its_shard_says_is_one_line_and_is_not_kept(source, tmp_path):
    file = StoredFile(url=put(source, "a").url, sha256="0" * 64, size=SIZE)
    with pytest.raises(ValueError, match=r"^memory://source/a is not what its shard's done.json says .*preprocess`$"):
        make_cache(tmp_path).open(file)
    assert not any(n.endswith(".arrow") for n in names(tmp_path))


def test_a_file_that_is_gone_is_one_line(source, tmp_path):
    file = put(source, "a")
    fsspec.filesystem("memory").rm("/source/a")
    with pytest.raises(ValueError, match=r"^memory://source/a is missing; .* repeat `gblend preprocess`$"):
        make_cache(tmp_path).open(file)


class Breaking(io.BytesIO):
    """A remote file whose transfer breaks off in the middle."""

    breaks = 0
    """How many more reads fail."""

    def read(self, size: int | None = -1) -> bytes:
        if Breaking.breaks and self.tell() >= SIZE // 2:
            Breaking.breaks -= 1
            raise TimeoutError("timed out")
        return super().read(size)


@pytest.fixture
def breaking(source, monkeypatch) -> StoredFile:
    """A file whose transfer breaks off. Waiting takes no time."""
    file = put(source, "a")
    data = fsspec.filesystem("memory").cat_file("/source/a")
    monkeypatch.setattr(MemoryFileSystem, "open", lambda *_, **__: Breaking(data))
    monkeypatch.setattr(shard_cache, "CHUNK_BYTES", SIZE // 10)
    monkeypatch.setattr(shard_cache.time, "sleep", lambda seconds: None)
    return file


def test_a_source_that_breaks_off_is_asked_again(breaking, tmp_path):
    Breaking.breaks = 3
    assert content(make_cache(tmp_path), breaking) == breaking.sha256
    assert Breaking.breaks == 0


def test_a_source_that_breaks_off_again_and_again_is_one_line(breaking, tmp_path):
    Breaking.breaks = 100
    with pytest.raises(StoreError, match=r"^memory://source/a cannot be used, 7 attempts failed: TimeoutError; check"):
        make_cache(tmp_path).fetch(breaking)
    assert Breaking.breaks == 93


def test_a_file_that_may_not_be_read_is_one_line_at_once(source, tmp_path, monkeypatch):
    def refuse(*_, **__):
        raise PermissionError("Forbidden")

    file = put(source, "a")
    monkeypatch.setattr(MemoryFileSystem, "open", refuse)
    with pytest.raises(StoreError, match=r"^memory://source/a cannot be used: access is denied \(PermissionError\); "):
        make_cache(tmp_path).fetch(file)


def test_a_full_disk_is_one_line(source, tmp_path, monkeypatch):
    def full(descriptor: int, data: bytes) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(shard_cache, "_write", full)
    with pytest.raises(
        ValueError, match=r"^no space left on the disk of the cache .*; lower --cache-gib .*--cache-dir$"
    ):
        make_cache(tmp_path).fetch(put(source, "a"))


def test_the_default_place_is_ones_own(source, tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.gettempdir", lambda: str(tmp_path))
    cache = ShardCache(limit_bytes=10 * SIZE)
    (tmp_path / "elsewhere").mkdir()
    Path(cache.directory).symlink_to(tmp_path / "elsewhere")
    with pytest.raises(ValueError, match="belongs to somebody else; choose another --cache-dir"):
        cache.fetch(put(source, "a"))


def test_the_limit_is_checked():
    with pytest.raises(ValueError, match=r"cache_gib must be positive, got 0\.0"):
        ComputeConfig(cache_gib=0.0)
