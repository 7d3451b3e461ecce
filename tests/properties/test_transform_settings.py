"""A transform does to a training window what it does in its own library, and leaves measured windows alone."""

import inspect

import numpy as np
import pytest
import torch
from torchvision.transforms import v2

from gblend.config.transforms_config import import_transform
from gblend.data.batches import read_batch
from gblend.data.inputs import to_inputs
from gblend.data.run_data import load_run_data
from tests.support.cases import case_seed
from tests.support.setting_setups import TINY, features_of, write_features, write_media

pytestmark = pytest.mark.slow

ARGUMENTS = {
    "ColorJitter": "brightness=0.4, contrast=0.4, saturation=0.4, hue=0.1",
    "ElasticTransform": "sigma=1.0",
    "GaussianBlur": "kernel_size=3, sigma=(1.0, 2.0)",
    "JPEG": "quality=(5, 50)",
    "RandomAdjustSharpness": "sharpness_factor=3.0, p=1.0",
    "RandomAffine": "degrees=20, translate=(0.2, 0.2)",
    "RandomCrop": "size=16, padding=3",
    "RandomPosterize": "bits=2, p=1.0",
    "RandomResizedCrop": "size=16",
    "RandomRotation": "degrees=30",
    "RandomSolarize": "threshold=100, p=1.0",
}

NO_AUGMENTATION_OF_A_WINDOW = {
    "it changes the size, which is refused": "CenterCrop FiveCrop Pad RandomResize RandomShortestSize RandomZoomOut "
    "Resize ScaleJitter TenCrop UniformTemporalSubsample",
    "it needs or makes another type, which is refused": "ConvertImageDtype LinearTransformation Normalize PILToTensor "
    "ToDtype ToImage ToPILImage ToPureTensor ToTensor",
    "it needs boxes, key points or labels": "ClampBoundingBoxes ClampKeyPoints ConvertBoundingBoxFormat CutMix MixUp "
    "RandomIoUCrop SanitizeBoundingBoxes SanitizeKeyPoints SetClampingMode",
    "it holds other transforms": "Compose Lambda RandomApply RandomChoice RandomOrder Transform",
    "it leaves color images as they are": "Identity RGB",
}

LEFT_OUT = " ".join(NO_AUGMENTATION_OF_A_WINDOW.values()).split()

OF_TORCHVISION = [
    name
    for name, kind in vars(v2).items()
    if inspect.isclass(kind) and issubclass(kind, v2.Transform) and name not in LEFT_OUT
]

STATES: list[torch.Tensor] = []


class Recorded(v2.Compose):
    """A transform that keeps the state of the random generator at each call, so that a test can repeat its draws."""

    def __init__(self, name: str) -> None:
        super().__init__([import_transform("", name)])

    def forward(self, window):
        STATES.append(torch.get_rng_state())
        return super().forward(window)


def repeat(name: str, values: torch.Tensor, state: torch.Tensor) -> torch.Tensor:
    torch.set_rng_state(state)
    return import_transform("", name)(values.clone(memory_format=torch.contiguous_format))


@pytest.fixture(scope="module")
def media(tmp_path_factory):
    return write_media(tmp_path_factory.mktemp("media"))


def windows(data: str, modality: str, name: str | None = None, *, is_central: bool = False) -> torch.Tensor:
    """Return a batch as the loader does, but flow in pixels. `STATES` then has the state for each window."""
    transform = {modality: name and f"{__name__}:Recorded(name={name!r})"}
    settings = {"modalities": [modality], "input.scale_px": 20, "input.transforms": transform}
    loaded = load_run_data(data, TINY.with_settings(settings))
    STATES.clear()
    arrays = read_batch(loaded.train, (range(6), None if is_central else (case_seed(),))).arrays
    return (to_inputs(arrays, loaded.spec) if modality == "flow" else arrays)[modality]


@pytest.mark.parametrize("kind", OF_TORCHVISION)
def test_torchvision_transforms_every_frame_as_an_image_with_the_same_draws(kind, media):
    has_chance = "p" in inspect.signature(getattr(v2, kind)).parameters
    name = f"torchvision.transforms.v2:{kind}({ARGUMENTS.get(kind, 'p=1.0' if has_chance else '')})"
    plain = windows(media, "rgb").movedim(-1, 2)
    transformed = windows(media, "rgb", name).movedim(-1, 2)
    assert not torch.equal(transformed, plain) or kind == "RandomAutocontrast"  # Noise may have all levels already.
    for window, result, state in zip(plain, transformed, STATES, strict=True):
        if kind == "GaussianNoise":  # It draws for every pixel.
            expected = repeat(name, window, state)
        else:
            expected = torch.stack([repeat(name, frame, state) for frame in window])
        # A kernel may round differently for several frames. One channel of gray stands for three.
        torch.testing.assert_close(result.int(), expected.expand_as(result).int(), atol=1, rtol=0)
    assert len({state.numpy().tobytes() for state in STATES}) == len(plain)


LAYOUTS = {
    "flow": lambda window: window.transpose(0, 1),
    "logmel": lambda window: window.T[None],
    "waveform": lambda window: window,
}
"""From a window of a batch to the layout that the manual promises to a transform."""


@pytest.mark.parametrize(
    ("modality", "name"),
    [
        ("flow", "torchvision.transforms.v2:RandomVerticalFlip(p=1.0)"),
        ("flow", "tests.support.setting_setups:halve"),
        ("logmel", "torchaudio.transforms:TimeMasking(time_mask_param=10)"),
        ("logmel", "torchaudio.transforms:FrequencyMasking(freq_mask_param=20)"),
        (
            "logmel",
            "torchaudio.transforms:SpecAugment(n_time_masks=1, time_mask_param=8, n_freq_masks=2, freq_mask_param=9)",
        ),
        ("waveform", "torchaudio.transforms:Vol(gain=0.5)"),
        ("waveform", "torchaudio.transforms:Fade(fade_in_len=800)"),
    ],
)
def test_other_modalities_are_transformed_in_the_layout_of_the_library(modality, name, media):
    plain, transformed = windows(media, modality), windows(media, modality, name)
    assert not torch.equal(transformed, plain)
    half_level_px = 20.0 / 255 if modality == "flow" else 1e-5  # Flow is quantized again.
    for window, result, state in zip(plain, transformed, STATES, strict=True):
        expected = repeat(name, LAYOUTS[modality](window), state)
        torch.testing.assert_close(LAYOUTS[modality](result), expected, atol=half_level_px, rtol=0)
    assert torch.equal(windows(media, modality, name, is_central=True), windows(media, modality, is_central=True))


def test_an_added_modality_is_transformed_before_its_standardization(tmp_path):
    data = write_features(tmp_path, splits={"train": 12, "val": 6})
    settings = {"modalities": ["a", "b"], "input.transforms.other": {"a": "tests.support.setting_setups:halve"}}
    clips = load_run_data(data, TINY.with_settings(settings)).train
    for entropy, factors in (((0,), {"a": 0.5, "b": 1.0}), (None, {"a": 1.0, "b": 1.0})):
        for name, values in read_batch(clips, (range(12), entropy)).arrays.items():
            stored = features_of(18)[name][:12]
            np.testing.assert_allclose(values, (factors[name] * stored - stored.mean(0)) / stored.std(0), atol=1e-5)


def test_frames_and_flow_get_the_same_draws(media):
    name = "torchvision.transforms.v2:RandomAffine(degrees=0, translate=(0.3, 0.3))"
    states = []
    for modality in ("rgb", "flow"):
        windows(media, modality, name)
        states.append(torch.stack(STATES))
    assert torch.equal(*states)
