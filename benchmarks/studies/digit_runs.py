"""Trains the models of `benchmarks.studies.when_blending`, and measures whether they use the audio."""

import statistics
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache
from pathlib import Path

import torch
from torch.utils.data import DataLoader

import gblend as gb
from benchmarks.shared.intervals import Hits, hits_of
from benchmarks.studies import digit_models
from gblend.methods import method_name
from gblend.results.run_notes import has_diverged
from gblend.runs.finished_runs import FinishedRun, read_run
from gblend.runs.plan import make_plan
from gblend.schemas.heads import FUSED
from gblend.schemas.run import STACK
from gblend.workers.train_runs import train_in_process

RATES = {"sgd": (0.01, 0.02, 0.04, 0.08, 0.16, 0.32, 0.64), "adamw": (0.0004, 0.001, 0.003, 0.008, 0.02, 0.05, 0.12)}
TUNING_SEEDS, SEEDS = range(2), range(5)
VIDEO, AUDIO = "video", "speech"


def recipe(optimizer: str, rate: float) -> gb.TrainConfig:
    """Return 380 steps for the small encoders. V is val, and the rules against noise are those of ``small-cpu``."""
    base, module = gb.recipes.small_cpu(), "benchmarks.studies.digit_models"
    encoders = gb.EncodersConfig(other={VIDEO: f"{module}:FrameCnn", AUDIO: f"{module}:Mlp"})
    decay = 1e-4 if optimizer == "sgd" else 1e-2
    settings = {"optim.name": optimizer, "optim.learning_rate": rate, "optim.weight_decay": decay}
    return replace(
        base,
        name="digits",
        modalities=(VIDEO, AUDIO),
        batch_size=32,
        min_epoch_steps=37,
        precise_bn_iters=0,
        predict_by="fused",
        model=gb.ModelConfig(encoders=encoders, fused_layers=1, fused_hidden=digit_models.WIDTH),
        optim=replace(base.optim, warmup_epochs=0.75),
        blend=replace(base.blend, holdout_share=0.0, refit_epochs=0),
    ).with_settings(settings)


def fixed(*, video: float, audio: float) -> str:
    """Return the method with these loss weights. The fused head has the rest, and heads are in alphabetical order.

    >>> fixed(video=0.1, audio=0.8)
    'fixed(fixed_weights=(0.8, 0.1, 0.1))'
    """
    return f"fixed(fixed_weights={(audio, video, round(1 - video - audio, 6))})"


def untried_rates(rates: Sequence[float], scores: Mapping[float, float]) -> list[float]:
    """Return the learning rates to try next: the three in the middle, and then the neighbors of the best one.

    Loss weights scale the gradients. So a method whose best rate lies outside a fixed grid would lose for that alone.

    >>> untried_rates([1, 2, 4, 8, 16], {}), untried_rates([1, 2, 4, 8, 16], {2: 0.5, 4: 0.6, 8: 0.7})
    ([2, 4, 8], [16])
    """
    best = rates.index(max(scores, key=scores.__getitem__)) if scores else len(rates) // 2
    return [rate for rate in rates[max(0, best - 1) : best + 2] if rate not in scores]


