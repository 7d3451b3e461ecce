"""`Method`: all that sets one way of training a multimodal model apart from the others."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, ClassVar, Literal

from gblend.config import TrainConfig
from gblend.config.custom_code import name_of
from gblend.data.run_data import RunData
from gblend.estimation.weight_estimator import WeightEstimator
from gblend.networks.checkpoint import read_checkpoint
from gblend.networks.model import BlendModel
from gblend.schemas import Task
from gblend.schemas.heads import FUSED, branches_of
from gblend.schemas.run import BEST_HEAD, CHECKPOINT_FILE, STACK, EpochRecord
from gblend.training.step_hooks import StepHook

FORWARD_PASS = 1 / 3
"""Time of a forward pass, in training steps."""

JOINT = "one model reads all modalities"
"""Start of the description of most methods."""

UNIMODAL_PREFIX = "uni:"


@dataclass(frozen=True, kw_only=True, slots=True)
class SuperEpoch:
    """Epochs with the same loss weights, and what a method knows when it decides them."""

    start_epoch: int
    """Number of finished epochs."""
    epochs: int
    """Length in epochs."""
    heads: tuple[str, ...]
    """Names of the heads: the modalities, then ``fused``. With several tasks, ``<task>/<branch>``, task by task."""
    config: TrainConfig
    """The settings that apply at its start."""
    history: Sequence[EpochRecord]
    """Losses and scores of every head on training and holdout clips, before training and after each finished epoch."""
    estimator: WeightEstimator
    """Estimates weights by Gradient-Blending, and records the estimates in the run directory."""

    @property
    def equal_weights(self) -> dict[str, float]:
        """The same weight for every head. Their sum in each task follows ``blend.scale``."""
        branches = len(branches_of(self.heads))
        return dict.fromkeys(self.heads, self.config.blend.total(branches) / branches)


class Method:
    """A way to train a multimodal model. As it is, it trains all heads with equal loss weights.

    A subclass overrides what differs: mostly `loss_weights` with `super_epochs`, or `step_hooks`. A method has no
    state, because another process may resume its run: `loss_weights` must be a function of its argument, and values
    that last between steps belong in a `StepHook`. Hyperparameters are the fields of a dataclass.
    """

    label: ClassVar[str] = ""
    """Name in sentences and figures. Default: the name of the class."""
    has_plural_label: ClassVar[bool] = False
    """Whether verbs after ``label`` are plural."""
    description: ClassVar[str] = ""
    """What the method does, as a clause for the report."""
    heads: ClassVar[Literal["all", "fused", "unimodal", "none"]] = "all"
    """The heads that it trains: ``all`` heads or the ``fused`` one. The other values are for built-in methods."""
    settings: ClassVar[tuple[str, ...]] = ()
    """Fields of `BlendConfig` that it reads. Setting one that no method of a comparison reads is an error."""
    estimates_weights: ClassVar[bool] = False
    """Whether `loss_weights` uses ``SuperEpoch.estimator``."""
    keeps_best_epoch: ClassVar[bool] = False
    """Whether the run ends with the parameters of the epoch that is best on the holdout clips."""
    is_probe: ClassVar[bool] = False
    """Whether its runs store their losses clip by clip, so that they can serve as full-length probes."""
    min_modalities: ClassVar[int] = 2
    """Number of modalities that it needs."""
    encoder_copies: ClassVar[int] = 1
    """How often its model contains every encoder, for the estimate of its memory."""
    takes_soft_labels: ClassVar[bool] = True
    """Whether it works with mixup, where all labels are float32 (batch, classes). Default: False with custom hooks."""
    has_former_variant: ClassVar[bool] = False
    """Whether ``blend.rivals`` changes it."""
    changes_only_encoders: ClassVar[bool] = False
    """Whether it does nothing if all encoders are frozen."""
    _built_in_name: ClassVar[str] = ""

    def __init_subclass__(cls, name: str = "", **options: Any) -> None:
        super().__init_subclass__(**options)
        # A variant of a built-in method must not appear under the name of the original.
        cls._built_in_name = name
        if "label" not in vars(cls):
            cls.label, cls.has_plural_label = cls.__name__, False
        cls.description = vars(cls).get("description", "")
        custom = [vars(each) for each in cls.__mro__ if not each.__module__.startswith("gblend.")]
        if any("step_hooks" in each for each in custom) and not any("takes_soft_labels" in each for each in custom):
            cls.takes_soft_labels = False

    @property
    def name(self) -> str:
        """Name in ``--methods``, in tables and in run directories; for a custom method, ``module:Class``."""
        return self._built_in_name or name_of(self, setting="method")

    def check(self, config: TrainConfig, modalities: Sequence[str], tasks: Mapping[str, Task]) -> None:
        """Raise ``ValueError`` if the method cannot train with these settings and data. No run has started yet."""

    def configure(self, config: TrainConfig) -> TrainConfig:
        """Return the settings that its runs train with, given those that all methods of a comparison share.

        It may not change a run's clips and windows, and has no effect on its metric: all methods share these.
        """
        # Scheduled changes apply only to runs of all heads, so that full-length probes stay the same.
        return config if self.heads == "all" else replace(config, later=())

    def prerequisites(self, modalities: Sequence[str], config: TrainConfig) -> dict[str, "Method"]:
        """Return the methods whose runs must finish first, with the same seed. The keys are those of ``runs`` below."""
        return unimodal_methods(modalities) if self.starts_from_unimodal(config) else {}

    def build_model(self, joint: BlendModel) -> BlendModel:
        """Return the model to train, given a new one with all encoders and heads. Loading a run calls this, too."""
        return joint if self.heads == "all" else joint.branch(FUSED)

    def initialize(self, model: BlendModel, config: TrainConfig, runs: Mapping[str, str]) -> None:
        """Change the parameters before training. ``runs`` has the directories of the `prerequisites`."""
        if self.starts_from_unimodal(config):
            load_unimodal(model, runs)

    def step_hooks(self, model: BlendModel, config: TrainConfig, runs: Mapping[str, str]) -> Sequence[StepHook]:
        """Return new hooks for the training steps of a run. The model is on its device. Probes have no hooks."""
        return ()

    def super_epochs(self, config: TrainConfig) -> Sequence[int]:
        """Return the lengths of the super-epochs, whose sum is ``config.epochs``."""
        return [config.epochs]

    def loss_weights(self, super_epoch: SuperEpoch) -> Mapping[str, float]:
        """Return the loss weight of every head for a super-epoch. All workers call this together."""
        return super_epoch.equal_weights

    def solve(self, model: BlendModel, data: RunData, config: TrainConfig) -> None:
        """Override this to set the parameters without gradient steps. It then replaces the steps of every epoch.

        The global random generators are seeded by the run and the epoch.
        """
        raise NotImplementedError

    def memory_bytes(self, data: RunData) -> int:
        """Return the memory that a worker needs besides the model and its batch, so that parallel runs fit."""
        return 0

    def count_models(self, modalities: int) -> int:
        """Return the cost of one epoch in branch epochs: the number of models that are trained."""
        return 1

    def solver_epochs(self, config: TrainConfig) -> int:
        """Return the epochs that one call of `solve` trains models for, which add to its cost."""
        return 0

    def final_epochs(self, config: TrainConfig) -> int:
        """Return the branch epochs that a built-in method trains after the epochs of its run."""
        return 0

    def step_time(self, modalities: int) -> float:
        """Return the time of a training step relative to that of naive training, for progress reports."""
        return 1.0

    def probe_epochs(self, config: TrainConfig, start_epoch: int = 0) -> int:
        """Return the number of epochs that its probes train for the super-epochs from ``start_epoch`` on."""
        return 0

    def starts_from_unimodal(self, config: TrainConfig) -> bool:
        """Return whether encoders and heads start from those of the unimodal runs."""
        return self.heads == "all" and config.blend.start == "uni"

    def needs_holdout(self, config: TrainConfig) -> bool:
        """Return whether it decides anything by holdout clips, so that its runs may not train on them.

        A custom method does, unless it overrides this to return False.
        """
        return not type(self).__module__.startswith("gblend.") or declares_holdout(self, config)

    def reads(self, setting: str) -> bool:
        """Return whether it reads a field of `BlendConfig` that only some methods read."""
        return setting in self.settings or (self.heads == "all" and setting in ("scale", "start"))

    @property
    def is_unimodal(self) -> bool:
        """Whether its model reads one modality."""
        return self.heads == "unimodal"

    @property
    def is_ensemble(self) -> bool:
        """Whether it trains nothing, and joins the predictions of its prerequisites."""
        return self.heads == "none"

    @property
    def has_solver(self) -> bool:
        """Whether it overrides `solve`."""
        return type(self).solve is not Method.solve

    @property
    def has_super_epochs(self) -> bool:
        """Whether it may decide its loss weights several times."""
        return type(self).super_epochs is not Method.super_epochs


def declares_holdout(method: Method, config: TrainConfig) -> bool:
    """Return whether the attributes of a method, or its predictor, show that it needs holdout clips."""
    return fits_predictor(method, config) or method.estimates_weights or method.keeps_best_epoch or method.has_solver


def fits_predictor(method: Method, config: TrainConfig) -> bool:
    """Return whether its main predictor chooses or weights the heads by their holdout scores."""
    return method.heads in ("all", "none") and config.predict_by in (BEST_HEAD, STACK)


@dataclass(frozen=True)
class Unimodal(Method):
    """Train the encoder and the head of one modality."""

    modality: str

    heads = "unimodal"
    min_modalities = 1
    is_probe = True

    @property
    def name(self) -> str:
        """``uni:`` and the modality."""
        return f"{UNIMODAL_PREFIX}{self.modality}"

    def build_model(self, joint: BlendModel) -> BlendModel:
        """Return the branch of the modality."""
        return joint.branch(self.modality)

    def step_time(self, modalities: int) -> float:
        """Assume that all modalities take the same time."""
        return 1 / modalities


def unimodal_methods(modalities: Sequence[str]) -> dict[str, Method]:
    """Return the unimodal method of every modality."""
    return {name: Unimodal(name) for name in modalities}


def load_unimodal(model: BlendModel, runs: Mapping[str, str]) -> None:
    """Load the encoders of finished unimodal runs, and their heads if the model has them. ``runs`` is by modality."""
    state = model.state_dict()
    for modality in model.modalities:
        stored = read_checkpoint(f"{runs[modality]}/{CHECKPOINT_FILE}")
        state |= {name: values for name, values in stored.items() if name in state}
        missing = [name for name in state if name.startswith(f"encoders.{modality}.") and name not in stored]
        assert not missing, f"{runs[modality]} has the same settings, so its encoder has the same parameters"
    model.load_state_dict(state)
