"""Settings for the holdout clips and for the estimation of loss weights."""

import math
from dataclasses import dataclass, field
from typing import Any, Literal

from gblend.config.roles import Role, roles
from gblend.config.setting_types import freeze_lists
from gblend.errors import InputError
from gblend.schemas.checks import require, require_choices

ROBUST: dict[str, Any] = {"probe_end": "best-v", "overfitting_floor": "standard-error", "shrinkage": "noise"}
"""Rules against noise, without a value to tune. With few holdout clips, they give nearly equal weights.

``probe_end="best-v"`` is included because docs/results.md compares the three rules together. It hardly changes the
weights on its own.
"""

PAPER: dict[str, Any] = {"probe_end": "last", "overfitting_floor": "none", "shrinkage": 0.0}
"""The same settings with the values of the paper."""


@dataclass(frozen=True, kw_only=True, slots=True)
class BlendConfig:
    """Holdout clips and estimation of loss weights. The defaults are those of the paper."""

    holdout_share: float = field(default=0.2, metadata=roles(Role.CLIPS | Role.HOLDOUT))
    """Share of the training clips that form the holdout set. No run trains on them, whatever its method.
    With 0, runs train on all training clips, and the holdout set is val. Without val, see ``train_on``."""
    holdout_by: Literal["group", "video"] = field(default="group", metadata=roles(Role.CLIPS | Role.HOLDOUT))
    """What is held out whole, and what the bootstrap of an estimate resamples: the ``group`` of the manifest, or a
    ``video``, which is a source file or a folder of frames. Choose what val does not share with train."""
    train_on: Literal["auto", "rest", "all"] = field(default="auto", metadata=roles(Role.SOLVER))
    """Training clips if ``holdout_share`` is 0 and there is no val: ``all``, or the ``rest`` after holding out 0.2.
    ``train`` and ``compare`` take the rest if a method needs holdout clips; otherwise, their ``auto`` is ``all``."""
    holdout_max_clips: int = field(default=20_000, metadata=roles(Role.CLIPS | Role.HOLDOUT | Role.NO_IDENTITY))
    """Limit on the holdout set, and on the training clips that are measured with it after every epoch. The other clips
    are trained on. Whole groups may exceed it a little. 0: no limit. The paper holds out about 19,000 of Kinetics."""
    holdout_seed: int = field(default=0, metadata=roles(Role.CLIPS | Role.HOLDOUT))
    """Seed of the holdout set. It is separate from the seed of a run, so that all runs hold out the same clips."""
    first_epochs: int = 10
    """Length of the first super-epoch of ``online`` and ``tracked``, in epochs."""
    next_epochs: int = 5
    """Length of the following super-epochs. The last one gets the epochs that remain."""
    track_since: Literal["super-epoch", "start"] = "super-epoch"
    """From when ``tracked`` measures O and G: the start of the last ``super-epoch``, or the ``start`` of the run."""
    encoder_rates: Literal["equal", "weighted"] = "equal"
    """Learning rates of the encoders with ``online``, ``tracked`` and ``fixed``. The paper has ``equal``.
    ``weighted`` multiplies each rate by the loss weight of its modality, over the largest weight of a modality."""
    measure: Literal["loss", "accuracy"] = "loss"
    """Measure from which O and G are computed.
    ``loss`` is the loss in nats, as in the tables of the paper.
    ``accuracy`` is the error rate: 1 - accuracy, or 1 - LRAP for multi-label tasks."""
    probe_end: Literal["last", "best-v"] = "last"
    """End of a probe.
    ``last`` is its last epoch, as in the paper.
    ``best-v`` is the epoch with the lowest ``measure`` on the holdout set, which is then measured after every epoch."""
    generalization_discount: Literal["none", "standard-error"] = "none"
    """``standard-error`` subtracts its standard error from G. The paper has ``none``."""
    overfitting_floor: Literal["none", "standard-error"] = "none"
    """``standard-error`` replaces O^2 by max(O^2, SE^2), with the standard error SE of O. The paper has ``none``."""
    shrinkage: float | Literal["noise"] = field(default=0.0, metadata=roles(Role.CHANGEABLE))
    """Share s of equal weights in the loss weights: (1 - s) w + s / (k + 1). The paper has 0.
    ``noise`` estimates s as the share of the distance to equal weights that is noise."""
    smoothing: float = field(default=0.0, metadata=roles(Role.CHANGEABLE))
    """Share of the previous estimate in the weights of ``online`` and ``tracked``. The paper has 0."""
    weight_cap: float = field(default=1.0, metadata=roles(Role.CHANGEABLE))
    """Largest weight of a head, at least 1 / (k + 1). The other heads share the excess equally. The paper has 1."""
    fused_floor: float | None = None
    """Smallest weight of the fused head, useful if it is the head that predicts. The paper has 0.
    None is 0.1 in ``OnlineBlend``, and 0 everywhere else."""
    scale: Literal["one", "heads"] = field(default="one", metadata=roles(Role.CHANGEABLE))
    """Sum of the loss weights of a task: 1 (``one``) or the number of its heads (``heads``).
    The sum acts as a step size. With SGD and equal weights, ``heads`` trains each modality as fast as on its own.
    The method ``fixed`` ignores this setting, and ``uncertainty`` only starts from this sum."""
    fixed_weights: tuple[float, ...] = field(default=(), metadata=roles(Role.CHANGEABLE))
    """Weights of the method ``fixed``: one per modality, then the fused head; with several tasks, task by task.
    They are not normalized, because their sum is a step size that you choose."""
    probes: Literal["shared", "sequential", "spread"] = field(
        default="shared", metadata=roles(Role.SHARED | Role.NO_IDENTITY)
    )
    """Where the k + 1 probes of a super-epoch train. The weights are the same in all cases.
    ``shared``: on the workers of the run, all at once on the same batches.
    ``sequential``: on the workers of the run, one after another. This needs the least memory.
    ``spread``: each on its own group of workers, as large as that of the run, while the run waits."""
    staleness: Literal[0, 1] = 0
    """Age of the checkpoint from which the probes of ``online`` start, in super-epochs. The paper has 0.
    With 1, probes train at the same time as the run. The first two super-epochs then share the first estimate."""
    probe_epochs: int = 0
    """Largest length of the probes of ``online``, in epochs. 0, as in the paper, means as long as the super-epoch."""
    probe_fraction: float = field(default=1.0, metadata=roles(Role.SAMPLING))
    """Share of the training clips that the probes of ``online`` train on. Whole groups are chosen, stratified by class.
    O compares the holdout set with clips that a probe has trained on, so its training loss is measured on these."""
    reuse: Literal["none", "offline"] = "none"
    """``offline`` takes the weights of the first super-epoch of ``online`` from the estimate of ``offline``.
    This saves time in a comparison, where the full-length probes of ``offline`` are trained anyway."""
    start: Literal["new", "uni"] = "new"
    """Initial parameters of a run of all heads.
    ``new``: random parameters, and pre-trained weights if there are any.
    ``uni``: encoders and heads of the finished unimodal runs, which a comparison trains once for all methods."""
    refit_epochs: int = 2
    """Epochs to train a new fused head on the frozen encoders after a run of all heads. 0 turns this off."""
    ogm_alpha: float = 0.5
    """Strength alpha of ``ogm-ge``, which multiplies the gradient of the leading modality by 1 - tanh(alpha ratio)."""
    ogm_last_epoch: int = 50
    """Last epoch in which ``ogm-ge`` modulates, counted from 0 as in the authors' code."""
    ogm_noise: float = 1.0
    """Noise of ``ogm-ge``, in standard deviations of a gradient. 0 is the paper's OGM."""
    rivals: Literal["published", "former"] = "published"
    """``former`` is for runs of ``ogm-ge`` and ``mmpareto`` that 0.3.0 or an earlier release has started."""
    refit_on: Literal["none", "val", "val+test"] = field(default="none", metadata=roles(Role.SHARED))
    """Splits that ``linear+equal`` adds to train for its second fit. The run has no score on them."""
    pareto_gain: float = 1.5
    """Factor gamma of ``mmpareto`` for the gradients of encoders. Adam cancels it."""
    teacher_strength: float = 10.0
    """Weight lambda of ``umt`` for the distance to the features of unimodal models."""

    def __post_init__(self) -> None:
        freeze_lists(self)
        require(0.0 <= self.holdout_share < 0.5, "blend.holdout_share", "in [0, 0.5)", self.holdout_share)
        for name, least in (("holdout_max_clips", 0), ("holdout_seed", 0), ("first_epochs", 1), ("next_epochs", 1)):
            require(getattr(self, name) >= least, f"blend.{name}", f"at least {least}", getattr(self, name))
        valid = all(0.0 <= weight < math.inf for weight in self.fixed_weights)
        require(valid, "blend.fixed_weights", "finite and not negative", list(self.fixed_weights))
        share = 0.0 if self.shrinkage == "noise" else self.shrinkage
        valid = not isinstance(share, str) and 0.0 <= share <= 1.0
        require(valid, "blend.shrinkage", "in [0, 1], or noise", self.shrinkage)
        require(0.0 <= self.smoothing < 1.0, "blend.smoothing", "in [0, 1)", self.smoothing)
        require(0.0 < self.weight_cap <= 1.0, "blend.weight_cap", "in (0, 1]", self.weight_cap)
        require(0.0 <= self.floor < 1.0, "blend.fused_floor", "in [0, 1)", self.fused_floor)
        if self.floor > self.weight_cap:
            raise InputError(
                f"blend.fused_floor ({self.fused_floor}) must not be above blend.weight_cap ({self.weight_cap}); "
                "lower the floor or raise the cap"
            )
        require(self.probe_epochs >= 0, "blend.probe_epochs", "at least 0", self.probe_epochs)
        require(0.0 < self.probe_fraction <= 1.0, "blend.probe_fraction", "in (0, 1]", self.probe_fraction)
        require(self.refit_epochs >= 0, "blend.refit_epochs", "at least 0", self.refit_epochs)
        for name in ("ogm_alpha", "pareto_gain", "teacher_strength"):
            require(0.0 < getattr(self, name) < math.inf, f"blend.{name}", "positive", getattr(self, name))
        for name in ("ogm_last_epoch", "ogm_noise"):
            require(0 <= getattr(self, name) < math.inf, f"blend.{name}", "at least 0", getattr(self, name))
        if self.rivals == "former" and (self.ogm_last_epoch, self.ogm_noise) != (50, 1.0):
            raise InputError("blend.ogm_last_epoch and ogm_noise need blend.rivals published; choose another --out")
        require_choices(self, "blend.")

    def holdout_limit(self, clips: int) -> int:
        """Return ``holdout_max_clips`` if it limits the holdout set of this many training clips, and otherwise 0.

        >>> BlendConfig().holdout_limit(100_000), BlendConfig().holdout_limit(2_000_000)
        (0, 20000)
        """
        return self.holdout_max_clips if round(self.holdout_share * clips) > self.holdout_max_clips else 0

    def check_heads(self, count: int) -> None:
        """Raise `InputError` if the weights of ``count`` heads cannot sum to 1 under the cap."""
        if self.weight_cap * count < 1.0 - 1e-9:
            raise InputError(
                f"blend.weight_cap ({self.weight_cap}) must be at least 1 / {count} for {count} heads, or the weights "
                "cannot add up to 1"
            )

    @property
    def floor(self) -> float:
        """The number that ``fused_floor`` stands for outside ``OnlineBlend``, and that jobs store."""
        return 0.0 if self.fused_floor is None else self.fused_floor

    def value_of(self, name: str) -> Any:
        """Return a setting as jobs read it, so that an open ``fused_floor`` and 0 are the same choice."""
        return self.floor if name == "fused_floor" else getattr(self, name)

    @property
    def refit_splits(self) -> tuple[str, ...]:
        """The splits of ``refit_on``."""
        return () if self.refit_on == "none" else tuple(self.refit_on.split("+"))

    def total(self, heads: int) -> float:
        """Return the sum of the loss weights of a task with this number of heads.

        >>> BlendConfig().total(3), BlendConfig(scale="heads").total(3)
        (1.0, 3.0)
        """
        return float(heads) if self.scale == "heads" else 1.0

    def probe_length(self, super_epoch: int) -> int:
        """Return the length of the probes for a super-epoch of this length, in epochs.

        >>> BlendConfig().probe_length(5), BlendConfig(probe_epochs=2).probe_length(5)
        (5, 2)
        """
        return min(self.probe_epochs or super_epoch, super_epoch)
