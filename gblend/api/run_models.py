"""The models that a `Run` keeps in memory between its predictions."""

import logging
import os
from dataclasses import fields, replace
from typing import Any, Literal, Self

from gblend.config import TrainConfig
from gblend.config.versions import rules_to_repeat
from gblend.inference.computing import computing
from gblend.inference.file_prediction import decode_job
from gblend.inference.loaded_model import LoadedModel
from gblend.pipelines.decoding.clip_types import DecodeJob, DecodeLimits
from gblend.results.run_notes import require_useful
from gblend.runs.finished_runs import FinishedRun, require_unchanged
from gblend.runs.trained_network import TrainedNetwork, in_precision, load_trained
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.paths import PathLike, absolute
from gblend.training.mixed_precision import Precision, require_precision

logger = logging.getLogger(__name__)


class RunModels:
    """Loads the model of a finished run once for each device and precision."""

    def __init__(self, finished: FinishedRun) -> None:
        self.path = finished.directory
        """The run directory."""
        self._finished = finished
        self._models: dict[tuple[str, str, str], LoadedModel] = {}

    @property
    def config(self) -> TrainConfig:
        """The settings that the run was trained with. Rules that its release had no flag for have today's values."""
        known = {item.name for item in fields(TrainConfig)}
        settings = {name: value for name, value in self._finished.config.items() if name in known}
        config = TrainConfig(name="").with_settings(settings).with_settings(rules_to_repeat(self._finished.config))
        return config.with_settings({"blend.fused_floor": config.blend.fused_floor or None})  # Jobs store 0 for None.

    def close(self) -> None:
        """End the child processes, and free the model and its encoders. A later prediction loads them again."""
        models = self._models
        self._models = {}
        for model in models.values():
            model.close()

    def _load(
        self,
        device: Literal["cpu", "cuda"],
        precision: Precision,
        data: PathLike | None,
        limits: DecodeLimits,
        raft_weights: PathLike | None,
    ) -> tuple[LoadedModel, DecodeJob]:
        """Return the model, which the first call loads, and the settings for decoding its input files."""
        require_precision(precision)
        models = self._models
        key = (device, absolute(data) if data else "", precision)
        if key not in models:
            with computing():
                if key not in models:
                    if note := self._finished.result.unfinished:
                        logger.warning(f"note: {note}")
                    models[key] = LoadedModel(self._read_model(key[1], precision), device=device)
        weights = os.fspath(raft_weights) if raft_weights else None
        return models[key], decode_job(models[key].trained, limits=limits, raft_weights=weights)

    def _read_model(self, data: str, precision: Precision) -> TrainedNetwork:
        trained = load_trained(self.path, info=read_dataset_info(data) if data else None)
        self._require_own_model()
        if data and not trained.inputs.encoders:
            trained = replace(trained, inputs=trained.inputs.with_encoders(data))
        return in_precision(trained, precision)

    def _require_own_model(self) -> None:
        require_unchanged(self._finished)
        require_useful(self._finished)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __getstate__(self) -> dict[str, Any]:
        """Omit the loaded models, which another process loads by itself."""
        return {**self.__dict__, "_models": {}}
