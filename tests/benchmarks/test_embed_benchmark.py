"""The two sides of `benchmarks.speed.embed` make the same features, so that their times can be compared."""

import numpy as np
import pytest

from benchmarks.speed.embed import run_job, run_loop, write_clips
from gblend.data.shard_reader import ClipReader
from gblend.storage.dataset_files import read_dataset_info

pytestmark = pytest.mark.release


def test_a_plain_loop_makes_the_features_of_the_job(tmp_path):
    data, encoder = write_clips(tmp_path, 8), "tests.support.tiny_encoder:TinyEncoder"
    run_job(data, encoder, "look")
    info = read_dataset_info(data)
    reader = ClipReader(data, info, ("look",))
    stored = [reader.read(shard.name, row).columns["look"] for shard in info.shards for row in range(shard.clips)]
    np.testing.assert_allclose(np.concatenate(run_loop(data, encoder)), np.concatenate(stored), rtol=1e-5, atol=1e-6)
