r"""Decode the clips of a manifest into training shards.

ray job submit --working-dir . -- \
    gblend preprocess --manifest s3://b/clips.parquet --videos s3://b/v --out s3://b/data
"""

import sys
from collections.abc import Mapping
from functools import partial
from typing import Any, Literal

import gblend
from gblend.api.preprocessing import decoding_settings
from gblend.defaults import MAX_ERROR_RATE
from gblend.jobs.cli import Unchanged, main, prints_log
from gblend.jobs.terminal import Result
from gblend.pipelines.dataset import PreprocessConfig, preview
from gblend.pipelines.decoding.clip_types import DecodeLimits
from gblend.process.machine_limits import limit_cpus
from gblend.schemas.features import MODALITIES, FlowSpec, LogmelSpec, RgbSpec, StoredModality, WaveformSpec
from gblend.storage.paths import absolute
from gblend.workers.session import connect

RGB, FLOW, LOGMEL, WAVEFORM, LIMITS = RgbSpec(), FlowSpec(), LogmelSpec(), WaveformSpec(), DecodeLimits()


@prints_log
def preprocess(
    *,
    manifest: str,
    videos: str,
    out: str,
    recipe: str = "",
    modalities: tuple[StoredModality, ...] = MODALITIES,
    max_error_rate: float = MAX_ERROR_RATE,
    clips_per_shard: int | None = None,
    on_change: Literal["refuse", "redo"] = "refuse",
    erase_removed: bool = False,
    follow_links: bool = False,
    rgb: RgbSpec = RGB,
    flow: FlowSpec = FLOW,
    logmel: LogmelSpec = LOGMEL,
    waveform: WaveformSpec = WAVEFORM,
    limits: DecodeLimits = LIMITS,
    max_cpus: int | None = None,
    dry_run: bool = False,
    given: Unchanged[Mapping[str, Any]] = None,
) -> Result:
    """Decode every clip of a manifest and write frames, optical flow and log-mel as Arrow shards.

    If you run it again, it keeps finished shards, adds missing modalities to them, and makes the rest. It also retries
    failed clips that may succeed now: their file has appeared or changed, a limit was raised, or the error was
    temporary.

    Args:
        manifest: Clip manifest (Parquet), written by `gblend manifest`.
        videos: Root directory of the media files, or of `.npz` or `.npy` files with features, or a table of features.
            Path or fsspec URL.
        out: Dataset directory to write. Path or fsspec URL.
        recipe: Store what this recipe reads: its name, `module:function`, or a run directory, which gives the settings
            of its own dataset. The other flags win over it.
        modalities: Modalities to compute. Modalities that the dataset has already stay in it.
        max_error_rate: The job fails if a larger share of the clips fails.
        clips_per_shard: Most clips per shard, the unit of work and of resuming. Default: chosen for the manifest, so
            that all cores have work until the end.
        on_change: What to do with shards that were made from other rows or features, or with other settings. redo also
            makes the clips of newer media files again.
        erase_removed: Erase all that the dataset holds of clips that the manifest no longer has, with its former
            annotations and its log. Work that has begun on the dataset may then be refused.
        follow_links: Read files behind links that lead out of the video root. Otherwise their clips fail.
        rgb: Frame sampling. Optical flow is computed on the same frames.
        flow: Optical flow.
        logmel: Log-mel spectrogram.
        waveform: Audio for pre-trained encoders, stored with `--modalities waveform`.
        limits: Limits for one clip. A clip that exceeds one fails.
        max_cpus: Most CPUs to take, of this machine or of a cluster. Default: all.
        dry_run: Only estimate how long the job will take and how much it will store. It tries a few clips for that.
        given: The values of a command's flags, by dotted name. They win over the recipe even if they are the defaults.
    """
    values = {
        "modalities": (modalities, MODALITIES),
        "rgb": (rgb, RGB),
        "flow": (flow, FLOW),
        "logmel": (logmel, LOGMEL),
        "waveform": (waveform, WAVEFORM),
        "limits": (limits, LIMITS),
    }
    named = {name.partition(".")[0] for name in given or ()}
    specs: dict[str, Any] = {
        name: value for name, (value, default) in values.items() if name in named or value != default
    }
    options: dict[str, Any] = {
        "videos": absolute(videos),
        "out": absolute(out),
        "max_error_rate": max_error_rate,
        "clips_per_shard": clips_per_shard,
        "on_change": on_change,
        "erase_removed": erase_removed,
        "follow_links": follow_links,
    }
    if dry_run:
        features, limits = decoding_settings(recipe, out=out, **specs)
        with limit_cpus(max_cpus):
            return _preview(PreprocessConfig(manifest=absolute(manifest), features=features, limits=limits, **options))
    dataset = gblend.preprocess(manifest, recipe=recipe or None, max_cpus=max_cpus, **specs, **options)
    return Result(path=dataset.path, data=dataset.counts)


def _preview(config: PreprocessConfig) -> Result:
    """Describe the estimated time and size of a job, without writing to its dataset."""
    estimate, cores = preview(config, cluster=partial(connect, uses_ray_data=True))
    if estimate is None:
        return Result(text="there is nothing to decode", data={"clips": 0})
    numbers = {
        "clips": estimate.clips,
        "cores": cores,
        "hours": [end_s / 3600 / cores for end_s in (estimate.work_s.low, estimate.work_s.high)],
        "gigabytes": [end / 1e9 for end in (estimate.size_bytes.low, estimate.size_bytes.high)],
    }
    return Result(text=estimate.text(cores=cores), data=numbers)


if __name__ == "__main__":
    sys.exit(main(job="preprocess"))
