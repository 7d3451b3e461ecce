"""Inputs of clips without content, for counting the memory of a model and for compiling it."""

import torch
from torch import Tensor

from gblend.config import TrainConfig
from gblend.data.choose_window import Window
from gblend.data.inputs import cut_window, to_inputs
from gblend.data.run_data import RunData
from gblend.data.stored_clip import StoredClip

MEASURED_CLIPS = 2
"""Number of clips whose memory is measured. BatchNorm needs at least two."""


def empty_inputs(data: RunData, config: TrainConfig, *, clips: int = MEASURED_CLIPS) -> dict[str, Tensor]:
    """Return a batch of zeros in the shapes of a run's windows."""
    own = {name: torch.zeros(clips, *shape) for name, shape in data.shapes.items()}
    central = Window(start_frame=0, top=0.5, left=0.5, mirrored=False)
    modalities = tuple(name for name in data.modalities if name not in own)
    arrays = cut_window(StoredClip(), central, config.input, data.spec, modalities)
    stored = {name: torch.from_numpy(array).expand(clips, *array.shape) for name, array in arrays.items()}
    return to_inputs({**stored, **own}, data.spec)
