"""I2M2: a product of unimodal experts and a multimodal one (Madaan et al., NeurIPS 2024)."""

from collections.abc import Mapping, Sequence

from gblend.config import TrainConfig
from gblend.methods.base import Method
from gblend.methods.baselines import branch_methods
from gblend.networks.checkpoint import read_checkpoint
from gblend.networks.model import BlendModel
from gblend.schemas.heads import FUSED
from gblend.schemas.run import CHECKPOINT_FILE


class I2m2(Method, name="i2m2"):
    """Fine-tune the unimodal runs and the naive run as one model, whose logits are the sum of theirs."""

    label = "I2M2"
    description = (
        "the unimodal models and a joint one are trained alone first, and then together, so that the product of their "
        "predictions is right"
    )
    heads = "fused"
    encoder_copies = 2

    def prerequisites(self, modalities: Sequence[str], config: TrainConfig) -> dict[str, Method]:
        """Return the experts."""
        return branch_methods(modalities)

    def build_model(self, joint: BlendModel) -> BlendModel:
        """Return the fused branch, with a copy of every unimodal branch as an expert."""
        model = joint.branch(FUSED)
        model.add_experts({name: joint.branch(name) for name in joint.modalities})
        return model

    def initialize(self, model: BlendModel, config: TrainConfig, runs: Mapping[str, str]) -> None:
        """Load the finished runs into the parts of the model."""
        head = f"heads.{FUSED}."  # `add_experts` has wrapped it.
        naive = read_checkpoint(f"{runs[FUSED]}/{CHECKPOINT_FILE}")
        state = {
            f"{head}head.{key.removeprefix(head)}" if key.startswith(head) else key: values
            for key, values in naive.items()
        }
        for name in model.modalities:
            expert = read_checkpoint(f"{runs[name]}/{CHECKPOINT_FILE}")
            state |= {f"experts.{name}.{key}": values for key, values in expert.items()}
        model.load_state_dict(state)

    def count_models(self, modalities: int) -> int:
        """Count the experts, too."""
        return modalities + 1

    def step_time(self, modalities: int) -> float:
        """Count every encoder twice."""
        return 2.0
