"""What stays in memory between the predictions of a run: its model, its encoders and its decoder processes."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Literal

import torch

from gblend.embedding.clip_encoder import ClipEncoder
from gblend.inference.clip_prediction import load_encoders
from gblend.inference.computing import computing
from gblend.pipelines.decoding.decoder_pool import DecoderPool
from gblend.process.machine_limits import count_cores
from gblend.runs.trained_network import TrainedNetwork

MAX_DECODERS = 4
"""Decoder processes of a model, if the machine has so many cores. An idle one takes 75 MB."""


class LoadedModel:
    """The model of a run for one device. Threads can share it, if they use it within `computing`.

    It moves to its device and loads its encoders when they are first needed. So it can be sent to the workers of a
    cluster from a machine without a GPU, and each of them loads the encoders itself.
    """

    def __init__(self, trained: TrainedNetwork, *, device: Literal["cpu", "cuda"]) -> None:
        self.trained = trained
        self.device: Literal["cpu", "cuda"] = device
        self.decoders = DecoderPool(min(count_cores(), MAX_DECODERS))
        self._encoders: dict[str, ClipEncoder] | None = None
        self._is_on_device = False
        self.last_good_clip: Any = None
        """The source and the decoded clip of a job's last prediction, to test the model with after an exception."""

    def on_device(self) -> TrainedNetwork:
        """Return the model after moving it to its device."""
        if not self._is_on_device:
            with computing():
                self.trained.to(torch.device(self.device))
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
                    self._encoders = load_encoders(self.on_device(), device=self.device)
            started.result()
        return self._encoders

    def __reduce__(self) -> tuple[Any, ...]:
        return partial(LoadedModel, device=self.device), (self.trained,)
