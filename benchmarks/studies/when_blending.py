"""Asks when Gradient-Blending helps: spoken and written digits, with audio from nearly useless to useful.

    python -m benchmarks.when_blending DIGITS --out DIR [--figure docs/when-blending.svg]

DIGITS has the folders ``weak-audio`` and ``both`` (docs/results.md). For SGD, two levels between them add noise to
``both``. Every method takes the one of three learning rates that is best on val, over two seeds. Only that one trains
with five seeds and is read on test. Models are scored by their fused head, as in the paper.
"""

import argparse
import json
import logging
import statistics
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import matplotlib.figure
import torch

import gblend as gb
from benchmarks.shared.table import table
from benchmarks.studies import digit_models
from benchmarks.studies.paper_effect import paired

LEVELS = {
    "weak audio": ("weak-audio", 0.0),
    "noise 3.2": ("both", 3.2),
    "noise 1.6": ("both", 1.6),
    "useful audio": ("both", 0.0),
}
"""The folder of each level, and the RMS of the added noise relative to that of a clip."""

RATES = {"sgd": (0.04, 0.08, 0.16), "adamw": (0.003, 0.008, 0.02)}
TUNING_SEEDS, SEEDS = 2, 5


@dataclass(frozen=True, kw_only=True, slots=True)
class Variant:
    """Methods that are compared with the same settings, by the titles of their rows."""

    methods: dict[str, str]
    settings: dict[str, Any] = field(default_factory=dict)


MAIN = {"video alone": "uni:video", "audio alone": "uni:speech"} | {
    name: name for name in ("naive", "equal", "offline", "online")
}
CONTROLS = {
    "paper": Variant(
        methods={"offline, the paper's formula": "offline"},
        settings={"blend.probe_end": "last", "blend.overfitting_floor": "none", "blend.shrinkage": 0.0},
    ),
    "accuracy": Variant(methods={"offline, by accuracy": "offline"}, settings={"blend.measure": "accuracy"}),
    "fixed": Variant(methods={"fixed, 0.8 for video": "fixed"}, settings={"blend.fixed_weights": (0.1, 0.8, 0.1)}),
    "reversed": Variant(methods={"fixed, 0.8 for audio": "fixed"}, settings={"blend.fixed_weights": (0.8, 0.1, 0.1)}),
}
"""Further variants, for weak audio with SGD. The order of the weights is speech, video, fused."""


def recipe(optimizer: str, rate: float) -> gb.TrainConfig:
    """Return 380 steps for the small encoders. V is val, and the rules against noise are those of ``small-cpu``."""
    base, module = gb.recipes.small_cpu(), "benchmarks.studies.digit_models"
    encoders = gb.EncodersConfig(other={"video": f"{module}:FrameCnn", "speech": f"{module}:Mlp"})
    decay = 1e-4 if optimizer == "sgd" else 1e-2
    settings = {"optim.name": optimizer, "optim.learning_rate": rate, "optim.weight_decay": decay}
    return replace(
        base,
        name="digits",
        modalities=("video", "speech"),
        batch_size=32,
        min_epoch_steps=37,
        predict_by="fused",
        model=gb.ModelConfig(encoders=encoders, fused_layers=1, fused_hidden=digit_models.WIDTH),
        optim=replace(base.optim, warmup_epochs=0.75),
        blend=replace(base.blend, holdout_share=0.0, refit_epochs=0),
    ).with_settings(settings)


def measure(data: gb.Dataset, variant: Variant, optimizer: str, out: Path) -> dict[str, dict[str, Any]]:
    """Return for each row its learning rate, and for every seed its test accuracies and its last loss weights."""

    def train(rate: float, methods: list[str], seeds: int) -> list[gb.Run]:
        config = recipe(optimizer, rate).with_settings(variant.settings)
        compute = gb.ComputeConfig(in_process=True, checkpoint_every=0)
        comparison = gb.compare(data, config, methods=methods, seeds=range(seeds), out=out / str(rate), compute=compute)
        return sorted((run for run in comparison.runs if run.seed < seeds), key=lambda run: run.seed)

    methods = list(variant.methods.values())
    tuning = {rate: train(rate, methods, TUNING_SEEDS) for rate in RATES[optimizer]}
    chosen = {
        method: max(tuning, key=lambda rate: sum(run.scores["val"] for run in tuning[rate] if run.method == method))
        for method in methods
    }
    runs = {rate: train(rate, [m for m in methods if chosen[m] == rate], SEEDS) for rate in {*chosen.values()}}
    return {
        title: {"rate": chosen[method], **_results([run for run in runs[chosen[method]] if run.method == method])}
        for title, method in variant.methods.items()
    }


