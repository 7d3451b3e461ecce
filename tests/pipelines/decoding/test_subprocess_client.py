"""Crashes, hangs and kills of the child process cost only the clip that is the cause. All faults here are real."""

import io
import os
import signal
import threading
import time
from dataclasses import replace
from multiprocessing import forkserver

import psutil
import pytest

from gblend.pipelines.decoding import subprocess_client, subprocess_pipe
from gblend.pipelines.decoding.clip_types import (
    ClipFailure,
    ClipRequest,
    DecodeJob,
    DecodeLimits,
    EncodedClip,
    SourceRequest,
)
from gblend.pipelines.decoding.errors import DecoderStartError
from gblend.pipelines.decoding.subprocess_client import DecoderClient
from gblend.pipelines.decoding.subprocess_pipe import ChildDiedError, ChildProcess
from gblend.pipelines.media.root import MediaRoot
from gblend.process.fork_server import fork_server
from gblend.process.fork_server_setup import USER_VARIABLES
from gblend.schemas.features import MODALITIES, FeatureSpec, RgbSpec
from tests.support.media import gray_level, ordinary_clip, steady, tone, write_media

pytestmark = pytest.mark.slow

FEATURES = FeatureSpec(rgb=RgbSpec(fps=10.0, fixed_size_px=(48, 64)))


@pytest.fixture(scope="module")
def videos(tmp_path_factory):
    root = tmp_path_factory.mktemp("videos")
    ordinary_clip(root / "a.mp4", seconds=2.0)
    write_media(
        root / "long.mp4",
        pts_s=steady(120.0),
        image=lambda i: gray_level(i % 200),
        waveform=tone(440, seconds=120.0),
        video_codec="libx264",
        gop=50,
    )
    return root


@pytest.fixture
def decoder():
    client = DecoderClient()
    yield client
    client.close()


def job(**limits):
    return DecodeJob(features=FEATURES, limits=DecodeLimits(**limits))


def request(path, *spans):
    uri = path.name
    clips = tuple(ClipRequest(clip_id=f"{uri}@{s}-{e}", start_s=s, end_s=e) for s, e in spans or [(None, None)])
    return SourceRequest(entry=MediaRoot(url=str(path.parent)).entry(uri), clips=clips, modalities=MODALITIES)


def outcomes(decoder, request, job):
    return {result.index: result.outcome for result in decoder.clips(request, job)}


def bytes_of(clip):
    assert isinstance(clip, EncodedClip)
    return {name: batch.serialize().to_pybytes() for name, batch in clip.batches.items()}, clip.presence, clip.note


def send_signal(number, monkeypatch, condition):
    """Sends a signal to the child process before every request for which ``condition`` is true."""
    original = DecoderClient._request

    def request_after_signal(self, request, job):
        if condition(request):
            os.kill(self.start(), number)
        yield from original(self, request, job)

    monkeypatch.setattr(DecoderClient, "_request", request_after_signal)


def test_clips_of_one_file_come_from_one_process(decoder, videos):
    clips = outcomes(decoder, request(videos / "a.mp4", (0.0, 1.0), (0.5, 2.0)), job())
    process = decoder._process.pid
    assert all(isinstance(clip, EncodedClip) for clip in clips.values())
    outcomes(decoder, request(videos / "a.mp4"), job())
    assert decoder._process.pid == process


def test_a_clip_that_kills_the_decoder_twice_fails_alone_and_by_name(decoder, videos, monkeypatch):
    three_clips = request(videos / "a.mp4", (0.0, 0.5), (0.5, 1.0), (1.0, 1.5))
    whole = outcomes(decoder, three_clips, job())
    send_signal(signal.SIGSEGV, monkeypatch, lambda r: any(c.start_s == 0.5 for c in r.clips))
    clips = outcomes(decoder, three_clips, job())
    assert clips[1].reason == "decoder-crash"
    assert "SIGSEGV" in clips[1].message
    for index in (0, 2):
        assert bytes_of(clips[index]) == bytes_of(whole[index])


def test_a_kill_from_outside_loses_nothing(decoder, videos, monkeypatch):
    whole = outcomes(decoder, request(videos / "a.mp4"), job())
    kills = iter([True, False])
    send_signal(signal.SIGKILL, monkeypatch, lambda r: next(kills))
    again = outcomes(decoder, request(videos / "a.mp4"), job())
    assert bytes_of(again[0]) == bytes_of(whole[0])


def test_a_kill_during_decoding_loses_nothing(decoder, videos):
    spans = [(float(i), i + 1.5) for i in range(0, 100, 2)]
    whole = outcomes(decoder, request(videos / "long.mp4", *spans), job())

    def kill():
        time.sleep(0.15)
        os.kill(decoder._process.pid, signal.SIGKILL)

    killer = threading.Thread(target=kill)
    killer.start()
    again = outcomes(decoder, request(videos / "long.mp4", *spans), job())
    killer.join()
    assert {i: bytes_of(clip) for i, clip in again.items()} == {i: bytes_of(clip) for i, clip in whole.items()}


def test_after_kills_at_several_places_all_clips_are_requested_together_again(decoder, videos, monkeypatch):
    nine_clips = request(videos / "long.mp4", *[(float(i), i + 1.5) for i in range(9)])
    kills, requests = iter([2, 5, 7]), []
    original = DecoderClient._request

    def request_with_kills(self, request, job):
        requests.append(request)
        last = next(kills, None)
        for count, result in enumerate(original(self, request, job), start=1):
            yield result
            if count == last:
                raise ChildDiedError("it was ended by SIGKILL")

    monkeypatch.setattr(DecoderClient, "_request", request_with_kills)
    clips = outcomes(decoder, nine_clips, job())
    assert all(isinstance(clip, EncodedClip) for clip in clips.values())
    assert requests == [nine_clips] * 4  # The last bits of a clip's audio depend on the clips decoded with it.


