"""``inputs.json`` of a run directory: the inputs of the model, and its tasks.

A dataset can only be scored with the run if it has the same tasks and features. To predict a video, its features are
computed with the settings in this file. Runs of earlier versions do not have it.
"""

import logging
import math
import statistics
from collections.abc import Collection, Mapping
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from gblend.config.feature_differences import described_differences
from gblend.config.settings import changed_settings, flatten_settings, to_flags
from gblend.data.clip_index import resolve_modalities
from gblend.data.clip_lengths import sample_lengths_s
from gblend.data.embedding_source import read_embedding_sources
from gblend.errors import InputError
from gblend.schemas import DatasetInfo, FeatureSpec, Task, TensorSpec
from gblend.schemas.embedding_source import EmbeddingSource
from gblend.schemas.features import STORED_MODALITIES, StoredModality
from gblend.schemas.heads import tasks_by_key
from gblend.schemas.task import tasks_from_json
from gblend.schemas.tensor import MOST_STEPS
from gblend.storage.dataset_files import read_dataset_info

logger = logging.getLogger(__name__)

MUCH_LONGER = 1.5
"""A clip that is longer than the longest training clip by this factor is predicted in windows."""

MAX_SHARDS = 64
"""Shards that are read for the lengths of the clips."""


@dataclass(frozen=True, kw_only=True, slots=True)
class RunDatasetInfo:
    """Description of the dataset that a run was trained on."""

    tasks: tuple[Task, ...]
    """Tasks and their classes."""
    modalities: tuple[str, ...]
    """Modalities of the joint model, in the order of its heads."""
    features: FeatureSpec
    """How modalities are computed from a video. This may include modalities that the run does not read."""
    columns: Mapping[str, TensorSpec]
    """Custom modalities of the run, with the mean and standard deviation over the training clips."""
    encoders: Mapping[str, EmbeddingSource] = field(default_factory=dict)
    """Per custom modality that `gblend embed` made, how to make it from a video."""
    clip_s: float = 0.0
    """Usual length of a clip, for a run on embeddings. Earlier releases have it only where the steps do not tell it."""
    longest_clip_s: float = 0.0
    """Length of the longest clip in a sample of the shards, for such a run. Earlier releases lack it."""
    masks_silence: bool = False
    """Whether a video whose audio is silent counts as one without audio. `gblend.auto` decides that for its model."""

    @classmethod
    def of(cls, info: DatasetInfo, modalities: tuple[str, ...]) -> "RunDatasetInfo":
        """Describe the inputs of a run on a dataset."""
        columns = {name: spec for name, spec in info.columns.items() if name in modalities}
        return cls(tasks=info.tasks, modalities=modalities, features=info.features, columns=columns)

    def with_encoders(self, data: str) -> "RunDatasetInfo":
        """Add the encoders that made the modalities of the run, as the dataset directory names them."""
        if all(spec.sha256 for spec in self.columns.values()):
            return self
        info = read_dataset_info(data)
        encoders = {name: source for name, source in read_embedding_sources(data, info).items() if name in self.columns}
        if all(source.column for source in encoders.values()):
            return replace(self, encoders=encoders)
        lengths_s = sample_lengths_s(data, info, max_shards=MAX_SHARDS)
        return replace(self, encoders=encoders, clip_s=statistics.median(lengths_s), longest_clip_s=max(lengths_s))

    def with_averaging(self) -> "RunDatasetInfo":
        """Let a new run average the steps of longer sequences than its dataset has. Its training does not change."""
        columns = {
            name: replace(spec, averaged=True)
            if not spec.sha256 and len(spec.shape) > 1 and spec.shape[0] != MOST_STEPS
            else spec
            for name, spec in self.columns.items()
        }
        return replace(self, columns=columns)

    def longest_uncut_s(self, modalities: Collection[str]) -> float:
        """Return the length up to which a model of these modalities predicts a file as one clip.

        Runs of earlier releases keep their predictions for files of up to about twice the training length.
        """
        return self.clip_lengths_s(modalities)[1] * (MUCH_LONGER if self.longest_clip_s else MUCH_LONGER**2)

    def clip_lengths_s(self, modalities: Collection[str]) -> tuple[float, float]:
        """Return the usual and the largest length of the clips whose embeddings a model of these modalities reads.

        Both are infinite if it reads none that were computed over time.
        """
        sources = {name: each for name, each in self.encoders.items() if name in modalities and not each.column}
        by_steps_s = [
            self.columns[name].shape[0] / (min(each.fps, self.features.rgb.fps) if each.reads == "rgb" else each.fps)
            for name, each in sources.items()
            if each.fps and not each.options.frames
        ]
        if not sources or not (by_steps_s or self.clip_s):
            return math.inf, math.inf
        return self.clip_s or max(by_steps_s), max([self.longest_clip_s, self.clip_s, *by_steps_s])

    def other_tone_mapping(self, modalities: Collection[str], features: FeatureSpec) -> list[str]:
        """Describe, in a list, that some modalities of the run come from HDR frames by another curve."""
        read = {self.encoders[name].reads if name in self.encoders else name for name in modalities}
        then, now = self.features.rules.tone_mapping, features.rules.tone_mapping
        return [f"tone mapping of HDR: {then} in the run, {now} now"] if then != now and read & {"rgb", "flow"} else []

    @property
    def not_in_videos(self) -> tuple[str, ...]:
        """The custom modalities that no video file has, nor a text beside it: tensors of the user."""
        return tuple(name for name in self.columns if name not in self.encoders)

    @property
    def by_key(self) -> dict[str, Task]:
        """Tasks by key (`gblend.schemas.heads`)."""
        return tasks_by_key(self.tasks)

    @property
    def shapes(self) -> dict[str, tuple[int, ...]]:
        """Per custom modality, the shape of one clip's input, channels first."""
        return {name: (spec.channels, *spec.shape[:-1]) for name, spec in self.columns.items()}

    def to_json(self) -> dict[str, Any]:
        """Return JSON values that `from_json` reads."""
        return {
            "tasks": [{**asdict(task), "classes": list(task.classes)} for task in self.tasks],
            "modalities": list(self.modalities),
            "features": self.features.without_paths().to_json(),
            "columns": {name: spec.to_json() for name, spec in self.columns.items()},
            "encoders": {name: source.to_json() for name, source in self.encoders.items()},
            **{
                name: getattr(self, name)
                for name in ("clip_s", "longest_clip_s", "masks_silence")
                if getattr(self, name)
            },
        }

    @classmethod
    def from_json(cls, values: Mapping[str, Any], *, what: str) -> "RunDatasetInfo":
        """Read what `to_json` returned. ``what`` names the file in the error message."""
        try:
            return cls(
                tasks=tasks_from_json(values["tasks"], what=what),
                modalities=tuple(values["modalities"]),
                features=FeatureSpec.from_json(values["features"]),
                columns={name: TensorSpec.from_json(spec) for name, spec in values["columns"].items()},
                clip_s=values.get("clip_s", 0.0),
                longest_clip_s=values.get("longest_clip_s", 0.0),
                masks_silence=values.get("masks_silence", False),
                encoders={name: EmbeddingSource.from_json(each) for name, each in values.get("encoders", {}).items()},
            )
        except (KeyError, TypeError, AttributeError) as error:
            raise InputError(f"{what} is not as this version writes it ({error!r}); train the run again") from None


