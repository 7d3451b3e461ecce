"""Defines the variants of `benchmarks.studies.study` and trains their runs."""

import json
import shutil
import time
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import torch

from gblend.api.settings import resolve_config
from gblend.config import EncodersConfig, ModelConfig, TrainConfig
from gblend.data.annotations import read_folds, with_annotations
from gblend.data.run_data import load_run_data
from gblend.methods import RunSpec, needed_runs
from gblend.recipes import features, small_cpu
from gblend.runs.runner import Runner
from gblend.storage.dataset_files import read_dataset_info

SGD = "-sgd"
"""End of the names of recipes that train with SGD, as in the paper, instead of AdamW."""

RATES = {
    "small-cpu": (3e-3, 1e-2),
    "features": (1e-3, 3e-3),
    "fine-tuned": (1e-3, 3e-3),
    f"small-cpu{SGD}": (3e-2, 1e-1),
    f"features{SGD}": (1e-2, 3e-2),
}
"""Learning rates by recipe."""

EPOCHS = {"small-cpu": 40, "features": 60, "fine-tuned": 40}
"""Largest number of epochs by recipe, with either optimizer. Few runs should reach it."""

SHORT_EPOCHS = {"small-cpu": 8, "features": 10, "fine-tuned": 8}
"""Epochs by recipe if all runs train the same number (patience 0)."""

CONV_ENCODERS: dict[str, Any] = {
    "model.tensor_encoder": "conv",
    "model.tensor_width": 64,
    "model.tensor_dropout": ModelConfig().tensor_dropout,
    "model.fused_layers": ModelConfig().fused_layers,
    "model.fused_dropout": 0.5,
    "min_epoch_steps": 0,
    "blend.holdout_share": 0.2,
    "blend.refit_epochs": 2,
    "predict_by": "stack",
}
"""Changes of the recipe ``features`` for these studies: early stopping needs val, so V comes from train."""

ENCODER = "timm:resnet18.a1_in1k"
"""Pre-trained encoder of frames, whose last block the recipe ``fine-tuned`` trains."""

TWICE = ", twice the epochs"
"""End of the names of variants that train longer, with patience 0. They cost as much as ``pretrain+equal``."""

TOKENS = ", tokens"
"""End of the names of variants whose fusion is a Transformer."""

