"""A job on many videos asks the file system about them in threads, and logs the steps that take long."""

import builtins
import os
import threading
from collections import Counter
from types import SimpleNamespace

import pytest

from gblend.inference.inputs.clip_keys import identify_clips
from gblend.inference.inputs.sources import expand_patterns, find_sources
from gblend.pipelines.media.listing import list_root
from gblend.pipelines.media.root import MediaRoot
from gblend.process import durations, threads
from gblend.storage.files import Store

VIDEOS = 40


@pytest.fixture
def root(tmp_path):
    """Files, links to them, and folders of frames, all with ``clip`` in their names."""
    for kind in ("files", "links", "frames"):
        (tmp_path / kind).mkdir()
    for number in range(VIDEOS):
        (tmp_path / f"files/clip{number}.mp4").write_text(f"{number // 2:9}")
        (tmp_path / f"links/clip{number}.mp4").symlink_to(f"../files/clip{number}.mp4")
        (tmp_path / f"frames/clip{number}").mkdir()
        for frame in range(3):
            (tmp_path / f"frames/clip{number}/img_{frame:05}.jpg").write_text(f"{number} {frame}")
    return tmp_path


@pytest.fixture
def calls(root, monkeypatch):
    """The calls of this thread on paths below the root, by path."""
    counts = Counter()

    def counted(plain):
        def call(path=".", *arguments, **options):
            if threading.current_thread() is threading.main_thread() and str(path).startswith(str(root)):
                counts[str(path)] += 1
            return plain(path, *arguments, **options)

        return call

    for module, name in ((os, "stat"), (os, "lstat"), (os, "scandir"), (os, "access"), (builtins, "open")):
        monkeypatch.setattr(module, name, counted(getattr(module, name)))
    return counts


def assert_few(calls):
    assert [path for path in calls if "/clip" in path] == []
    assert max(calls.values()) < VIDEOS


def test_listing_copies_and_versions_ask_about_no_video_in_the_callers_thread(root, calls):
    media = MediaRoot(url=str(root), frame_rate_hz=5.0)
    entries = list(list_root(media).entries())
    assert len(media.versions(entry.uri for entry in entries)) == 3 * VIDEOS
    assert len(media.find_copies(entries, checksums={})) == 2 * VIDEOS - VIDEOS // 2
    assert_few(calls)


@pytest.mark.parametrize("pattern", ["links/*.mp4", "files/**/*.mp4", "files/**", "files"])
def test_the_inputs_of_predict_are_asked_about_in_threads(root, calls, pattern):
    sources, count = find_sources(expand_patterns(f"{root}/{pattern}"), MediaRoot())
    assert count == len({clip.key for clip in identify_clips(sources, with_text=False)}) == VIDEOS
    assert_few(calls)


def test_digests_log_their_progress_only_if_they_take_long(root, lines, monkeypatch):
    uris = [f"files/clip{number}.mp4" for number in range(VIDEOS)]
    MediaRoot(url=str(root)).digests(uris)
    assert lines == []
    monkeypatch.setattr(durations, "LINE_EVERY_S", 0.0)
    MediaRoot(url=str(root)).digests(uris)
    assert lines[-1].startswith(f"digests: {VIDEOS} of {VIDEOS} files")


def test_after_an_error_or_an_interrupt_no_further_file_is_begun(monkeypatch):
    has_ended, begun = threading.Event(), []
    monkeypatch.setattr(threads, "threading", SimpleNamespace(Event=lambda: has_ended))

    def work(number):
        begun.append(number)
        if number == 0:
            raise KeyboardInterrupt
        assert has_ended.wait(60)

    with pytest.raises(KeyboardInterrupt):
        threads.map_in_threads(work, range(1000), title="work")
    assert len(begun) <= threads.THREADS + 1


def test_a_store_whose_client_has_one_connection_is_listed_by_one_thread(tmp_path, monkeypatch):
    url, callers, entries = f"memory://{tmp_path.name}", set(), Store.entries
    names = [f"clip{number}/a.mp4" for number in range(5)]
    for name in names:
        Store(url).write(name, b"video")
    monkeypatch.setattr(Store, "entries", lambda *given: callers.add(threading.current_thread()) or entries(*given))
    assert list_root(MediaRoot(url=url), enters=lambda _: True).files.to_pylist() == names
    assert callers == {threading.main_thread()}
