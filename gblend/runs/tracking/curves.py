"""The names of the curves that services show, and the points that each record of a run adds to them."""

import math

from gblend.schemas.run import EpochRecord, EstimateRecord, HeadScore, RunResult
from gblend.schemas.steps import StepRecord

ESTIMATE_CURVES = ("generalization", "overfitting", "ogr", "weights")
"""Fields of an `EstimateRecord` that are logged, with one curve per head."""

STEP_CURVES = ("learning_rate", "clips_per_s", "waiting_fraction", "gpu_memory_bytes")
STEP_PREFIXES = {"epochs": "steps", "probes": "probe_steps", "refit": "refit_steps"}
"""Fields of a `StepRecord` with one curve each, and the first part of the names of its curves, by stage."""

Record = EpochRecord | EstimateRecord | RunResult


def curve_points(record: Record | StepRecord) -> dict[str, float]:
    """Return the values of a record that are logged, by name of the curve."""
    if isinstance(record, EpochRecord):
        values = epoch_values(record)
    elif isinstance(record, StepRecord):
        values = {f"loss/{head}": loss for head, loss in record.loss.items()}
        values |= {f"gradient_norm/{name}": norm for name, norm in record.gradient_norm.items()}
        values |= {name: value for name in STEP_CURVES if (value := getattr(record, name)) is not None}
        values = {f"{STEP_PREFIXES[record.stage]}/{name}": value for name, value in values.items()}
    elif isinstance(record, RunResult):
        values = {
            f"final/{part}/{name}": value
            for part, score in _final_scores(record).items()
            for name, value in {"loss_nats": score.loss_nats, **score.metrics}.items()
        }
    else:
        values = {
            f"estimate/{name}/{head}": value
            for name in ESTIMATE_CURVES
            for head, value in zip(record.heads, getattr(record, name), strict=True)
        }
    return {name: value for name, value in values.items() if math.isfinite(value)}


def epoch_values(record: EpochRecord) -> dict[str, float]:
    """Return the values of an epoch by name of the curve, also those that are not finite."""
    values = {
        f"{part}/{head}/{name}": value
        for part, scores in (("train", record.train), ("heldout", record.heldout))
        for head, score in scores.items()
        for name, value in {"loss_nats": score.loss_nats, **score.metrics}.items()
    }
    if record.val is not None:
        of_val = {"loss_nats": record.val.loss_nats, **record.val.metrics}
        values |= {f"val/{name}": value for name, value in of_val.items()}
    values |= {f"loss_weight/{head}": weight for head, weight in record.weights.items()}
    values |= {f"values/{name}": value for name, value in record.values.items()}
    values["learning_rate"] = record.learning_rate
    return values


def _final_scores(result: RunResult) -> dict[str, HeadScore]:
    """Return the scores by ``SPLIT/HEAD``, and the primary score by ``SPLIT``, a name that all methods share."""
    scores = {f"{split}/{head}": score for split, heads in result.scores.items() for head, score in heads.items()}
    return scores | {split: score for split in result.scores if (score := result.primary_score(split)) is not None}
