"""`auto`: from labelled media files to a model, in one call."""

import logging
import os
import shlex
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any, get_args

import torch

from gblend.api.comparison import Comparison
from gblend.api.dataset import Dataset, Device
from gblend.api.manifest import Manifest
from gblend.api.preprocessing import preprocess
from gblend.api.run import Run, load_run
from gblend.api.settings import resolve_config
from gblend.api.training import compare
from gblend.data.run_data import load_run_data
from gblend.embedding.clip_encoder import load_clip_encoder
from gblend.embedding.presets import FOR_CPU, FOR_GPU, FPS, Preset, PresetEncoder
from gblend.errors import InputError
from gblend.methods.linear import Linear
from gblend.pipelines.annotations.files import AUDIO_EXTENSIONS, are_media
from gblend.pipelines.decoding.clip_types import IMAGE_EXTENSIONS
from gblend.pipelines.settings import TENSOR_EXTENSIONS, is_table
from gblend.recipes import features
from gblend.report.commands import use_command
from gblend.runs.finished_runs import read_run
from gblend.runs.run_files import OtherRunsError
from gblend.schemas.checks import require_one_of
from gblend.schemas.features import FeatureSpec, RgbSpec
from gblend.schemas.run import REPORT_FILE, RESULT_FILE
from gblend.storage.documents import read_object, write_json
from gblend.storage.files import Store, exists, is_directory, list_directory
from gblend.storage.machine_limits import is_on_cluster
from gblend.storage.outputs import claim_output
from gblend.storage.paths import PathLike, absolute

logger = logging.getLogger(__name__)

SETTINGS_FILE, MANIFEST_FILE, DATA, MODEL = "auto.json", "clips.parquet", "data", "model"
"""What `auto` adds to a comparison directory."""

MAX_ERROR_RATE = 0.05
"""As in `preprocess`."""

SEEDS = (0, 1)
"""The fewest seeds that show how much scores vary. A third one would add an eighth to the time."""

VAL = 0.1
"""Share of the training clips that become val if a table has none. Methods are chosen on val."""


@dataclass(frozen=True, kw_only=True, slots=True)
class AutoResult:
    """What `auto` has made."""

    model: Run
    """The recommended run, or else logistic regression, copied to ``model`` in the directory."""
    comparison: Comparison
    """All runs, with their scores."""
    dataset: Dataset
    """The clips with their embeddings."""
    report: str
    """Path of the HTML report."""
    command: str
    """The command that classifies a file with the model."""


def auto(
    source: Any,
    *,
    out: PathLike,
    videos: PathLike | None = None,
    device: Device = "auto",
    max_error_rate: float = MAX_ERROR_RATE,
) -> AutoResult:
    """List and decode labelled clips, embed them with pre-trained encoders, compare methods, and keep the best model.

    Every step is logged as the command that it stands for. The same call resumes.

    Args:
        source: A folder with a folder of videos, audio files or images for each class (`Manifest.from_folder`), a
            table of clips (`Manifest.from_table`), or a `Dataset` with features (`Dataset.from_arrays`).
        out: A new directory, for ``model``, ``report.html``, ``runs``, ``data`` and ``clips.parquet``.
        videos: Root directory of the files that a table names. Default: the folder of the table.
        device: Device of the encoders. A GPU gets larger ones; a directory keeps those that it began with.
        max_error_rate: It is a `JobError` if a larger fraction of the clips cannot be decoded.
    """
    require_one_of("device", device, get_args(Device))
    out = os.fspath(out).rstrip("/") or "."
    preset = _preset(absolute(out), device)
    with claim_output(absolute(out)):
        return _run_steps(source, preset, out=out, videos=videos, device=device, max_error_rate=max_error_rate)


