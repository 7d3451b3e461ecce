"""The files of a run directory, and the records in them.

    config.json      all settings of the run; written first, so that no run with other settings uses the directory
    data.json        where the dataset is now, and checksums of its contents (`gblend.runs.identity.dataset_location`)
    state/           checkpoints while the run is not finished (`gblend.runs.checkpoints`)
    epochs/          models of earlier epochs (`gblend.runs.epoch_models`)
    inputs.json      inputs and classes of the model (`gblend.data.run_dataset_info`)
    holdout.json     clip ids of V
    history.jsonl    losses of every head before training and after every epoch
    weights.jsonl    estimates of the loss weights, for methods that estimate them
    steps.jsonl      losses, gradient norms and speed every few steps (`gblend.schemas.steps`)
    predictions.npz  outputs of every head on V and on every scored split
    losses.npz       losses of a single branch after every epoch, clip by clip: the full-length probe of its head
    checkpoint.pt    parameters and buffers
    last_finite.pt   of a run that has diverged: parameters and buffers of its last checkpoint before that
    refit.pt         parameters of the refitted fused head
    result.json      scores and cost; written last, and marks a finished run

An ensemble trains nothing, so it has no history, losses or checkpoint. A comparison has ``table.json``, ``report.html``
and a run directory ``runs/<name>/`` for each run.

``history.jsonl`` holds one `EpochRecord` per line, from epoch 0 with the untrained model on. ``weights.jsonl`` holds
one `EstimateRecord` per line, and ``result.json`` one `RunResult`. All are JSON, so that other tools can read them.
Numbers that are not finite are stored as null.
"""

import math
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, Literal

from gblend.schemas.heads import FUSED, branches_of, head_name
from gblend.schemas.steps import STEPS_FILE
from gblend.schemas.upgrades import upgrade_score

AUTO_FILE = "auto.json"
CONFIG_FILE, RESULT_FILE, HOLDOUT_FILE = "config.json", "result.json", "holdout.json"
INPUTS_FILE, DATA_FILE = "inputs.json", "data.json"
HISTORY_FILE, WEIGHTS_FILE = "history.jsonl", "weights.jsonl"
CHECKPOINT_FILE, REFIT_FILE, OUTPUTS_FILE = "checkpoint.pt", "refit.pt", "predictions.npz"
STATE_DIRECTORY, LAST_FINITE_FILE = "state", "last_finite.pt"
EPOCHS_DIRECTORY = "epochs"
LOSSES_FILE, REPORT_FILE = "losses.npz", "report.html"
TABLE_FILE, FIGURE_FILE = "table.json", "comparison.svg"

SEEN_FILE = "seen_clips.parquet"
"""Digests of the clips that a run and its sources have trained on."""

AUTO_DATA = "data"
"""The dataset in the directory of `auto`."""

SEARCH_FILE = "search.json"
"""The settings of a search, in the directory above its runs."""

RUN_FILES = frozenset(
    {CONFIG_FILE, RESULT_FILE, HOLDOUT_FILE, INPUTS_FILE, DATA_FILE, HISTORY_FILE, WEIGHTS_FILE, STEPS_FILE}
    | {CHECKPOINT_FILE, REFIT_FILE, OUTPUTS_FILE, LOSSES_FILE, LAST_FINITE_FILE, STATE_DIRECTORY, REPORT_FILE}
    | {SEEN_FILE}
)
"""The names that training without a tracker writes into the directory of a run. A command adds its log."""

BEST_HEAD, MEAN, STACK, REFIT = "best-head", "mean", "stack", "refit"
"""Names of predictors (`gblend.scoring.predictors`). ``refit`` is a new fused head, trained on the run's frozen
trunks."""


@dataclass(frozen=True, kw_only=True, slots=True)
class HeadScore:
    """Scores of one head on a set of clips, in eval mode."""

    loss_nats: float
    """Mean loss over the clips that have the head's modalities: cross-entropy, or for a multi-label task the binary
    cross-entropy per class."""
    metrics: dict[str, float]
    """Metrics by name (`gblend.scoring.head_metrics`). Methods are compared by the first."""
    count: int
    """Number of clips. For the mean metric of several tasks, the sum over tasks."""

    @property
    def metric(self) -> str:
        """Name of the metric by which methods are compared."""
        return next(iter(self.metrics))

    @property
    def value(self) -> float:
        """Value of this metric; higher is better."""
        return self.metrics[self.metric]

    @property
    def lacks_classes(self) -> bool:
        """Whether no clip has a class of a multi-label task. Then there is no mAP, whatever the model predicts."""
        return self.count > 0 and math.isnan(self.metrics.get("mAP", 0.0))


ScoresBySplit = dict[str, dict[str, HeadScore]]
"""Scores per split and head or predictor."""


