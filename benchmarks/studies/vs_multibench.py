"""Compares accuracy and CPU time with MultiBench's implementation of Gradient-Blending on synthetic vectors.

    git clone https://github.com/pliang279/MultiBench
    python -m benchmarks.vs_multibench MultiBench [--seeds 5] [--clips 600] [--epochs 30]         (about five minutes)

Two modalities of random vectors show the class: ``a`` has few dimensions, and ``b`` has so many that a model can
memorise the training clips. Both implementations have the same splits, size of V, encoders, heads, initial parameters,
optimizer (SGD without momentum, constant rate) and super-epochs.

MultiBench runs as published and with its option ``delta``. Its V is the first part of the training set. After every
super-epoch, it trains the fused head further on frozen features, and it keeps the model with the lowest validation
loss. gblend runs with ``naive``, ``equal`` and ``online``, and with ``online`` and a fused head that is refitted for as
many epochs as in MultiBench. gblend does not use the validation clips.

MultiBench normally starts eight loader processes per epoch and shows progress bars. Both are off here, so that the CPU
time is that of the method.

docs/benchmarks.md has the accuracies.
"""

import argparse
import contextlib
import copy
import importlib
import io
import statistics
import sys
import tempfile
import time
import types
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from importlib.machinery import ModuleSpec
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.utils.data import DataLoader, TensorDataset

from benchmarks.shared.table import table
from gblend.config import BlendConfig, OptimConfig, TrainConfig
from gblend.data.run_data import RunData
from gblend.methods import RunSpec
from gblend.networks.fusion import Concat
from gblend.networks.model import BlendModel
from gblend.runs.trainer import Trainer
from gblend.schemas import FeatureSpec, Task
from gblend.schemas.heads import FUSED, tasks_by_key
from gblend.training.loop import make_optimizer, refit
from gblend.training.train_state import Learner, TrainState

CLASSES, DIMS, HIDDEN, BATCH, RATE = 6, {"a": 8, "b": 200}, 32, 32, 0.05
SIGNAL = {"a": 0.9, "b": 0.35}
"""Standard deviation of the class centres in each dimension, relative to the noise. For ``b``, the script divides it by
5, because ``b`` has 25 times the dimensions of ``a``."""
HOLDOUT_SHARE = 0.2
VAL_CLIPS, TEST_CLIPS = 400, 4000


@dataclass(frozen=True, kw_only=True, slots=True)
class Split:
    """Clips of a split as tensors."""

    values: dict[str, Tensor]
    """Vectors by modality, (clips, dim)."""
    labels: Tensor
    """Class numbers, (clips)."""

    def take(self, chosen: slice) -> "Split":
        """Return some of the clips."""
        return Split(values={name: v[chosen] for name, v in self.values.items()}, labels=self.labels[chosen])

    def dataset(self) -> TensorDataset:
        """Return the format of MultiBench: one tensor per modality, then the labels."""
        return TensorDataset(*self.values.values(), self.labels)


class TensorClips:
    """Makes a split usable as `gblend.data.stored_clip_dataset.WindowDataset`. Every window is the whole clip."""

    tasks = tasks_by_key([Task(name="class", kind="single", classes=tuple(map(str, range(CLASSES))))])

    def __init__(self, split: Split, names: tuple[str, ...]) -> None:
        self._split, self._names = split, names

    def __len__(self) -> int:
        return len(self._split.labels)

    def __getitem__(self, window_index: tuple[int, Any]) -> dict[str, Any]:
        position = window_index[0]
        return {
            "position": position,
            "labels": {"": int(self._split.labels[position])},
            "arrays": {name: self._split.values[name][position].numpy() for name in self._names},
            "present": dict.fromkeys(self._names, True),
        }

    def select_modalities(self, modalities: tuple[str, ...]) -> "TensorClips":
        """Return the clips with only these modalities."""
        return TensorClips(self._split, tuple(name for name in self._names if name in modalities))


@dataclass(frozen=True, kw_only=True, slots=True)
class Outcome:
    """Result of one training."""

    accuracy: float
    """Accuracy on the test clips."""
    cpu_s: float
    """User and system time of this process."""
    weights: tuple[float, ...]
    """Last estimated weights, with the fused head at the end. Empty if the method estimates none."""


def make_split(clips: int, centres: dict[str, np.ndarray], rng: np.random.Generator) -> Split:
    """Make clips: the centre of their class plus noise with standard deviation 1."""
    labels = rng.integers(0, CLASSES, clips)
    values = {name: centre[labels] + rng.normal(size=(clips, DIMS[name])) for name, centre in centres.items()}
    tensors = {name: torch.from_numpy(v.astype(np.float32)) for name, v in values.items()}
    return Split(values=tensors, labels=torch.from_numpy(labels))


class Encoder(nn.Sequential):
    """Two layers with BatchNorm and dropout, whose losses differ between training mode and eval mode."""

    def __init__(self, dim: int) -> None:
        super().__init__(
            nn.Linear(dim, HIDDEN),
            nn.BatchNorm1d(HIDDEN),
            nn.ReLU(),
            nn.Dropout(0.2),
            nn.Linear(HIDDEN, HIDDEN),
            nn.ReLU(),
        )
        self.output_dim = HIDDEN


