"""Settings of a run: frozen dataclasses, their names with dots, and custom code by name."""

from gblend.config.blend_config import BlendConfig
from gblend.config.compute_config import ComputeConfig
from gblend.config.model_config import EncodersConfig, ModelConfig
from gblend.config.train_config import InputConfig, LossConfig, OptimConfig, TrainConfig
from gblend.config.transforms_config import TransformsConfig

__all__ = [
    "BlendConfig",
    "ComputeConfig",
    "EncodersConfig",
    "InputConfig",
    "LossConfig",
    "ModelConfig",
    "OptimConfig",
    "TrainConfig",
    "TransformsConfig",
]
