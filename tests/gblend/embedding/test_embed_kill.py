"""Kill `gblend embed` at every moment at which it changes a file."""

import itertools
import multiprocessing
import os
import shutil
import signal

import pytest

from gblend.data.shard_reader import ClipReader
from gblend.embedding.embed_dataset import EmbedConfig, embed_dataset
from gblend.storage.dataset_files import read_dataset_info

pytestmark = pytest.mark.slow


def embed(data, **settings):
    config = EmbedConfig(data=str(data), encoder="tests.support.tiny_encoder:TinyEncoder", name="look", **settings)
    embed_dataset(config, step=lambda *_: None)


def embed_and_die(data, changes, settings):
    """Embed in a process that kills itself just before a file would change, after so many changes."""
    left, replace = iter(range(changes)), os.replace

    def replace_or_die(*paths):
        if next(left, None) is None:
            os.kill(os.getpid(), signal.SIGKILL)
        replace(*paths)

    os.replace = replace_or_die
    embed(data, **settings)


def contents(data):
    return {str(path.relative_to(data)): path.read_bytes() for path in data.rglob("*") if path.is_file()}


def read_all(data):
    """Read every clip as a model would, and return the names of its modalities."""
    info = read_dataset_info(str(data))
    reader = ClipReader(str(data), info, info.modalities)
    for shard in info.shards:
        for row in range(shard.clips):
            reader.read(shard.name, row)
    return info.modalities


@pytest.mark.parametrize(("before", "every"), [("nothing", 1), ("other features", 3)])
def test_a_killed_job_leaves_a_readable_dataset_and_continues_with_the_same_bytes(data, tmp_path, before, every):
    settings = {"fps": 5.0}
    if before == "other features":
        embed(data, fps=2.0)
        settings["on_change"] = "redo"
    whole = shutil.copytree(data, tmp_path / "whole")
    embed(whole, **settings)
    expected = contents(whole)
    for changes in itertools.count(step=every):
        killed = shutil.copytree(data, tmp_path / f"killed{changes}")
        process = multiprocessing.get_context("forkserver").Process(
            target=embed_and_die, args=(killed, changes, settings)
        )
        process.start()
        process.join()
        if process.exitcode == 0:
            break
        assert process.exitcode == -signal.SIGKILL
        assert read_all(killed) == (("rgb", "look") if before == "other features" and not changes else ("rgb",))
        embed(killed, **settings)
        assert contents(killed) == expected
    assert changes > 2 * len(read_dataset_info(str(data)).shards)
