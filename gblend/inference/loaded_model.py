"""What stays in memory between the predictions of a run: its model, its encoders and its child processes."""

import logging
import math
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Literal

import torch

from gblend.embedding.clip_encoder import ClipEncoder
from gblend.inference.batch_runner import BatchRunner
from gblend.inference.clip_prediction import load_encoders
from gblend.inference.computing import computing
from gblend.pipelines.decoding.decoder_pool import DecoderPool
from gblend.process.machine_limits import count_cores
from gblend.runs.trained_network import TrainedNetwork
from gblend.training.mixed_precision import slow_bf16_warning
from gblend.workers.gpu_choice import MAX_LOADERS

logger = logging.getLogger(__name__)

MAX_DECODERS = 4
"""Decoder processes of a model on a CPU, if the machine has so many cores, and of one whose decoders compute flow on
the GPU. Any other model on a GPU has one for each core. An idle one takes 75 MB."""

CORES_PER_LOADER = 3
"""Cutting ten windows takes up to a quarter of a clip's CPU time, and more windows take more."""


class LoadedModel:
    """The model of a run for one device. Threads can share it, if they use it within `computing`.

    It moves to its device and loads its encoders when they are first needed. So it can be sent to the workers of a
    cluster from a machine without a GPU, and each of them loads the encoders itself.

    ``loaders`` is the number of loader processes for a GPU, and ``sharers`` that of such models on this machine.
    """

    def __init__(
        self, trained: TrainedNetwork, *, device: Literal["cpu", "cuda"], loaders: int | None = None, sharers: int = 1
    ) -> None:
        self.trained = trained
        self.device: Literal["cpu", "cuda"] = device
        uses_all_cores = device == "cuda" and not trained.inputs.features.wants_gpu
        self.decoders = DecoderPool(count_cores() if uses_all_cores else min(count_cores(), MAX_DECODERS))
        self._loaders, self._sharers = loaders, sharers
        self._runner: BatchRunner | None = None
        self._starting_runner = threading.Lock()
        self._encoders: dict[str, ClipEncoder] | None = None
        self._is_on_device = False
        self.last_good_clip: Any = None
        """The decoded clip of a job's last prediction, to test the model with after an exception."""

    def on_device(self) -> TrainedNetwork:
        """Return the model after moving it to its device."""
        if not self._is_on_device:
            with computing():
                device = torch.device(self.device)
                self.trained.to(device)
                is_bf16_on_gpu = self.device == "cuda" and self.trained.precision == "bf16"
                if is_bf16_on_gpu and (warning := slow_bf16_warning(device)):
                    logger.warning(f"warning: {warning}")
                self._is_on_device = True
        return self.trained

    def encoders(self, *, start_decoder: bool = False) -> dict[str, ClipEncoder]:
        """Return the encoders by modality. While they are loaded, a decoder can start on another core."""
        if self._encoders is not None:
            return self._encoders
        with ThreadPoolExecutor(max_workers=1) as pool:
            started = pool.submit(self.decoders.start if start_decoder else lambda: None)
            with computing():
                if self._encoders is None:
                    threads = self.loaders if self.device == "cuda" else 1  # They take the cores of the loaders.
                    self._encoders = load_encoders(self.on_device(), device=self.device, threads=threads)
            started.result()
        return self._encoders

    @property
    def loaders(self) -> int:
        """The number of loader processes, by default for the cores that the job may use."""
        return self._loaders or min(MAX_LOADERS, math.ceil(count_cores() / CORES_PER_LOADER))

    def batch_runner(self) -> BatchRunner:
        """Return the loader processes and the thread for batches. They stay for later calls with as many cores."""
        trained = self.on_device()
        with self._starting_runner:
            if self._runner is None or self._runner.loaders != self.loaders:
                self._runner = BatchRunner(trained, loaders=self.loaders, sharers=self._sharers)
            return self._runner

    def close(self) -> None:
        """End the decoders, and the loader processes as soon as no call uses them."""
        self.decoders.close()
        self._runner = None

    def __reduce__(self) -> tuple[Any, ...]:
        return partial(LoadedModel, device=self.device), (self.trained,)