@dataclass(frozen=True, kw_only=True, slots=True)
class EpochRecord:
    """A line of ``history.jsonl``: scores of all heads after an epoch."""

    epoch: int
    """Number of finished epochs; 0 before training."""
    train: dict[str, HeadScore]
    """Score of every head on T', a fixed part of the training clips that is as large as V."""
    heldout: dict[str, HeadScore]
    """Score of every head on V, the part of the training split that no run trains on."""
    weights: dict[str, float]
    """Mean loss weight of every head over the steps of the epoch; empty for epoch 0."""
    learning_rate: float
    """Learning rate at the end of the epoch."""
    val: HeadScore | None = None
    """Score by which runs are compared, on val. None, unless it decides which epoch is kept."""
    values: dict[str, float] = field(default_factory=dict)
    """Values that the hooks of a custom method have recorded during the epoch (`gblend.Epoch.record`)."""
    guessing: dict[str, dict[str, float]] = field(default_factory=dict)
    """At epoch 0, the mean loss of guessing by head, on its clips of T' (``train``) and of V (``heldout``).
    Empty in work that began with 0.14.0 or earlier."""


@dataclass(frozen=True, kw_only=True, slots=True)
class EstimateRecord:
    """A line of ``weights.jsonl``: one estimate of the loss weights, with all numbers needed to check it by hand.

    The values of all tuples belong to ``heads``, the heads of one task. Losses are means in nats; with ``measure``
    "accuracy", they are error rates.
    """

    epoch: int
    """Number of finished epochs of the run when these weights take effect."""
    probe_epochs: int
    """Length of the probes in epochs."""
    measure: Literal["loss", "accuracy"]
    """Quantity whose changes are O and G."""
    heads: tuple[str, ...]
    """Names of the heads, the fused one last."""
    end_epochs: tuple[int, ...]
    """Epoch of the probe that counts as its end: ``probe_epochs``, or the best epoch on V."""
    valid_clips: tuple[int, ...]
    """Number of clips in V that count for the head."""
    train_clips: tuple[int, ...]
    """Number of clips in T' that count for the head."""
    start_train: tuple[float, ...]
    """L^T' before the probe, or that of guessing if ``reason`` says so."""
    start_valid: tuple[float, ...]
    """L^V before the probe, or that of guessing if ``reason`` says so."""
    end_train: tuple[float, ...]
    """L^T' after the probe."""
    end_valid: tuple[float, ...]
    """L^V after the probe."""
    generalization: tuple[float, ...]
    """G = L^V_N - L^V_{N+n}."""
    overfitting: tuple[float, ...]
    """O = (L^V - L^T') at the end minus the same difference at the start."""
    ogr: tuple[float, ...]
    """|O / G|; NaN where G and O are both 0."""
    generalization_se: tuple[float, ...]
    """Standard error of G, paired over the clips of V."""
    overfitting_se: tuple[float, ...]
    """Standard error of O, paired over the clips of V and of T'."""
    raw_weights: tuple[float, ...]
    """Weights by the paper's formula alone, before any further rule."""
    previous_weights: tuple[float, ...]
    """Final weights of the previous estimate, if ``smoothing`` includes them; otherwise empty."""
    weights: tuple[float, ...]
    """Final weights, with sum 1."""
    shrinkage: float = 0.0
    """Share of equal weights in the result."""
    weights_se: tuple[float, ...]
    """Standard error of the weights: their standard deviation over resamples of V and T', with the ends of the probes
    and ``previous_weights`` fixed."""
    weights_low: tuple[float, ...]
    """2.5th percentile of the weights over the resamples."""
    weights_high: tuple[float, ...]
    """97.5th percentile of the weights over the resamples."""
    weights_moved: float
    """Mean share of the total weight that lies on other heads in a resample (half the sum of absolute differences). It
    is about the share that the choice of V has misplaced."""
    loss_total: float
    """Sum of the loss weights: 1, or the number of heads. Losses are multiplied by ``weights`` times this number."""
    stale_epochs: int = 0
    """Number of epochs between the checkpoint that the probes started from and ``epoch`` (``blend.staleness``)."""
    reason: str
    """Rules that changed the weights of the plain formula, in the order of their application. Empty if there were
    none."""
    warnings: tuple[str, ...]
    """Reasons not to rely on the weights; empty if there are none."""

    @property
    def loss_weights(self) -> dict[str, float]:
        """Factor of every head's loss: ``weights`` times ``loss_total``."""
        return {head: weight * self.loss_total for head, weight in zip(self.heads, self.weights, strict=True)}


