import pytest
import torch

from benchmarks.studies.frozen_blocks import FrozenBlocks
from gblend.config import EncodersConfig, ModelConfig
from gblend.networks.make_model import make_model
from tests.support.audio_models import write_whisper
from tests.support.image_models import write_dinov2

pytestmark = pytest.mark.release


def test_cached_blocks_give_the_same_logits_and_are_computed_once(tmp_path):
    rgb, waveform = write_dinov2(tmp_path / "dinov2"), write_whisper(tmp_path / "whisper", depth=3)
    cache, inputs = (
        FrozenBlocks(last_blocks=1),
        {"rgb": torch.randn(3, 3, 2, 32, 32), "waveform": torch.randn(3, 1, 8000)},
    )
    for trained in ("last-blocks", "none"):
        encoders = EncodersConfig(
            rgb=f"transformers:{rgb}", waveform=f"transformers:{waveform}", trained=trained, whisper_padding="none"
        )
        plain = make_model(("rgb", "waveform"), 2, ModelConfig(encoders=encoders), seed=0)
        with cache.in_use():
            cached = make_model(("rgb", "waveform"), 2, ModelConfig(encoders=encoders), seed=0).branch("fused")
        for clips in ([0, 1], [2, 1, 0]):
            batch = {name: values[clips] for name, values in inputs.items()}
            torch.testing.assert_close(cached(batch)["fused"], plain(batch)["fused"])
    # Six frames and three waveforms, before and after the last block.
    assert len(cache._outputs) == 2 * (6 + 3)
