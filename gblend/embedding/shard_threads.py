"""Embed one shard on each core of a small machine, with one shared encoder.

If the cores share each operation instead, they wait for each other after it, and for one core that decodes and writes.
"""

from collections.abc import Iterator, Sequence
from concurrent.futures import CancelledError, ThreadPoolExecutor, as_completed
from threading import Event

from gblend.embedding.embed_dataset import EmbedConfig
from gblend.embedding.extractor import LIBRARIES
from gblend.embedding.finished_dataset import ShardWork, write_column
from gblend.schemas.layout import ShardDone

MIN_BATCH_SIZE = 8
"""The threads divide the batch, so that frames take no more memory. Smaller batches are slow."""

MIN_SHARDS = 8
"""Of each thread. With fewer, waiting for the last shard may cost what the threads gain."""


def suits_shard_threads(config: EmbedConfig, shard_clips: Sequence[int], *, threads: int) -> bool:
    """Whether shards with these numbers of clips should be embedded by `embed_in_threads`.

    Finished shards count too, so that a resumed job has the same batches, and the same bits.
    """
    # Tokenizers and custom code may have a state.
    is_thread_safe = not config.text and config.encoder.partition(":")[0] in LIBRARIES
    is_balanced = sum(shard_clips) >= MIN_SHARDS * threads * max(shard_clips, default=1)
    return is_thread_safe and is_balanced and 1 < threads <= config.batch_size // MIN_BATCH_SIZE


def embed_in_threads(work: ShardWork, shards: Sequence[str], *, threads: int) -> Iterator[tuple[str, ShardDone]]:
    """Do the work on several shards at a time. After an error or Ctrl-C, no thread reads another clip."""
    stopped, pool = Event(), ThreadPoolExecutor(max_workers=threads)

    def check_stopped() -> None:
        if stopped.is_set():
            raise CancelledError

    try:
        names = {pool.submit(write_column, work, shard, before_clip=check_stopped): shard for shard in shards}
        for finished in as_completed(names):
            yield names[finished], finished.result()
    finally:
        stopped.set()
        pool.shutdown(cancel_futures=True)
