"""Make the model of planned runs once, to reject invalid settings and estimate its memory before a worker starts."""

import logging
import math
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
import torch
from torch import Tensor, nn
from torch.autograd.graph import saved_tensors_hooks

from gblend.config import ComputeConfig, TrainConfig
from gblend.data.empty_inputs import MEASURED_CLIPS, empty_inputs
from gblend.data.run_data import RunData
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.errors import InputError
from gblend.methods import find_method
from gblend.networks.backbones.audio_from_transformers import AudioFeatures
from gblend.networks.backbones.encoder import PretrainedEncoder
from gblend.networks.prepare import prepare_for_training, require_audio_rate, restoring_backends
from gblend.networks.resnet import Trunk
from gblend.runs.flow_notes import planned_flow_notes
from gblend.runs.source_run import start_model
from gblend.runs.unused_settings import RunFacts
from gblend.training.precise_bn import trained_norms

logger = logging.getLogger(__name__)


@dataclass(frozen=True, kw_only=True, slots=True)
class CheckedNetwork:
    """The properties of a model that a plan keeps (`Plan.memory_bytes`, `Plan.notes`, `RunFacts`)."""

    memory_bytes: int
    has_whisper: bool
    trains_encoders: bool
    trains_batch_norm: bool
    has_only_trunks: bool
    flow_notes: tuple[str, ...]


def run_facts(loaded: RunData, networks: Sequence[CheckedNetwork]) -> RunFacts:
    """Return what decides which settings have an effect on the runs of these models."""
    indexes = [clips.index for clips in (loaded.train, loaded.heldout) if isinstance(clips, StoredClipDataset)]
    return RunFacts(
        modalities=loaded.modalities,
        has_multi_label=any(task.kind == "multi" for task in loaded.tasks.values()),
        has_val="val" in loaded.splits,
        groups_are_videos=all(np.array_equal(index.groups.codes(), index.uris.codes()) for index in indexes),
        has_whisper=any(network.has_whisper for network in networks),
        trains_encoders=any(network.trains_encoders for network in networks),
        trains_batch_norm=any(network.trains_batch_norm for network in networks),
        has_only_trunks=all(network.has_only_trunks for network in networks),
    )


def check_network(
    loaded: RunData, config: TrainConfig, compute: ComputeConfig, methods: Sequence[str]
) -> CheckedNetwork:
    """Make the model of the methods with these settings once, so that an invalid one fails before a worker starts."""
    network = start_model(loaded, config, seed=0).model
    require_audio_rate(network, loaded.spec)
    for modality, encoder in network.encoders.items():
        if isinstance(encoder, PretrainedEncoder) and encoder.fewest_frames > config.input.frames:
            logger.warning(
                f"note: the encoder of {modality} reads {encoder.fewest_frames} frames, so the {config.input.frames} "
                f"of a window are repeated, which hides motion; a new run needs --input.frames {encoder.fewest_frames}"
            )
    trains_encoders = any(each.requires_grad for each in network.encoders.parameters())
    for name in () if trains_encoders else methods:
        if find_method(name).changes_only_encoders:
            problem = f"method {name} acts on the encoders, which are frozen; use --model.encoders.trained all"
            if config.model.fine_tunes_loaded:
                raise InputError(problem)
            logger.warning(f"warning: {problem}")  # Releases have accepted it with models that are frozen by name.
    memory_bytes = 0
    if compute.gpus_per_worker == 0.0:
        memory_bytes = estimate_memory_bytes(network, loaded, config, workers=compute.world_size)
        copies = max(find_method(name).encoder_copies for name in methods)
        memory_bytes += (copies - 1) * int(memory_bytes - PROCESS_BYTES)
        memory_bytes += max(find_method(name).memory_bytes(loaded) for name in methods)
    with restoring_backends():
        prepare_for_training(network, config, compute)
    has_whisper = any(isinstance(part, AudioFeatures) and part.is_whisper for part in network.modules())
    return CheckedNetwork(
        memory_bytes=memory_bytes,
        has_whisper=has_whisper,
        trains_encoders=trains_encoders,
        trains_batch_norm=bool(trained_norms(network)),
        has_only_trunks=all(isinstance(encoder, Trunk) for encoder in network.encoders.values()),
        flow_notes=tuple(planned_flow_notes(network, config, methods)),
    )


PROCESS_BYTES = 500e6
"""Memory of a process with PyTorch and the clips that it has read ahead."""

PARAMETER_COPIES = 8
"""Memory of the parameters, as a multiple of their size: the model, its gradients and two moments of the optimizer,
for the run and for a probe."""


def estimate_memory_bytes(network: nn.Module, data: RunData, config: TrainConfig, *, workers: int) -> int:
    """Return the memory that each worker of a run needs on a CPU.

    Between the forward and the backward pass, most of the memory holds the activations of all layers. Their size is
    measured with two empty clips. The model must not be used afterwards, because its BatchNorm has seen them.

    ``workers`` processes share every batch.
    """
    sizes: dict[int, int] = {}

    def keep(tensor: Tensor) -> Tensor:
        storage = tensor.untyped_storage()
        sizes[storage.data_ptr()] = storage.nbytes()
        return tensor

    parameters = {parameter.untyped_storage().data_ptr() for parameter in network.parameters()}
    with torch.random.fork_rng(devices=[]), saved_tensors_hooks(keep, lambda tensor: tensor):
        outputs = network(empty_inputs(data, config))
    clip_bytes = sum(size for at, size in sizes.items() if at not in parameters) / MEASURED_CLIPS
    del outputs  # Until here, no storage was freed, so no two had the same address.
    clips = math.ceil(config.batch_size / config.micro_batches / workers)
    parameter_bytes = sum(parameter.numel() * parameter.element_size() for parameter in network.parameters())
    return int(PROCESS_BYTES + clips * clip_bytes + PARAMETER_COPIES * parameter_bytes)
