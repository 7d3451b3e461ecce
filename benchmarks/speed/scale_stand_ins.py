"""Cuts short what would take days in `benchmarks.speed.scale_videos`, in every process that calls `install`.

- A worker of `preprocess` or `predict` decodes its first video, and repeats that result for all others.
- An epoch ends after `STEPS` batches, which are still chosen from all clips.
- Windows are noise, and a measurement takes `MEASURED_AT_ONCE` of them at a time.

This module imports nothing else before a job does, so that the job's time and memory are its own.
"""

import sys
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from importlib.machinery import ModuleSpec, PathFinder
from itertools import islice
from typing import Any

STEPS, MEASURED_AT_ONCE = 3, 512


def _decode_one_video(module: Any) -> None:
    import pyarrow as pa

    decode_rows, decoded = module.decode_rows, []

    def repeat(rows: list[dict[str, Any]], *settings: Any) -> Iterator[tuple[dict[str, Any], Any]]:
        if not decoded:
            decoded.extend(clip for _, clip in decode_rows(rows[:1], *settings))
        for row in rows:
            ids = pa.array([row["clip_id"]])
            batches = {name: of.set_column(0, of.schema.field(0), ids) for name, of in decoded[0].batches.items()}
            yield row, replace(decoded[0], batches=batches)

    module.decode_rows = repeat


def _predict_one_video(module: Any) -> None:
    predict_files, predicted = module.predict_files, []

    def repeat(sources: Sequence[Any], **options: Any) -> Iterator[Any]:
        for source in sources:
            if not predicted:
                predicted.extend(predict_files([source], **options))
            yield replace(predicted[0], file=source.name)

    module.predict_files = repeat


def _end_epochs_early(module: Any) -> None:
    training_loader = module.training_loader
    module.training_loader = lambda *arguments: islice(training_loader(*arguments), STEPS)


def _make_noise_of_windows(module: Any) -> None:
    import numpy as np

    cut_all = module.StoredClipDataset._cut_all

    def fill(clips: Any, indices: Any, modalities: Any, upcoming: Any = (), out: Any = None) -> list[dict[str, Any]]:
        if out is None:
            return cut_all(clips, indices, modalities, upcoming)
        rng = np.random.default_rng(indices[0][0])
        for name in modalities:
            out[name][:] = rng.integers(8, size=out[name].shape)
        return [{"present": dict.fromkeys(modalities, True)}] * len(indices)

    module.StoredClipDataset._cut_all = fill


def _measure_large_batches(module: Any) -> None:
    assert module.MEASURE_BATCH < MEASURED_AT_ONCE
    module.MEASURE_BATCH = MEASURED_AT_ONCE


PATCHES: dict[str, Callable[[Any], None]] = {
    "gblend.pipelines.shards.write_shard": _decode_one_video,
    "gblend.inference.parquet.writer": _predict_one_video,
    "gblend.training.loop": _end_epochs_early,
    "gblend.data.stored_clip_dataset": _make_noise_of_windows,
    "gblend.training.forward_pass": _measure_large_batches,
}


class _PatchingFinder:
    """Applies each of `PATCHES` right after its module has been executed."""

    def find_spec(self, name: str, path: Sequence[str] | None, _target: object = None) -> ModuleSpec | None:
        spec: Any = PathFinder.find_spec(name, path) if name in PATCHES else None
        if spec is not None:
            execute = spec.loader.exec_module

            def execute_and_patch(module: Any) -> None:
                execute(module)
                PATCHES[name](module)

            spec.loader.exec_module = execute_and_patch
        return spec


def install() -> None:
    """Patch the modules of gblend that are imported from now on."""
    finder: Any = _PatchingFinder()
    sys.meta_path.insert(0, finder)
