"""Sample-level resampling by modality valuation (Wei et al., CVPR 2024), for two modalities.

    gblend compare features --data DATA --out OUT --methods naive examples.methods.resample:Resample

Before an epoch, every modality of every clip gets its Shapley value for a correct prediction. Where this contribution
is below 1, the clip is drawn more often, and the extra draws show that modality alone. So epochs become longer.
"""

from dataclasses import dataclass

import torch

import gblend as gb


@dataclass(frozen=True)
class Resample(gb.Method):
    """After a warm-up, a contribution c below 1 adds ``slope * (1 - c)`` draws."""

    slope: float = 2.0
    warmup_epochs: int = 5
    label, heads = "sample-level resampling", "fused"

    def check(self, config, modalities, tasks):
        if [task.kind for task in tasks.values()] != ["single"] or len(modalities) != 2:
            raise ValueError("Resample needs one label per clip, and two modalities")

    def step_hooks(self, model, config, runs):
        return [ExtraDraws(self)]


class ExtraDraws(gb.StepHook, torch.nn.Module):
    def __init__(self, method):
        super().__init__()
        self.method = method
        self.register_buffer("extra", None)  # (clips, modalities)

    def before_epoch(self, epoch):
        if epoch.number < self.method.warmup_epochs:
            return
        clips, names = epoch.outputs("train"), epoch.model.modalities
        # A correct prediction is worth the number of its modalities.
        first, second, both = (
            len(used) * (epoch.model.fused_logits(clips.features, used).argmax(dim=1) == clips.label).float()
            for used in (names[:1], names[1:], names)
        )
        contributions = torch.stack([first + both - second, second + both - first], dim=1) / 2
        self.extra = self.method.slope * (1 - contributions).clamp(min=0)
        epoch.set_sample_weights(epoch.sample_weights * (1 + self.extra.sum(dim=1).cpu()))
        epoch.record({f"contribution/{name}": mean for name, mean in zip(names, contributions.mean(0), strict=True)})

    def before_fusion(self, forward):
        if self.extra is None:
            return forward.features
        # Of a clip's draws, `extra` show only the first modality or only the second, and one shows both.
        first, second = self.extra[forward.batch.position].T
        draw = forward.rand() * (first + second + 1)
        hidden = ((draw >= first) & (draw < first + second), draw < first)
        pairs = zip(forward.features.items(), hidden, strict=True)
        return {name: values * ~hide.view(-1, *[1] * (values.dim() - 1)) for (name, values), hide in pairs}
