"""`auto`: from labelled media files to a model and its score, in one call."""

import json
import logging
import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from hashlib import sha256
from typing import Any, Literal, TypeVar, get_args

import torch

from gblend.api.auto_dataset import (
    DATA,
    MAX_ERROR_RATE,
    GivenSplit,
    embedded_dataset,
    given_split,
    list_clips,
    log_command,
)
from gblend.api.auto_score import UnseenClips, cross_validate, model_scores, of_test_split
from gblend.api.comparison import Comparison
from gblend.api.dataset import Dataset, Device
from gblend.api.manifest import Manifest
from gblend.api.run import Run, load_run
from gblend.api.settings import resolve_config
from gblend.api.training import compare, fit
from gblend.config import TrainConfig
from gblend.data.run_data import RunData, load_run_data
from gblend.embedding.presets import PRESETS, Preset, PresetEncoder, choose_encoders
from gblend.errors import InputError
from gblend.inspection.ultrasound import ultrasound_note
from gblend.methods import RunSpec
from gblend.methods.average import Average
from gblend.methods.planning import default_methods
from gblend.process.fork_server import start_fork_server
from gblend.process.machine_limits import is_on_cluster
from gblend.recipes import features
from gblend.report.commands import use_command
from gblend.report.comparison_report import report_on
from gblend.report.model_report import ModelReport, task_details
from gblend.results.comparison import compare_runs
from gblend.results.model_score import ModelScore
from gblend.results.text_format import capitalize
from gblend.runs.finished_runs import read_run, run_names
from gblend.runs.run_files import OtherRunsError
from gblend.schemas.checks import require_one_of
from gblend.schemas.run import AUTO_FILE, CHECKPOINT_FILE, CONFIG_FILE, REPORT_FILE, RESULT_FILE
from gblend.scoring.predictors import score_heads
from gblend.storage.documents import read_object, to_json, write_json
from gblend.storage.files import Store, delete, exists, is_directory, list_directory
from gblend.storage.outputs import claim_output
from gblend.storage.paths import PathLike, absolute
from gblend.workers.cross_validation import all_clips

logger = logging.getLogger(__name__)

MODEL, FINAL, FOLDS, RUNS = "model", "final", "folds", "runs"
"""What `auto` has in its directory, besides the dataset. ``final`` is the run that ``model`` is a copy of."""

Trained = TypeVar("Trained")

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
    if isinstance(source, Dataset) and (videos or groups or is_chosen):
        raise InputError("a Dataset has its features and groups already; leave out videos, groups and the encoders")
    encoders = _encoders(
        absolute(out), choose_encoders(preset or "fast", visual=visual_encoder, audio=audio), is_chosen
    )
    if device == "cuda" and not (torch.cuda.is_available() or is_on_cluster()):
        raise InputError("device cuda: there is no such GPU here; leave --device out")
    with claim_output(absolute(out)):
        if isinstance(source, Dataset):
            dataset, data, given, notes = source, source.path, given_split(source), []
        else:
            manifest, given = list_clips(source, videos, groups=groups, out=out, follow_links=follow_links)
            start_fork_server()
            _update_settings(out, encoders={name: by.to_json() for name, by in encoders.items()})
            dataset = embedded_dataset(
                manifest, encoders, out=out, device=device, max_error_rate=max_error_rate, follow_links=follow_links
            )
            data, notes = f"{out}/{DATA}", _notes_on_files(manifest, dataset)
        used = {
            name: by.encoder for name, by in encoders.items() if name in dataset.modalities and dataset is not source
        }
        return _train(dataset, data=data, out=out, measure_by=measure_by, given=given, encoders=used, notes=notes)


def _train(
    dataset: Dataset,
    *,
    data: str,
    out: str,
    measure_by: MeasureBy,
    given: GivenSplit,
    encoders: Mapping[str, str],
    notes: list[str],
) -> AutoResult:
    """Compare the methods, train the model, score it, and write the report."""
    root, config = absolute(out), replace(features(), measure_by=measure_by)
    flags = [] if measure_by == "auto" else ["--measure-by", measure_by]
    resolved = resolve_config(replace(config, missing="zero"), data=dataset.path, out=f"{root}/{FINAL}")
    clips = load_run_data(dataset.path, resolved)
    if not _is_complete(clips):  # Otherwise, a clip that lacks audio would be left out, and get no prediction.
        config, flags = replace(config, missing="zero"), [*flags, "--missing", "zero"]
    _discard_outdated(
        out, clips, resolved, is_rewritten=dataset.counts.get("kept_shards") != dataset.counts.get("shards")
    )
    comparison = _compare(data, config, flags, out=out)

    refit_on, method = "val" if given == "test" else "val+test", Average().name
    final = config.with_settings({"blend.refit_on": refit_on})
    log_command(
        "train",
        "features",
        "--data",
        data,
        "--out",
        f"{out}/{FINAL}",
        "--method",
        method,
        "--blend.refit-on",
        refit_on,
        *flags,
    )
    run = f"{root}/{FINAL}"
    train_run = partial(_again_if_changed, lambda: fit(data, final, out=run, method=method))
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
        )
    scores = model_scores(unseen, final)
    model = _copy_run(run, f"{root}/{MODEL}", unseen, scores)
    for warning in [*notes, *(score.caution for score in scores if score.is_unlike_worse)]:
        logger.warning(warning)

    command = use_command(read_run(model.path), directory=f"{out}/{MODEL}", data=dataset.path)
    page = ModelReport(
        scores=scores,
        tasks=[
            task_details(key, task, unseen.outputs[key], unseen.index, method=method)
            for key, task in clips.tasks.items()
            if unseen.outputs[key].counted.any()
        ],
        encoders=encoders,
        command=command,
        notes=notes,
        has_single_label=any(task.kind == "single" for task in clips.tasks.values()),
    )
    compared = compare_runs([read_run(each.path, None, measure_by) for each in comparison.runs])
    report = report_on(compared, out=f"{root}/{REPORT_FILE}", data=dataset.path, next_steps=[], model=page)
    return AutoResult(
        model=model, comparison=comparison, dataset=dataset, report=report, command=command, scores=scores
    )