def make_network(seed: int) -> BlendModel:
    """Make the initial model for both implementations."""
    torch.manual_seed(seed)
    fused = nn.Sequential(nn.Linear(2 * HIDDEN, HIDDEN), nn.ReLU(), nn.Linear(HIDDEN, CLASSES))
    return BlendModel(
        encoders={name: Encoder(dim) for name, dim in DIMS.items()},
        heads={**{name: nn.Linear(HIDDEN, CLASSES) for name in DIMS}, FUSED: fused},
    )


def train_gblend(
    model: BlendModel, *, train: Split, test: Split, method: str, args: argparse.Namespace, seed: int
) -> Outcome:
    """Train with gblend. The method ``online + refit`` predicts with a refitted fused head."""
    heldout_clips = round(HOLDOUT_SHARE * len(train.labels))
    names = tuple(DIMS)
    data = RunData(
        train=TensorClips(train.take(slice(heldout_clips, None)), names),
        train_slice=list(range(heldout_clips)),
        heldout=TensorClips(train.take(slice(heldout_clips)), names),
        splits={"test": TensorClips(test, names)},
        modalities=names,  # pyright: ignore[reportArgumentType]
        spec=FeatureSpec(),
    )
    config = TrainConfig(
        name="vs-multibench",
        epochs=args.epochs,
        batch_size=BATCH,
        optim=OptimConfig(name="sgd", learning_rate=RATE, momentum=0.0, weight_decay=0.0, schedule="constant"),
        blend=BlendConfig(
            first_epochs=args.super_epoch,
            next_epochs=args.super_epoch,
            refit_epochs=args.refit_epochs * (args.epochs // args.super_epoch),
        ),
    )
    base_method = method.removesuffix(" + refit")
    network = model if base_method != "naive" else model.branch(FUSED)
    fresh_head = copy.deepcopy(model.heads[FUSED].state_dict())
    learner = Learner(model=network, weights={}, optimizer=make_optimizer(network, config))
    trainer = Trainer(
        data=data,
        config=config,
        spec=RunSpec(method=base_method, seed=seed),
        train_state=TrainState(learners=[learner]),
        needed={},
    )
    started_s = time.process_time()
    trainer.train()
    predictor = network.branch(FUSED)
    if base_method != method:
        predictor = refit(network, data, config, fresh_head=fresh_head, seed=seed)
    cpu_s = time.process_time() - started_s
    return Outcome(
        accuracy=_accuracy(
            lambda values: predictor(dict(zip(DIMS, values, strict=True)), _all_present(test))[FUSED], test
        ),
        cpu_s=cpu_s,
        weights=trainer.estimates[-1].weights if trainer.estimates else (),
    )


def _all_present(split: Split) -> dict[str, Tensor]:
    return {name: torch.ones(len(split.labels), dtype=torch.bool) for name in DIMS}


def _accuracy(network: Callable[[list[Tensor]], Tensor], split: Split) -> float:
    with torch.no_grad():
        predicted = network(list(split.values.values())).argmax(dim=1)
    return float((predicted == split.labels).float().mean())


class ListConcat(Concat):
    """Concatenation for MultiBench, which creates and calls it with a list of features."""

    def __init__(self) -> None:
        super().__init__([HIDDEN, HIDDEN])


def train_multibench(
    model: BlendModel, *, module: Any, train: Split, val: Split, test: Split, args: argparse.Namespace, delta: bool
) -> Outcome:
    """Train with MultiBench and score the best model that it saves."""
    weights: list[list[float]] = []
    module.delta = delta
    estimate = module.gb_estimate

    def estimate_and_record(*args: Any, **kwargs: Any) -> list[float]:
        weights.append(estimate(*args, **kwargs))
        return weights[-1]

    module.gb_estimate = estimate_and_record
    started_s = time.process_time()
    try:
        with tempfile.TemporaryDirectory() as folder, contextlib.redirect_stdout(io.StringIO()):
            module.train(
                [model.encoders[name] for name in DIMS],
                model.heads[FUSED],
                [model.heads[name] for name in DIMS],
                ListConcat(),
                DataLoader(train.dataset(), batch_size=BATCH, shuffle=True),
                DataLoader(val.dataset(), batch_size=BATCH),
                args.epochs,
                RATE,
                gb_epoch=args.super_epoch,
                v_rate=HOLDOUT_SHARE,
                optimtype=torch.optim.SGD,
                finetune_epoch=args.refit_epochs,
                savedir=f"{folder}/best.pt",
                track_complexity=False,
            )
            cpu_s = time.process_time() - started_s
            # MultiBench saves a whole pickled module. This process has just written it, so it is safe to load.
            best = torch.load(f"{folder}/best.pt", weights_only=False).eval()
    finally:
        module.gb_estimate = estimate
    return Outcome(accuracy=_accuracy(best, test), cpu_s=cpu_s, weights=tuple(weights[-1]))


@contextlib.contextmanager
def multibench(checkout: Path) -> Iterator[Any]:
    """Import MultiBench's module with empty replacements for its memory meters, plots and progress bars."""
    if not (checkout / "training_structures/gradient_blend.py").is_file():
        raise ValueError(
            f"{checkout} is not a checkout of MultiBench, because it has no training_structures/gradient_blend.py"
        )
    replaced = {
        "eval_scripts.complexity": ("all_in_one_train", "all_in_one_test"),
        "eval_scripts.robustness": ("relative_robustness", "effective_robustness", "single_plot"),
        "tqdm": ("tqdm",),
    }
    before = dict(sys.modules)
    for name, functions in replaced.items():
        replacement: Any = types.ModuleType(name)
        replacement.__spec__ = ModuleSpec(name, None)
        for function in functions:
            setattr(replacement, function, lambda *args: args[0])
        sys.modules[name] = replacement
    sys.path.insert(0, str(checkout))
    try:
        module: Any = importlib.import_module("training_structures.gradient_blend")
        module.DataLoader = lambda *args, num_workers, **kwargs: DataLoader(*args, **kwargs)
        yield module
    finally:
        sys.path.remove(str(checkout))
        for name in set(sys.modules) - set(before):
            del sys.modules[name]
        sys.modules.update(before)


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.vs_multibench", description=(__doc__ or "").split("\n")[0]
    )
    parser.add_argument("checkout", type=Path, help="checkout of github.com/pliang279/MultiBench")
    parser.add_argument("--seeds", type=int, default=5, help="number of trainings per method")
    parser.add_argument("--clips", type=int, default=600, help="number of training clips, including V")
    parser.add_argument("--epochs", type=int, default=30)
    parser.add_argument(
        "--super-epoch", type=int, default=10, help="epochs between two estimates, and length of the probes"
    )
    parser.add_argument("--refit-epochs", type=int, default=5, help="epochs of the fused head per super-epoch")
    args = parser.parse_args()
    torch.set_num_threads(1)
    outcomes_by_method: dict[str, list[Outcome]] = defaultdict(list)
    with multibench(args.checkout) as module:
        for seed in range(args.seeds):
            rng = np.random.default_rng(seed)
            centres = {name: SIGNAL[name] * rng.normal(size=(CLASSES, dim)) for name, dim in DIMS.items()}
            centres["b"] /= np.sqrt(DIMS["b"] / DIMS["a"])
            train, val, test = (make_split(n, centres, rng) for n in (args.clips, VAL_CLIPS, TEST_CLIPS))
            shared = {"train": train, "test": test, "args": args}
            runs: dict[str, Callable[[BlendModel], Outcome]] = {
                "MultiBench, as shipped": partial(train_multibench, module=module, val=val, delta=False, **shared),
                "MultiBench, delta": partial(train_multibench, module=module, val=val, delta=True, **shared),
                **{
                    f"gblend {method}": partial(train_gblend, method=method, seed=seed, **shared)
                    for method in ("naive", "equal", "online", "online + refit")
                },
            }
            for name, run in runs.items():
                outcomes_by_method[name].append(run(make_network(seed)))
    print(report(outcomes_by_method, args))
    return 0


