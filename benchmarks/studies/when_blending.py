"""Asks when Gradient-Blending helps: spoken and written digits, with audio from nearly useless to useful.

    python -m benchmarks.when_blending DIGITS --out DIR [--three-rates] [--figure docs/when-blending.svg]

DIGITS has the folders ``weak-audio`` and ``both``, as `benchmarks.studies.digit_clips` writes them. For SGD, two levels
between them add noise to ``both``. Every method takes the learning rate that is best on val, over two seeds. Only that
one trains with five seeds and is read on test. Models are scored by their fused head, as in the paper.
"""

import argparse
import json
import logging
import statistics
from collections.abc import Iterator, Mapping, Sequence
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

RATES = {"sgd": (0.01, 0.02, 0.04, 0.08, 0.16, 0.32, 0.64), "adamw": (0.0004, 0.001, 0.003, 0.008, 0.02, 0.05, 0.12)}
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


def untried_rates(rates: Sequence[float], scores: Mapping[float, float]) -> list[float]:
    """Return the learning rates to try next: the three in the middle, and then the neighbors of the best one.

    Loss weights scale the gradients. So a method whose best rate lies outside a fixed grid would lose for that alone.

    >>> untried_rates([1, 2, 4, 8, 16], {}), untried_rates([1, 2, 4, 8, 16], {2: 0.5, 4: 0.6, 8: 0.7})
    ([2, 4, 8], [16])
    """
    best = rates.index(max(scores, key=scores.__getitem__)) if scores else len(rates) // 2
    return [rate for rate in rates[max(0, best - 1) : best + 2] if rate not in scores]


def measure(
    data: gb.Dataset, variant: Variant, optimizer: str, rates: Sequence[float], out: Path
) -> dict[str, dict[str, Any]]:
    """Return for each row its learning rate, and for every seed its test accuracies and its last loss weights."""

    def train(wanted: Sequence[tuple[str, float]], seeds: int) -> Iterator[tuple[str, float, list[gb.Run]]]:
        compute = gb.ComputeConfig(in_process=True, checkpoint_every=0)
        for rate in sorted({rate for _, rate in wanted}):
            config = recipe(optimizer, rate).with_settings(variant.settings)
            methods, folder = [method for method, its_rate in wanted if its_rate == rate], out / str(rate)
            try:
                runs = gb.compare(data, config, methods=methods, seeds=range(seeds), out=folder, compute=compute).runs
            except gb.JobError as error:
                if "lower --optim.learning-rate" not in str(error):
                    raise
                runs = []  # All have diverged, so this rate scores 0.
            for method in methods:
                yield method, rate, sorted((run for run in runs if run.method == method), key=lambda run: run.seed)

    val: dict[str, dict[float, float]] = {method: {} for method in variant.methods.values()}
    while wanted := [(method, rate) for method in val for rate in untried_rates(rates, val[method])]:
        for method, rate, runs in train(wanted, TUNING_SEEDS):
            val[method][rate] = sum(run.scores.get("val", 0.0) for run in runs) / TUNING_SEEDS
    chosen = [(method, max(scores, key=scores.__getitem__)) for method, scores in val.items()]
    rows = {method: {"rate": rate, "val": val[method], **_results(runs)} for method, rate, runs in train(chosen, SEEDS)}
    return {title: rows[method] for title, method in variant.methods.items()}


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
            f"{row['rate']:g}, of {len(row['val'])}",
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
    parser.add_argument("--three-rates", action="store_true", help="try only the three learning rates in the middle")
    parser.add_argument("--figure", type=Path, help="image file to write")
    args = parser.parse_args()
    torch.set_num_threads(1)
    logging.getLogger("gblend").setLevel(logging.ERROR)  # Weak audio and high rates do not learn, as intended.
    results: dict[str, dict[str, dict[str, Any]]] = {optimizer: {} for optimizer in args.optimizers}
    for optimizer in args.optimizers:
        rates = RATES[optimizer][2:-2] if args.three_rates else RATES[optimizer]
        for level in (level for level in args.levels if optimizer == "sgd" or not LEVELS[level][1]):
            (folder, noise), out = LEVELS[level], args.out / level.replace(" ", "-")
            if not (file := out / f"{optimizer}-{len(rates)}-rates.json").exists():
                data, rows = digit_models.digit_dataset(args.digits / folder, noise=noise, out=out / "data"), {}
                variants = {
                    "main": Variant(methods=MAIN),
                    **(CONTROLS if (folder, optimizer) == ("weak-audio", "sgd") else {}),
                }
                for name, variant in variants.items():
                    rows |= measure(data, variant, optimizer, rates, out / f"{optimizer}-{name}")
                file.write_text(json.dumps(rows))
            results[optimizer][level] = json.loads(file.read_text())
            print(f"{level}, {optimizer}\n{rows_text(results[optimizer][level])}\n", flush=True)
    if args.figure:
        write_figure(results, args.figure)


if __name__ == "__main__":
    main()
