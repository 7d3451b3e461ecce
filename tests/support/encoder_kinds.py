"""A narrow model with random weights for every kind of pre-trained encoder, and videos that all of them can tell apart.

Each kind states which of its layers come from its last two blocks on, as read from the library's source.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import timm
import torch
import torchvision
import transformers as tf

import gblend as gb
from gblend.schemas.features import RgbSpec, WaveformSpec
from tests.support.audio_models import CONVOLUTIONS
from tests.support.image_models import CROP, EDGES, SMALL
from tests.support.media import steady, tone, write_media

DEEP = {**SMALL, "num_hidden_layers": 3}
AUDIO = {name: value for name, value in DEEP.items() if name not in ("image_size", "patch_size")}
TEXT = {**AUDIO, "num_hidden_layers": 1, "vocab_size": 9, "bos_token_id": 1, "eos_token_id": 2, "pad_token_id": 0}

WINDOWS = {"input.scale_px": 32, "input.crop_px": 32}
CLASSES = ("blue", "green", "red")


@dataclass(frozen=True, kw_only=True)
class Kind:
    """How to write a model into a folder, which returns its name as an encoder."""

    write: Callable[[Path], str]
    last_layers: str
    """Pattern for the names of the parameters in and after its last two blocks."""
    modality: str = "rgb"
    settings: tuple[tuple[str, Any], ...] = ()

    def config(self, folder: Path, **changes: Any) -> gb.TrainConfig:
        """Return the recipe ``pretrained`` with this encoder alone. `TORCH_HOME` must be the folder's parent."""
        torch.manual_seed(0)
        settings = {"modalities": [self.modality], f"model.encoders.{self.modality}": self.write(folder)}
        settings |= WINDOWS if self.modality == "rgb" else {}
        return gb.recipes.pretrained().with_settings({**settings, **dict(self.settings), "epochs": 1, **changes})


@torch.no_grad()
def as_if_trained(network: torch.nn.Module) -> Any:
    """Leave no parameter at 0, where it would hide a layer, or where the smallest step would change it."""
    for parameter in network.parameters():
        parameter += 0.02 * torch.randn_like(parameter) + 0.2 * (parameter == 0).all() * (parameter.ndim == 1)
    if any(isinstance(part, torch.nn.BatchNorm2d) for part in network.modules()):
        for _ in range(25):  # Its statistics are those of other images.
            network.train()(torch.nn.functional.interpolate(torch.randn(8, 3, 4, 4), size=32))
    return network


def of_transformers(make: Callable[[], Any], processor: Callable[[], Any]) -> Callable[[Path], str]:
    def write(folder: Path) -> str:
        for part in (as_if_trained(make()), processor()):
            part.save_pretrained(folder)
        return f"transformers:{folder}"

    return write


def write_timm(name: str, folder: Path, **arguments: Any) -> str:
    network = as_if_trained(timm.create_model(name, num_classes=5, **arguments))
    network.pretrained_cfg = {**network.pretrained_cfg, "input_size": (3, 32, 32)}
    timm.models.save_for_hf(network, str(folder), model_args=arguments, safe_serialization=True)
    return f"timm:{folder}"


def write_torchvision(name: str, folder: Path) -> str:
    weights = torchvision.models.get_model_weights(name).DEFAULT
    path = folder.parent / "hub" / "checkpoints" / weights.url.rpartition("/")[2]
    path.parent.mkdir(parents=True, exist_ok=True)
    torch.save(as_if_trained(torchvision.models.get_model(name)).state_dict(), path)
    return f"torchvision:{name}"


def xclip() -> Any:
    vision = {**DEEP, "num_frames": 4, "mit_hidden_size": 16, "mit_intermediate_size": 16, "mit_num_attention_heads": 2}
    return tf.XCLIPModel(tf.XCLIPConfig(vision_config=vision, text_config=TEXT, projection_dim=16))


def vjepa2() -> Any:
    predictor = {"pred_hidden_size": 16, "pred_num_attention_heads": 2, "pred_num_hidden_layers": 2}
    config = tf.VJEPA2Config(**DEEP, **predictor, crop_size=32, frames_per_clip=4, num_pooler_layers=1)
    return tf.VJEPA2ForVideoClassification(config)


def whisper() -> Any:
    layers = {"encoder_layers": 3, "decoder_layers": 1, "encoder_attention_heads": 2, "decoder_attention_heads": 2}
    widths = {"d_model": 16, "encoder_ffn_dim": 16, "decoder_ffn_dim": 16, "max_source_positions": 50}
    tokens = {"vocab_size": 9, "pad_token_id": 0, "bos_token_id": 1, "eos_token_id": 2, "decoder_start_token_id": 1}
    return tf.WhisperModel(tf.WhisperConfig(**layers, **widths, **tokens))


def resnet() -> Any:
    config = tf.ResNetConfig(embedding_size=8, hidden_sizes=[8, 16], depths=[1, 1], layer_type="basic", num_labels=5)
    return tf.ResNetForImageClassification(config)


SQUEEZED, CROPPED = partial(tf.ViTImageProcessor, size=EDGES), partial(tf.VideoMAEImageProcessor, **CROP)
LAST_TWO = r".*\.layers?\.[12]\."
ONE_FRAME, SHORT_AUDIO = (("input.frames", 1),), (("input.mel_frames", 40),)
LEVIT = {"img_size": 32, "embed_dim": (16, 32), "key_dim": 8, "num_heads": (2, 2), "depth": (1, 2)}
VIT = {"img_size": 32, "embed_dim": 16, "depth": 3, "pre_norm": True, "reg_tokens": 2, "drop_path_rate": 0.3}