def require_compatible(info: DatasetInfo, run: RunDatasetInfo, *, data: str) -> None:
    """Raise `InputError` unless a dataset has the tasks of a run and the same features in the run's modalities.

    Other modalities and tasks of the dataset do not matter, and classes are matched by name (`open_split`). A custom
    column must have the same shape; its values are standardized with the run's mean and standard deviation. Embedded
    features must come from the same encoder.
    """
    matching_tasks(info.tasks, run.tasks, data)
    resolve_modalities(info, run.modalities)
    _require_encoders(info, run, data)
    if curves := run.other_tone_mapping(run.modalities, info.features):
        logger.info(f"{data} and the run differ in the {curves[0]}; that matters only for HDR video")
    for name in (name for name in run.modalities if name in run.columns):
        if name not in info.columns or not _fits(info.columns[name], run.columns[name]):
            stored_shape = list(info.columns[name].shape) if name in info.columns else "another kind"
            raise InputError(
                f"{data}: {name} is {stored_shape}, the run was trained on {list(run.columns[name].shape)}"
            )
    _require_features(info.features, run, data)


def _require_features(stored: FeatureSpec, run: RunDatasetInfo, data: str) -> None:
    """Raise one `InputError` for all modalities that were computed in another way, so that one repetition suffices."""
    # Formats differ only in files that older ones misread, so a run can be scored on data of another format.
    wanted = replace(run.features, format_version=stored.format_version)
    differences: dict[StoredModality, list[str]] = {
        name: described_differences(stored.describe(name), wanted.describe(name), places=("there", "in the run"))
        for name in STORED_MODALITIES
        if name in run.modalities and name not in run.columns
    }
    other: list[StoredModality] = [name for name in differences if differences[name]]
    if not other:
        return
    flags = to_flags({setting: value for name in other for setting, value in _changes(stored, wanted, name).items()})
    settings = " ".join(flags) or "the settings in the run's inputs.json"
    lines = dict.fromkeys(line for name in other for line in differences[name])
    raise InputError(
        f"preprocess with {settings} into another directory: {data} holds other {' and '.join(other)} than the run was "
        f"trained on ({'; '.join(lines)})"
    )


