"""Scores the runs of a comparison on labelled files, and stores what an evaluation on a dataset stores."""

from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import replace
from typing import Literal

from gblend.api.evaluation import LabelledFiles
from gblend.api.file_evaluation import choose_files, predict_labelled
from gblend.api.manifest import Manifest
from gblend.errors import JobError
from gblend.inference.file_prediction import LIMITS, decode_job
from gblend.inference.loaded_model import LoadedModel
from gblend.results.ablation import Ablation
from gblend.runs.evaluation import main_predictions
from gblend.runs.evaluation_files import SplitScores, clip_scores_path
from gblend.runs.exposure import count_trained
from gblend.runs.finished_runs import FinishedRun
from gblend.runs.fold_clips import FoldClips
from gblend.runs.trained_network import in_precision, load_source
from gblend.scoring.clip_scores import ClipScores, write_clip_scores
from gblend.scoring.compared_by import predicting_by
from gblend.scoring.predictors import score_heads, score_predictors
from gblend.storage.documents import to_json, write_json
from gblend.training.mixed_precision import Precision


def file_scorer(
    files: LabelledFiles,
    runs: Sequence[FinishedRun],
    ablation: Ablation,
    *,
    device: Literal["cpu", "cuda"],
    precision: Precision,
    predict_by: str | None,
) -> Callable[[FinishedRun, str], None]:
    """Return a function that scores one of the runs, and writes its JSON file. Each fold's clips are chosen now."""
    first_runs = {run.result.fold: run for run in reversed(runs)}
    chosen = {fold: choose_files(files.manifest, run, split=ablation.split) for fold, run in first_runs.items()}

    def score(run: FinishedRun, out: str) -> None:
        manifest, of_fold = chosen[run.result.fold]
        trained = in_precision(load_source(run.directory), precision)
        trained = replace(trained, result=predicting_by(trained.result, predict_by))
        with closing(LoadedModel(trained, device=device)) as model:
            write_json(out, to_json(_score(manifest, files, model, ablation, fold_clips=of_fold, out=out)))

    return score


def _score(
    manifest: Manifest, files: LabelledFiles, model: LoadedModel, ablation: Ablation, *, fold_clips: FoldClips, out: str
) -> SplitScores:
    trained, views = model.trained, ablation.views
    predicted = predict_labelled(manifest, files.media, model, decode_job(trained, limits=LIMITS), views=views)
    clips = ClipScores(
        clip_ids=manifest.table["clip_id"].to_pylist(),
        tasks=trained.inputs.by_key,
        labels=predicted.labels,
        outputs=predicted.outputs(trained.model.branches),
    )
    outputs = clips.labelled(clips.outputs)
    scored = max(int(task.counted.any(axis=0).sum()) for task in outputs.values())
    if not scored:
        raise JobError(f"{trained.directory}: {predicted.why_no_score}")
    write_clip_scores(clip_scores_path(out), clips, main_predictions(trained.result, clips.outputs))
    warnings = [warning.text for key in clips.tasks for warning in predicted.left_out_warnings(key)]
    notes = [*fold_clips.notes(scored=scored), fold_clips.doubt]
    notes += [predicted.leaks.note, *predicted.leaks.doubts, *warnings, *predicted.notes, predicted.unread_note]
    heads = score_heads(outputs)
    ways = score_predictors(outputs, trained.choices) if trained.choices else {}
    return SplitScores(
        run=trained.directory,
        method=trained.result.method,
        seed=trained.result.seed,
        data=ablation.data,
        split=ablation.split,
        clips_per_video=views.windows_in_time,
        crops=views.crops,
        clips=scored,
        excluded_clips=len(clips.clip_ids) - scored,
        unlabelled_clips=0,
        notes=tuple(dict.fromkeys(filter(None, notes))),
        predict_by=trained.result.primary,
        heads=heads,
        ways=ways,
        exposure=count_trained([*heads, *ways], outputs, predicted.leaks.is_trained, trained.choices),
    )
