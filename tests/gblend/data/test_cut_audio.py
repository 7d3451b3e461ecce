"""The audio of windows: its samples lie at the time of the frames and of the log-mel."""

from dataclasses import replace

import numpy as np
import pytest

from gblend.config import InputConfig
from gblend.data.clip_index import resolve_modalities
from gblend.data.run_data import load_run_data
from gblend.schemas import FeatureSpec, RgbSpec
from gblend.storage.dataset_files import read_dataset_info
from tests.support.shards import gradient_clip, write_dataset
from tests.support.tiny import tiny_config

RATE_HZ = 16_000
SPEC = FeatureSpec(modalities=("rgb", "logmel", "waveform"), rgb=RgbSpec(fps=10.0, short_side_px=20, codec="raw"))
CLICK_S = 0.75
WINDOW = InputConfig(frames=4, crop_px=16, mel_frames=40)


@pytest.fixture(scope="module")
def data(tmp_path_factory) -> str:
    """Return a dataset of clips of 1.5 s. Frame, log-mel and audio change at the same moment."""
    frames = np.zeros((15, 20, 24, 3), np.uint8)
    frames[int(CLICK_S * 10) :] = 200
    logmel = np.zeros((150, 40), np.float16)
    logmel[int(CLICK_S * 100) :] = 1
    audio = np.zeros(24_000, np.int16)
    audio[int(CLICK_S * RATE_HZ)] = 32767
    given = {"frames": frames, "logmel": logmel, "waveform": audio}
    splits = {
        split: [gradient_clip(f"{split}{i}", label=i % 3, **given) for i in range(count)]
        for split, count in (("train", 12), ("val", 3))
    }
    splits["val"].append(gradient_clip("silent", frames=frames, logmel=None))
    return write_dataset(tmp_path_factory.mktemp("clicks"), splits, spec=SPEC)


def clips(data: str, window: InputConfig = WINDOW):
    config = tiny_config(input=window, modalities=("rgb", "logmel", "waveform"), missing="zero")
    return load_run_data(data, config)


@pytest.mark.parametrize("alignment", ["stretch", "exact"])
def test_random_windows_of_audio_frames_and_log_mel_belong_together(data, alignment):
    loaded = clips(data, replace(WINDOW, mel_alignment=alignment))
    positions = set()
    for seed in range(30):
        arrays = loaded.train[0, (seed,)]["arrays"]
        audio = arrays["waveform"]
        assert audio.shape == (1, 6400)
        assert audio.dtype == np.float32
        (click,) = np.flatnonzero(audio[0]) if audio.any() else (None,)
        after = np.flatnonzero(arrays["logmel"][:, 0])
        if click is None:
            assert len(after) in (0, 40)
            continue
        positions.add(int(click))
        assert audio[0, click] == 1.0
        assert after[0] * RATE_HZ // 100 == click
        bright = np.flatnonzero(arrays["rgb"][:, 0, 0, 0])[0]
        assert bright * RATE_HZ // 10 == click - 800  # The frame changes 50 ms before the click.
    assert len(positions) == 4


def test_the_window_of_measurements_is_central(data):
    audio = clips(data).heldout[0, None]["arrays"]["waveform"][0]
    assert np.flatnonzero(audio).tolist() == [int((CLICK_S - 0.5) * RATE_HZ)]  # Frames 5 to 8 of 15.


def test_exact_alignment_gives_as_much_audio_as_log_mel(data):
    audio = clips(data, replace(WINDOW, mel_alignment="exact", mel_frames=120)).heldout[0, None]["arrays"]["waveform"]
    assert audio.shape == (1, 19_200)
    assert np.flatnonzero(audio[0]).tolist() == [4000]


def test_a_clip_without_audio_is_marked(data):
    sample = clips(data).splits["val"][3, None]
    assert sample["present"] == {"rgb": True, "logmel": False, "waveform": False}
    assert not sample["arrays"]["waveform"].any()


def test_networks_read_the_waveform_only_if_asked(data):
    info = read_dataset_info(data)
    assert resolve_modalities(info, ()) == ("rgb", "logmel")
    assert resolve_modalities(info, (), readers="all") == ("rgb", "logmel", "waveform")
    assert resolve_modalities(info, ("waveform", "rgb")) == ("rgb", "waveform")
    without = replace(info, features=replace(SPEC, modalities=("rgb", "logmel")))
    with pytest.raises(ValueError, match=r"no modality 'waveform'; .* `gblend preprocess --modalities waveform`"):
        resolve_modalities(without, ("rgb", "waveform"))
