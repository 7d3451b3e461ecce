"""Channels of opposite polarity cancel in the mix to mono, and the clip says so."""

import numpy as np
import pytest

from gblend.pipelines.decoding.clip_builder import DecodedClip
from gblend.pipelines.decoding.clip_types import ClipRequest
from gblend.pipelines.decoding.decode_frames import decode_clips
from gblend.schemas import RgbSpec
from tests.support.frame_folders import noise, write_wav

VOICE, OTHER = noise(4.0), noise(4.0, seed=1)


@pytest.mark.parametrize(
    ("channels", "cancel"),
    [
        ((VOICE, -VOICE), True),
        ((VOICE, -0.7 * VOICE + 0.01 * OTHER), True),
        ((VOICE[:3000], -VOICE[:3000]), True),
        ((VOICE, np.append(VOICE[:32_000], -VOICE[32_000:])), True),
        ((VOICE, VOICE), False),
        ((VOICE, OTHER), False),
        ((VOICE, 0 * VOICE), False),
        ((VOICE, OTHER - 0.5 * VOICE), False),
        ((0 * VOICE + 0.1, 0 * VOICE - 0.1), False),
        ((VOICE,), False),
    ],
)
def test_only_channels_that_cancel_get_a_note(channels, cancel, tmp_path):
    write_wav(tmp_path / "a.wav", *channels)
    whole = ClipRequest(clip_id="a", start_s=None, end_s=None)
    (result,) = decode_clips(str(tmp_path / "a.wav"), [whole], rgb=RgbSpec(), sample_rate_hz=16_000)
    assert isinstance(result.outcome, DecodedClip)
    assert any("inverted polarity" in note.what for note in result.outcome.notes) == cancel