@dataclass(frozen=True, kw_only=True, slots=True)
class Row:
    """One method at one learning rate. Lists have a value for each seed, or none if the model lacks what it needs."""

    rate: float
    rates_tried: int
    accuracy: list[float]
    """On test, by the fused head, as in the paper."""
    hits: list[Hits]
    stack_hits: list[Hits]
    stack: list[float] = field(default_factory=list)
    stack_without_audio: list[float] = field(default_factory=list)
    """Only the head of the video is left to it."""
    without_audio: list[float] = field(default_factory=list)
    """Accuracy of the fused head with zeros for the features of the audio."""
    dead_units: list[float] = field(default_factory=list)
    """Fraction of the outputs of the audio encoder that are 0 for all clips of test."""
    weights: list[dict[str, float]] = field(default_factory=list)
    """Loss weights by head, averaged over the epochs."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Setup:
    """A dataset and an optimizer. ``out`` keeps their runs, so none is trained twice."""

    data: str
    optimizer: str
    out: Path

    def train(self, method: str, rate: float, seeds: Sequence[int]) -> list[FinishedRun]:
        """Return a run for each seed."""
        return train_runs(self.data, recipe(self.optimizer, rate), method, seeds, self.out / str(rate))

    def tuned(self, method: str) -> Row:
        """Measure a method at the learning rate with the best mean accuracy on val."""
        val: dict[float, float] = {}
        while rates := untried_rates(RATES[self.optimizer], val):
            for rate in rates:
                val[rate] = statistics.mean(_accuracy(run, "val") for run in self.train(method, rate, TUNING_SEEDS))
        return replace(self.at_rate(method, max(val, key=val.__getitem__)), rates_tried=len(val))

    def at_rate(self, method: str, rate: float) -> Row:
        """Measure a method at one learning rate."""
        runs = self.train(method, rate, SEEDS)
        row = scores_of(runs)
        if FUSED not in runs[0].result.heads:
            return row
        without_audio, dead_units = zip(*(_audio_use(run, self.data) for run in runs), strict=True)
        lacking = [run.result.without[AUDIO]["test"] for run in runs if run.result.without]
        return replace(
            row,
            stack_without_audio=[scores[STACK].value for scores in lacking if STACK in scores],
            without_audio=list(without_audio),
            dead_units=list(dead_units),
            weights=[
                {head: statistics.mean(epoch.weights[head] for epoch in run.history[1:]) for head in run.result.heads}
                for run in runs
            ],
        )


def train_runs(data: str, config: gb.TrainConfig, method: str, seeds: Sequence[int], out: Path) -> list[FinishedRun]:
    """Return a run for each seed, trained in this process. `gblend.compare` would also draw a report for every call."""
    name, compute, folder = method_name(method), gb.ComputeConfig(in_process=True, checkpoint_every=0), out.absolute()
    plan = make_plan(data, config, [name], seeds, compute=compute, directory_of=lambda run: f"{folder}/{run.name}")
    train_in_process([plan], compute)
    return [read_run(run.directory) for run in plan.runs if run.spec.method == name]


def scores_of(runs: Sequence[FinishedRun]) -> Row:
    """Return the test accuracies of runs with one learning rate."""
    return Row(
        rate=runs[0].config["optim"]["learning_rate"],
        rates_tried=1,
        accuracy=[_accuracy(run, "test") for run in runs],
        hits=[hits_of(run, run.result.heads[-1]) for run in runs],
        stack_hits=[hits_of(run, STACK) for run in runs if run.result.predictions],
        stack=[run.result.predictions.scores["test"][STACK].value for run in runs if run.result.predictions],
    )


def _accuracy(run: FinishedRun, split: str) -> float:
    """A model that has diverged scores 0."""
    return 0.0 if has_diverged(run) else run.result.scores[split][run.result.heads[-1]].value


@cache
def _test_batch(data: str) -> dict:
    clips = gb.ClipDataset(data, split="test")
    return next(iter(DataLoader(clips, batch_size=len(clips))))


@torch.no_grad()
def _audio_use(run: FinishedRun, data: str) -> tuple[float, float]:
    """Return `Row.without_audio` and `Row.dead_units`."""
    model, batch, features = gb.load_network(run.directory), _test_batch(data), {}
    for name, encoder in model.network.encoders.items():
        encoder.register_forward_hook(lambda _module, _inputs, output, name=name: features.update({name: output}))
    model(batch["inputs"])
    is_right = model.network.fused_logits(features, [VIDEO]).argmax(dim=1) == batch["label"]
    return is_right.float().mean().item(), (features[AUDIO].amax(dim=0) == 0).float().mean().item()
