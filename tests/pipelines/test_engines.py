"""Writes shards in threads whose decoders sleep."""

import threading
from types import SimpleNamespace
from typing import Any

import pyarrow as pa
import pytest

from gblend.pipelines import engines
from gblend.pipelines.decoding.errors import DecoderStartError
from gblend.pipelines.decoding.subprocess_client import shared_decoder
from gblend.pipelines.decoding.subprocess_pipe import ChildDiedError
from gblend.pipelines.settings import PreprocessConfig
from gblend.schemas.features import FeatureSpec

CONFIG = PreprocessConfig(manifest="m", videos="v", out="o")


def task_of(name: str) -> engines.ShardTask:
    return engines.ShardTask(name=name, rows=pa.table({}), in_dataset=False)


@pytest.fixture
def ended(monkeypatch) -> list[tuple[str, type]]:
    """Let threads wait for a prediction that never comes, if the shard is ``slow``. Returns how each has ended."""
    ended, waits = [], threading.Event()

    def write_task(task, config):
        decoder = shared_decoder()
        decoder.versions()
        if task.name == "slow":
            waits.set()
            try:
                decoder.read(1, timeout_s=60.0)
            except ChildDiedError as error:
                with pytest.raises(DecoderStartError):
                    decoder.start()
                ended.append((task.name, type(error)))
        elif task.name == "second":
            assert waits.wait(30)
        return SimpleNamespace(name=task.name, thread=threading.current_thread())

    monkeypatch.setattr(engines, "write_task", write_task)
    return ended


def test_a_job_that_stops_early_ends_its_threads_and_their_decoders(ended):
    taken = []
    tasks = (taken.append(name) or task_of(name) for name in ("second", "slow", "next", "never"))
    with engines.LocalEngine(FeatureSpec(), threads=2) as pool:
        result: Any = next(pool.write(tasks, CONFIG))
        assert (result.name, taken) == ("second", ["second", "slow"])
    assert ended == [("slow", ChildDiedError)]
    assert not result.thread.is_alive()
    assert pool._decoders
    assert all(decoder._process is None for decoder in pool._decoders)


def test_each_thread_keeps_its_decoder(monkeypatch):
    # Without it, one thread may take every task while the other starts.
    both_threads = threading.Barrier(2, timeout=30)

    def write_task(task, config):
        both_threads.wait()
        return SimpleNamespace(thread=threading.current_thread(), decoder=shared_decoder())

    monkeypatch.setattr(engines, "write_task", write_task)
    with engines.LocalEngine(FeatureSpec(), threads=2) as pool:
        results: list[Any] = list(pool.write([task_of("quick")] * 6, CONFIG))
    assert len(results) == 6
    assert len({(result.thread, result.decoder) for result in results}) == 2
    assert len(set(pool._decoders)) == 2
    assert {result.decoder for result in results} == set(pool._decoders)
