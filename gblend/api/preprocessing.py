"""`preprocess` decodes the clips of a manifest into a dataset."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Literal

import gblend
from gblend.api.dataset import Dataset
from gblend.api.dataset_writing import write_dataset
from gblend.api.manifest import Manifest
from gblend.defaults import MAX_ERROR_RATE
from gblend.errors import InputError
from gblend.pipelines.decoding.clip_types import DecodeLimits
from gblend.pipelines.features.flow import resolve_flow_spec
from gblend.process.machine_limits import limit_cpus
from gblend.schemas.checks import require_one_of
from gblend.schemas.features import (
    MODALITIES,
    STORED_MODALITIES,
    FeatureSpec,
    FlowSpec,
    LogmelSpec,
    RgbSpec,
    WaveformSpec,
)
from gblend.storage.paths import PathLike, absolute


def preprocess(
    manifest: Manifest | PathLike,
    *,
    out: PathLike,
    videos: PathLike | None = None,
    recipe: "gblend.recipes.Recipe | None" = None,
    modalities: Sequence[str] | None = None,
    rgb: RgbSpec | None = None,
    flow: FlowSpec | None = None,
    logmel: LogmelSpec | None = None,
    waveform: WaveformSpec | None = None,
    limits: DecodeLimits | None = None,
    max_error_rate: float = MAX_ERROR_RATE,
    clips_per_shard: int | None = None,
    on_change: Literal["refuse", "redo"] = "refuse",
    erase_removed: bool = False,
    follow_links: bool = False,
    max_cpus: int | None = None,
) -> Dataset:
    """Decode every clip of a manifest into Arrow shards: on this machine, or with Ray Data if a cluster is connected.

    The same call keeps finished shards, adds missing modalities, and retries failed clips that may succeed now.

    Args:
        manifest: A `Manifest`, or its Parquet file.
        out: Dataset directory.
        videos: Root directory of the media files. Default: the root of the `Manifest`.
        recipe: What `gblend.fit` takes as one. It sets those of the next six arguments that you leave out, so that the
            dataset has what the recipe reads. A run gives the settings of its own dataset.
        modalities: Some of ``rgb``, ``flow``, ``logmel`` and ``waveform``. Modalities that are stored already stay.
            Default: the first three.
        rgb: Frame sampling. Optical flow is computed on the same frames.
        flow: Optical flow.
        logmel: Log-mel spectrogram.
        waveform: Audio for pre-trained encoders and extractors.
        limits: Limits for one clip. A clip that exceeds one fails.
        max_error_rate: `JobError` is raised if a larger fraction of the clips fails.
        clips_per_shard: Most clips per shard, the unit of work and of resuming. Default: chosen for the manifest.
        on_change: What to do with shards that were made from other rows or with other settings.
        erase_removed: Erase all that the dataset holds of clips that the manifest no longer has. Otherwise they stay
            stored, and can return without decoding.
        follow_links: Read files behind links that lead out of ``videos``. Otherwise their clips fail.
        max_cpus: Most CPUs to take, of this machine or of a cluster. Default: all.
    """
    if isinstance(manifest, Manifest):
        videos = videos or manifest.videos
    if not videos:
        raise InputError("videos= must name the root directory of the media files, because the manifest is a file")
    require_one_of("on_change", on_change, ("refuse", "redo"))
    features, limits = decoding_settings(
        recipe, out=out, modalities=modalities, rgb=rgb, flow=flow, logmel=logmel, waveform=waveform, limits=limits
    )
    with limit_cpus(max_cpus):
        counts = write_dataset(
            manifest,
            videos=absolute(videos),
            out=absolute(out),
            features=features,
            max_error_rate=max_error_rate,
            clips_per_shard=clips_per_shard,
            on_change=on_change,
            erase_removed=erase_removed,
            limits=limits,
            follow_links=follow_links,
        )
    return Dataset(out, counts=counts)


def recipe_arguments(recipe: "gblend.recipes.Recipe", modalities: Sequence[str], *, out: PathLike) -> dict[str, Any]:
    """Return the arguments of `preprocess` that a recipe sets. Without ``modalities``, it has its own."""
    from gblend.api.settings.recipe_dataset import dataset_of_recipe  # Only here, for a quick start without a recipe.

    return dataset_of_recipe(recipe, modalities, out=absolute(out) if out else "").arguments


def decoding_settings(
    recipe: "gblend.recipes.Recipe | None", *, out: PathLike, **arguments: Any
) -> tuple[FeatureSpec, DecodeLimits]:
    """Return the features and the limits of a job, given these arguments of `preprocess`. None leaves one out.

    The features have the modalities in their stored order, and the weights of RAFT resolved.
    """
    given = {name: value for name, value in arguments.items() if value is not None}
    if isinstance(given.get("modalities"), str):
        given["modalities"] = [given["modalities"]]
    for name in given.get("modalities", ()):
        require_one_of("modalities", name, STORED_MODALITIES)
    if not recipe:
        return _with_defaults(given)
    from gblend.api.settings.recipe_dataset import dataset_of_recipe, warn_of_former_dataset, warn_of_small_frames

    of_recipe = dataset_of_recipe(recipe, given.get("modalities", ()), out=absolute(out))
    features, limits = _with_defaults(of_recipe.arguments | given)
    warn_of_former_dataset(of_recipe.left_out, features, out=absolute(out))
    warn_of_small_frames(recipe, features)
    return features, limits


def _with_defaults(arguments: dict[str, Any]) -> tuple[FeatureSpec, DecodeLimits]:
    modalities, limits = arguments.pop("modalities", MODALITIES), arguments.pop("limits", DecodeLimits())
    features = FeatureSpec(modalities=tuple(name for name in STORED_MODALITIES if name in modalities), **arguments)
    return replace(features, flow=resolve_flow_spec(features.flow)) if "flow" in modalities else features, limits