def _changes(stored: FeatureSpec, wanted: FeatureSpec, modality: StoredModality) -> dict[str, Any]:
    """Return the settings of `gblend preprocess` that a dataset lacks for a modality.

    >>> from gblend.schemas import FlowSpec
    >>> _changes(FeatureSpec(flow=FlowSpec(preset="fast")), FeatureSpec(flow=FlowSpec(algorithm="tvl1")), "flow")
    {'flow.algorithm': 'tvl1'}
    """
    described = flatten_settings(stored.describe(modality)) | flatten_settings(wanted.describe(modality))
    unread = {f"flow.{name}" for name in wanted.flow.unread_options}
    return {
        name: value
        for name, value in changed_settings(asdict(stored), asdict(wanted)).items()
        if name not in unread and (name in described or name.startswith(f"{modality}."))
    }


def _require_encoders(info: DatasetInfo, run: RunDatasetInfo, data: str) -> None:
    stored = read_embedding_sources(data, info) if run.encoders else {}
    for name, source in run.encoders.items():
        if name in stored and not source.is_same(stored[name]):
            raise InputError(
                f"{data}: {name} was made by {stored[name].text}, the run was trained on {source.text}; replace it "
                "with `gblend embed --on-change redo` and the run's encoder"
            )
        if name in stored and (source.dense_frames or stored[name].dense_frames):
            then, now = source.features_read(run.features), stored[name].features_read(info.features)
            if then.rgb.frame_limits != now.rgb.frame_limits:
                logger.warning(f"warning: {name} in {data} was made of other frames of each clip than that of the run")


def _fits(stored: TensorSpec, expected: TensorSpec) -> bool:
    """Whether tensors have the shape that a run expects. Those from files are stretched to its number of steps.

    A vector has no steps, only channels.
    """
    if stored.sha256 or expected.sha256 or len(expected.shape) == 1:
        return stored.shape == expected.shape
    return len(stored.shape) == len(expected.shape) and stored.shape[1:] == expected.shape[1:]


def matching_tasks(tasks: tuple[Task, ...], run_tasks: tuple[Task, ...], data: str) -> list[Task]:
    """Return the task of some data for each task of a run, or raise `InputError`."""

    def names(tasks: tuple[Task, ...]) -> str:
        return ", ".join(f"{task.name} ({task.kind})" for task in tasks)

    matched = []
    for run_task in run_tasks:
        # If both have one task, its name does not matter.
        task = next((each for each in tasks if each.name == run_task.name or len(tasks) == len(run_tasks) == 1), None)
        if task is None or (task.kind == "multi" and run_task.kind == "single"):
            raise InputError(
                f"{data} has the tasks {names(tasks)}, the run was trained on {names(run_tasks)}; give a dataset that "
                "has these tasks"
            )
        if not set(task.classes) & set(run_task.classes):
            raise InputError(
                f"{data}: no class of task {task.name!r} ({', '.join(task.classes[:5])}) is one that the run was "
                f"trained on ({', '.join(run_task.classes[:5])}); classes are matched by name"
            )
        matched.append(task)
    return matched
