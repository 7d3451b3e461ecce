"""The FLOPs of a training step are those that one counts by hand."""

import numpy as np
import pytest

from benchmarks.speed.flops import training_flops
from gblend.config import ModelConfig
from gblend.networks.make_model import make_model

pytestmark = pytest.mark.release


def test_flops_of_a_small_network():
    """Frames of 16 x 16 px and log-mel of 8 x 40 go through a block each: 4 channels at half the size, then 3 classes.

    A layer multiplies once for each output and weight that it reads. The gradients of weights and of inputs take as
    many. Only stems need no gradient of their inputs.
    """
    config = ModelConfig(visual_layers=(1,), visual_width=4, audio_layers=(1,), audio_width=4, fused_hidden=8)
    network = make_model(("rgb", "logmel"), 3, config, seed=0)
    arrays = {"rgb": np.zeros((2, 2, 16, 16, 3), dtype=np.uint8), "logmel": np.zeros((2, 8, 40), dtype=np.float32)}
    visual_stem = (2 * 8 * 8) * 4 * (3 * 3 * 7 * 7)
    visual_block = 2 * (2 * 8 * 8) * 4 * (4 * 3 * 3 * 3)
    audio_stem = (4 * 20) * 4 * (1 * 3 * 3)
    audio_block = (2 * 10) * 4 * (4 * 3 * 3 + 4 * 3 * 3 + 4)  # two convolutions and the shortcut, with stride 2
    heads = 2 * 4 * 3 + 8 * 8 + 8 * 8 + 8 * 3  # of each modality, then the fused one with its hidden layers
    multiplications = 2 * (visual_stem + audio_stem) + 3 * (visual_block + audio_block + heads)
    assert training_flops(network, arrays) == 2 * multiplications
