"""`Evaluation`: the scores of a finished run on a split, and how one run or all runs of a comparison get them."""

import logging
import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from functools import cache
from typing import TYPE_CHECKING, Any, Literal

import pyarrow as pa

from gblend.api.settings.gpus import with_gpu_resources
from gblend.api.settings.resolve import resolve_compute
from gblend.api.tabular import Tabular
from gblend.config import ComputeConfig
from gblend.data.choose_window import Views
from gblend.errors import InputError
from gblend.methods import find_method
from gblend.pipelines.media.root import MediaRoot
from gblend.pipelines.settings import is_clip_table
from gblend.results.score_label import TRAINED_CLIPS
from gblend.results.text_format import aligned, decimal
from gblend.runs.evaluation import evaluate_ensemble
from gblend.runs.evaluation_files import SplitScores, clip_scores_path, evaluation_path
from gblend.runs.finished_runs import FinishedRun
from gblend.runs.hidden_modalities import unscored_notes
from gblend.runs.identity.dataset_location import find_dataset, is_dataset_of
from gblend.runs.trained_network import ensemble_members
from gblend.schemas import SPLITS
from gblend.schemas.checks import require, require_one_of
from gblend.schemas.heads import FUSED
from gblend.schemas.layout import CLIPS_FILE, DATASET_FILE, LEDGER_FILE
from gblend.schemas.run import BEST_HEAD, MEAN, STACK, HeadScore
from gblend.scoring.head_metrics import metric_text
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.documents import to_json, write_json
from gblend.storage.files import Store
from gblend.storage.outputs import choose_output, require_writable_file
from gblend.storage.paths import absolute
from gblend.storage.patterns import expand_pattern
from gblend.training.mixed_precision import Precision
from gblend.workers.evaluate_run import EvaluationTask, Evaluator

if TYPE_CHECKING:
    import gblend.api.manifest

logger = logging.getLogger(__name__)


class Evaluation(Tabular):
    """Scores of every head and predictor of a run on one split. ``print`` shows them."""

    def __init__(self, scores: SplitScores, *, path: str) -> None:
        self.path = path
        """The JSON file with the scores; empty if the run directory is read-only and no other file was named."""
        self.clips_path = clip_scores_path(path)
        """The Parquet file with the log-probabilities of every clip, labelled or not; empty if `path` is empty."""
        self._scores = scores
        self._by_name = scores.heads | {name: score for name, score in scores.ways.items() if name not in scores.heads}

    @property
    def scores(self) -> dict[str, float]:
        """All metrics of the run's main predictor by name, such as ``accuracy``. Empty if it could score no clip."""
        score = self._scores.primary_score
        return {} if score is None or not score.count else dict(score.metrics)

    def to_arrow(self) -> pa.Table:
        """Return a row for every head and predictor."""
        metrics = dict.fromkeys(name for score in self._by_name.values() for name in score.metrics)
        return pa.Table.from_pylist(
            [
                {"by": name, **metrics, **score.metrics, "loss_nats": score.loss_nats, "clips": score.count}
                for name, score in self._by_name.items()
            ]
        )

    def to_json(self) -> dict[str, Any]:
        """Return the contents of the JSON file."""
        return to_json(self._scores)

    def __repr__(self) -> str:
        scores, saved = self._scores, f"\n\npredictions for every clip: {self.clips_path}"
        clips = scores.clips or scores.unlabelled_clips
        table = score_table(self._by_name, scores.exposure)
        return (
            f"{scores.method} seed {scores.seed}: {clips} clips of {scores.split}, {scores.clips_per_video} "
            f"windows of each, {'three crops' if scores.crops == 'three' else 'centre crop'}"
            f"{''.join(f', without {name}' for name in scores.without)}; main predictor: {scores.predict_by}\n\n"
            f"{table if scores.clips else 'No clip has a label, so there are no scores.'}"
            f"{saved if self.clips_path else ''}"
        )


@dataclass(frozen=True, kw_only=True, slots=True)
class LabelledFiles:
    """All clips of a folder or a table."""

    manifest: "gblend.api.manifest.Manifest"
    media: MediaRoot
    key: str
    """Tells these files and labels from others."""


def require_predictor(predict_by: str | None) -> None:
    """Raise `InputError` unless this is None, or a predictor that every model with several heads has."""
    if predict_by is not None:
        require_one_of("predict_by", predict_by, (FUSED, BEST_HEAD, MEAN, STACK))


def are_labelled_files(data: Any) -> bool:
    """Return whether ``data`` is a folder of media files or a table, and not a dataset directory.

    A dataset directory may be unfinished or missing.
    """
    if not isinstance(data, str | os.PathLike) or not os.fspath(data):
        return data is not None and not isinstance(data, str)
    store = Store(expand_pattern(absolute(data))[0])
    if store.is_web:  # Its directories look like files.
        return is_clip_table(store.url.partition("?")[0])
    if store.info(DATASET_FILE) is not None or (info := store.info()) is None:
        return False
    if info["type"] == "file":
        return True
    shards = [f"{split}/{name}" for split in SPLITS for name in store.directories(split)[:1]]
    return store.info(LEDGER_FILE) is None and all(store.info(f"{shard}/{CLIPS_FILE}") is None for shard in shards)


def refuse_file_options(
    *, videos: object, groups: str, follow_links: bool, frame_rate: float | None, images: bool = True
) -> None:
    """Raise `InputError` if the evaluation of a dataset has an option for labelled files."""
    if frame_rate is not None:
        raise InputError("--frame-rate needs a --data that names labelled folders of frames")
    if videos or groups or follow_links or not images:
        raise InputError("--videos, --groups, --follow-links and --no-images need a --data that names labelled files")


