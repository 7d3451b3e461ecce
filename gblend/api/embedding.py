"""Add embeddings, extracted features or transcripts to a dataset, on the devices of this machine or of a cluster."""

import logging
import os
from collections.abc import Callable, Sequence
from dataclasses import asdict, replace
from functools import partial
from typing import Any, TypeVar, get_args

import torch

import gblend
from gblend.api.settings.gpus import require_gpu_type
from gblend.config.custom_code import name_of
from gblend.data.clip_texts import have_texts_changed
from gblend.data.embedding_source import read_embedding_sources
from gblend.embedding.embed_dataset import EmbedConfig, embed_dataset
from gblend.embedding.finished_dataset import EmbedShards, embed_here
from gblend.embedding.shard_threads import embed_in_threads, suits_shard_threads, with_divided_batch
from gblend.embedding.transcribe_dataset import TranscribeConfig, transcribe_dataset
from gblend.errors import InputError
from gblend.networks.gpu_support import require_gpu_here
from gblend.process.global_state import compute_threads
from gblend.process.logs import log_engine
from gblend.process.machine_limits import count_cores, count_threads, is_on_cluster
from gblend.process.progress import progress
from gblend.runs.run_encoder import name_run_encoder
from gblend.schemas.checks import require_one_of
from gblend.schemas.embedding_options import Device
from gblend.schemas.run import RESULT_FILE
from gblend.search.trial_config import SEARCH_FILE
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.job_log import save_log
from gblend.storage.outputs import claim_output
from gblend.storage.paths import absolute, path_text
from gblend.storage.rows_in_use import rows_in_use
from gblend.workers.session import connect

logger = logging.getLogger(__name__)


Summary = TypeVar("Summary")


def embed(config: EmbedConfig, device: Device, accelerator_type: str | None = None) -> dict[str, Any]:
    """Add a modality, and return its counts."""
    summary = on_devices(
        embed_dataset,
        replace(config, encoder=with_absolute_folder(config.encoder)),
        device,
        title="embed",
        accelerator_type=accelerator_type,
    )
    logger.info(f"{summary.present} of {summary.clips} clips have {config.name}, {summary.channels} channels")
    logger.info(f"{summary.shards} shards ({summary.kept_shards} kept)")
    return {"modality": config.name, **asdict(summary)}


def transcribe(config: TranscribeConfig, device: Device) -> dict[str, Any]:
    """Add a column of transcripts, and return its counts."""
    config = replace(config, model=with_absolute_folder(config.model))
    summary, name = on_devices(transcribe_dataset, config, device, title="transcribe"), config.name
    logger.info(f"somebody speaks in {summary.with_speech} of {summary.clips} clips; {summary.with_audio} have audio")
    for text in summary.examples:
        logger.info(f"  {text[:100]}")
    logger.info(f"{summary.shards} shards ({summary.kept_shards} kept)")
    info = read_dataset_info(config.data)
    for modality, source in read_embedding_sources(config.data, info).items():
        if source.column == name and have_texts_changed(config.data, info, name, modality=modality):
            command = source.embed_command(data=config.data, name=modality)
            logger.info(f"clips with a new {name} lack {modality}: run `{command}`")
    counts = asdict(summary)
    return {"text": name, "with_sound": counts.pop("with_audio"), **counts}  # The key of earlier releases.


def name_encoder(encoder: Any, modality: str, *, data: str, text: str) -> str:
    """Return the name of an encoder. A path or URL is a run; other names have the form ``library:MODEL``."""
    name = os.fspath(encoder) if isinstance(encoder, os.PathLike) else name_of(encoder, setting="encoder")
    is_url = name.partition(":")[2].startswith("//")
    if (
        is_url
        or any(os.path.isfile(f"{name}/{file}") for file in (RESULT_FILE, SEARCH_FILE))
        or (modality and ":" not in name)
    ):
        if text:
            raise InputError(f"the run {path_text(name)} encodes no text; leave --text out")
        return name_run_encoder(gblend.load_run(name).path, modality, read_dataset_info(data))
    if modality:
        raise InputError(f"--modality chooses an encoder of a run, which {name} is not; leave it out")
    return name


def with_absolute_folder(model: str) -> str:
    """Make the path of a model absolute, because workers and `gblend predict` may run in other directories."""
    library, _, path = model.partition(":")
    return f"{library}:{absolute(path)}" if library in ("timm", "transformers") and os.path.isdir(path) else model


def on_devices(
    work: Callable[..., Summary], config: Any, device: Device, *, title: str, accelerator_type: str | None = None
) -> Summary:
    """Embed or transcribe a dataset on this machine or, on the cluster or several GPUs, in workers of Ray."""
    require_one_of("device", device, get_args(Device))
    require_one_of("on_change", config.on_change, ("refuse", "redo"))
    require_gpu_type(accelerator_type, device=device)

    def named(engine: str, embed_shards: EmbedShards) -> EmbedShards:
        def embed(shard_work: Any, shards: Sequence[str]) -> Any:
            if shards:  # Only now the input is checked, and there is work.
                save_log()
                log_engine(title, engine)
            return embed_shards(shard_work, shards)

        return embed

    with claim_output(config.data), progress(title, "clips") as bar:
        if not is_on_cluster() and (device == "cuda" or (device == "auto" and torch.cuda.is_available())):
            require_gpu_here()
        if is_on_cluster() or (device != "cpu" and torch.cuda.device_count() > 1):
            from gblend.workers.embed_workers import embed_on_cluster  # Only here, because Ray takes a second to load.

            with connect(uses_ray_data=True):
                on_cluster = named(
                    "Ray Data", partial(embed_on_cluster, device=device, accelerator_type=accelerator_type)
                )
                return work(config, step=bar.step, embed_shards=on_cluster)
        threads, here = count_threads(), embed_here
        if device != "cpu" and torch.cuda.is_available():
            config = replace(config, device="cuda")
            if isinstance(config, EmbedConfig):  # A GPU is faster than one core can decode, so every core decodes.
                config, threads = replace(config, threads=count_cores()), 1
        elif isinstance(config, EmbedConfig):
            shard_clips = [len(used.rows) for used in rows_in_use(config.data, read_dataset_info(config.data)).values()]
            if suits_shard_threads(config, shard_clips, threads=threads):
                here = partial(embed_in_threads, threads=threads)
                config, threads = with_divided_batch(config, threads=threads), 1
        with compute_threads(torch_threads=threads):
            return work(config, step=bar.step, embed_shards=named("this process", here))