@dataclass(frozen=True, kw_only=True, slots=True)
class PredictionScores:
    """Scores of all predictors on the same heads. Their choices are made on V."""

    scores: dict[str, dict[str, HeadScore]]
    """Per split and predictor (`gblend.scoring.predictors`), including `REFIT` if a new fused head was trained. With
    several tasks, ``<task>/<predictor>`` is the score on one task, and the name alone that on all tasks together."""
    ranking: tuple[str, ...]
    """Heads from best to worst on V, task by task. ``best-head`` is the first of each task. Heads that were never
    trained, because their loss weight was always 0, are left out, and no predictor joins them."""
    stack_weights: dict[str, float]
    """Weight of every head in ``stack``, with sum 1 per task."""
    stack_factors: dict[str, float] = field(default_factory=dict)
    """Per task key (`gblend.schemas.heads`), the common factor of ``stack_weights``, from 0.01 to 1. Below 1, it damps
    overconfident heads. It is 1 for a task that is left out, as in 0.12.0 and earlier releases."""
    stack_clips: int
    """Number of clips in V that the stack was fitted on: those with an output of every head. With several tasks, the
    smallest number."""


@dataclass(frozen=True, kw_only=True, slots=True)
class RunResult:
    """``result.json``: the result of a finished run."""

    method: str
    """Name of the method, for example ``uni:rgb``, ``naive``, ``equal``, ``offline`` or ``online``."""
    seed: int
    """Seed of the initialization, the batches and the windows."""
    heads: tuple[str, ...]
    """Heads that the run trained. For an ensemble, which trains none: the predictor by which it is compared."""
    epochs: int
    """Number of trained epochs, without probes."""
    scores: dict[str, dict[str, HeadScore]]
    """Per split (``val``, ``test``), score of every head. With several tasks, also the score of every branch on all
    tasks together."""
    train_clips: int
    """Number of clips in T."""
    heldout_clips: int
    """Number of clips in V."""
    excluded_clips: dict[str, int]
    """Per split, number of clips that the missing-modality policy left out."""
    branch_epochs: float
    """Training epochs of all models, including probes. A probe of one branch counts as one model."""
    borrowed_epochs: float
    """Part of ``branch_epochs`` that other runs of the comparison had already trained."""
    train_samples: int
    """Number of forward and backward passes of clips, per branch, in this run alone."""
    seconds: float
    """Wall time of this run alone, including evaluation."""
    workers: int
    """Number of training processes. BatchNorm sees the batch in as many parts."""
    earlier_workers: tuple[int, ...] = ()
    """Previous numbers of workers, in order, if the number changed during the run (``--min-workers``)."""
    predictions: PredictionScores | None = None
    """Scores of the predictors on the same splits; None for a model with a single head."""
    kept_epoch: int | None = None
    """Best epoch, whose parameters were kept, with ``patience`` or the method ``early-stop``. None: the last one.
    With fitted heads, it may be 0 in any run (``keep_epoch_0``)."""
    needed_modalities: tuple[str, ...] = ()
    """With ``missing`` zero, the modalities that the fused head has not learned to do without. Empty up to 0.7.0."""
    stand_in_without: tuple[str, ...] = ()
    """For a clip that lacks one of these modalities, the heads of its other modalities replace the fused head, if the
    run has trained them (``stand_in``). In 0.8.0, these were all needed modalities."""
    unlabelled_clips: dict[str, int] = field(default_factory=dict)
    """Per split, number of clips left out because no task has a label for them."""
    untrained_classes: dict[str, int] = field(default_factory=dict)
    """Per task key (`gblend.schemas.heads`), number of classes that no clip of T has. Tasks without such classes are
    left out."""
    untrained_class_names: dict[str, list[str]] = field(default_factory=dict)
    """Per task key, the names of the untrained classes.
    Empty in 0.3.0 and earlier releases."""
    refit_epochs: int = 0
    """Number of epochs that a new fused head was trained on the frozen trunks; 0 if there is none. They are not in
    ``branch_epochs``, because the trunks need only one forward pass per clip and no backward pass."""
    predict_by: str = FUSED
    """Predictor by which a model with several heads is compared."""
    hardly_trained_fused: str = ""
    """If the fused head was hardly trained: ``replaced`` by ``stack``, or ``kept`` as the user has asked."""
    without: dict[str, dict[str, dict[str, HeadScore]]] = field(default_factory=dict)
    """Per modality, the scores with that modality hidden: on the same splits, by each predictor that still predicts.
    Empty for a model that reads a single modality."""
    exposure: dict[str, dict[str, int]] = field(default_factory=dict)
    """Per split and head or predictor, how many clips of its score the run or a source has trained on. ``holdout`` has
    those of V. A split is left out if that is unknown, as up to 0.17.0."""
    fold: str = ""
    """Fold that is the test split, as "COLUMN=VALUE"; empty if the dataset decides the splits."""
    notes: tuple[str, ...] = ()
    """Notes for the user, as sentences: which clips were left out, and whether the run has failed to learn."""
    environments: tuple[dict[str, str], ...] = ()
    """Versions and devices that trained the run.
    Empty for an ensemble, and in 0.3.0 and earlier releases."""
    parameters: int | None = None
    """Number of parameters of the model, also frozen ones, or of all models of an ensemble. None up to 0.16.0."""
    unfinished: str = ""
    """For the model of a checkpoint, a sentence that names the run and the epoch. Empty for a finished run."""
    is_kept_epoch: bool = False
    """Whether ``keep_every`` has written this model, so that ``unfinished`` does not say whether its run has ended."""

    @property
    def primary(self) -> str:
        """The head or predictor by which the run is compared."""
        replaces_fused = self.hardly_trained_fused == "replaced"
        return main_predictor(self.predict_by, self.heads, self.untrained_heads, replaces_fused=replaces_fused)

    @property
    def untrained_heads(self) -> tuple[str, ...]:
        """Heads that were never trained, because their loss weight was 0 in every epoch."""
        if self.predictions is None or len(branches_of(self.heads)) == 1:
            return ()
        return tuple(head for head in self.heads if head not in self.predictions.ranking)

    def primary_score(self, split: str, task: str = "", *, without: str = "") -> HeadScore | None:
        """Return the score by `primary` on a task, or with an empty key on all together; None if there is none.

        With ``without``, return the score with that modality hidden.
        """
        name = head_name(task, self.primary)
        if without:
            return self.without.get(without, {}).get(split, {}).get(name)
        predictor_scores = {} if self.predictions is None else self.predictions.scores.get(split, {})
        return self.scores.get(split, {}).get(name, predictor_scores.get(name))


