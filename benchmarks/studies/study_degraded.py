r"""Asks where loss weights matter: one modality of a dataset of features is made worse, step by step.

    python -m benchmarks.study_degraded DATA[:FOLDS] --modality watch --out degraded [--processes 2]

Each *level* is the same dataset with another version of the modality:

    noise     normal noise of 1, 2 or 4 standard deviations is added to each feature
    swapped   a share of the clips has the features of other clips, as if its labels were shuffled for this modality
    wide      the encoder of the modality is 8 or 32 times as wide, so it overfits sooner

On every level, runs with equal weights are compared with estimated ones (``offline``, ``online``), with the inverse of
the estimate of ``offline``, and with fixed weights from a grid: those that are best on val, and as an upper limit those
that are best on test. If even these gain nothing, no rule for the weights can. All runs end when val stops improving.

``OUT/degraded.json`` has the scores, and ``OUT/degraded.svg`` shows them. Stopped and started again, the script keeps
finished runs.
"""

import argparse
import itertools
import json
import shutil
import statistics
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import torch
from matplotlib.figure import Figure
from torch import Tensor, nn

from benchmarks.shared.table import table
from benchmarks.studies.study import run_all
from benchmarks.studies.study_runs import CONV_ENCODERS, StudySet, Variant
from benchmarks.studies.study_tables import spread
from gblend.config import EncodersConfig, TrainConfig
from gblend.data.annotations import read_annotations, rows_by_shard
from gblend.data.clip_index import resolve_modalities
from gblend.data.inputs import stretch
from gblend.data.run_data import load_run_data
from gblend.data.shard_reader import ClipReader
from gblend.embedding.column import ColumnConfig, add_column
from gblend.methods import RunSpec, needed_runs
from gblend.runs.run_files import read_result
from gblend.runs.runner import Runner
from gblend.schemas.run import WEIGHTS_FILE, estimate_record
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.documents import read_lines

LEVELS = {
    "noise": ("noise_1", "noise_2", "noise_4"),
    "swapped": ("swapped_25", "swapped_50", "swapped_75"),
    "wide": ("wide_8", "wide_32"),
}
"""Levels by kind, from better to worse. The first point of each curve is the dataset as it is."""

AS_IT_IS = "as it is"
"""Name of the level without any change."""

FACTORS = {"degraded": (0.0, 0.25, 1.0, 4.0), "fused": (0.25, 1.0, 4.0)}
"""Weights of the grid for the heads of the degraded modality and of all, relative to those of the other heads."""

METHODS = ("equal", "offline", "online", "inverse")
"""Rows besides fixed weights. ``inverse`` is ``fixed`` with the inverse of the weights of ``offline``."""

MODULE = "benchmarks.studies.study_degraded"
"""Where runs find the wide encoders. As a script, this module has another name."""

SMALLEST = 0.01
"""Estimated weights below this count as this much, because 0 has no inverse."""


class WideEncoder(nn.Module):
    """The default encoder of vectors with wider layers. Of a sequence, it averages the features of all steps."""

    def __init__(self, channels: int, *, factor: int) -> None:
        super().__init__()
        self.output_dim = factor * CONV_ENCODERS["model.tensor_width"]
        sizes = itertools.pairwise((channels, self.output_dim, self.output_dim))
        self.layers = nn.Sequential(
            *(m for size in sizes for m in (nn.Linear(*size), nn.LayerNorm(self.output_dim), nn.ReLU()))
        )

    def forward(self, x: Tensor) -> Tensor:
        """Map (batch, channels) or (batch, channels, time) to (batch, output_dim)."""
        return self.layers(x) if x.ndim == 2 else self.layers(x.transpose(1, 2)).mean(dim=1)


wide_8, wide_32 = partial(WideEncoder, factor=8), partial(WideEncoder, factor=32)


def degrade(values: np.ndarray, level: str, parts: Sequence[str | None]) -> np.ndarray:
    """Return another version of the features of all clips. Features are swapped only within a part: a fold or split.

    >>> degrade(np.arange(6.0), "swapped_50", ["a", "a", "a", "a", "b", "b"]).tolist()
    [1.0, 0.0, 2.0, 3.0, 4.0, 5.0]
    """
    kind, _, amount = level.partition("_")
    rng = np.random.default_rng([int(amount), *kind.encode()])
    if kind == "noise":
        deviation = values.std(axis=tuple(range(values.ndim - 1)), keepdims=True)
        return (values + int(amount) * deviation * rng.normal(size=values.shape)).astype(np.float32)
    swapped = values.copy()
    for part in dict.fromkeys(parts):
        clips = np.flatnonzero([name == part for name in parts])
        chosen = rng.permutation(clips)[: round(int(amount) / 100 * len(clips))]
        swapped[chosen] = values[np.roll(chosen, 1)]
    return swapped


