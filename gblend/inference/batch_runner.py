"""Loader processes, and a thread that does nothing but hand their batches to the model's GPU.

That thread never waits for the GPU. It queues the kernels of a batch and the copy of its outputs, and takes the next
batch. Whoever reads the outputs waits for them.
"""

import threading
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor

from gblend.data.batches import Batch
from gblend.data.choose_window import CENTRAL
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.data.stream_loader import StreamLoader
from gblend.inference.clip_prediction import as_dataset
from gblend.inference.computing import clearing_frames, computing
from gblend.runs.trained_network import TrainedNetwork
from gblend.training.forward_pass import MEASURE_BATCH, fitting_gpu, measure_batch

READY_BATCHES = 6
"""Batches that may wait for the model, besides one in each loader process."""


@dataclass(frozen=True, kw_only=True, slots=True)
class BatchOutputs:
    """The outputs of all heads for a batch, on their way to the CPU."""

    log_probs: dict[str, Tensor]
    """By head, float32 (batch, classes)."""
    counted: dict[str, Tensor]
    """By head, bool (batch): whether the window has the modalities that the head needs."""
    copied: Any
    """The ``torch.cuda.Event`` after which both can be read. None: they were computed on the CPU."""

    @property
    def have_arrived(self) -> bool:
        """Whether `wait` would return at once."""
        return self.copied is None or self.copied.query()

    def wait(self) -> "BatchOutputs":
        """Return the outputs when they can be read."""
        if self.copied is not None:
            self.copied.synchronize()
        return self


class BatchRunner:
    """Cuts and predicts batches of windows, for a model that is on its device.

    Threads can share it. Its thread and its processes end when it is collected.
    """

    def __init__(self, trained: TrainedNetwork, *, loaders: int, sharers: int = 1) -> None:
        self.loaders, self.most_batches = loaders, loaders + READY_BATCHES
        self._trained, self._parameter = trained, next(trained.model.parameters())
        batch_bytes = MEASURE_BATCH * as_dataset([], trained, CENTRAL, trained.inputs.features).sample_bytes()
        self._loader = StreamLoader(loaders, batch_bytes=batch_bytes, pinned=self._parameter.is_cuda, sharers=sharers)
        # It is always the same thread, because PyTorch keeps cuDNN's plans for each.
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="gblend-model")
        self._places = threading.Semaphore(self.most_batches)

    def submit(self, clips: StoredClipDataset, positions: Sequence[int]) -> Future[BatchOutputs]:
        """Start to predict some windows of clips in memory. This waits while `most_batches` are under way."""
        self._places.acquire()
        outputs = self._thread.submit(self._compute, self._loader.submit(clips, positions))
        places = self._places  # A future that a caller keeps must not keep this object.
        outputs.add_done_callback(lambda _: places.release())
        return outputs

    def _compute(self, loading: Future[Batch]) -> BatchOutputs:
        batch = loading.result()
        with clearing_frames():  # The next batch starts before anybody reads this one's exception.
            return self._measure(batch)

    def _measure(self, batch: Batch) -> BatchOutputs:
        trained = self._trained
        with computing(), torch.cuda.device_of(self._parameter):
            pieces = [
                measure_batch(trained.model, piece, **trained.measuring_options)
                for piece in fitting_gpu([batch], self._parameter.device)
            ]
            log_probs = _to_cpu([piece.log_probs for piece in pieces])
            counted = _to_cpu([piece.counted for piece in pieces])
            copied = None
            if self._parameter.is_cuda:
                copied = torch.cuda.Event(blocking=True)  # By default, waiting for it would keep a core busy.
                copied.record()
        return BatchOutputs(log_probs=log_probs, counted=counted, copied=copied)


def _to_cpu(pieces: Sequence[dict[str, Tensor]]) -> dict[str, Tensor]:
    return {head: torch.cat([piece[head] for piece in pieces]).to("cpu", non_blocking=True) for head in pieces[0]}
