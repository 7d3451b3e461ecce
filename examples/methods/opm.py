"""OPM, on-the-fly prediction modulation (Wei et al., TPAMI 2024).

    gblend compare features --data DATA --out OUT --methods naive examples.methods.opm:Opm

The features of a modality that predicts better than the others are dropped before the fusion, the more often the
larger its lead is. The paper splits a linear head by modality; here the fused head predicts from each modality alone.
"""

from dataclasses import dataclass

import torch

import gblend as gb


@dataclass(frozen=True)
class Opm(gb.Method):
    """A leading modality is dropped with probability ``base * (1 + gain * tanh(ratio - 1))``, after a warm-up."""

    base: float = 0.5
    gain: float = 0.5
    warmup_epochs: int = 5
    batch_fraction: float = 0.7
    """Fraction of the batches in which anything is dropped."""
    label, heads = "OPM", "fused"

    def check(self, config, modalities, tasks):
        if [task.kind for task in tasks.values()] != ["single"]:
            raise ValueError("OPM needs one label per clip")

    def step_hooks(self, model, config, runs):
        return [DropLeading(self)]


@dataclass
class DropLeading(gb.StepHook):
    method: Opm

    def before_fusion(self, forward):
        features, model = forward.features, forward.step.model
        if forward.step.epoch < self.method.warmup_epochs:
            return features
        alone = torch.stack([model.fused_logits(features, [name]).float().softmax(dim=1) for name in features], dim=1)
        scores = forward.batch_mean(alone[torch.arange(len(alone)), :, forward.label]).clamp(min=1e-12)
        ratios = ((scores[:, None] / scores).sum(dim=1) - 1) / (len(scores) - 1)  # Mean over the other modalities.
        rates = torch.where(ratios > 1, self.method.base * (1 + self.method.gain * torch.tanh(ratios - 1)), 0.0)
        forward.step.record({f"drop_rate/{name}": rate for name, rate in zip(features, rates, strict=True)})
        rates *= torch.rand((), generator=forward.step.generator, device=rates.device) < self.method.batch_fraction
        # As in dropout, the remaining features are scaled by the expected fraction that remains.
        dims = scores.new_tensor([values[0].numel() for values in features.values()])
        remaining = 1 - (dims * rates).sum() / dims.sum()
        changed = {}
        for (name, values), rate in zip(features.items(), rates, strict=True):
            kept = (forward.rand() >= rate).view(-1, *[1] * (values.dim() - 1))
            changed[name] = values * kept / remaining
        return changed
