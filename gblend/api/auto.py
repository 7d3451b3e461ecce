"""`auto`: from labelled media files to a model and its score, in one call."""

import logging
import os
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Literal, get_args

import torch

from gblend.api.auto_checks import check_clips
from gblend.api.auto_dataset import (
    DATA,
    MAX_ERROR_RATE,
    embedded_dataset,
    given_split,
    list_clips,
    log_command,
)
from gblend.api.auto_directory import (
    FINAL,
    FOLDS,
    MODEL,
    again_if_changed,
    compared_seeds,
    copy_run,
    discard_outdated,
    is_sparse_directory,
    started_encoders,
    update_settings,
)
from gblend.api.auto_score import cross_validate, model_scores, of_test_split
from gblend.api.comparison import Comparison
from gblend.api.dataset import Dataset, Device
from gblend.api.manifest import Manifest
from gblend.api.run import Run
from gblend.api.settings import resolve_config
from gblend.api.training import fit, train_comparison
from gblend.config import TrainConfig
from gblend.data.run_data import RunData, load_run_data
from gblend.embedding.extractor import MOTION
from gblend.embedding.presets import PRESETS, Preset, choose_encoders, with_options
from gblend.errors import InputError
from gblend.inspection.ultrasound import ultrasound_note
from gblend.methods.average import Average
from gblend.pipelines.annotations.notes import LeftOutNote
from gblend.process.fork_server import fork_server
from gblend.process.logs import RESULT
from gblend.process.machine_limits import is_on_cluster
from gblend.recipes import features
from gblend.report.commands import use_command
from gblend.report.comparison_report import report_on
from gblend.report.model_report import ModelReport, task_details
from gblend.results.comparison import compare_runs
from gblend.results.model_score import ModelScore
from gblend.results.text_format import capitalize
from gblend.runs.finished_runs import read_run
from gblend.schemas.checks import require_one_of
from gblend.schemas.run import REPORT_FILE
from gblend.storage.outputs import claim_output
from gblend.storage.paths import PathLike, absolute
from gblend.workers.cross_validation import all_clips

logger = logging.getLogger(__name__)

MeasureBy = Literal["auto", "accuracy", "balanced-accuracy", "f1"]


@dataclass(frozen=True, kw_only=True, slots=True)
class AutoResult:
    """What `auto` has made."""

    model: Run
    """The run in ``model``. Its score ``test`` is that of `scores`."""
    comparison: Comparison
    """Other methods on one split, with their scores."""
    dataset: Dataset
    """The clips with their embeddings."""
    report: str
    """Path of the HTML report."""
    command: str
    """The command that classifies a file with the model."""
    scores: tuple[ModelScore, ...] = ()
    """What to expect of the model on new data, for each task."""


def auto(
    source: Any,
    *,
    out: PathLike,
    videos: PathLike | None = None,
    groups: str = "",
    preset: Literal["fast", "accurate"] | None = None,
    visual_encoder: str = "",
    audio_encoders: Sequence[str] = (),
    max_frames: int | None = None,
    measure_by: MeasureBy = "auto",
    device: Device = "auto",
    max_error_rate: float = MAX_ERROR_RATE,
    follow_links: bool = False,
) -> AutoResult:
    """Embed labelled clips with pre-trained encoders, train a model on them, and measure what to expect of it.

    Every step is logged as the command that it stands for. The same call resumes, and follows changes of the files.

    Args:
        source: A folder with a folder of videos, audio files or images for each class (`Manifest.from_folder`), a
            table of clips (`Manifest.from_table`), or a `Dataset` with features (`Dataset.from_arrays`). A test split
            that it has is never trained on. Without one, the score comes from cross-validation.
        out: A new directory, for ``model``, ``report.html`` and the work on the way.
        videos: Root directory of the files that a table names. Default: the folder of the table.
        groups: Which files of a folder have the same source, such as a speaker, as in `Manifest.from_folder`.
        preset: The encoders. Default: those that the directory began with, or ``fast``.
        visual_encoder: An encoder of frames in place of the preset's, as for `Dataset.embed`.
        audio_encoders: Encoders of audio in place of the preset's.
        max_frames: Most frames that are encoded of a clip, which has one for every 2 s, and at least four. Default:
            that of the last call, or 32.
        measure_by: Metric, if clips have one label.
        device: Device of the encoders.
        max_error_rate: It is a `JobError` if a larger fraction of the clips cannot be decoded.
        follow_links: Follow links that lead out of the folder, or of ``videos``.
    """
    require_one_of("device", device, get_args(Device))
    require_one_of("preset", preset or "fast", tuple(PRESETS))
    require_one_of("measure_by", measure_by, get_args(MeasureBy))
    out, audio = (
        os.fspath(out).rstrip("/") or ".",
        [audio_encoders] if isinstance(audio_encoders, str) else audio_encoders,
    )
    is_chosen = bool(preset or visual_encoder or audio)
    if isinstance(source, Dataset) and (videos or groups or is_chosen or max_frames is not None):
        raise InputError(
            "a Dataset has its features and groups already; leave out videos, groups, max_frames and the encoders"
        )
    chosen = choose_encoders(preset or "fast", visual=visual_encoder, audio=audio)
    encoders = started_encoders(absolute(out), chosen, is_chosen=is_chosen)
    if max_frames is not None:
        encoders = with_options(encoders, "rgb", max_frames=max_frames)
    if device == "cuda" and not (torch.cuda.is_available() or is_on_cluster()):
        raise InputError("device cuda: there is no such GPU here; leave --device out")
    with claim_output(absolute(out)):
        if isinstance(source, Dataset):
            dataset, data, manifest = source, source.path, None
        else:
            manifest = list_clips(source, videos, groups=groups, out=out, follow_links=follow_links)
            fork_server()
            is_sparse = is_sparse_directory(absolute(out))
            update_settings(out, encoders={name: by.to_json() for name, by in encoders.items()}, sparse=is_sparse)
            dataset = embedded_dataset(
                manifest,
                encoders,
                out=out,
                device=device,
                max_error_rate=max_error_rate,
                follow_links=follow_links,
                is_sparse=is_sparse,
            )
            data = f"{out}/{DATA}"
        used = {name: by for name, by in encoders.items() if name in dataset.modalities and dataset is not source}
        return _train(dataset, data=data, out=out, measure_by=measure_by, encoders=used, manifest=manifest)


