"""Gradient-Blending (Wang, Tran, Feiszli, CVPR 2020): loss weights from how each branch overfits and generalizes.

A *probe* trains one branch alone. Between its two ends, the loss on the holdout clips V falls by G, and its gap to the
training loss grows by O. The weight of the branch's head is G / O^2, normalized (Eq. 6, `gblend.ogr`). The
methods differ in where the probes come from.
"""

from collections.abc import Mapping, Sequence

from gblend.config import TrainConfig
from gblend.errors import InputError
from gblend.methods.base import JOINT, Method, SuperEpoch
from gblend.methods.baselines import branch_methods
from gblend.schedule import super_epochs
from gblend.schemas import Task

RULES = (
    "measure",
    "probe_end",
    "generalization_discount",
    "overfitting_floor",
    "shrinkage",
    "weight_cap",
    "fused_floor",
)
"""Settings of ``blend`` that every estimate reads (`gblend.rules`)."""

DESCRIPTION = f"{JOINT}, and a modality that overfits counts less in training"


class Offline(Method, name="offline"):
    """Algorithm 2: estimate the weights once. The finished unimodal and naive runs are full-length probes."""

    label = "offline Gradient-Blending"
    description = f"{DESCRIPTION}, as measured once before it"
    settings = RULES
    estimates_weights = True

    def prerequisites(self, modalities: Sequence[str], config: TrainConfig) -> dict[str, Method]:
        """Return the probes."""
        return branch_methods(modalities)

    def loss_weights(self, super_epoch: SuperEpoch) -> dict[str, float]:
        """Estimate the weights from the finished runs."""
        return super_epoch.estimator.from_finished_runs()


class Online(Method, name="online"):
    """Algorithm 3: before every super-epoch, probes train from the current checkpoint, and give its weights."""

    label = "online Gradient-Blending"
    description = f"{DESCRIPTION}, as measured again and again"
    settings = (*RULES, "smoothing", "probes", "staleness", "probe_epochs", "probe_fraction", "reuse", "encoder_rates")
    estimates_weights = True

    def check(self, config: TrainConfig, modalities: Sequence[str], tasks: Mapping[str, Task]) -> None:
        """Reject stale probes with ``patience``."""
        if config.patience > 0 and config.blend.staleness > 0:
            raise InputError(
                "blend.staleness trains probes for epochs that a run with patience may never reach; leave one of them "
                "out"
            )

    def prerequisites(self, modalities: Sequence[str], config: TrainConfig) -> dict[str, Method]:
        """Return the full-length probes, if the first super-epoch reuses them."""
        if config.blend.reuse == "offline":
            return branch_methods(modalities)
        return super().prerequisites(modalities, config)

    def super_epochs(self, config: TrainConfig) -> list[int]:
        """Return a first super-epoch of ``blend.first_epochs``, and others of ``blend.next_epochs``."""
        return super_epochs(config.epochs, config.blend.first_epochs, config.blend.next_epochs)

    def loss_weights(self, super_epoch: SuperEpoch) -> dict[str, float]:
        """Train the probes, and estimate the weights from them."""
        estimator = super_epoch.estimator
        reuses = super_epoch.start_epoch == 0 and super_epoch.config.blend.reuse == "offline"
        weights = estimator.from_finished_runs() if reuses else estimator.from_probes()
        estimator.prepare_next_probes()
        return weights

    def probe_epochs(self, config: TrainConfig, start_epoch: int = 0) -> int:
        """Count the epochs of the probes.

        Probes are as long as their super-epoch, but not longer than ``blend.probe_epochs``. With stale weights, they
        are as long as the previous super-epoch, and the first two super-epochs share the probes of the first.

        >>> config = TrainConfig(name="doc", epochs=18)  # super-epochs of 10, 5 and 3
        >>> [Online().probe_epochs(config, epoch) for epoch in (0, 10, 15, 18)]
        [18, 8, 3, 0]
        >>> Online().probe_epochs(config.with_settings({"blend.probe_epochs": 4}))
        11
        >>> [Online().probe_epochs(config.with_settings({"blend.staleness": 1}), epoch) for epoch in (0, 10, 15)]
        [15, 5, 5]
        """
        blend, lengths = config.blend, self.super_epochs(config)
        is_stale = blend.staleness > 0 and len(lengths) > 1
        probes = [lengths[0], 0, *lengths[1:-1]] if is_stale else list(lengths)
        if blend.reuse == "offline":
            probes[0] = 0
            if is_stale:
                probes[1] = lengths[0]
        starts = [sum(lengths[:index]) for index in range(len(lengths))]
        return sum(blend.probe_length(n) for start, n in zip(starts, probes, strict=True) if start >= start_epoch)


class Tracked(Method, name="tracked"):
    """A variant without probes: O and G of every head come from the run's own losses.

    A head whose weight is low hardly overfits any further. Judged by the last super-epoch alone, it therefore gets its
    weight back. O and G since the start of the run (``blend.track_since``) keep what it has overfitted before.
    """

    label = "tracked Gradient-Blending"
    description = DESCRIPTION
    settings = (*RULES, "smoothing", "track_since", "encoder_rates")
    estimates_weights = True

    def check(self, config: TrainConfig, modalities: Sequence[str], tasks: Mapping[str, Task]) -> None:
        """Require a second super-epoch."""
        if config.epochs <= config.blend.first_epochs:
            lower = "lower --blend.first-epochs, or " if config.epochs > 1 else ""
            raise InputError(
                f"method {self.name} needs an epoch after its first super-epoch, got {config.epochs} epochs and "
                f"blend.first_epochs {config.blend.first_epochs}; {lower}train longer"
            )

    def super_epochs(self, config: TrainConfig) -> list[int]:
        """Return the super-epochs of `Online`."""
        return Online().super_epochs(config)

    def loss_weights(self, super_epoch: SuperEpoch) -> dict[str, float]:
        """Start with equal weights, because no head has learned anything yet."""
        if super_epoch.start_epoch == 0:
            return super_epoch.equal_weights
        blend = super_epoch.config.blend
        is_whole_run = blend.track_since == "start" or super_epoch.start_epoch == blend.first_epochs
        return super_epoch.estimator.from_last_epochs(super_epoch.start_epoch if is_whole_run else blend.next_epochs)


class ProbeFree(Tracked, name="probe-free"):
    """`Tracked` with the settings `PROBE_FREE`, which `gblend.methods.own_settings` applies. The paper has neither."""

    label = "probe-free Gradient-Blending"
    description = f"{DESCRIPTION}, and its encoder learns more slowly"


PROBE_FREE = {
    "blend.first_epochs": 1,
    "blend.next_epochs": 1,
    "blend.track_since": "start",
    "blend.encoder_rates": "weighted",
}
"""Stored runs rely on these values, which the name ``probe-free`` stands for."""