def report(outcomes_by_method: dict[str, list[Outcome]], args: argparse.Namespace) -> str:
    """Return the table and a summary. Differences are means over pairs with the same seed."""
    shipped = outcomes_by_method["MultiBench, as shipped"]
    rows: list[list[object]] = []
    for name, outcomes in outcomes_by_method.items():
        accuracies = [outcome.accuracy for outcome in outcomes]
        differences = [outcome.accuracy - other.accuracy for outcome, other in zip(outcomes, shipped, strict=True)]
        weights = outcomes[-1].weights
        rows.append(
            [
                name,
                f"{statistics.mean(accuracies):.3f} (SD {_sd(accuracies):.3f})",
                f"{statistics.mean(differences):+.3f} (SD {_sd(differences):.3f})",
                statistics.mean(outcome.cpu_s for outcome in outcomes),
                " ".join(f"{weight:.3f}" for weight in weights) or "-",
            ]
        )
    ours_s, theirs_s = (
        statistics.mean(o.cpu_s for o in outcomes_by_method[name])
        for name in ("gblend online + refit", "MultiBench, as shipped")
    )
    gain = statistics.mean(
        a.accuracy - b.accuracy for a, b in zip(outcomes_by_method["gblend online + refit"], shipped, strict=True)
    )
    headers = ["method", "test accuracy", "over shipped", "CPU s", "last weights (a, b, fused; last seed)"]
    return "\n".join(
        [
            f"{args.clips} training clips, {args.epochs} epochs, {args.seeds} seeds, chance {1 / CLASSES:.3f}",
            "",
            table(headers, rows),
            "",
            f"gblend online + refit over MultiBench as shipped: accuracy {gain:+.3f}, CPU time {ours_s / theirs_s:.2f}",
        ]
    )


def _sd(values: list[float]) -> float:
    return statistics.stdev(values) if len(values) > 1 else float("nan")


if __name__ == "__main__":
    sys.exit(main())
