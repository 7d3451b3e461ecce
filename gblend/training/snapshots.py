"""Loss snapshots: the losses of every head on every clip of T' and V, before training and after each epoch.

O and G are differences between two snapshots. ``losses.npz`` keeps all snapshots of a run, so a finished run can serve
as a full-length probe for any measure and any end of the probe. The file has plain arrays only:

    heads                                    names of the heads of all tasks
    train.loss_nats, .correct, .counted      (snapshots, heads, clips of T')
    heldout.loss_nats, .correct, .counted    (snapshots, heads, clips of V)
"""

import io
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import torch

from gblend.config import LossConfig
from gblend.data.run_data import RunData
from gblend.networks.model import BlendModel
from gblend.scoring.head_metrics import ACCURACY
from gblend.storage.documents import reading
from gblend.storage.files import read_bytes, write_bytes
from gblend.training.measure import HeadLosses, measure
from gblend.training.train_state import State

SETS = ("train", "heldout")
PARTS = ("loss_nats", "correct", "counted")


@dataclass(frozen=True, kw_only=True, slots=True)
class LossSnapshot:
    """Losses of a model at one time by head, on T' (``train``) and on V."""

    train: dict[str, HeadLosses]
    heldout: dict[str, HeadLosses]


def take_snapshot(model: BlendModel, data: RunData, loss: LossConfig, *, metric: str = ACCURACY) -> LossSnapshot:
    """Measure every head of a model on T' and on V, with cross-entropy or the custom loss, and with this metric."""
    return LossSnapshot(
        train=measure(model, data.train, data.train_slice, spec=data.spec, custom_loss=loss.callable, metric=metric),
        heldout=measure(model, data.heldout, spec=data.spec, custom_loss=loss.callable, metric=metric),
    )


def to_arrays(snapshots: Sequence[LossSnapshot]) -> dict[str, np.ndarray]:
    """Convert the snapshots of a model, at least one, to the arrays of ``losses.npz``."""
    heads = tuple(snapshots[0].train)
    return {"heads": np.array(heads)} | {
        f"{name}.{part}": np.stack(
            [np.stack([getattr(getattr(snapshot, name)[head], part) for head in heads]) for snapshot in snapshots]
        )
        for name in SETS
        for part in PARTS
    }


def from_arrays(arrays: Mapping[str, np.ndarray]) -> list[LossSnapshot]:
    """Convert the arrays of `to_arrays` back to snapshots. Metrics are not restored."""
    heads = arrays["heads"].tolist()
    return [
        LossSnapshot(
            **{
                name: {
                    head: HeadLosses(**{part: arrays[f"{name}.{part}"][snapshot, index] for part in PARTS})
                    for index, head in enumerate(heads)
                }
                for name in SETS
            }
        )
        for snapshot in range(len(arrays["train.counted"]))
    ]


def save_snapshots(path: str, snapshots: Sequence[LossSnapshot]) -> None:
    """Write the snapshots of a model to a file."""
    arrays: dict[str, Any] = {**to_arrays(snapshots)}  # Any, because savez has other parameters of other types too.
    buffer = io.BytesIO()
    np.savez(buffer, **arrays)
    write_bytes(path, buffer.getvalue())


def load_snapshots(path: str) -> list[LossSnapshot]:
    """Read the file of `save_snapshots`. Nothing is unpickled."""
    with reading(path), np.load(io.BytesIO(read_bytes(path)), allow_pickle=False) as stored:
        return from_arrays({name: stored[name] for name in stored.files})


def snapshots_to_state(snapshots: Sequence[LossSnapshot]) -> State:
    """Convert loss snapshots of a model to a state. Without snapshots, it is empty."""
    arrays = to_arrays(snapshots) if snapshots else {}
    return {
        name: values.tolist() if name == "heads" else torch.from_numpy(np.ascontiguousarray(values))
        for name, values in arrays.items()
    }


def snapshots_from_state(state: State) -> list[LossSnapshot]:
    """Convert the result of `snapshots_to_state` back to snapshots."""
    return from_arrays({name: np.asarray(values) for name, values in state.items()}) if state else []