KINDS = {
    "timm-resnet": Kind(write=partial(write_timm, "test_resnet"), last_layers=r"layer[34]\.", settings=ONE_FRAME),
    "timm-vit-with-first-norm": Kind(
        write=partial(write_timm, "test_vit", **VIT), last_layers=r"blocks\.[12]\.|norm\.", settings=ONE_FRAME
    ),
    "timm-levit": Kind(
        write=partial(write_timm, "levit_128s", **LEVIT), last_layers=r"stages\.1\.|head", settings=ONE_FRAME
    ),
    "torchvision-mobilenet": Kind(
        write=partial(write_torchvision, "mobilenet_v3_small"),
        last_layers=r"features\.1[012]\.|classifier",
        settings=(*ONE_FRAME, ("model.encoders.size_px", 32)),
    ),
    "torchvision-video": Kind(
        write=partial(write_torchvision, "mc3_18"),
        last_layers=r"layer4\.",
        settings=(*ONE_FRAME, ("model.encoders.size_px", 16)),
    ),
    "resnet": Kind(write=of_transformers(resnet, SQUEEZED), last_layers=r".*\.stages\.", settings=ONE_FRAME),
    "siglip": Kind(
        write=of_transformers(lambda: tf.SiglipModel(tf.SiglipConfig(vision_config=DEEP, text_config=TEXT)), SQUEEZED),
        last_layers=rf"{LAST_TWO}|model\.(post_layernorm|head)",
        settings=ONE_FRAME,
    ),
    "dinov2": Kind(
        write=of_transformers(lambda: tf.Dinov2Model(tf.Dinov2Config(**DEEP)), SQUEEZED),
        last_layers=rf"{LAST_TWO}|model\.dinov2\.layernorm",
        settings=ONE_FRAME,
    ),
    "videomae": Kind(
        write=of_transformers(
            lambda: tf.VideoMAEForVideoClassification(tf.VideoMAEConfig(**DEEP, num_frames=12)), CROPPED
        ),
        last_layers=rf"{LAST_TWO}|model\.fc_norm",
    ),
    "xclip": Kind(
        write=of_transformers(xclip, CROPPED), last_layers=rf"{LAST_TWO}|.*\.(post_layernorm|visual_projection|mit)\."
    ),
    "vjepa2": Kind(
        write=of_transformers(vjepa2, partial(tf.VJEPA2VideoProcessor, crop_size=32)),
        last_layers=r"model\.(vjepa2\.encoder\.(layer\.[12]\.|layernorm)|pooler)",
    ),
    "wav2vec2-with-last-norm": Kind(
        write=of_transformers(
            lambda: tf.Wav2Vec2Model(tf.Wav2Vec2Config(**AUDIO, **CONVOLUTIONS, do_stable_layer_norm=True)),
            tf.Wav2Vec2FeatureExtractor,
        ),
        last_layers=rf"{LAST_TWO}|model\.encoder\.layer_norm",
        modality="waveform",
        settings=SHORT_AUDIO,
    ),
    "wavlm": Kind(
        write=of_transformers(
            lambda: tf.WavLMModel(tf.WavLMConfig(**AUDIO, **CONVOLUTIONS)), tf.Wav2Vec2FeatureExtractor
        ),
        last_layers=LAST_TWO,
        modality="waveform",
        settings=SHORT_AUDIO,
    ),
    "whisper": Kind(
        write=of_transformers(whisper, partial(tf.WhisperFeatureExtractor, chunk_length=1)),
        last_layers=rf"{LAST_TWO}|model\.layer_norm",
        modality="waveform",
    ),
    "ast": Kind(
        write=of_transformers(
            lambda: tf.ASTModel(tf.ASTConfig(**AUDIO, max_length=40)), partial(tf.ASTFeatureExtractor, max_length=40)
        ),
        last_layers=rf"{LAST_TWO}|model\.layernorm",
        modality="waveform",
    ),
}


def write_still_videos(root: Path, *, val: float = 0.25, takes: int = 8) -> str:
    """Write a dataset of a fixed camera, and return its directory. A tint and a tone tell the class of a video.

    The frames of a video are equal, so training and measurements read the same windows.
    """
    rng = np.random.default_rng(0)
    room = np.kron(rng.uniform(70, 180, (4, 4, 3)), np.ones((8, 8, 1)))
    for at, (name, hz) in enumerate(zip(CLASSES, (400, 1200, 3000), strict=True)):
        for take in range(takes):
            pixels = (room + 30 * np.eye(3)[at] + rng.normal(0, 2, (32, 32, 3))).astype(np.uint8)
            audio = tone(hz + take, seconds=0.4) + rng.normal(0, 0.001, 6400).astype(np.float32)
            path = root / "videos" / name / f"{name}{chr(ord('a') + take)}.mkv"
            write_media(path, pts_s=steady(0.4), image=lambda _, pixels=pixels: pixels, waveform=audio)
    clips = gb.Manifest.from_folder(root / "videos", val=val, test=0.25)
    rgb, waveform = RgbSpec(fixed_size_px=(32, 32), min_frames=12, max_frames=12), WaveformSpec()
    return gb.preprocess(clips, out=root / "data", modalities=["rgb", "waveform"], rgb=rgb, waveform=waveform).path
