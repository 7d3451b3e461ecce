"""The protocol of OGM-GE (Peng et al., CVPR 2022), with which most later methods are compared."""

from gblend.config import BlendConfig, InputConfig, ModelConfig, OptimConfig, TrainConfig
from gblend.recipes.entry import Entry


def ogm_resnet18() -> TrainConfig:
    """Train as the code of OGM-GE does on CREMA-D: two ResNet-18 from scratch, a linear head, SGD, 100 epochs.

    A clip is one frame, and its audio repeated to 3 s. docs/guides/crema-d.md lists the differences.
    """
    return TrainConfig(
        name="ogm-resnet18",
        base_recipe="ogm-resnet18",
        modalities=("rgb", "logmel"),
        epochs=100,
        batch_size=64,
        input=InputConfig(
            frames=1,
            frame_sampling="segments",
            scale_px=224,
            crop_px=224,
            crop="resized",
            flip="horizontal",
            mel_frames=300,
            mel_alignment="clip",
        ),
        model=ModelConfig(
            visual_block="r2d",
            visual_depth=18,
            visual_width=64,
            audio_stem="imagenet",
            audio_depth=18,
            audio_width=64,
            fused_layers=0,
        ),
        optim=OptimConfig(name="sgd", learning_rate=1e-3, weight_decay=1e-4, schedule="step", milestones=(70,)),
        blend=BlendConfig(holdout_share=0.0, refit_epochs=0, ogm_alpha=0.8),
    )


OGM_RESNET18 = Entry(
    settings=ogm_resnet18, dataset={"rgb.fps": 1.0, "rgb.fixed_size_px": (360, 360), "logmel.recipe": "ast-128"}
)
