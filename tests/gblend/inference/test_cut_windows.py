"""Windows have the audio of their time, also for a model that reads the waveform and no log-mel."""

import numpy as np

from gblend.config import InputConfig
from gblend.data.clip_memory import decode_once
from gblend.data.stored_clip import decode_clip_rows
from gblend.inference.video_parts import cut_window
from gblend.pipelines.decoding.clip_types import ClipRequest, DecodeJob, DecodeLimits, EncodedClip, SourceRequest
from gblend.pipelines.decoding.subprocess_client import shared_decoder
from gblend.pipelines.media.root import MediaRoot
from gblend.schemas import FeatureSpec
from gblend.storage.flac import from_flac
from tests.support.media import tone, write_media


def test_a_window_has_its_part_of_the_waveform_and_none_after_its_end(tmp_path):
    audio = tone(440.0, seconds=3.0) * np.linspace(0, 1, 48_000, dtype=np.float32)
    write_media(tmp_path / "a.wav", waveform=audio)
    features = FeatureSpec(modalities=("waveform",))
    clip = ClipRequest(clip_id="a", start_s=0.0, end_s=3.0)
    request = SourceRequest(
        entry=MediaRoot(url=str(tmp_path)).entry("a.wav"), clips=(clip,), modalities=features.modalities
    )
    job = DecodeJob(features=features, limits=DecodeLimits())
    (result,) = shared_decoder().clips(request, job)
    assert isinstance(result.outcome, EncodedClip)
    part = decode_once(decode_clip_rows({**result.outcome.batches}, {}), ("waveform",), InputConfig(), features)
    window = cut_window(part, 1.0, 1.0, features)
    assert isinstance(window.waveform, bytes)
    np.testing.assert_allclose(from_flac(window.waveform), audio[16_000:32_000], atol=1e-3)
    assert cut_window(part, 4.0, 1.0, features).waveform is None