def _run_steps(
    source: Any, preset: Preset, *, out: str, videos: PathLike | None, device: Device, max_error_rate: float
) -> AutoResult:
    if isinstance(source, Dataset):
        if videos:
            raise InputError("videos= is for a table, and the source is a Dataset; leave it out")
        write_json(f"{absolute(out)}/{SETTINGS_FILE}", {"encoders": {}})
        dataset, data, is_complete = source, source.path, _has_all_features(source)
    else:
        manifest, data = _manifest(source, videos, out=out), f"{out}/{DATA}"
        encoders = {name: by.to_json() for name, by in preset.items()}
        write_json(f"{absolute(out)}/{SETTINGS_FILE}", {"encoders": encoders})
        dataset, is_complete = _embedded_dataset(
            manifest, preset, out=out, device=device, max_error_rate=max_error_rate
        )

    # Without this, a clip that lacks audio would be left out, and such a file would get no prediction.
    config, flags = (features(), []) if is_complete else (replace(features(), missing="zero"), ["--missing", "zero"])
    _log_command("compare", "features", "--data", data, "--out", out, "--seeds", *map(str, SEEDS), *flags)
    try:
        comparison = compare(data, config, out=out, seeds=SEEDS)
    except OtherRunsError as error:
        raise InputError(
            f"{out}/runs was trained on other clips, labels or settings; delete that folder and repeat the command, "
            "which keeps the embeddings"
        ) from error
    report = f"{comparison.path}/{REPORT_FILE}"
    model = _copy_run(comparison.recommended or _linear_run(comparison), f"{comparison.path}/{MODEL}")
    command = use_command(read_run(model.path), directory=f"{out}/{MODEL}", data=dataset.path)
    return AutoResult(model=model, comparison=comparison, dataset=dataset, report=report, command=command)


def _has_all_features(dataset: Dataset) -> bool:
    """Return whether every clip of a dataset has all its added modalities."""
    config = resolve_config(features(), data=dataset.path, out=dataset.path)
    return not any((load_run_data(dataset.path, config).excluded or {}).values())


def _log_command(*words: str) -> None:
    logger.info(f"$ {shlex.join(['gblend', *words])}")


def _preset(out: str, device: Device) -> Preset:
    """Return the encoders that the directory began with, or else those for the device."""
    if exists(f"{out}/{SETTINGS_FILE}"):
        stored = read_object(f"{out}/{SETTINGS_FILE}")["encoders"]
        return {name: PresetEncoder.from_json(values) for name, values in stored.items()}
    # A call that was stopped in its first step has left only the manifest.
    others = [name for name in list_directory(out) if not name.startswith((".", "clips."))]
    if others or (exists(out) and not is_directory(out)):
        raise InputError(f"{out} exists, and `gblend auto` did not make it; choose a new directory for --out")
    has_gpu = torch.cuda.is_available()
    if device == "cuda" and not (has_gpu or is_on_cluster()):
        raise InputError("device cuda: there is no such GPU here; leave --device out")
    return FOR_GPU if device == "cuda" or (device == "auto" and has_gpu) else FOR_CPU


def _manifest(source: Any, videos: PathLike | None, *, out: str) -> Manifest:
    path, file = os.fspath(source) if isinstance(source, str | os.PathLike) else None, f"{out}/{MANIFEST_FILE}"
    if path is not None and not exists(absolute(path)):
        raise InputError(f"{path} does not exist; give a folder with a folder for each class, or a table of clips")
    if path is not None and is_directory(absolute(path)):
        if videos:
            raise InputError(f"--videos is for a table, and {path} is a folder; leave it out")
        _log_command("manifest", "folder", "--videos", path, "--out", file)
        return Manifest.from_folder(path, out=file)
    if not videos and path is None:
        raise InputError(
            "videos= must name the root directory of the media files, because the table is no file; for features in "
            "memory, pass gblend.Dataset.from_arrays(...)"
        )
    root = os.fspath(videos or os.path.dirname(path or "") or ".")
    _log_command(
        "manifest", "csv", "--annotations", path or "TABLE", "--videos", root, "--out", file, "--val", f"{VAL}"
    )
    return Manifest.from_table(source, videos=root, out=file, val=VAL)


