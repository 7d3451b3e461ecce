"""PMR, prototypical modal rebalance (Fan et al., CVPR 2023), without its optional entropy regularization.

    gblend compare features --data DATA --out OUT --methods naive examples.methods.pmr:Pmr

A prototype is the mean feature of a class. The modality whose prototypes predict worse gets a loss that pulls its
features towards the prototype of their class. The paper has two modalities; with more, each is compared with the best.
"""

from dataclasses import dataclass

import torch
import torch.nn.functional as F

import gblend as gb


@dataclass(frozen=True)
class Pmr(gb.Method):
    """``alpha`` is the weight of the prototype loss, and ``momentum`` the part of a prototype that an epoch keeps."""

    alpha: float = 1.0
    momentum: float = 0.2
    last_epoch: int = 100
    label, heads = "PMR", "fused"

    def check(self, config, modalities, tasks):
        if [task.kind for task in tasks.values()] != ["single"] or config.missing == "zero":
            raise ValueError("PMR needs one label per clip, and clips with all modalities")

    def step_hooks(self, model, config, runs):
        return [Prototypes(self, model)]


class Prototypes(gb.StepHook, torch.nn.Module):
    def __init__(self, method, model):
        super().__init__()
        self.method = method
        for name in model.modalities:
            self.register_buffer(f"of_{name}", None)

    def before_epoch(self, epoch):
        if epoch.number > self.method.last_epoch:
            return
        clips = epoch.outputs("train")
        members = F.one_hot(clips.label, clips.logits["fused"].shape[1]).float()
        for name, features in clips.features.items():
            means = members.T @ features.flatten(1) / members.sum(dim=0).clamp(min=1)[:, None]
            former = getattr(self, f"of_{name}")
            setattr(self, f"of_{name}", means if former is None else means.lerp(former, self.method.momentum))

    def after_forward(self, forward):
        if forward.step.epoch > self.method.last_epoch:
            return 0.0
        losses, scores = {}, {}
        for name, features in forward.features.items():
            logits = -torch.cdist(features.flatten(1).float(), getattr(self, f"of_{name}"))
            losses[name] = F.cross_entropy(logits, forward.label, reduction="none")
            scores[name] = forward.batch_mean(torch.exp(-losses[name]))  # The probability of the label.
        best = torch.stack(list(scores.values())).max()
        weights = {name: (best / score.clamp(min=1e-12) - 1).clamp(0, 1) for name, score in scores.items()}
        forward.step.record({f"prototype_weight/{name}": weight for name, weight in weights.items()})
        return self.method.alpha * sum(weights[name] * loss.mean() for name, loss in losses.items())
