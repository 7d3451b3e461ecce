"""MLA, alternating unimodal adaptation (Zhang et al., CVPR 2024). All encoders need features of the same length.

    gblend compare features --data DATA --out OUT --methods naive examples.methods.mla:Mla

The modalities take turns to train their encoder and one shared head, whose gradient is projected away from the
features of earlier turns. A prediction weighs each modality by the entropy of its own prediction.

This follows the paper, because the authors' code never applies its projection. As the projection only shrinks, the
projected gradient gets its former length back. docs/method.md lists all differences.
"""

import torch

import gblend as gb


class Mla(gb.Method):
    label = "MLA"

    def configure(self, config):
        return config.with_settings({"blend.refit_epochs": 0})  # There is no fused head to refit.

    def build_model(self, joint):
        if len({encoder.output_dim for encoder in joint.encoders.values()}) > 1 or len(joint.classes) > 1:
            raise gb.InputError("MLA needs one task, and encoders whose features have the same length")
        joint.fusion = ByEntropy(shared := joint.heads[joint.modalities[0]])
        joint.heads.update({**dict.fromkeys(joint.modalities, shared), "fused": torch.nn.Identity()})
        return joint

    def step_hooks(self, model, config, runs):
        return [Turns(model.modalities, model.heads[model.modalities[0]])]


class ByEntropy(torch.nn.Module):
    def __init__(self, head):
        super().__init__()
        self.head, self.output_dim = head, head.out_features

    def forward(self, features):
        logits = torch.stack([self.head(values) for values in features])
        entropy = -(logits.softmax(dim=2) * logits.log_softmax(dim=2)).sum(dim=2, keepdim=True)
        return (torch.softmax(-entropy, dim=0) * logits).sum(dim=0)


class Turns(gb.StepHook, torch.nn.Module):
    def __init__(self, modalities, head):
        super().__init__()
        self.modalities, self.head, self.updates_per_batch = modalities, head, len(modalities)
        self.register_buffer("projection", torch.eye(head.in_features))

    def before_step(self, step):
        self.turn = self.modalities[step.update]

    def loss_weights(self, weights):
        return {head: float(head == self.turn) for head in weights}

    def after_forward(self, forward):
        self.mean = forward.batch_mean(forward.features[self.turn])

    def after_backward(self, model, batch, noise):
        projected = self.head.weight.grad @ self.projection
        self.head.weight.grad = projected * (self.head.weight.grad.norm() / projected.norm().clamp(min=1e-30))
        direction = self.projection @ self.mean  # An update of recursive least squares.
        self.projection -= torch.outer(direction, direction) / (1 + self.mean @ direction)