def _embedded_dataset(
    manifest: Manifest, preset: Preset, *, out: str, device: Device, max_error_rate: float
) -> tuple[Dataset, bool]:
    """Return the dataset with the embeddings of what its clips have, and whether every clip has all of them."""
    data = f"{out}/{DATA}"
    places = ["--manifest", f"{out}/{MANIFEST_FILE}", "--videos", manifest.videos, "--out", data]
    places += [] if max_error_rate == MAX_ERROR_RATE else ["--max-error-rate", f"{max_error_rate:g}"]
    if is_table(manifest.videos) or are_media(manifest.table["uri"], TENSOR_EXTENSIONS).any():
        _log_command("preprocess", *places)  # Features need no encoder.
        dataset = preprocess(manifest, out=data, max_error_rate=max_error_rate)
        return dataset, set(dataset.counts["present"].values()) == {len(dataset)}
    stored = _stored_features(manifest, preset)
    encoders = {name: by for name, by in preset.items() if by.reads in stored.modalities}
    for by in encoders.values():
        _download(by, stored)
    size = ["--rgb.fps", f"{stored.rgb.fps:g}", "--rgb.short-side-px", str(stored.rgb.short_side_px)]
    _log_command("preprocess", *places, "--modalities", *stored.modalities, *size)
    dataset = preprocess(
        manifest, out=data, max_error_rate=max_error_rate, modalities=stored.modalities, rgb=stored.rgb
    )
    present, is_complete = dataset.counts["present"], True
    for name, by in encoders.items():
        if not present.get(by.reads):
            logger.info(f"no clip has {by.reads}, so there is no modality {name}")
            continue
        flags = [*by.options.flags(), *([] if device == "auto" else ["--device", device])]
        _log_command("embed", "--data", data, "--name", name, "--encoder", by.encoder, *flags)
        counts = dataset.embed(by.encoder, name=name, fps=FPS, device=device, **asdict(by.options)).counts
        is_complete &= counts["present"] == counts["clips"]
    return dataset, is_complete


def _stored_features(manifest: Manifest, preset: Preset) -> FeatureSpec:
    """Return what to decode for the encoders. Images have no audio, and audio files no frames."""
    uris = manifest.table["uri"]
    only = {"rgb": IMAGE_EXTENSIONS, "waveform": AUDIO_EXTENSIONS}
    modalities: Sequence[Any] = [name for name, endings in only.items() if are_media(uris, endings).all()] or [*only]
    side_px = max(by.options.size_px or 0 for by in preset.values())
    return FeatureSpec(modalities=tuple(modalities), rgb=RgbSpec(fps=FPS, short_side_px=side_px))


def _download(by: PresetEncoder, stored: FeatureSpec) -> None:
    """Load an encoder, so that a missing package or connection shows before the clips are decoded."""
    logger.info(f"loading {by.encoder}, which is downloaded the first time")
    try:
        load_clip_encoder(by.encoder, stored, device="cpu", fps=FPS, options=by.options)
    except InputError as error:
        raise InputError(
            f"{error}; then repeat the command. `gblend compare small-cpu` needs no pre-trained encoder"
        ) from error


def _linear_run(comparison: Comparison) -> Run:
    """Return the model to keep without a recommendation. A few test clips give none, even if all are right."""
    logger.warning("warning: the scores recommend no method, so the model is logistic regression; see the report")
    return next(run for run in comparison.runs if run.method == Linear().name)


def _copy_run(run: Run, directory: str) -> Run:
    """Copy the files of a run, unless the directory has them. It may have more by now, such as chosen thresholds."""
    source, target = Store(run.path), Store(directory)
    if target.read(RESULT_FILE) != source.read(RESULT_FILE):
        target.remove()
        names = [name for name, kind in source.entries().items() if kind == "file"]
        for name in sorted(names, key=lambda name: name == RESULT_FILE):  # This file marks a finished run.
            target.write(name, source.read(name) or b"")
    logger.info(f"{directory} is a copy of {run.path}")
    return load_run(directory)