def device_for_files(compute: ComputeConfig | None, *, missing: str, without: Sequence[str]) -> Literal["cpu", "cuda"]:
    """Return the device that predicts labelled files, and refuse the options that only datasets have."""
    compute, usual = compute or ComputeConfig(), ComputeConfig()
    names = ("cpus_per_worker", "loader_processes", "cache_dir", "cache_gib", "accelerator_type")
    given = {name: getattr(compute, name) != getattr(usual, name) for name in names}
    given |= {"missing": missing != "auto", "without": bool(without), "workers": (compute.workers or 1) > 1}
    if name := next((name for name, is_given in given.items() if is_given), ""):
        raise InputError(f"--{name.replace('_', '-')} is for a dataset, and --data names files; leave it out")
    require(compute.gpus in (None, 1), "--gpus", "1 for files", compute.gpus)
    return "cuda" if compute.gpus or compute.gpus_per_worker else "cpu"


def resources_by_dataset(compute: ComputeConfig | None) -> Callable[[str], ComputeConfig]:
    """Return a function that chooses the resources for a dataset once.

    Beside running workers, a second choice could differ, and replace them.
    """
    return cache(lambda data: with_gpu_resources(resolve_compute(compute, data)))


def evaluate_dataset(
    run: FinishedRun, task: EvaluationTask, resources: Callable[[str], ComputeConfig], evaluator: Evaluator, *, out: str
) -> Evaluation:
    """Score a split, and write its files.

    An empty ``task.data`` or ``out`` means the run's dataset or default path.
    """
    is_other = bool(task.data) and not is_dataset_of(task.run, run.config, task.data)
    data = task.data or absolute(find_dataset(task.run, run.config))
    dataset = data.rpartition("/")[2] if is_other else ""
    out = choose_output(out, evaluation_path(task.run, task.split, task.views, dataset=dataset, without=task.without))
    if is_other and (others := [name for name in read_dataset_info(data).splits if name != task.split]):
        evaluator.log_once(logging.INFO, f"{data} has clips in {' and '.join(others)}, too; --split chooses them")
    task = replace(task, data=data, clips_out=clip_scores_path(out))
    scores = evaluator.evaluate(task, resources(data), storage=out.rpartition("/")[0])
    for note in unscored_notes(scores):
        logger.warning(note)
        scores = replace(scores, notes=(*scores.notes, note))
    if out:
        write_json(out, to_json(scores))
    return Evaluation(scores, path=out)


def evaluate_runs(
    runs: Sequence[FinishedRun],
    *,
    data: str,
    split: str,
    views: Views,
    precision: Precision,
    compute: ComputeConfig | None,
    predict_by: str | None,
) -> None:
    """Evaluate runs on their own dataset, one after another, and then join the predictions for their ensembles."""
    paths = {run.directory: evaluation_path(run.directory, split, views) for run in runs}
    members, resources = ensembles_among(runs), resources_by_dataset(compute)
    with closing(Evaluator()) as evaluator:

        def score(run: FinishedRun, out: str) -> None:
            task = EvaluationTask(run=run.directory, data=data, split=split, views=views, precision=precision)
            evaluate_dataset(run, replace(task, predict_by=predict_by), resources, evaluator, out=out)

        evaluate_each(runs, score, paths=paths, members=members)


def ensembles_among(runs: Sequence[FinishedRun]) -> dict[str, dict[str, str]]:
    """Return the `ensemble_members` of the ensembles, by run directory. They must be among the runs."""
    ensembles = {run.directory: ensemble_members(run) for run in runs if find_method(run.result.method).is_ensemble}
    for ensemble, members in ensembles.items():
        if absent := sorted({*members.values()} - {run.directory for run in runs}):
            raise InputError(f"{ensemble} joins {absent[0]}, which is not among the runs; add it")
    return ensembles


def evaluate_each(
    runs: Sequence[FinishedRun],
    score: Callable[[FinishedRun, str], None],
    *,
    paths: Mapping[str, str],
    members: Mapping[str, Mapping[str, str]],
) -> None:
    """Let ``score`` write the JSON file of each model, and join these for the ensembles. Keys are run directories."""
    for path in paths.values():  # Before the first evaluation, which may take an hour.
        require_writable_file(path)
    for number, run in enumerate(sorted(runs, key=lambda run: run.directory in members), 1):
        logger.info(f"[{number}/{len(runs)}] evaluating {run.name}")
        out = paths[run.directory]
        if run.directory in members:
            files = {name: paths[member] for name, member in members[run.directory].items()}
            write_json(out, to_json(evaluate_ensemble(run, files, clips_out=clip_scores_path(out))))
        else:
            score(run, out)


def score_table(scores: Mapping[str, HeadScore], exposure: Mapping[str, int]) -> str:
    """Format scores as text, with a line per head or predictor. ``exposure`` is that of `SplitScores`."""
    has_trained = any(exposure.values())
    metrics = list(dict.fromkeys(name for score in scores.values() for name in score.metrics))
    titles = ["", *map(metric_text, metrics), "loss", "clips", *[TRAINED_CLIPS] * has_trained]
    lines = [
        [
            name,
            *(decimal(score.metrics[metric]) if metric in score.metrics else "" for metric in metrics),
            decimal(score.loss_nats),
            str(score.count),
            *([str(exposure[name])] if has_trained else []),
        ]
        for name, score in scores.items()
    ]
    return aligned(titles, lines)
