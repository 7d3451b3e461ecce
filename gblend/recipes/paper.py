"""The model of the paper, and its variants for Kinetics, AudioSet and EPIC-KITCHENS."""

from dataclasses import replace

from gblend.config import BlendConfig, InputConfig, ModelConfig, OptimConfig, TrainConfig
from gblend.config.settings import Settings
from gblend.recipes.entry import Entry

DATASET = {"rgb.fps": 15.0, "rgb.short_side_px": 256, "rgb.codec": "h264", "flow.downscale": 2}
"""Rate and size follow the code of the paper's authors. As JPEG, such frames take several times the space."""

EPIC_MAX_DECODE_S = 1800.0
"""The longest segment of EPIC-KITCHENS has 297 s of 1080p."""


def paper_r3d50() -> TrainConfig:
    """Train as in the paper's ablations on Kinetics: R3D-50 and ResNet-50, 16 frames of 224 px, SGD, 45 epochs.

    Learning rate, weight decay, warm-up, milestones and the pooling after the stem follow the code that the authors
    released, because the paper does not state them. A clip takes about 1 GiB of memory in each 3D trunk. An epoch is
    one window of each clip; `kinetics_r3d50` has the authors' five.
    """
    return TrainConfig(
        name="paper-r3d50",
        base_recipe="paper-r3d50",
        epochs=45,
        batch_size=192,  # 24 for each of 8 GPUs
        precise_bn_iters=8,  # A probe ends at a high learning rate, where running statistics lag and distort G.
        input=InputConfig(
            frames=16,
            frame_step=1,
            crop_px=224,
            scale_px=256,
            jitter_px=(256, 320),  # The released code draws one of 128 and 160 for crops of 112.
            mel_frames=100,
            flip="horizontal",
        ),
        model=ModelConfig(
            visual_block="r3d",
            visual_depth=50,
            visual_width=64,
            visual_pooling="max",
            audio_stem="authors",
            audio_depth=50,
            audio_width=64,
            fused_hidden=2048,
        ),
        optim=OptimConfig(
            name="sgd",
            learning_rate=0.08,  # 0.01 for each of 8 workers
            weight_decay=1e-4,
            schedule="step",
            milestones=(20, 30, 40),
            warmup_epochs=10.0,
        ),
        blend=BlendConfig(holdout_share=0.08, first_epochs=10, next_epochs=5),
    )


def _paper_variant(name: str, settings: Settings) -> TrainConfig:
    """Return `paper_r3d50` for one dataset. Its ``blend.fixed_weights`` are those that the authors published.

    They are for frames, log-mel and the fused head (VMZ, c2/tutorials/gradient_blending.md).
    """
    base = replace(paper_r3d50(), name=name, base_recipe=name, modalities=("rgb", "logmel"))
    return base.with_settings(settings)


def kinetics_r3d50() -> TrainConfig:
    """Train `paper_r3d50` on the frames and audio of Kinetics, with five windows of each clip in an epoch.

    That is the epoch of the authors' PyTorch code, and about the million windows of their Caffe2 code.
    """
    return _paper_variant("kinetics-r3d50", {"epoch_passes": 5, "blend.fixed_weights": (0.630, 0.014, 0.356)})


def audioset_r3d50() -> TrainConfig:
    """Train `paper_r3d50` on the frames and audio of AudioSet."""
    return _paper_variant("audioset-r3d50", {"blend.fixed_weights": (0.384, 0.239, 0.377)})


def epic_csn152() -> TrainConfig:
    """Fine-tune an ip-CSN-152 from IG-65M and a ResNet-152 from ImageNet on the verbs and nouns of EPIC-KITCHENS.

    The schedule is that of the dataset's SlowFast baseline. That code halves the sum of the losses of verb and noun, so
    half its learning rate and twice its weight decay give the same steps. Its guide lists what differs.
    """
    settings = {
        "epochs": 30,
        "batch_size": 32,
        "input.frames": 32,
        "model.visual_block": "ip_csn",
        "model.visual_depth": 152,
        "model.visual_weights": (
            "https://github.com/bjuncek/VMZ/releases/download/test_models/ipCSN_152_ig65m_from_scratch_f130601052.pth"
        ),
        "model.audio_stem": "imagenet",
        "model.audio_depth": 152,
        "model.audio_weights": "https://download.pytorch.org/models/resnet152-394f9c45.pth",
        "model.fused_dropout": 0.5,
        "optim.learning_rate": 0.005,
        "optim.weight_decay": 2e-4,
        "optim.warmup_epochs": 1.0,
        "optim.milestones": (20, 25),
        "blend.holdout_by": "video",  # Val has other videos, but 89 % of it is from participants of train.
        "blend.fixed_weights": (0.247, 0.524, 0.229, 0.460, 0.175, 0.364),  # Of the verb, then of the noun.
    }
    return _paper_variant("epic-csn152", settings)


PAPER_R3D50 = Entry(settings=paper_r3d50, modalities=("rgb", "logmel"), dataset=DATASET)
KINETICS_R3D50 = replace(
    PAPER_R3D50,
    settings=kinetics_r3d50,
    method="online",
    weighted_tasks=lambda tasks: [task.kind for task in tasks] == ["single"],
)
AUDIOSET_R3D50 = replace(
    PAPER_R3D50,
    settings=audioset_r3d50,
    method="online",
    weighted_tasks=lambda tasks: [task.kind for task in tasks] == ["multi"],
)
EPIC_CSN152 = replace(
    PAPER_R3D50,
    settings=epic_csn152,
    dataset=DATASET | {"limits.max_decode_s": EPIC_MAX_DECODE_S},
    method="online",
    weighted_tasks=lambda tasks: [task.name for task in tasks] == ["verb", "noun"],
)