def _train(
    dataset: Dataset, *, data: str, out: str, measure_by: MeasureBy, encoders: Preset, manifest: Manifest | None
) -> AutoResult:
    """Compare the methods, train the model, score it, and write the report."""
    root, config = absolute(out), replace(features(), measure_by=measure_by)
    flags = [] if measure_by == "auto" else ["--measure-by", measure_by]
    resolved = resolve_config(replace(config, missing="zero"), data=dataset.path, out=f"{root}/{FINAL}")
    clips = load_run_data(dataset.path, resolved)
    # Otherwise, a clip that lacks audio would be left out, and a model of silent videos would predict no image.
    if not _is_complete(clips) or {by.reads for by in encoders.values()} == {"rgb", "flow"}:
        config, flags = replace(config, missing="zero"), [*flags, "--missing", "zero"]
    discard_outdated(
        out, clips, resolved, is_rewritten=dataset.counts.get("kept_shards") != dataset.counts.get("shards")
    )
    comparison = _compare(data, config, flags, out=out)

    given = given_split(dataset)
    checks = check_clips(clips, data=dataset.path, videos="" if manifest is None else manifest.videos)
    refit_on, method = "val" if given == "test" else "val+test", Average().name
    final = config.with_settings({"blend.refit_on": refit_on})
    final_flags = ["--method", method, "--blend.refit-on", refit_on, *flags]
    log_command("train", "features", "--data", data, "--out", f"{out}/{FINAL}", *final_flags)
    run = f"{root}/{FINAL}"
    train_run = partial(again_if_changed, lambda: fit(data, final, out=run, method=method))
    if given == "test" and "test" in clips.splits:
        train_run()
        unseen = of_test_split(clips, run)
    else:
        unseen = cross_validate(
            clips,
            resolve_config(final, data=dataset.path, out=run),
            path=dataset.path,
            run=run,
            train_run=train_run,
            out=f"{root}/{FOLDS}",
            on_val=given == "val",
            duplicates=checks.duplicates,
        )
    scores = model_scores(unseen, final, clips.tasks, checks)
    notes = [*([] if manifest is None else _notes_on_files(manifest, dataset)), *checks.notes]
    model = copy_run(run, f"{root}/{MODEL}", unseen, scores)
    for warning in [*notes, *(score.caution for score in scores if score.is_unlike_worse)]:
        logger.warning(warning)
    for warning in dict.fromkeys(each.text for score in scores for each in score.warnings):
        logging.getLogger(RESULT).warning(warning)

    command = use_command(read_run(model.path), directory=f"{out}/{MODEL}", data=dataset.path)
    page = ModelReport(
        scores=scores,
        tasks=[
            task_details(key, task, unseen.outputs[key], unseen.index, method=method)
            for key, task in clips.tasks.items()
            if unseen.outputs[key].counted.any()
        ],
        encoders={
            name: "statistics of optical flow" if by.encoder == MOTION else by.encoder for name, by in encoders.items()
        },
        command=command,
        notes=notes,
        has_single_label=any(task.kind == "single" for task in clips.tasks.values()),
    )
    compared = compare_runs([read_run(each.path, None, measure_by) for each in comparison.runs])
    report = report_on(compared, out=f"{root}/{REPORT_FILE}", data=dataset.path, next_steps=[], model=page)
    return AutoResult(
        model=model, comparison=comparison, dataset=dataset, report=report, command=command, scores=scores
    )


def _notes_on_files(manifest: Manifest, dataset: Dataset) -> list[str]:
    """Return what the model does not learn from: folders that are left out, and audio above its sample rate."""
    notes: list[str] = [
        note for note in (manifest.report.notes if manifest.report else ()) if isinstance(note, LeftOutNote)
    ]
    if "waveform" in dataset.modalities:
        notes.append(ultrasound_note(dataset.path, manifest.videos))
    return [f"{capitalize(note)}." for note in notes if note]


def _is_complete(clips: RunData) -> bool:
    return all(has.all() for has in all_clips(clips).index.present.values())


def _compare(data: str, config: TrainConfig, flags: Sequence[str], *, out: str) -> Comparison:
    seeds = compared_seeds(absolute(out))
    log_command("compare", "features", "--data", data, "--out", out, "--seeds", *map(str, seeds), *flags)
    return again_if_changed(lambda: train_comparison(data, config, out=out, seeds=seeds, save=Comparison.save_table))
