"""``--erase-removed``: what a dataset holds of removed clips, besides the rows that `copy_shard` leaves out."""

import re

from gblend.pipelines.shards.changed_media import files_of
from gblend.pipelines.shards.dataset_plan import DatasetPlan
from gblend.pipelines.shards.media_digests import erase_digests
from gblend.pipelines.shards.shard_writer import SHARD_FILES
from gblend.schemas.indexes import range_index_file
from gblend.schemas.layout import ShardDone
from gblend.storage.files import TEMPORARY
from gblend.storage.job_log import LOG_FILE
from gblend.storage.shard_files import ShardFiles


def describe_erasing(dataset_plan: DatasetPlan) -> str:
    """Tell what the job is about to erase and to copy, and what that means for training."""
    copies = sum(plan.copy is not None for plan in dataset_plan.shards)
    return (
        f"erasing {dataset_plan.removed_clips} removed clips, the former annotations and {LOG_FILE}; that copies about "
        f"{dataset_plan.copied_bytes:,} bytes in {copies} shards; running jobs may stop, and work that has begun on "
        "this dataset may then be refused"
    )


def erase_log(dataset_plan: DatasetPlan) -> None:
    """Delete the log of earlier jobs, which names clips and quotes transcripts. This job's log begins afterwards."""
    dataset_plan.store.remove(LOG_FILE)


def erase_leftovers(dataset_plan: DatasetPlan, done: dict[str, ShardDone]) -> None:
    """Delete the digests of removed files, and files in the shards that ``done.json`` does not name.

    A killed job leaves those, and so does a shard that was made again with fewer modalities.
    """
    store = dataset_plan.store
    erase_digests(store, files=set(files_of(dataset_plan.manifest.table)))

    def clear(shard: str) -> None:
        named = {*done[shard].sizes, *map(range_index_file, done[shard].sizes)}
        for name in store.entries(shard):
            if name not in named and (re.fullmatch(SHARD_FILES, name) or name.startswith(TEMPORARY)):
                store.remove(f"{shard}/{name}")

    for _ in ShardFiles(store.url).map(clear, done):
        pass