def add_levels(source: str, out: Path, modality: str, folds: str, levels: Sequence[str]) -> str:
    """Copy a dataset, add a modality for each level that needs one, and return the path of the copy."""
    data = out / "data"
    if not data.exists():
        shutil.copytree(source, out / "copying", dirs_exist_ok=True)
        (out / "copying").rename(data)
    info = read_dataset_info(str(data))
    new = [level for level in levels if not level.startswith("wide") and f"{modality}_{level}" not in info.columns]
    if not new:
        return str(data)
    clips = pa.concat_tables(rows_by_shard(read_annotations(str(data), info)).values())
    reader = ClipReader(str(data), info, (modality,))
    rows = zip(clips["ledger.shard"].to_pylist(), clips["ledger.row"].to_pylist(), strict=True)
    stored = [reader.read(shard, row) for shard, row in rows]
    has = [clip.has(modality) for clip in stored]
    tensors = [clip.columns[modality].astype(np.float32) for clip in stored if clip.has(modality)]
    if tensors[0].ndim > 1:  # Sequences from files have lengths of their own.
        tensors = [stretch(tensor, info.columns[modality].shape[0]) for tensor in tensors]
    values = np.stack(tensors)
    parts = [part for part, here in zip(clips[folds or "split"].to_pylist(), has, strict=True) if here]
    for level in new:
        name, path = f"{modality}_{level}", str(out / "values.parquet")
        column = pa.array(degrade(values, level, parts).tolist())
        pq.write_table(pa.table({"clip_id": clips["clip_id"].filter(pa.array(has)), name: column}), path)
        add_column(ColumnConfig(data=str(data), name=name, values=path, on_change="redo"))
        Path(path).unlink()
    return str(data)


def fixed_weights(modalities: Sequence[str], degraded: str) -> dict[str, tuple[float, ...]]:
    """Return the weights of the grid by name, each with sum 1, for every modality and the fused head.

    >>> fixed_weights(("rgb", "watch"), "watch")["watch x0, fused x4"]
    (0.2, 0.0, 0.8)
    """
    grid = {}
    for own, fused in itertools.product(*FACTORS.values()):
        weights = [*(own if name == degraded else 1.0 for name in modalities), fused]
        grid[f"{degraded} x{own:g}, fused x{fused:g}"] = tuple(weight / sum(weights) for weight in weights)
    return grid


@dataclass(frozen=True, kw_only=True, slots=True)
class Job:
    """The runs of one repeat on one level."""

    of: StudySet
    """The dataset with all levels."""
    out: str
    """Directory of the study."""
    modality: str
    """Modality that gets worse."""
    modalities: tuple[str, ...]
    """Modalities of the dataset as it was."""
    level: str
    """Level, or ``as it is``."""
    repeat: int
    """Seed, and position of the fold."""
    rate: float
    """Learning rate."""

    def config(self) -> TrainConfig:
        """Return the configuration of the runs."""
        config = self.of.config(Variant(method="naive"), rate=self.rate, repeat=self.repeat)
        if self.level.startswith("wide"):
            encoders = EncodersConfig(other={self.modality: f"{MODULE}:{self.level}"})
            return replace(config, modalities=self.modalities, model=replace(config.model, encoders=encoders))
        return replace(config, modalities=tuple(map(self.version, self.modalities)))

    def version(self, name: str) -> str:
        """Return the modality that stands for another one on this level."""
        is_stored = name == self.modality and self.level.startswith(("noise", "swapped"))
        return f"{name}_{self.level}" if is_stored else name

    def directory(self, row: str) -> Path:
        """Return the directory of a run."""
        name = row.replace(":", "-").replace(", ", "-").replace(" ", "-")
        return Path(self.out, "runs", self.level.replace(" ", "-"), str(self.repeat), name)


def train_level(job: Job) -> None:
    """Train the runs of a job that are not finished."""
    torch.set_num_threads(1)
    config = job.config()
    data = load_run_data(job.of.data, config)
    runner = partial(Runner, data=data, data_path=job.of.data)
    needed = needed_runs(RunSpec(method="offline", seed=job.repeat), data.modalities, config)
    directories = {head: str(job.directory(run.method)) for head, run in needed.items()}
    for run in needed.values():
        runner(config=config).run(run, str(job.directory(run.method)))
    for method in ("equal", "offline", "online"):
        spec = RunSpec(method=method, seed=job.repeat)
        runner(config=config).run(spec, str(job.directory(method)), directories if method == "offline" else {})
    (estimate,) = map(estimate_record, read_lines(str(job.directory("offline") / WEIGHTS_FILE)))
    inverse = [1 / max(weight, SMALLEST) for weight in estimate.weights]
    rows = {"inverse": tuple(weight / sum(inverse) for weight in inverse)}
    rows |= fixed_weights(data.modalities, job.version(job.modality))
    for row, weights in rows.items():
        fixed = replace(config, blend=replace(config.blend, fixed_weights=weights))
        directory = job.directory(row.replace(job.version(job.modality), job.modality))
        runner(config=fixed).run(RunSpec(method="fixed", seed=job.repeat), str(directory))
    print(f"{job.level} repeat {job.repeat}: {len(rows) + len(needed) + 3} runs", flush=True)