def _results(runs: list[gb.Run]) -> dict[str, Any]:
    results = [json.loads(Path(run, "result.json").read_text()) for run in runs]
    stacks = [(result["predictions"] or {}).get("scores", {}).get("test", {}).get("stack") for result in results]
    last = [{row["head"]: row["weight"] for row in run.history.to_pylist()} for run in runs]
    return {
        "test": [run.scores["test"] for run in runs],
        "stack": [stack["metrics"]["accuracy"] for stack in stacks if stack],
        "weights": {head: statistics.mean(weights[head] or 0.0 for weights in last) for head in last[0]},
    }


def rows_text(rows: dict[str, dict[str, Any]]) -> str:
    """Format the results of one level and optimizer."""
    equal = rows["equal"]
    cells = [
        [
            title,
            f"{row['rate']:g}",
            f"{statistics.mean(row['test']):.3f}",
            paired(row["test"], equal["test"]),
            paired(row["test"], rows["video alone"]["test"]),
            paired(row["stack"], equal["stack"]) if row["stack"] else "",
            " ".join(f"{head} {weight:.2f}" for head, weight in row["weights"].items()),
        ]
        for title, row in rows.items()
    ]
    return table(["", "rate", "test", "minus equal", "minus video", "stack, minus equal's", "weights"], cells)


def write_figure(results: dict[str, dict[str, dict[str, Any]]], path: Path) -> None:
    """Draw the test accuracy of every method over that of the audio alone, with standard errors over the seeds."""
    figure = matplotlib.figure.Figure(figsize=(8, 3.3), layout="constrained")
    styles = {"video alone": "k:", "naive": "C3s-", "equal": "C1^-", "offline": "C0o-", "online": "C2d-"}
    panels = figure.subplots(1, len(results), sharey=True, squeeze=False)[0]
    for axes, (optimizer, levels) in zip(panels, results.items(), strict=True):
        audio = [statistics.mean(rows["audio alone"]["test"]) for rows in levels.values()]
        for title, style in styles.items():
            scores = [rows[title]["test"] for rows in levels.values()]
            errors = [statistics.stdev(each) / len(each) ** 0.5 for each in scores]
            axes.errorbar(audio, [*map(statistics.mean, scores)], errors, fmt=style, label=title, capsize=2, ms=4)
        axes.set(title={"sgd": "SGD", "adamw": "AdamW"}[optimizer], xlabel="test accuracy of the audio alone")
        axes.spines[["top", "right"]].set_visible(False)
    panels[0].set_ylabel("test accuracy")
    figure.legend(*panels[0].get_legend_handles_labels(), loc="outside right center", frameon=False)
    with matplotlib.rc_context({"svg.fonttype": "none", "svg.hashsalt": "gblend"}):
        figure.savefig(path, metadata={"Date": None} if path.suffix == ".svg" else None)


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("digits", type=Path, help="folder with weak-audio and both")
    parser.add_argument("--out", type=Path, required=True, help="directory that keeps datasets and runs")
    parser.add_argument("--levels", nargs="+", default=list(LEVELS), choices=LEVELS)
    parser.add_argument("--optimizers", nargs="+", default=list(RATES), choices=RATES)
    parser.add_argument("--figure", type=Path, help="image file to write")
    args = parser.parse_args()
    torch.set_num_threads(1)
    logging.getLogger("gblend").setLevel(logging.ERROR)  # Weak audio and high rates do not learn, as intended.
    results: dict[str, dict[str, dict[str, Any]]] = {optimizer: {} for optimizer in args.optimizers}
    for optimizer in args.optimizers:
        for level in (level for level in args.levels if optimizer == "sgd" or not LEVELS[level][1]):
            (folder, noise), out = LEVELS[level], args.out / level.replace(" ", "-")
            if not (file := out / f"{optimizer}.json").exists():
                data, rows = digit_models.digit_dataset(args.digits / folder, noise=noise, out=out / "data"), {}
                variants = {
                    "main": Variant(methods=MAIN),
                    **(CONTROLS if (folder, optimizer) == ("weak-audio", "sgd") else {}),
                }
                for name, variant in variants.items():
                    rows |= measure(data, variant, optimizer, out / f"{optimizer}-{name}")
                file.write_text(json.dumps(rows))
            results[optimizer][level] = json.loads(file.read_text())
            print(f"{level}, {optimizer}\n{rows_text(results[optimizer][level])}\n", flush=True)
    if args.figure:
        write_figure(results, args.figure)


if __name__ == "__main__":
    main()