CPU_FILE = "cpu.json"
"""File with the CPU seconds of a run. It is written last, so it marks a finished run."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Variant:
    """A training method with settings."""

    method: str
    """Name of the method."""
    blend: dict[str, Any] = field(default_factory=dict)
    """Settings of ``blend`` that differ from the recipe."""
    model: dict[str, Any] = field(default_factory=dict)
    """Settings of ``model`` that differ from the recipe."""
    epochs_factor: int = 1
    """Factor for the number of epochs."""


@dataclass(frozen=True, kw_only=True, slots=True)
class StudySet:
    """A dataset and how models are trained on it."""

    data: str
    """Dataset directory."""
    recipe: str = "small-cpu"
    """Recipe, a key of `RATES`."""
    folds: str = ""
    """Column with folds. A repeat tests on one fold. Empty: all repeats have the splits of the dataset."""
    epochs: int = 10
    """Epochs of a run, except for variants that train longer."""
    patience: int = 0
    """Epochs without a better score on val after which a run ends. 0: it trains all epochs."""
    methods: tuple[str, ...] = ()
    """Variants of joint models to train besides ``naive`` and ``equal``. Empty: all."""
    few_rates: tuple[float, ...] = ()
    """Learning rates to try. Empty: those of the recipe in `RATES`."""

    @property
    def name(self) -> str:
        """Name for tables and directories.

        >>> StudySet(data="sets/games-600/data").name, StudySet(data="water", recipe="features").name
        ('games-600', 'water-features')
        """
        path = Path(self.data)
        name = path.parent.name if path.name == "data" else path.name
        return name if self.recipe == "small-cpu" else f"{name}-{self.recipe}"

    @property
    def rates(self) -> tuple[float, ...]:
        """Learning rates to try."""
        return self.few_rates or RATES[self.recipe]

    def config(self, variant: Variant, *, rate: float, repeat: int = 0) -> TrainConfig:
        """Return the configuration of a run."""
        first = {"first_epochs": max(1, round(0.4 * self.epochs)), "next_epochs": max(1, round(0.3 * self.epochs))}
        if self.recipe.startswith("small-cpu"):
            base = small_cpu()
            window = replace(base.input, frames=4, frame_step=4, scale_px=None)
            base = replace(base, modalities=("rgb", "logmel"), input=window)
        elif self.recipe == "fine-tuned":
            base = small_cpu()
            window = replace(base.input, frames=1, frame_step=4, scale_px=None, crop_px=224)
            model = replace(base.model, encoders=EncodersConfig(rgb=ENCODER, size_px=112))
            base = replace(base, modalities=("rgb", "logmel"), input=window, model=model)
        else:
            base = resolve_config(features().with_settings(CONV_ENCODERS), data=self.data, out=self.data)
        if self.recipe.endswith(SGD):
            base = replace(base, optim=replace(base.optim, name="sgd", weight_decay=1e-4))
        return replace(
            base,
            name="study",
            epochs=self.epochs * variant.epochs_factor,
            patience=self.patience,
            fold=self._fold(repeat),
            optim=replace(base.optim, learning_rate=rate),
            model=replace(base.model, **variant.model),
            blend=replace(base.blend, **first, **variant.blend),
        )

    def _fold(self, repeat: int) -> str:
        if not self.folds:
            return ""
        info = read_dataset_info(self.data)
        names = list(read_folds(self.data, with_annotations(self.data, info, info.annotations), self.folds).clips)
        return f"{self.folds}={names[repeat % len(names)]}"


def parse_set(text: str, *, epochs: int | None = None, patience: int = 0, **settings: Any) -> StudySet:
    """Parse ``DATA[:RECIPE[:FOLDS]]``. Without ``epochs``, it is that of the recipe in `EPOCHS` or `SHORT_EPOCHS`.

    >>> of = parse_set("water:features:material_fold", patience=8)
    >>> of.data, of.recipe, of.folds, of.epochs, of.rates
    ('water', 'features', 'material_fold', 60, (0.001, 0.003))
    """
    data, recipe, folds = [*text.split(":"), "", ""][:3]
    recipe = recipe or "small-cpu"
    if recipe not in RATES or text.count(":") > 2:
        raise ValueError(f"a dataset must be DATA[:RECIPE[:FOLDS]] with recipe {' or '.join(RATES)}, got {text!r}")
    of_recipe = (EPOCHS if patience else SHORT_EPOCHS)[recipe.removesuffix(SGD)]
    return StudySet(data=data, recipe=recipe, folds=folds, epochs=epochs or of_recipe, patience=patience, **settings)


def all_variants(of: StudySet, modalities: tuple[str, ...]) -> dict[str, Variant]:
    """Return the variants to train, those that others need first.

    ``ogm-ge`` scales gradients, which AdamW undoes. So it is trained with SGD only, as published. The branches of
    ``detached`` share no parameters, so a weight is only a step size, which matters to SGD. With weights of 1, each
    encoder trains as fast as alone. Transformers are compared on features, where the fusion does most of the work.
    """
    scaling = ("ogm-ge",) if of.recipe.endswith(SGD) else ()
    plain = ("naive", "pretrain", "umt", "i2m2", *scaling, "equal", "pretrain+equal", "mmpareto", "offline", "online")
    longer = {f"{name}{TWICE}": Variant(method=name, epochs_factor=2) for name in ("naive", "equal")}
    tokens = {f"{name}{TOKENS}": Variant(method=name, model={"fusion": "tokens"}) for name in ("naive", "equal")}
    joint = {
        **{name: Variant(method=name) for name in plain},
        "detached": Variant(method="detached", blend={"scale": "heads"}),
        **(tokens if of.recipe.startswith("features") else {}),
        **({} if of.patience else longer),
    }
    if unknown := set(of.methods) - set(joint):
        raise ValueError(f"--methods must be of {', '.join(joint)}, got {', '.join(sorted(unknown))}")
    single = {f"uni:{name}": Variant(method=f"uni:{name}") for name in modalities}
    always = ("naive", "equal")  # Others build on the first, and the summary compares with the second.
    chosen = {*always, *of.methods} if of.methods else joint.keys()
    return single | {name: variant for name, variant in joint.items() if name in chosen}


@dataclass(frozen=True, kw_only=True, slots=True)
class Job:
    """Runs that one process trains one after the other, with the same repeat and learning rate."""

    of: StudySet
    """Dataset of the runs."""
    out: str
    """Directory of the study."""
    repeat: int
    """Number of the repeat: the seed, and the position of the fold."""
    rate: float
    """Learning rate."""
    variants: tuple[str, ...]
    """Names of the variants."""


def run_directory(out: str, of: StudySet, variant: str, rate: float, repeat: int) -> Path:
    """Return the directory of a run."""
    name = variant.replace(TWICE, "-twice").replace(TOKENS, "-tokens").replace(":", "-").replace("+", "-")
    epochs = f"{of.epochs}-patience-{of.patience}" if of.patience else str(of.epochs)
    return Path(out) / "runs" / f"{of.name}-{epochs}" / f"{rate:g}" / f"{name}-{repeat}"


def train_runs(job: Job) -> None:
    """Train the runs of a job that are not finished."""
    torch.set_num_threads(1)
    base = job.of.config(Variant(method="naive"), rate=job.rate, repeat=job.repeat)
    run_data = load_run_data(job.of.data, base)
    variants = all_variants(job.of, run_data.modalities)
    for name in job.variants:
        config = job.of.config(variants[name], rate=job.rate, repeat=job.repeat)
        spec = RunSpec(method=variants[name].method, seed=job.repeat)
        needed = {
            head: str(run_directory(job.out, job.of, other.method, job.rate, job.repeat))
            for head, other in needed_runs(spec, run_data.modalities, config).items()
        }
        directory = run_directory(job.out, job.of, name, job.rate, job.repeat)
        if (directory / CPU_FILE).exists():
            continue
        shutil.rmtree(directory, ignore_errors=True)  # A stopped run starts again, because its CPU time is unknown.
        started_s = time.process_time()
        runner = Runner(data=run_data, config=config, data_path=job.of.data)
        runner.run(spec, str(directory), needed)
        cpu_s = time.process_time() - started_s
        (directory / CPU_FILE).write_text(json.dumps(cpu_s))
        print(f"{job.of.name} {name} {job.rate:g} repeat {job.repeat}: {cpu_s:.0f} s", flush=True)