def scores_of(jobs: Sequence[Job], row: str, split: str) -> list[float]:
    """Return the scores of a row in every repeat, by the predictor of the recipe."""
    scores = [read_result(str(job.directory(row) / "result.json")).primary_score(split) for job in jobs]
    return [score.value for score in scores if score is not None]


def level_scores(jobs: Sequence[Job]) -> dict[str, list[float]]:
    """Return the scores on test in every repeat of one level, by row."""
    modality = jobs[0].modality
    grid = list(fixed_weights(jobs[0].modalities, modality))
    on_val, on_test = ({row: statistics.mean(scores_of(jobs, row, split)) for row in grid} for split in ("val", "test"))
    rows = {f"{modality} alone": f"uni:{jobs[0].version(modality)}", "naive": "naive"}
    rows |= {name: name for name in METHODS}
    rows["best fixed weights"] = max(grid, key=lambda row: on_val[row])
    rows["upper limit"] = max(grid, key=lambda row: on_test[row])
    return {name: scores_of(jobs, row, "test") for name, row in rows.items()}


def draw(scores: Mapping[str, Mapping[str, Sequence[float]]], path: Path) -> None:
    """Draw the mean scores over the levels of each kind."""
    figure = Figure(figsize=(10, 3.5), layout="constrained")
    kinds = [kind for kind, levels in LEVELS.items() if set(levels) & set(scores)]
    for axes, kind in zip(figure.subplots(1, len(kinds), sharey=True, squeeze=False)[0], kinds, strict=True):
        shown = [AS_IT_IS, *(level for level in LEVELS[kind] if level in scores)]
        for row in scores[AS_IT_IS]:
            axes.plot(shown, [statistics.mean(scores[level][row]) for level in shown], marker="o", label=row)
        axes.set_title(kind)
        axes.set_ylabel("test accuracy")
    figure.legend(*axes.get_legend_handles_labels(), loc="outside right center")
    figure.savefig(path)


def main() -> int:
    """Make the levels, train the runs, and print a table."""
    all_levels = list(itertools.chain(*LEVELS.values()))
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("data", help="dataset of features: DATA[:FOLDS]")
    parser.add_argument("--modality", required=True, help="modality that gets worse")
    parser.add_argument("--out", required=True)
    parser.add_argument("--levels", nargs="+", choices=all_levels, default=all_levels)
    parser.add_argument("--repeats", type=int, default=5, help="number of seeds, each on the next fold")
    parser.add_argument("--rate", type=float, default=1e-3, help="learning rate")
    parser.add_argument("--epochs", type=int, default=60, help="largest number of epochs")
    parser.add_argument("--patience", type=int, default=8, help="epochs without a better score on val")
    parser.add_argument("--processes", type=int, default=2)
    args = parser.parse_args()
    source, _, folds = args.data.partition(":")
    of = StudySet(data=source, recipe="features", folds=folds, epochs=args.epochs, patience=args.patience)
    modalities = resolve_modalities(read_dataset_info(source), of.config(Variant(method="naive"), rate=1).modalities)
    if args.modality not in modalities:
        parser.error(f"--modality must be of {', '.join(modalities)}, got {args.modality!r}")
    of = replace(of, data=add_levels(source, Path(args.out), args.modality, folds, args.levels))
    jobs = {
        level: [
            Job(
                of=of,
                out=args.out,
                modality=args.modality,
                modalities=modalities,
                level=level,
                repeat=repeat,
                rate=args.rate,
            )
            for repeat in range(args.repeats)
        ]
        for level in (AS_IT_IS, *args.levels)
    }
    run_all(train_level, [job for of_level in jobs.values() for job in of_level], args.processes)
    scores = {level: level_scores(of_level) for level, of_level in jobs.items()}
    Path(args.out, "degraded.json").write_text(json.dumps(scores, indent=1))
    draw(scores, Path(args.out, "degraded.svg"))
    lines = []
    for level, of_level in scores.items():
        gain = [best - equal for best, equal in zip(of_level["best fixed weights"], of_level["equal"], strict=True)]
        lines.append([level, *map(spread, of_level.values()), spread(gain, signed=True)])
    print(table(["level", *scores[AS_IT_IS], "best fixed - equal"], lines))
    return 0


if __name__ == "__main__":
    sys.exit(main())