def main_predictor(
    predict_by: str, heads: Iterable[str], untrained: Iterable[str], *, replaces_fused: bool = False
) -> str:
    """Return the name of a model's primary predictor: its only branch, or the predictor ``predict_by``.

    If the fused head was never trained, the stack of the other heads takes its place. With ``replaces_fused``, the
    stack of all heads does.
    """
    branches = branches_of(heads)
    if len(branches) == 1:
        return branches[0]
    return STACK if predict_by == FUSED and (replaces_fused or FUSED in branches_of(untrained)) else predict_by


def epoch_record(values: dict[str, Any]) -> EpochRecord:
    """Create an `EpochRecord` from JSON values."""
    scores = {key: read_scores(values[key]) for key in ("train", "heldout")}
    val = read_scores({"val": values["val"]})["val"] if values.get("val") else None
    guessing = {head: _with_nan(losses) for head, losses in values.get("guessing", {}).items()}
    others = {"val": val, "values": _with_nan(values.get("values", {})), "guessing": guessing}
    return EpochRecord(**{**values, **scores, **others})


def estimate_record(values: dict[str, Any]) -> EstimateRecord:
    """Create an `EstimateRecord` from JSON values, with null as NaN."""
    lists = {key: tuple(_nan(v) for v in value) for key, value in values.items() if isinstance(value, list)}
    return EstimateRecord(**{**values, **lists})


def run_result(values: dict[str, Any]) -> RunResult:
    """Create a `RunResult` from JSON values."""
    predictions = values.get("predictions")
    if predictions:
        scores = _read_splits(predictions["scores"])
        ranking = tuple(predictions["ranking"])
        predictions = PredictionScores(**{**predictions, "scores": scores, "ranking": ranking})
    return RunResult(
        **{
            **values,
            "heads": tuple(values["heads"]),
            "earlier_workers": tuple(values.get("earlier_workers", ())),
            "environments": tuple(values.get("environments", ())),
            "needed_modalities": tuple(values.get("needed_modalities", ())),
            "stand_in_without": tuple(values.get("stand_in_without", values.get("needed_modalities", ()))),
            "notes": tuple(values.get("notes", ())),
            "scores": _read_splits(values["scores"]),
            "predictions": predictions,
            "without": {name: _read_splits(by_split) for name, by_split in values.get("without", {}).items()},
        }
    )


def _read_splits(values: dict[str, Any]) -> ScoresBySplit:
    return {split: read_scores(scores) for split, scores in values.items()}


def read_scores(values: dict[str, Any]) -> dict[str, HeadScore]:
    """Create scores by name from JSON values."""
    return {
        name: HeadScore(
            loss_nats=_nan(score["loss_nats"]),
            metrics=_with_nan(upgrade_score(score)["metrics"]),
            count=score["count"],
        )
        for name, score in values.items()
    }


def _with_nan(values: dict[str, Any]) -> dict[str, float]:
    return {name: _nan(value) for name, value in values.items()}


def _nan(value: Any) -> Any:
    return math.nan if value is None else value
