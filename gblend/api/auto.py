"""`auto`: from labelled media files to a model and its score, in one call."""

import logging
import os
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Literal, get_args

from gblend.api.auto_dataset import embedded_dataset, list_clips, log_command, read_source
from gblend.api.comparison import Comparison, result_of
from gblend.api.dataset import Dataset
from gblend.api.run import Run, load_run
from gblend.api.settings.gpus import require_device, require_gpu_type
from gblend.api.settings.resolve import resolve_settings
from gblend.api.training import fit, train_comparison
from gblend.automl.clip_checks import ClipChecks, check_clips
from gblend.automl.corrections import check_corrections, is_table_edited
from gblend.automl.dataset import given_split
from gblend.automl.directory import FINAL, FOLDS, HELD_OUT_FILE, MODEL, again_if_changed, discard_outdated
from gblend.automl.folds import UnseenClips, Validation
from gblend.automl.model_copy import write_model
from gblend.automl.report import notes_on_files, write_review
from gblend.automl.score import model_scores, with_checks
from gblend.automl.settings import read_settings, started_settings, update_settings
from gblend.config import TrainConfig
from gblend.data.clip_contents import MutedClips
from gblend.data.clip_index import added_modalities
from gblend.data.run_data import RunData, load_run_data
from gblend.defaults import MAX_ERROR_RATE
from gblend.embedding.presets import PRESETS, Preset, choose_encoders, with_options
from gblend.embedding.video_models import usual_frames
from gblend.errors import InputError
from gblend.methods.average import Average
from gblend.pipelines.media.root import MediaRoot
from gblend.process.fork_server import fork_server
from gblend.process.logs import EPOCHS, RESULT, RUN_NOTES, muted
from gblend.recipes import features
from gblend.report.comparison_report import report_on
from gblend.report.model_report import ModelReport
from gblend.results.model_score import ModelScore
from gblend.schemas.checks import require_one_of
from gblend.schemas.embedding_options import Device
from gblend.schemas.run import AUTO_DATA, REPORT_FILE
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.outputs import claim_output
from gblend.storage.paths import PathLike, absolute, path_text
from gblend.workers.cross_validation import all_clips

logger = logging.getLogger(__name__)

MeasureBy = Literal["auto", "accuracy", "balanced-accuracy", "f1"]

MIN_EPOCH_STEPS = 16
"""A third of the recipe's value.
Beside the regression, longer training of the network gains nothing on few clips."""


