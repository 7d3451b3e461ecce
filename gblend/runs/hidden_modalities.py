"""What predicts if a modality is missing, or hidden by `gblend evaluate --without`, and the notes on that."""

import math
from collections.abc import Collection, Mapping
from dataclasses import replace

import numpy as np

from gblend.errors import InputError
from gblend.networks.average import BothLogits
from gblend.networks.fusion import FillingFusion
from gblend.runs.evaluation_files import SplitScores
from gblend.runs.trained_network import TrainedNetwork
from gblend.schemas.heads import FUSED
from gblend.scoring.head_outputs import HeadOutputs


def require_remaining(trained: TrainedNetwork, without: Collection[str]) -> None:
    """Raise `InputError` unless a model reads these modalities, and another one."""
    known = trained.model.modalities
    if not set(without) <= set(known):
        raise InputError(f"--without takes some of {', '.join(known)}, but not all; got {' '.join(without)}")
    if set(without) == set(known):
        raise InputError(
            f"the model reads only {' and '.join(known)}, so it cannot predict with --without {' '.join(without)}; "
            "hide fewer modalities, or name another run"
        )


def for_predictors(
    trained: TrainedNetwork, outputs: Mapping[str, HeadOutputs], without: Collection[str]
) -> Mapping[str, HeadOutputs]:
    """Return the outputs that predictors combine, by task key.

    A fused head that was trained on complete clips is scored without a modality. But as in `gblend predict`, no other
    predictor asks it then.
    """
    if not without or trained.config.missing_in_training == "zero":
        return outputs
    return {
        key: replace(task, counted=task.counted & (np.array(task.heads) != FUSED)[:, None])
        for key, task in outputs.items()
    }


def stand_in_notes(trained: TrainedNetwork, present: Mapping[str, np.ndarray], without: Collection[str]) -> list[str]:
    """Name what takes the place of a modality or of the fused head, given which clips have each modality."""
    model, notes = trained.model, []
    for name in model.modalities:
        others = [other for other in model.modalities if other != name and other not in without]
        if name in model.stand_in_without and (name in without or not present[name].all()):
            clips = "Without" if name in without else f"On the {int((~present[name]).sum())} clips without"
            notes.append(
                f"{clips} {name}, other heads stand in for the fused head (--stand-in of train): {', '.join(others)}."
            )
        elif name in without and set(without).isdisjoint(model.stand_in_without):
            notes += _input_notes(trained, name, without)
    return notes


def _input_notes(trained: TrainedNetwork, name: str, without: Collection[str]) -> list[str]:
    """Say what the fused head gets for a hidden modality, unless these are the zeros of its training."""
    fusion = trained.model.fusion
    if isinstance(fusion, BothLogits) and fusion.without_audio is not None:
        audio = {each for each, source in trained.inputs.encoders.items() if source.reads in ("waveform", "logmel")}
        if name in audio and audio <= set(without):
            return [f"Without {name}, a regression that was fitted without the audio stands in for the usual one."]
    has_means = isinstance(fusion, FillingFusion) and fusion.feature_means is not None
    if trained.config.missing_in_training == "zero":
        return [f"The mean features of {name} stand in for it, because the fused head was fitted."] * has_means
    given = "the mean features" if has_means else "zeros"
    return [f"The fused head was trained on complete clips only, and gets {given} in place of {name}."]


def unscored_notes(scores: SplitScores) -> list[str]:
    """Say why the main predictor has no score without the hidden modalities, if it has none."""
    score, hidden = scores.primary_score, " and ".join(scores.without)
    if not scores.without or not scores.clips or score is None or (score.count and math.isfinite(score.loss_nats)):
        return []
    if score.count:
        why = "its outputs are then not numbers, as when a fusion divides by the features"
    elif any(each.count for each in scores.heads.values()):
        why = "none of the heads that it may ask was trained and has an input left"
    else:
        why = "no clip has the other modalities that it needs"
    return [f"{scores.predict_by} cannot predict without {hidden}, because {why}."]
