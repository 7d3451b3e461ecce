"""The batch size of the recipe `features`, which follows from the number of clips."""

from dataclasses import replace
from pathlib import Path

import pytest

from gblend.api.settings.resolve import resolve_config
from gblend.config import TrainConfig
from gblend.jobs.cli import Flat, run
from gblend.recipes import RECIPES
from gblend.schemas import FeatureSpec, Task
from gblend.schemas.layout import DatasetInfo, ShardEntry
from gblend.storage.documents import write_json


def batch_size(folder: Path, *flags: str, clips: int = 20_000, recipe: str = "features") -> int:
    """The batch size that a job gets for a dataset with this number of clips in two shards."""
    shards = (ShardEntry(split="train", name="a", clips=clips - 100), ShardEntry(split="test", name="b", clips=100))
    task = Task(name="label", kind="single", classes=("a", "b"))
    counts = {shard.split: {"ok": shard.clips} for shard in shards}
    info = DatasetInfo(tasks=(task,), features=FeatureSpec(), shards=shards, counts=counts, present={}, versions={})
    (folder / "data").mkdir(exist_ok=True)
    (folder / "data" / "dataset.json").write_text(info.dumps())
    sizes = []

    def job(*, config: Flat[TrainConfig], data: str, out: str) -> None:
        sizes.append(resolve_config(replace(config, modalities=("rgb",)), data=data, out=out).batch_size)

    assert run(job, [recipe, "--data", f"{folder}/data", "--out", f"{folder}/out", *flags], recipes=RECIPES) == 0
    return sizes[0]


@pytest.mark.parametrize(
    ("clips", "expected"), [(200, 32), (12_799, 32), (12_800, 64), (25_599, 64), (25_600, 128), (10**7, 128)]
)
def test_it_doubles_as_long_as_an_epoch_keeps_enough_steps(tmp_path, clips, expected):
    assert batch_size(tmp_path, clips=clips) == expected


def test_flags_and_other_recipes_keep_their_own(tmp_path):
    assert batch_size(tmp_path, "--batch-size", "32") == 32
    assert batch_size(tmp_path, recipe="small-cpu") == RECIPES["small-cpu"]().batch_size


@pytest.mark.parametrize(
    "file", ["config.json", "search.json", "runs/equal-s0/config.json", "probes/uni-look-s0/config.json"]
)
def test_what_has_begun_with_smaller_batches_keeps_them(tmp_path, file):
    write_json(f"{tmp_path}/out/{file}", {"batch_size": 32})
    assert batch_size(tmp_path) == 32
    assert batch_size(tmp_path, "--batch-size", "48") == 48, "the job will report that the run has other settings"
