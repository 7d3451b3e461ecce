"""Diagnosing and Re-learning (Wei et al., ECCV 2024). It needs scikit-learn.

    gblend compare features --data DATA --out OUT --methods naive 'examples.methods.relearn:Relearn(every=5)'

An encoder whose features separate the classes much better on training clips than on holdout clips has overfitted. From
time to time, every encoder moves back towards its initial parameters, the further the larger this gap is.
"""

import copy
import math
from dataclasses import dataclass

import torch
from sklearn import cluster, metrics, preprocessing

import gblend as gb


@dataclass(frozen=True)
class Relearn(gb.Method):
    """After every ``every`` epochs, up to ``times`` times, an encoder moves back by ``tanh(gain * gap)``."""

    every: int = 20
    times: int = 3
    gain: float = 3.0
    label, heads = "Diagnosing and Re-learning", "fused"

    def check(self, config, modalities, tasks):
        if [task.kind for task in tasks.values()] != ["single"] or self.every >= config.epochs:
            raise ValueError(f"Relearn needs one label per clip, and more epochs than every={self.every}")

    def step_hooks(self, model, config, runs):
        return [Reinitialize(self, copy.deepcopy(model.encoders))]  # Also a resumed run starts from this model.


@dataclass
class Reinitialize(gb.StepHook):
    method: Relearn
    initial: torch.nn.ModuleDict

    def before_epoch(self, epoch):
        if epoch.number % self.method.every or not 0 < epoch.number <= self.method.every * self.method.times:
            return
        train, heldout = epoch.outputs("train"), epoch.outputs("heldout")
        for name, encoder in epoch.model.encoders.items():
            gap = abs(purity(train, name) - purity(heldout, name))
            strength = math.tanh(self.method.gain * gap)
            epoch.record({f"strength/{name}": strength})
            for parameter, start in zip(encoder.parameters(), self.initial[name].parameters(), strict=True):
                parameter.data.lerp_(start.data, strength)


def purity(clips, modality):
    """Return the fraction of clips that have the most frequent label of their k-means cluster."""
    features, labels = clips.features[modality].flatten(1).cpu().numpy(), clips.label.cpu().numpy()
    scaled = preprocessing.minmax_scale(features, (-1, 1))
    clusters = cluster.KMeans(len(set(labels)), random_state=0).fit_predict(scaled)
    return metrics.cluster.contingency_matrix(labels, clusters).max(axis=0).sum() / len(labels)
