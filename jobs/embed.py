r"""Add the embedding of every clip by a pre-trained encoder, as one more modality.

gblend embed --data data --encoder timm:vit_base_patch16_clip_quickgelu_224.openai --name clip
gblend embed --data data --text title --encoder transformers:sentence-transformers/all-MiniLM-L6-v2 --name words
"""

import os
import sys
from collections.abc import Callable
from dataclasses import asdict, replace
from functools import partial
from typing import Any, Literal, TypeVar

import torch

from gblend.embedding.embed_dataset import EmbedConfig, embed_dataset
from gblend.jobs.cli import main, refuse_unused
from gblend.jobs.paths import absolute
from gblend.jobs.progress import progress
from gblend.jobs.session import connect
from gblend.jobs.terminal import Result, say
from gblend.storage.machine_limits import count_cores, is_on_cluster

Device = Literal["auto", "cpu", "cuda"]

Summary = TypeVar("Summary")


def embed(
    *,
    data: str,
    encoder: str,
    name: str,
    text: str = "",
    fps: float = 2.0,
    batch_size: int = 32,
    device: Device = "auto",
    on_change: Literal["refuse", "redo"] = "refuse",
) -> Result:
    """Run a frozen, pre-trained encoder over the stored frames, audio or text, and store its feature vectors there.

    Networks then train on the features in seconds: `gblend compare --modalities NAME logmel`. If the job was stopped,
    run it again to finish it.

    Args:
        data: Dataset directory, written by `gblend preprocess`.
        encoder: For images timm:NAME, timm:FOLDER, torchvision:NAME or your own module:callable; for audio
            transformers:NAME, such as transformers:facebook/wav2vec2-base-960h, or torchaudio:BUNDLE, such as
            torchaudio:WAVLM_BASE; for text transformers:NAME, such as
            transformers:sentence-transformers/all-MiniLM-L6-v2, or your own module:callable.
        name: Name of the modality, used in `--modalities` and `uni:NAME`: letters, digits and underscores.
        text: Column of text to encode, instead of frames or audio: one of your table, such as titles or utterances, or
            one that `gblend transcribe` has written.
        fps: Feature vectors per second. Text has one vector per clip.
        batch_size: Images or texts per batch, from several clips.
        device: Device of the encoder. auto takes all GPUs of this machine, or of the Ray cluster in RAY_ADDRESS.
        on_change: What to do if the dataset has a modality of this name from another encoder.
    """
    if text:
        refuse_unused(embed, "with --text", fps=fps)
    config = EmbedConfig(
        data=absolute(data),
        encoder=with_absolute_folder(encoder),
        name=name,
        text=text,
        fps=fps,
        batch_size=batch_size,
        on_change=on_change,
    )
    summary = on_devices(embed_dataset, config, device, title="embed")
    say(f"{summary.present} of {summary.clips} clips have {name}, {summary.channels} channels")
    say(f"{summary.shards} shards ({summary.kept_shards} kept)")
    return Result(path=config.data, data={"modality": name, **asdict(summary)})


def with_absolute_folder(model: str) -> str:
    """Make the path of a model absolute, because workers and `gblend predict` may run in other directories."""
    library, _, path = model.partition(":")
    return f"{library}:{absolute(path)}" if library in ("timm", "transformers") and os.path.isdir(path) else model


def on_devices(work: Callable[..., Summary], config: Any, device: Device, *, title: str) -> Summary:
    """Embed or transcribe a dataset on this machine or, on the cluster or several GPUs, in workers of Ray."""
    with progress(title, "clips") as shown:
        if is_on_cluster() or (device != "cpu" and torch.cuda.device_count() > 1):
            from gblend.cluster.embed_workers import embed_on_cluster  # Only here, because Ray takes a second to load.

            with connect():
                return work(config, step=shown.step, embed_shards=partial(embed_on_cluster, device=device))
        return work(_on_this_machine(config, device), step=shown.step)


def _on_this_machine(config: Any, device: Device) -> Any:
    """Return the settings for this process, and set its number of threads."""
    if device == "cuda" and not torch.cuda.is_available():
        raise ValueError("device cuda: there is no such GPU here; leave --device out")
    if device == "cpu" or not torch.cuda.is_available():
        torch.set_num_threads(count_cores())
        return config
    if not isinstance(config, EmbedConfig):
        return replace(config, device="cuda")
    # A GPU is faster than one core can decode, so each core decodes clips of its own.
    torch.set_num_threads(1)
    return replace(config, device="cuda", threads=count_cores())


if __name__ == "__main__":
    sys.exit(main(["embed", *sys.argv[1:]]))
