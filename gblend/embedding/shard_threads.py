"""Embed one shard on each core of a small machine, with one shared encoder.

If the cores share each operation instead, they wait for each other after it, and for one core that decodes and writes.
"""

from collections.abc import Iterator, Sequence
from concurrent.futures import CancelledError, ThreadPoolExecutor, as_completed
from dataclasses import replace
from threading import Event, get_ident

from torch.nn.modules.module import register_module_forward_pre_hook

from gblend.embedding.embed_dataset import EmbedConfig
from gblend.embedding.extractor import MOTION
from gblend.embedding.finished_dataset import ShardWork, write_column
from gblend.embedding.presets import PRESETS
from gblend.schemas.layout import ShardDone

THREAD_SAFE = frozenset(by.encoder for preset in PRESETS.values() for by in preset.values())
"""Encoders whose forward pass changes no state. That of others may: Wav2Vec2-Conformer caches its rotary embeddings."""

MIN_BATCH_SIZE = 8
"""Minimum number of frames per thread. Smaller batches are slow."""

MIN_SHARDS = 8
"""Minimum number of shards per thread. With fewer, waiting for the last shard may cost what the threads gain."""


def suits_shard_threads(config: EmbedConfig, shard_clips: Sequence[int], *, threads: int) -> bool:
    """Whether shards with these numbers of clips should be embedded by `embed_in_threads`.

    Finished shards count too, so that a resumed job has the same batches, and the same bits.
    """
    is_thread_safe = config.encoder in THREAD_SAFE and not config.text  # A tokenizer has a state.
    is_balanced = sum(shard_clips) >= MIN_SHARDS * threads * max(shard_clips, default=1)
    return is_thread_safe and is_balanced and 1 < threads <= config.batch_size // MIN_BATCH_SIZE


def with_divided_batch(config: EmbedConfig, *, threads: int) -> EmbedConfig:
    """Return the settings of each thread, so that all together encode as many frames at a time as one would."""
    return config if config.encoder == MOTION else replace(config, batch_size=config.batch_size // threads)


def embed_in_threads(work: ShardWork, shards: Sequence[str], *, threads: int) -> Iterator[tuple[str, ShardDone]]:
    """Do the work on several shards at a time. After an error or Ctrl-C, no thread begins another clip or layer."""
    stopped, thread_ids = Event(), set[int]()
    pool = ThreadPoolExecutor(max_workers=threads, initializer=lambda: thread_ids.add(get_ident()))

    def check_stopped(*_: object) -> None:
        if stopped.is_set() and get_ident() in thread_ids:
            raise CancelledError

    try:
        names = {pool.submit(write_column, work, shard, before_clip=check_stopped): shard for shard in shards}
        for finished in as_completed(names):
            yield names[finished], finished.result()
    finally:
        stopped.set()
        with register_module_forward_pre_hook(check_stopped):  # One batch of a large encoder takes many seconds.
            pool.shutdown(cancel_futures=True)
