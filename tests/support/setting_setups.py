"""Tiny datasets and encoders on which any setting can be tried, and the outcome of a run on them."""

import hashlib
import logging
import shutil
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

import numpy as np
import torch
import torch.nn.functional as F

import gblend as gb
from gblend.networks.make_model import make_model
from gblend.process.logs import handle_log
from gblend.schemas import FeatureSpec, FlowSpec, RgbSpec, Task, TensorSpec
from tests.support.shards import TASK, Clip, write_column, write_dataset

EVENTS = Task(name="events", kind="multi", classes=("a", "b", "c"))

MEDIA = FeatureSpec(
    modalities=("rgb", "flow", "logmel", "waveform"),
    rgb=RgbSpec(fps=10, short_side_px=24, codec="raw"),
    flow=FlowSpec(codec="raw"),
)

IN_PROCESS = gb.ComputeConfig(in_process=True)

TINY = gb.TrainConfig(name="tiny").with_settings(
    {
        "epochs": 1,
        "batch_size": 24,
        "input": {"frames": 2, "crop_px": 16, "mel_frames": 16},
        "model": {"visual_width": 2, "audio_width": 4, "tensor_width": 8, "fused_hidden": 8},
        "optim.learning_rate": 0.1,
        "blend": {"holdout_share": 0.0, "refit_epochs": 0},
    }
)


@dataclass(frozen=True, kw_only=True)
class Setup:
    """A job in which one setting at a time is changed."""

    data: str = "features"
    """``media``, ``features``, ``multi-label``, ``groups`` or ``without val``."""
    method: str = "equal"
    settings: dict[str, Any]
    """Changes of `TINY`. ``ROOT`` in a text stands for the folder of the encoders and weights."""


@dataclass(frozen=True, kw_only=True)
class Outcome:
    """What a job has trained and said."""

    result: str = ""
    """Digest of the parameters and of the losses of all epochs."""
    warnings: tuple[str, ...] = ()
    refusal: str = ""

    def warns_of(self, setting: str) -> bool:
        flag = f"--{setting.replace('_', '-')}"
        subjects = [line.partition(" no effect")[0] for line in self.warnings if " no effect" in line]
        notes = [line for line in self.warnings if "does not use" in line]
        return any({flag, setting} & {*line.replace(",", " ").split()} for line in (*subjects, *notes))


def classes_of(count: int) -> np.ndarray:
    """Return labels of which the first class has half."""
    return np.array([0, 1, 0, 2, 0, 1])[np.arange(count) % 6]


def features_of(count: int) -> dict[str, np.ndarray]:
    """Return a vector ``a`` that tells the class well, and a wider vector ``b`` that invites overfitting."""
    rng, classes = np.random.default_rng(0), classes_of(count)
    return {
        name: (strength * rng.normal(size=(3, width))[classes] + rng.normal(size=(count, width))).astype(np.float32)
        for name, width, strength in (("a", 4, 1.0), ("b", 12, 0.4))
    }


def write_features(
    root: Path, *, task: Task = TASK, splits: dict[str, int], features: Any = None, group_size: int = 1
) -> str:
    """Write `features_of` with `classes_of`. In a multi-label task, every fourth clip has the last class too."""
    count = sum(splits.values())
    labels: list[Any] = classes_of(count).tolist()
    if task.kind == "multi":
        labels = [sorted({label, 2} if at % 4 == 0 else {label}) for at, label in enumerate(labels)]
    clips = iter(
        [Clip(name=f"{at:03}", label=label, group=f"{at - at % group_size:03}") for at, label in enumerate(labels)]
    )
    by_split = {split: [next(clips) for _ in range(size)] for split, size in splits.items()}
    write_dataset(root, by_split, spec=FeatureSpec(modalities=()), tasks=(task,))
    for name, values in (features or features_of(count)).items():
        train = values[: splits["train"]].astype(np.float64)
        mean, sd = tuple(train.mean(axis=0).tolist()), tuple(train.std(axis=0).tolist())
        spec = TensorSpec(shape=values.shape[1:], mean=mean, sd=sd, sha256=name)
        write_column(root, name, spec, {f"{at:03}": each for at, each in enumerate(values)})
    return str(root)