@dataclass(frozen=True, kw_only=True, slots=True)
class AutoResult:
    """The outputs of `auto`."""

    model: Run
    """The run in ``model``. Its score ``test`` is that of `scores`."""
    comparison: Comparison | None
    """Other methods on one split, with their scores. None with ``compare=False``."""
    dataset: Dataset
    """The clips with their embeddings."""
    report: str
    """Path of the HTML report."""
    command: str
    """The command that classifies a file with the model."""
    scores: tuple[ModelScore, ...] = ()
    """The expected score of the model on new data, for each task."""
    held_out: str = ""
    """Path of the CSV file with the held-out prediction of every clip.
    For media files, `auto` can read it as a table."""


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
    accelerator_type: str | None = None,
    max_error_rate: float = MAX_ERROR_RATE,
    follow_links: bool = False,
    frame_rate: float | None = None,
    compare: bool = True,
    images: bool = True,
) -> AutoResult:
    """Embed labelled clips with pre-trained encoders, train a model on them, and estimate its score on new data.

    Every step is logged as the command that it stands for. The same call resumes, and follows changes of the files.

    Args:
        source: A folder with a folder of videos, audio files or images for each class (`Manifest.from_folder`), a
            table of clips (`Manifest.from_table`), or a `Dataset` with features (`Dataset.from_arrays`). A test split
            that it has is never trained on. Without one, the score comes from cross-validation.
        out: A new directory, for ``model``, ``report.html`` and the work on the way.
        videos: Root directory of the files that a table names. Default: the folder of the table.
        groups: Which files of a folder have the same source, such as a speaker, as in `Manifest.from_folder`.
        preset: The encoders. Default: the encoders that the directory began with, or ``fast``.
        visual_encoder: An encoder of images or videos in place of the preset's, as for `Dataset.embed`.
        audio_encoders: Encoders of audio in place of the preset's.
        max_frames: Most frames that are encoded of a clip, which has one for every 2 s, and at least four. Default: the
            value of the last call, or 32.
        measure_by: Metric, if clips have one label.
        device: Device of the encoders.
        accelerator_type: Use only the GPUs of a cluster with this type, by Ray's name for it, such as ``A100``.
        max_error_rate: `JobError` is raised if a larger fraction of the clips cannot be decoded.
        follow_links: Follow links that lead out of the folder, or of ``videos``.
        frame_rate: Frames per second of folders of numbered images. With it, each such folder is a video.
        compare: Also compare other methods, after the model and its score are there.
        images: Show frames and spectrograms in the report.
    """
    require_one_of("device", device, get_args(Device))
    require_one_of("preset", preset or "fast", tuple(PRESETS))
    require_one_of("measure_by", measure_by, get_args(MeasureBy))
    out = os.fspath(out).rstrip("/") or "."
    root, audio = absolute(out), [audio_encoders] if isinstance(audio_encoders, str) else audio_encoders
    is_chosen = bool(preset or visual_encoder or audio)
    if isinstance(source, Dataset) and (videos or groups or is_chosen or max_frames is not None):
        raise InputError(
            "a Dataset has its features and groups already; leave out videos, groups, max_frames and the encoders"
        )
    if isinstance(source, Dataset) and frame_rate is not None:
        raise InputError("frame_rate is for folders of frames, and a Dataset is decoded already; leave it out")
    media = MediaRoot(url=path_text(videos or ""), follow_links=follow_links, frame_rate_hz=frame_rate)
    if isinstance(source, Dataset) and accelerator_type is not None:
        raise InputError("accelerator_type is for the encoders, and a Dataset has its features already; leave it out")
    chosen = choose_encoders(preset or "fast", visual=visual_encoder, audio=audio)
    started = started_settings(root, chosen, is_chosen=is_chosen)
    encoders = started.encoders
    if max_frames is not None:
        if usual_frames(name := encoders["visual"].encoder):
            raise InputError(f"{name} encodes videos, with a fixed number of frames; leave --max-frames out")
        encoders = with_options(encoders, "rgb", max_frames=max_frames)
    require_gpu_type(accelerator_type, device=device, looks_at_nodes=True)
    if device == "cuda":
        require_device(device, may_be_remote=True)
    repeated = [] if measure_by == "auto" else ["--measure-by", measure_by]
    repeated += [] if max_error_rate == MAX_ERROR_RATE else ["--max-error-rate", f"{max_error_rate:g}"]
    if accelerator_type is not None:
        repeated += ["--accelerator-type", accelerator_type]
    if follow_links:
        repeated.append("--follow-links")
    if not images:
        repeated.append("--no-images")
    repeated.append("--no-compare")
    # The notes of runs are about side runs and drawn splits. The score has its own warnings.
    with claim_output(root), muted(RUN_NOTES), muted(EPOCHS):
        if isinstance(source, Dataset):
            dataset, data, used = source, source.path, {}
            unread = f"The labels are the Dataset's, so corrections in {HELD_OUT_FILE} count only if it has them."
            notes = [unread] if is_table_edited(root) else []
        else:
            manifest = list_clips(source, media, groups=groups, out=out)
            data, media = f"{out}/{AUTO_DATA}", media.of_manifest(manifest.videos)
            read = partial(read_source, media=media, groups="")
            notes = check_corrections(root, source, manifest.table, lambda path: read(path)[0].table)
            fork_server()
            settings = update_settings(root, encoders=encoders, loops_audio=started.loops_audio)
            dataset = embedded_dataset(
                manifest,
                media,
                settings,
                out=out,
                device=device,
                accelerator_type=accelerator_type,
                max_error_rate=max_error_rate,
            )
            update_settings(root, videos=media.url)
            used = {name: by for name, by in encoders.items() if name in dataset.modalities}
            notes += notes_on_files(manifest.report, manifest.tasks, data=dataset.path, videos=media.url)
        training = _prepare(dataset, data=data, out=out, measure_by=measure_by, encoders=used)
        checks = check_clips(training.clips, data=dataset.path, media=media)
        notes += checks.notes
        scores, parts = _train(training, checks, notes)
        model = load_run(f"{root}/{MODEL}")
        command = model.use_command(directory=f"{out}/{MODEL}", data=dataset.path)
        shown: dict[str, Any] = {"encoders": used, "notes": notes, "command": command, "flags": repeated}
        page = write_review(dataset.path, parts, scores, out=out, videos=media.url, images=images, **shown)
        return AutoResult(
            model=model,
            comparison=_compare(training, page) if compare else None,
            dataset=dataset,
            report=f"{root}/{REPORT_FILE}",
            command=command,
            scores=scores,
            held_out=f"{root}/{HELD_OUT_FILE}",
        )


@dataclass(frozen=True, kw_only=True, slots=True)
class _Training:
    """Data and settings that the model and the comparison share.

    The paths are as the user wrote them.
    """

    data: str
    out: str
    clips: RunData
    config: TrainConfig
    flags: list[str]
    """The command-line flags that turn the recipe ``features`` into ``config``."""
    optional_audio: tuple[str, ...]
    """The modalities of audio, if the model is to predict videos without them."""


