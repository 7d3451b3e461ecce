"""Small models for images and videos with random weights, in folders as the Hugging Face hub has them."""

from pathlib import Path

import numpy as np
import timm
import torch
import transformers
from timm.models import save_for_hf

from gblend.config import EncodersConfig
from gblend.data.inputs import to_inputs
from gblend.networks.backbones.encoder import PretrainedEncoder, make_pretrained_encoder
from gblend.schemas import FeatureSpec

SMALL = {
    "hidden_size": 16,
    "num_hidden_layers": 2,
    "num_attention_heads": 2,
    "intermediate_size": 16,
    "image_size": 32,
    "patch_size": 8,
}
EDGES = {"height": 32, "width": 32}
CROP = {"size": {"shortest_edge": 32}, "crop_size": EDGES}


def write_image_models(root: Path) -> dict[str, Path]:
    """Return the folders of the models by their name."""
    torch.manual_seed(0)
    for name in ("test_resnet", "test_vit"):
        network = timm.create_model(name, pretrained=False, num_classes=5)
        save_for_hf(network, str(root / name), model_config={"architecture": name}, safe_serialization=True)
    videomae = transformers.VideoMAEConfig(**SMALL, num_frames=4, use_mean_pooling=True)
    vit = transformers.ViTConfig(**SMALL)
    vjepa2 = transformers.VJEPA2Config(
        **{**SMALL, "num_hidden_layers": 1},
        crop_size=32,
        frames_per_clip=4,
        pred_hidden_size=16,
        pred_num_attention_heads=2,
        pred_num_hidden_layers=1,
        num_pooler_layers=1,
    )
    text = {"hidden_size": 8, "num_hidden_layers": 1, "num_attention_heads": 1, "intermediate_size": 8}
    clip = transformers.CLIPConfig(vision_config=SMALL, text_config={**text, "eos_token_id": 2, "bos_token_id": 1})
    siglip = transformers.SiglipConfig(vision_config=SMALL, text_config={**text, "vocab_size": 9})
    deit = transformers.DeiTConfig(**SMALL)
    mae = transformers.ViTMAEConfig(**SMALL, decoder_hidden_size=8, decoder_num_hidden_layers=1)
    for name, model, processor in (
        ("deit", transformers.DeiTForImageClassificationWithTeacher(deit), transformers.DeiTImageProcessor(**CROP)),
        (
            "dinov3",
            transformers.DINOv3ViTModel(transformers.DINOv3ViTConfig(**SMALL)),
            transformers.ViTImageProcessor(size=EDGES),
        ),
        ("mae", transformers.ViTMAEModel(mae), transformers.ViTImageProcessor(size=EDGES)),
        ("blue-first", transformers.ViTModel(vit), transformers.MobileViTImageProcessor(**CROP)),
        (
            "vjepa2-classes",
            transformers.VJEPA2ForVideoClassification(vjepa2),
            transformers.VJEPA2VideoProcessor(crop_size=32),
        ),
        (
            "videomae",
            transformers.VideoMAEForVideoClassification(videomae),
            transformers.VideoMAEImageProcessor(**CROP),
        ),
        (
            "vit",
            transformers.ViTForImageClassification(vit).half(),
            transformers.ViTImageProcessor(size=EDGES),
        ),
        ("clip", transformers.CLIPModel(clip), transformers.CLIPImageProcessor(**CROP)),
        ("siglip", transformers.SiglipModel(siglip), transformers.SiglipImageProcessor(size=EDGES)),
        (
            "headless",
            transformers.ViTModel(vit),
            transformers.ViTImageProcessor(size=EDGES),
        ),
        ("vjepa2", transformers.VJEPA2Model(vjepa2), transformers.ViTImageProcessor(size=EDGES)),
        ("bert", transformers.BertModel(transformers.BertConfig(**{**text, "vocab_size": 9})), None),
    ):
        for part in filter(None, (model, processor)):
            part.save_pretrained(root / name)
    return {path.name: path for path in root.iterdir()}


def write_dinov2(folder: Path) -> Path:
    """Write a DINOv2 of three layers, which has no classifier."""
    torch.manual_seed(0)
    transformers.Dinov2Model(transformers.Dinov2Config(**{**SMALL, "num_hidden_layers": 3})).save_pretrained(folder)
    transformers.BitImageProcessor(**CROP).save_pretrained(folder)
    return folder


def write_videomae(folder: Path) -> Path:
    """Write a VideoMAE of two layers, which reads four frames."""
    torch.manual_seed(0)
    config = transformers.VideoMAEConfig(**SMALL, num_frames=4, use_mean_pooling=True)
    transformers.VideoMAEForVideoClassification(config).save_pretrained(folder)
    transformers.VideoMAEImageProcessor(**CROP).save_pretrained(folder)
    return folder


def encoder_of(path: str, modality: str = "rgb", **settings) -> PretrainedEncoder:
    config = EncodersConfig(**{modality: path}, **settings)
    return make_pretrained_encoder(modality, config, in_channels=3 if modality == "rgb" else 2)


def images(*shape: int) -> torch.Tensor:
    return torch.from_numpy(np.random.default_rng(0).integers(0, 256, (*shape, 3)).astype(np.uint8))


def rgb_input(levels: torch.Tensor) -> torch.Tensor:
    """Return (batch, time, height, width, 3) as models see it in a run."""
    return to_inputs({"rgb": levels}, FeatureSpec())["rgb"]


def write_siglip(folder: Path, *, depth: int = 2) -> Path:
    """Write a SigLIP for images of 224 px."""
    torch.manual_seed(0)
    vision = {**SMALL, "image_size": 224, "patch_size": 56, "num_hidden_layers": depth}
    config = transformers.SiglipConfig(vision_config=vision, text_config={**SMALL, "vocab_size": 9})
    transformers.SiglipModel(config).save_pretrained(folder)
    transformers.SiglipImageProcessor().save_pretrained(folder)
    return folder