def write_media(root: Path) -> str:
    """Write clips of noise in all stored modalities, of one second each."""
    rng = np.random.default_rng(0)
    clips = [
        Clip(
            name=str(at),
            label=int(label),
            frames=rng.integers(0, 256, (10, 24, 28, 3), np.uint8),
            flow=rng.integers(0, 256, (9, 48, 28), np.uint8),
            logmel=rng.normal(16, 8, (100, 40)).astype(np.float16),
            waveform=rng.integers(-9000, 9000, 16_000, np.int16),
        )
        for at, label in enumerate(classes_of(9))
    ]
    return write_dataset(root, {"train": clips[:6], "val": clips[6:]}, spec=MEDIA)


@cache
def write_encoder(folder: Path) -> None:
    """Write the pre-trained encoder that has the name of the folder. transformers takes seconds to import."""
    from tests.support import audio_models, image_models

    {
        "dinov2": image_models.write_dinov2,
        "videomae": image_models.write_videomae,
        "ast": lambda path: audio_models.write_ast(path, depth=2),
        "whisper": lambda path: audio_models.write_whisper(path, depth=2),
        "wav2vec2": audio_models.write_wav2vec2,
    }[folder.name](folder)


class Trials:
    """Trains setups with changed settings, below one folder."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.data = {
            "media": write_media(root / "media"),
            "features": write_features(root / "features", splits={"train": 48, "val": 24}),
            "multi-label": write_features(root / "multi", task=EVENTS, splits={"train": 48, "val": 24}),
            "groups": write_features(root / "groups", splits={"train": 48, "val": 24}, group_size=4),
            "without val": write_features(root / "no-val", splits={"train": 48, "test": 6}),
        }
        torch.save(make_model(("rgb", "logmel"), 3, TINY.model, seed=1).state_dict(), root / "weights.pt")
        self._unchanged: dict[str, Outcome] = {}

    def config(self, setup: Setup, changes: dict[str, Any]) -> gb.TrainConfig:
        settings = setup.settings | changes
        for value in settings.values():
            if str(value).startswith("transformers:ROOT/"):
                write_encoder(self.root / value.rpartition("/")[2])
            if value == "ROOT/source" and not (self.root / "source").exists():
                source = TINY.with_settings({"modalities": settings["modalities"]})
                gb.fit(self.data[setup.data], source, out=self.root / "source", compute=IN_PROCESS)
        with_paths = {n: v.replace("ROOT", str(self.root)) if isinstance(v, str) else v for n, v in settings.items()}
        return TINY.with_settings(with_paths)

    def fit(self, setup: Setup, changes: dict[str, Any]) -> gb.Run:
        """Train a run, which replaces the one before."""
        shutil.rmtree(out := self.root / "run", ignore_errors=True)
        config = self.config(setup, changes)
        return gb.fit(self.data[setup.data], config, method=setup.method, out=out, compute=IN_PROCESS)

    def outcome(self, setup: Setup, changes: dict[str, Any]) -> Outcome:
        warnings = []
        try:
            with handle_log(lambda record: warnings.append(record.getMessage()), level=logging.WARNING):
                run = Path(self.fit(setup, changes).path)
        except gb.InputError as error:
            return Outcome(refusal=str(error))
        digest, is_ensemble = hashlib.sha256(), not (run / "history.jsonl").exists()
        for folder in sorted(run.glob("probes/*")) if is_ensemble else [run]:
            digest.update((folder / "history.jsonl").read_bytes())
            for file in sorted(folder.glob("*.pt")):
                for values in torch.load(file).values():
                    digest.update(values.contiguous().numpy().tobytes())
        return Outcome(result=digest.hexdigest(), warnings=tuple(warnings))

    def unchanged(self, setup: Setup) -> Outcome:
        """Return the outcome of the setup itself."""
        if repr(setup) not in self._unchanged:
            self._unchanged[repr(setup)] = self.outcome(setup, {})
        outcome = self._unchanged[repr(setup)]
        assert not outcome.refusal, outcome.refusal
        return outcome


def halve(window: torch.Tensor) -> torch.Tensor:
    """A transform for any modality."""
    return (window / 2).to(window.dtype)


def squared_error(logits: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
    """A loss for both kinds of task."""
    targets = labels if labels.ndim == 2 else F.one_hot(labels, logits.shape[1])
    return (logits.sigmoid() - targets).square().sum(dim=1)


class Moments(torch.nn.Linear):
    """An encoder for any modality. Its features depend on the order of the values."""

    output_dim = 4

    def __init__(self, channels: int) -> None:
        super().__init__(channels, self.output_dim)

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        values = x.reshape(*x.shape[:2], -1)
        return super().forward((values * torch.linspace(1, 2, values.shape[2])).mean(dim=2))