def _encoders(out: str, chosen: Preset, is_chosen: bool) -> Preset:
    """Return the encoders that the directory began with, or else the chosen ones."""
    if not exists(f"{out}/{AUTO_FILE}"):
        # A call that was stopped in its first step has left only the manifest.
        others = [name for name in list_directory(out) if not name.startswith((".", "clips."))]
        if others or (exists(out) and not is_directory(out)):
            raise InputError(f"{out} exists, and `gblend auto` did not make it; choose a new directory for --out")
        return chosen
    stored = read_object(f"{out}/{AUTO_FILE}").get("encoders", {})
    started = {name: PresetEncoder.from_json(values) for name, values in stored.items()}
    if not started or (is_chosen and not exists(f"{out}/{DATA}")):  # The first choice may have been unavailable.
        return chosen
    if is_chosen and started != chosen:
        names = ", ".join(by.encoder for by in started.values())
        raise InputError(f"{out} began with other encoders ({names}); leave the choice out, or choose another --out")
    return started


def _update_settings(out: str, **values: Any) -> None:
    """Change values of ``auto.json``."""
    path = f"{absolute(out)}/{AUTO_FILE}"
    former = read_object(path) if exists(path) else {}
    write_json(path, {**former, **values})


def _notes_on_files(manifest: Manifest, dataset: Dataset) -> list[str]:
    """Return what the model does not learn from: folders that are left out, and audio above its sample rate."""
    notes = [note for note in (manifest.report.notes if manifest.report else ()) if "left out" in note]
    if "waveform" in dataset.modalities:
        notes.append(ultrasound_note(dataset.path, manifest.videos))
    return [f"{capitalize(note)}." for note in notes if note]


def _is_complete(clips: RunData) -> bool:
    return all(has.all() for has in all_clips(clips).index.present.values())


def _discard_outdated(out: str, clips: RunData, config: TrainConfig, *, is_rewritten: bool) -> None:
    """Delete what `auto` has trained on other clips, labels or features. Runs of other methods are the user's.

    Runs do not notice other bytes under the same ids. Release 0.2.0 stored no checksum; ``is_rewritten`` tells then.
    """
    path, root = f"{absolute(out)}/{AUTO_FILE}", absolute(out)
    identity = json.dumps([clips.fingerprint, clips.annotations, clips.checksums], sort_keys=True)
    now, former = sha256(identity.encode()).hexdigest(), read_object(path).get("clips") if exists(path) else None
    is_outdated = former != now if former else is_rewritten and bool(run_names(root))
    if is_outdated:
        logger.info("the clips have changed, so the models are trained again")
        specs = [
            RunSpec(method=name, seed=seed)
            for name in default_methods(clips.modalities, config)
            for seed in _seeds(root)
        ]
        for name in (*(f"{RUNS}/{spec.name}" for spec in specs), FINAL, FOLDS):
            delete(f"{root}/{name}")
    _update_settings(out, clips=now)


def _seeds(root: str) -> list[int]:
    """Return the seeds of the comparison: two if release 0.2.0 has started it. The model does not depend on it."""
    return [0, 1] if any(name.endswith("-s1") for name in run_names(root)) else [0]


def _compare(data: str, config: TrainConfig, flags: Sequence[str], *, out: str) -> Comparison:
    seeds = _seeds(absolute(out))
    log_command("compare", "features", "--data", data, "--out", out, "--seeds", *map(str, seeds), *flags)
    return _again_if_changed(lambda: compare(data, config, out=out, seeds=seeds))


def _again_if_changed(train: Callable[[], Trained]) -> Trained:
    """Train, and first delete those of the needed runs that have other settings."""
    try:
        return train()
    except OtherRunsError as error:
        logger.info(f"runs are trained again: {'; '.join(error.runs[0].changes)}")
        for run in error.runs:
            delete(run.directory)
        return train()


def _copy_run(run: str, directory: str, unseen: UnseenClips, scores: Sequence[ModelScore]) -> Run:
    """Copy a run with its score, unless the directory has it. That may have more by now, such as chosen thresholds."""
    source, target = Store(run), Store(directory)
    result = read_object(f"{run}/{RESULT_FILE}")
    result["scores"] = {"test": {head: to_json(score) for head, score in score_heads(unseen.outputs).items()}}
    result["notes"] = [*result["notes"], *map(str, scores)]
    is_same = all(target.read(name) == source.read(name) for name in (CHECKPOINT_FILE, CONFIG_FILE))
    if not is_same or not exists(f"{directory}/{RESULT_FILE}"):
        target.remove()
        for name, kind in source.entries().items():
            if kind == "file" and name not in (RESULT_FILE, REPORT_FILE):
                target.write(name, source.read(name) or b"")
    if not exists(f"{directory}/{RESULT_FILE}") or read_object(f"{directory}/{RESULT_FILE}") != result:
        write_json(f"{directory}/{RESULT_FILE}", result)  # This file marks a finished run.
    return load_run(directory)