def test_a_child_process_that_hangs_is_killed_and_its_clip_is_too_slow(decoder, videos, monkeypatch):
    monkeypatch.setattr(subprocess_client, "GRACE_S", 0.5)
    send_signal(signal.SIGSTOP, monkeypatch, lambda r: True)
    clips = outcomes(decoder, request(videos / "a.mp4"), job(max_decode_s=1.0))
    assert (clips[0].reason, clips[0].stage) == ("too-slow", "video")
    assert decoder._process is None


def test_a_file_whose_clips_hang_repeatedly_is_given_up(decoder, videos, monkeypatch):
    monkeypatch.setattr(subprocess_client, "GRACE_S", 0.2)
    requests = []
    send_signal(signal.SIGSTOP, monkeypatch, lambda r: requests.append(r) or True)
    clips = outcomes(
        decoder, request(videos / "a.mp4", *[(i / 10, i / 10 + 0.1) for i in range(9)]), job(max_decode_s=0.3)
    )
    assert {clip.reason for clip in clips.values()} == {"too-slow"}
    assert len(requests) == 1 + subprocess_client.MAX_HANGS


def test_the_child_process_ends_when_its_worker_is_gone(videos):
    decoder = DecoderClient()
    results = decoder.clips(request(videos / "a.mp4"), job())
    next(results)
    process = decoder._process
    process.stdin.close()
    assert process.wait(10) == 0
    results.close()
    decoder.close()


def test_memory_is_limited_and_the_next_clip_is_made(decoder, videos):
    tight = job(max_memory_gib=0.02)
    (failure,) = outcomes(decoder, request(videos / "long.mp4"), replace(tight, features=large())).values()
    assert isinstance(failure, ClipFailure)
    assert failure.reason == "out-of-memory"
    assert "--limits.max-memory-gib" in failure.message
    assert isinstance(outcomes(decoder, request(videos / "a.mp4"), job())[0], EncodedClip)


def large():
    return FeatureSpec(rgb=RgbSpec(fps=10.0, fixed_size_px=(480, 640)))


def test_unread_results_are_not_taken_for_those_of_the_next_request(decoder, videos):
    unread = decoder.clips(request(videos / "a.mp4", (0.0, 0.5), (0.5, 1.0), (1.0, 1.5)), job())
    next(unread)
    unread.close()
    clips = outcomes(decoder, request(videos / "a.mp4", (1.0, 2.0)), job())
    assert clips[0].presence["duration_s"] == 1.0


def test_a_malformed_result_counts_as_a_crash(decoder, videos, monkeypatch):
    monkeypatch.setattr(ChildProcess, "read_json", lambda self, timeout_s: {"index": 7, "versions": {}})
    clips = outcomes(decoder, request(videos / "a.mp4"), job())
    assert clips[0].reason == "decoder-crash"


def test_versions_come_from_the_child_process(decoder, videos):
    outcomes(decoder, request(videos / "a.mp4"), job())
    assert {"av", "numpy", "opencv", "pyarrow", "torch", "libavcodec"} == set(decoder.versions())


def test_a_child_process_that_does_not_start_is_an_error_and_no_failed_clip(decoder, videos, monkeypatch):
    monkeypatch.setattr(subprocess_pipe.sys, "executable", "/bin/false")
    with pytest.raises(DecoderStartError, match="does not start: it exited with status 1"):
        outcomes(decoder, request(videos / "a.mp4"), job())


@pytest.mark.real_decoders
def test_a_child_process_gets_no_variable_of_a_fork_server_that_starts_meanwhile(monkeypatch):
    """A copy of the environment fails with a KeyError if another thread removes these variables during it."""
    has_variables, ensure_running = threading.Event(), forkserver.ensure_running

    def start_slowly():
        has_variables.set()
        time.sleep(0.5)
        ensure_running()

    monkeypatch.setattr(forkserver, "ensure_running", start_slowly)
    server, child = threading.Thread(target=fork_server), ChildProcess()
    server.start()
    try:
        assert has_variables.wait(60)
        assert USER_VARIABLES not in psutil.Process(child.start()).environ()
    finally:
        child.close()
        server.join()


@pytest.mark.parametrize("message", [b"\xff\xff\xff\xff", b"\x02\x00\x00\x00[]"])
def test_a_malformed_message_is_refused_before_it_takes_memory(monkeypatch, message):
    file = io.BytesIO(message)
    monkeypatch.setattr(ChildProcess, "read", lambda self, size, timeout_s: bytearray(file.read(size)))
    with pytest.raises(ChildDiedError, match="made no sense"):
        ChildProcess().read_json(1.0)


def test_a_request_larger_than_the_pipe_does_not_block_when_the_child_process_hangs(decoder, videos, monkeypatch):
    monkeypatch.setattr(subprocess_client, "GRACE_S", 0.2)
    send_signal(signal.SIGSTOP, monkeypatch, lambda r: True)
    many_clips = request(videos / "a.mp4", *[(i / 1000, i / 1000 + 0.1) for i in range(3000)])
    clips = outcomes(decoder, many_clips, job(max_decode_s=0.3))
    assert {clip.reason for clip in clips.values()} == {"too-slow"}