def _prepare(dataset: Dataset, *, data: str, out: str, measure_by: MeasureBy, encoders: Preset) -> _Training:
    """Discard outdated runs, and choose the settings."""
    # Begun work would keep its modalities, and this model is to read those that the user has added since, too.
    config = replace(features(), measure_by=measure_by, modalities=added_modalities(read_dataset_info(dataset.path)))
    flags = [] if measure_by == "auto" else ["--measure-by", measure_by]
    resolved = resolve_settings(replace(config, missing="zero"), data=dataset.path, out=f"{absolute(out)}/{FINAL}")
    clips = load_run_data(dataset.path, resolved.config, basis=resolved.basis)
    reads = {by.reads for by in encoders.values()}
    is_rewritten = dataset.counts.get("kept_shards") != dataset.counts.get("shards")
    settings = discard_outdated(absolute(out), clips, resolved.config, is_rewritten=is_rewritten)
    may_lack_audio = settings.optional_audio and {"rgb", "waveform"} <= reads
    is_complete = all(has.all() for has in all_clips(clips).index.present.values())
    # Otherwise, a clip that lacks audio would be left out, and a model of silent videos would predict no image.
    if not is_complete or reads == {"rgb", "flow"} or may_lack_audio:
        config, flags = replace(config, missing="zero"), [*flags, "--missing", "zero"]
    if settings.short_epochs:
        config = replace(config, min_epoch_steps=MIN_EPOCH_STEPS)
        flags += ["--min-epoch-steps", str(MIN_EPOCH_STEPS)]
    audio = tuple(name for name, by in encoders.items() if may_lack_audio and by.reads == "waveform")
    return _Training(data=data, out=out, clips=clips, config=config, flags=flags, optional_audio=audio)


def _train(
    training: _Training, checks: ClipChecks, notes: Sequence[str]
) -> tuple[tuple[ModelScore, ...], list[UnseenClips]]:
    """Train the model and log its scores.

    Return the scores, and the held-out predictions with the scored clips first.
    """
    root, data, clips = absolute(training.out), absolute(training.data), training.clips
    given = given_split(data)
    refit_on, method, run = "val" if given == "test" else "val+test", Average().name, f"{root}/{FINAL}"
    final = training.config.with_settings({"blend.refit_on": refit_on})
    flags = ["--method", method, "--blend.refit-on", refit_on, *training.flags]
    log_command("train", "features", "--data", training.data, "--out", f"{training.out}/{FINAL}", *flags)
    train_run = partial(again_if_changed, root, lambda: fit(training.data, final, out=run, method=method))
    resolved = resolve_settings(final, data=data, out=run)
    masks_silence = bool(training.optional_audio) and not checks.is_silence_a_class
    silent = MutedClips(clip_ids=checks.muted, modalities=training.optional_audio) if masks_silence else MutedClips()
    validation = Validation(
        data=clips,
        path=data,
        config=resolved.config,
        basis=resolved.basis,
        run=run,
        out=f"{root}/{FOLDS}",
        duplicates=checks.duplicates,
        muted=silent,
    )
    if given == "test" and "test" in clips.splits:
        train_run()
        unseen = validation.of_test_split()
    else:
        unseen = validation.cross_validate(train_run, on_val=given == "val")
    of_splits = read_dataset_info(data).split_warnings
    scores = with_checks(model_scores(unseen, final, clips.tasks), unseen, checks, of_splits=of_splits)
    scores = write_model(root, unseen, scores, masks_silence=masks_silence)
    logger.info("\n".join([f"The model is ready: {training.out}/{MODEL}", *(score.headline for score in scores)]))
    for warning in [*notes, *(score.caution for score in scores if score.is_unlike_worse)]:
        logger.warning(warning)
    for warning in dict.fromkeys(each.text for score in scores for each in score.warnings):
        logging.getLogger(RESULT).warning(warning)
    return scores, [unseen, *validation.of_training_clips(unseen)]


def _compare(training: _Training, page: ModelReport) -> Comparison:
    """Compare the default methods, and add them to the report."""
    data, out, config, root = training.data, training.out, training.config, absolute(training.out)
    seeds = read_settings(root).seeds
    logger.info(f"{out}/{REPORT_FILE} has the mistakes. A comparison of methods follows, which --no-compare skips.")
    log_command("compare", "features", "--data", data, "--out", out, "--seeds", *map(str, seeds), *training.flags)
    train = partial(train_comparison, data, config, out=out, seeds=seeds, save=Comparison.save_table)
    comparison = again_if_changed(root, train)
    assert isinstance(comparison, Comparison), "it is no dry run"
    compared = result_of(comparison)
    report_on(compared, data=absolute(data), clips_per_split=0, next_steps=[], model=page).write(
        f"{root}/{REPORT_FILE}"
    )
    return comparison
