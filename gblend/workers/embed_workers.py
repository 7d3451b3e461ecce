"""Embeds or transcribes the shards of a dataset on a Ray cluster. Stored bytes and resuming do not depend on Ray."""

from collections.abc import Generator, Sequence
from contextlib import closing
from dataclasses import replace
from functools import cached_property
from typing import Any, Literal, cast

from gblend.embedding.embed_dataset import EmbedConfig, ShardEmbedder
from gblend.embedding.finished_dataset import write_column
from gblend.embedding.transcribe_dataset import ShardTranscriber
from gblend.errors import GblendError, InputError
from gblend.networks.gpu_support import usable_gpus
from gblend.pipelines.ray_rows import (
    attempt_row,
    count_gpus,
)
from gblend.process.machine_limits import cpu_limit
from gblend.process.node_check import node_name
from gblend.schemas.embedding_source import SpeechSource
from gblend.schemas.layout import ShardDone
from gblend.storage.outputs import claim_of
from gblend.workers.actor_pool import spread_rows
from gblend.workers.resources import this_node
from gblend.workers.task_expectations import expect_models

Embedder = ShardEmbedder | ShardTranscriber


def embed_on_cluster(
    embedder: Embedder,
    shards: Sequence[str],
    *,
    device: Literal["auto", "cpu", "cuda"],
    accelerator_type: str | None = None,
) -> Generator[tuple[str, ShardDone], None, None]:
    """Yield each shard that the cluster has embedded with its new ``done.json``. Closing the generator ends the
    workers.

    ``embedder`` is the encoder or recognizer of this process, which embeds nothing. The others are as for
    `spread_rows`.
    """
    most_threads = (limit := cpu_limit()) and max(1, limit // max(1, count_gpus(can_be_added=True)))
    workers = spread_rows(
        [{"shard": shard} for shard in shards],
        EmbedShard,
        lambda device, attempts: (
            type(embedder),
            replace(embedder.config, device=device),
            embedder.source,
            attempts,
            claim_of(embedder.config.data),
            most_threads,
        ),
        device=device,
        accelerator_type=accelerator_type,
        expectations=expect_models([embedder.source.model]),
    )
    with closing(workers):  # An error's traceback would keep the actors, and their CPUs.
        for row in workers:
            if row["error"] is not None:
                raise InputError(row["error"])
            yield row["shard"], ShardDone.loads(row["done"])


class EmbedShard:
    """Embeds shards. An actor loads the encoder once, with its first shard."""

    def __init__(
        self,
        kind: type[Embedder],
        config: Any,
        source: SpeechSource,
        attempts: Any,
        claim: str | None,
        most_threads: int | None = None,
    ) -> None:
        self.kind, self.config, self.source, self.attempts, self.claim = kind, config, source, attempts, claim
        self.most_threads = most_threads

    @cached_property
    def embedder(self) -> Embedder:
        """The encoder, whose weights must equal the driver's."""
        config: Any = self.config
        if config.device == "cuda":
            usable_gpus("device cuda")
        if config.device == "cuda" and isinstance(config, EmbedConfig):
            # The encoder is faster than one core can decode, so each core decodes clips of its own.
            node = this_node()
            threads = max(1, int(node.get("CPU", 1) // node.get("GPU", 1)))
            config = replace(config, threads=min(threads, self.most_threads or threads))
        try:
            embedder = self.kind(config)
        except InputError as error:  # The driver has loaded the same model.
            raise InputError(f"on {node_name()}: {error}") from error
        if not embedder.source.is_same(cast(Any, self.source)):
            raise InputError(
                f"{self.source.model} has other weights or code on {node_name()} than where the job "
                "was started; copy the same files to all machines"
            )
        return embedder

    def __call__(self, row: dict[str, Any]) -> dict[str, Any]:
        """Embed one shard and return its ``done.json``, or an error."""
        shard, done, problem = row["shard"], "", None
        try:
            with attempt_row(self.attempts, shard, claim=self.claim):
                done = write_column(self.embedder, shard).dumps()
        except Exception as error:
            problem = str(error) if isinstance(error, ValueError | GblendError) else f"{type(error).__name__}: {error}"
        return {"shard": shard, "done": done, "error": problem and f"shard {shard} could not be embedded: {problem}"}
