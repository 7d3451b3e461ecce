"""Module paths and names of earlier releases. They still work, without a warning.

`MODULES` and `NAMES` list all of them. A moved module can be imported from its old path (``from gblend.loop import
train``). It then returns the contents of the module at the new path, so a class is the same object under both paths.

Release 0.1.0 installed ``schemas``, ``pipelines`` and ``jobs`` as packages beside gblend. They are parts of gblend now,
so that folders with these names in your project do not hide them. The old names still work, but a package or module of
your own with the same name comes first.
"""

import os
import sys
from collections.abc import Callable, Sequence
from importlib import import_module
from importlib.abc import InspectLoader, MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import find_spec
from types import CodeType, ModuleType

MODULES = {
    "gblend.api.auto_checks": "gblend.automl.checks",
    "gblend.api.auto_directory": "gblend.automl.directory",
    "gblend.api.auto_folds": "gblend.automl.folds",
    "gblend.api.auto_report": "gblend.automl.report",
    "gblend.api.auto_score": "gblend.automl.score",
    "gblend.api.begun_work": "gblend.api.settings.begun_work",
    "gblend.api.clip_review": "gblend.automl.clip_review",
    "gblend.api.encoder_windows": "gblend.api.settings.encoder_windows",
    "gblend.api.gpus": "gblend.api.settings.gpus",
    "gblend.api.pretrained_dataset": "gblend.api.settings.pretrained_dataset",
    "gblend.api.source_settings": "gblend.api.settings.source_settings",
    "gblend.api.training_clips": "gblend.api.settings.training_clips",
    "gblend.api.unused_warnings": "gblend.api.settings.unused_warnings",
    "gblend.api.weight_settings": "gblend.api.settings.weight_settings",
    "gblend.batch_norm": "gblend.networks.batch_norm",
    "gblend.blend_config": "gblend.config.blend_config",
    "gblend.bootstrap": "gblend.estimation.bootstrap",
    "gblend.channel_statistics": "gblend.storage.channel_statistics",
    "gblend.class_figure": "gblend.report.class_figure",
    "gblend.cluster": "gblend.workers",
    "gblend.config.heads": "gblend.schemas.heads",
    "gblend.config.later": "gblend.config.settings",
    "gblend.config.methods": "gblend.methods",
    "gblend.config.setting_changes": "gblend.config.settings",
    "gblend.drift": "gblend.inspection.drift",
    "gblend.durations": "gblend.process.durations",
    "gblend.epoch_ogr": "gblend.report.epoch_ogr_figure",
    "gblend.estimate": "gblend.estimation.estimate_weights",
    "gblend.figures": "gblend.report.figures",
    "gblend.fusion": "gblend.networks.fusion",
    "gblend.global_state": "gblend.process.global_state",
    "gblend.heads": "gblend.schemas.heads",
    "gblend.inference.clip_classifier": "gblend.inference.export.clip_classifier",
    "gblend.inference.clip_keys": "gblend.inference.inputs.clip_keys",
    "gblend.inference.clip_tables": "gblend.inference.inputs.clip_tables",
    "gblend.inference.cluster_prediction": "gblend.inference.parquet.ray_gpus",
    "gblend.inference.curves": "gblend.detection.curves",
    "gblend.inference.decoding_tasks": "gblend.inference.parquet.decoding_tasks",
    "gblend.inference.encoder_description": "gblend.inference.export.encoder_description",
    "gblend.inference.event_detection": "gblend.detection.event_detection",
    "gblend.inference.event_evaluation": "gblend.detection.event_evaluation",
    "gblend.inference.event_files": "gblend.detection.event_files",
    "gblend.inference.event_writer": "gblend.detection.event_writer",
    "gblend.inference.example_clip": "gblend.inference.inputs.example_clip",
    "gblend.inference.find_events": "gblend.detection.find_events",
    "gblend.inference.onnx_export": "gblend.inference.export.onnx_export",
    "gblend.inference.prediction_directory": "gblend.inference.parquet.directory",
    "gblend.inference.prediction_files": "gblend.inference.formats",
    "gblend.inference.prediction_parts": "gblend.inference.parquet.writer",
    "gblend.inference.sources": "gblend.inference.inputs.sources",
    "gblend.inference.stored_predictions": "gblend.inference.parquet.kept_rows",
    "gblend.inference.timeline_page": "gblend.detection.timeline_page",
    "gblend.inference.upgrades": "gblend.inference.parquet.upgrades",
    "gblend.inference.video_workers": "gblend.detection.video_workers",
    "gblend.inputs": "gblend.data.inputs",
    "gblend.inspection.findings": "gblend.inspection.inventory_text",
    "gblend.invocation": "gblend.process.invocation",
    "gblend.jobs.manifest_output": "gblend.pipelines.sources.build",
    "gblend.jobs.progress": "gblend.process.progress",
    "gblend.jobs.recipes": "gblend.recipes",
    "gblend.jobs.session": "gblend.workers.session",
    "gblend.logistic": "gblend.methods.logistic",
    "gblend.logs": "gblend.process.logs",
    "gblend.loop": "gblend.training.loop",
    "gblend.loss": "gblend.training.loss",
    "gblend.metrics": "gblend.scoring.metrics",
    "gblend.model": "gblend.networks.model",
    "gblend.modulation": "gblend.training.step_hooks",
    "gblend.ogr_figure": "gblend.report.ogr_figure",
    "gblend.per_class": "gblend.report.class_figure",
    "gblend.pipelines.annotations.audioset": "gblend.pipelines.sources.audioset",
    "gblend.pipelines.annotations.ave": "gblend.pipelines.sources.ave",
    "gblend.pipelines.annotations.crema_d": "gblend.pipelines.sources.crema_d",
    "gblend.pipelines.annotations.epic_kitchens": "gblend.pipelines.sources.epic_kitchens",
    "gblend.pipelines.annotations.hmdb51": "gblend.pipelines.sources.hmdb51",
    "gblend.pipelines.annotations.kinetics": "gblend.pipelines.sources.kinetics",
    "gblend.pipelines.annotations.kinetics_sounds": "gblend.pipelines.sources.kinetics_sounds",
    "gblend.pipelines.annotations.meld": "gblend.pipelines.sources.meld",
    "gblend.pipelines.annotations.music21": "gblend.pipelines.sources.music21",
    "gblend.pipelines.annotations.ravdess": "gblend.pipelines.sources.ravdess",
    "gblend.pipelines.annotations.sports1m": "gblend.pipelines.sources.sports1m",
    "gblend.pipelines.annotations.ucf101": "gblend.pipelines.sources.ucf101",
    "gblend.pipelines.annotations.vggsound": "gblend.pipelines.sources.vggsound",
    "gblend.pipelines.column": "gblend.embedding.column",
    "gblend.predictions": "gblend.scoring.predictors",
    "gblend.probes": "gblend.estimation.probes",
    "gblend.progress": "gblend.process.progress",
    "gblend.refit": "gblend.training.loop",
    "gblend.resnet": "gblend.networks.resnet",
    "gblend.resnet2d": "gblend.networks.resnet2d",
    "gblend.resnet3d": "gblend.networks.resnet3d",
    "gblend.results.class_gains": "gblend.report.class_figure",
    "gblend.runs.clip_classifier": "gblend.inference.export.clip_classifier",
    "gblend.runs.curves": "gblend.runs.tracking.curves",
    "gblend.runs.dataset_location": "gblend.runs.identity.dataset_location",
    "gblend.runs.event_files": "gblend.runs.tracking.event_files",
    "gblend.runs.leaks": "gblend.runs.identity.leaks",
    "gblend.runs.log_service": "gblend.runs.tracking.log_service",
    "gblend.runs.loggers": "gblend.runs.tracking.loggers",
    "gblend.runs.mlflow_log": "gblend.runs.tracking.mlflow_log",
    "gblend.runs.refit": "gblend.training.loop",
    "gblend.runs.run_files": "gblend.runs.identity.run_files",
    "gblend.runs.same_work": "gblend.runs.identity.same_work",
    "gblend.runs.seen_clips": "gblend.runs.identity.seen_clips",
    "gblend.runs.starting_weights": "gblend.runs.identity.starting_weights",
    "gblend.runs.wandb_log": "gblend.runs.tracking.wandb_log",
    "gblend.scoring.records": "gblend.schemas.run",
    "gblend.storage.machine_limits": "gblend.process.machine_limits",
    "gblend.storage.signed_ranges": "gblend.storage.s3_ranges",
    "gblend.storage.system": "gblend.process.system",
    "gblend.tensor_encoder": "gblend.networks.tensor_encoders",
    "gblend.termination": "gblend.process.termination",
    "gblend.training.remedies": "gblend.training.step_hooks",
    "gblend.windows": "gblend.data.windows",
    "jobs": "gblend.jobs",
    "jobs.spaces": "gblend.search.search_spaces",
    "pipelines": "gblend.pipelines",
    "pipelines.column": "gblend.embedding.column",
    "pipelines.flow": "gblend.pipelines.features.flow",
    "pipelines.logmel": "gblend.pipelines.features.logmel",
    "pipelines.spans": "gblend.pipelines.decoding.stored_shape",
    "schemas": "gblend.schemas",
}
"""New module path by old path. Modules of a listed package that are not listed themselves have the same name in it."""

NAMES = {
    "gblend": {"Position": "EpochRange"},
    "gblend.api.predictions": {"Detections": "gblend.api.detections.Detections"},
    "gblend.api.settings": {
        name: f"gblend.api.settings.resolve.{name}"
        for name in ("resolve_compute", "resolve_config", "resolve_settings")
    },
    "gblend.data.inputs": {
        "choose_window": "gblend.data.choose_window.choose_window",
        "sound_mask": "gblend.data.choose_window.window_audio_mask",
    },
    "gblend.data.choose_window": {"sound_mask": "window_audio_mask"},
    "gblend.networks.fusion": {"fused_head": "gblend.networks.fused_head.fused_head"},
    "gblend.networks.model": {"make_model": "gblend.networks.make_model.make_model"},
    "gblend.training.measure": {"ClipOutputs": "gblend.training.outputs.ClipOutputs"},
    "gblend.jobs.cli": {"split_speech": "split_output_flags"},
    "gblend.pipelines.sources.build": {"Places": "ManifestPaths"},
    "gblend.process.progress": {
        **{name: f"gblend.process.durations.{name}" for name in ("FEW", "LINE_EVERY_S", "RECENT_S")},
        "said_now_and_then": "periodic_log",
    },
    "gblend.jobs.terminal": {
        "Speech": "OutputOptions",
        "say": "echo",
        "say_aside": "echo_stderr",
        "speaking": "using_output_options",
    },
    "gblend.pipelines.manifest": {"Manifest": "CheckedManifest"},
    "gblend.schemas": {"LogmelNumbers": "LogmelParams"},
    "gblend.schemas.logmel": {"LogmelNumbers": "LogmelParams"},
    "gblend.pipelines.features.flow": {"prepared": "resolve_flow_spec"},
    "gblend.search.search_spaces": {"Candidate": "TrialConfig"},
    "gblend.training.loop": {"Position": "EpochRange"},
    "gblend.recipes": {name: f"gblend.aliases.former_recipes.{name}" for name in ("WithFlags", "defaults_of")},
    "gblend.training.loss": {"LearnedWeights": "gblend.methods.uncertainty.LearnedWeights"},
    "gblend.training.step_hooks": {
        "LearnedWeights": "gblend.methods.uncertainty.LearnedWeights",
        "MMPareto": "gblend.methods.mmpareto.MMPareto",
        "OgmGe": "gblend.methods.former_ogm_ge.FormerOgmGe",
        "Remedy": "StepHook",
        "Teachers": "gblend.methods.umt.Teachers",
        "label_scores": "gblend.methods.former_ogm_ge.label_scores",
        "modulation_factors": "gblend.methods.former_ogm_ge.modulation_factors",
    },
}
"""By new module path: new name by old name. A new name with dots is in another module."""


def current_path(path: str) -> str | None:
    """Return the new path of a module by its old path, or None if the path is not an old one.

    >>> current_path("gblend.loop"), current_path("jobs.train"), current_path("gblend.ogr")
    ('gblend.training.loop', 'gblend.jobs.train', None)
    """
    if path in MODULES:
        return MODULES[path]
    parent, _, name = path.rpartition(".")
    package = current_path(parent) if parent else None
    return MODULES.get(f"{package}.{name}", f"{package}.{name}") if package else None


def current_name(module: str, name: str) -> str:
    """Return the new name of a class or function in a module. Names that have not changed stay the same."""
    return NAMES.get(module, {}).get(name, name)


def find_value(module: str, name: str) -> object:
    """Return a value of a module by its old or its new name."""
    other_module, _, new_name = current_name(module, name).rpartition(".")
    return getattr(import_module(other_module or module), new_name)


def old_names(module: str) -> Callable[[str], object]:
    """Return the ``__getattr__`` of a module that has kept its path, which finds the old names in `NAMES`."""

    def find(name: str) -> object:
        if name not in NAMES[module]:
            raise AttributeError(f"module {module!r} has no attribute {name!r}")
        return find_value(module, name)

    return find


class OldModule(ModuleType):
    """Module at an old path, with the contents of the module at the new path."""

    def __init__(self, path: str) -> None:
        super().__init__(path)
        self._target = import_module(current_path(path) or path)
        if hasattr(self._target, "__path__"):  # For a package, `OldPaths` finds its modules.
            self.__path__: Sequence[str] = [] if "." in path else _user_folders(path)

    def __getattr__(self, name: str) -> object:
        """Return a value of the new module, also by its old name."""
        if name.startswith("__") and name != "__all__":
            raise AttributeError(name)
        return find_value(self._target.__name__, name)

    def __dir__(self) -> list[str]:
        """List the names of the new module."""
        return dir(self._target)


class OldPaths(MetaPathFinder, InspectLoader):
    """Finds and loads `OldModule` for Python's import system."""

    def find_spec(self, path: str, search: Sequence[str] | None = None, _target: object = None) -> ModuleSpec | None:
        """Find the module of an old path. Return None for a module of the user, so that Python finds it as usual."""
        parent, target = path.rpartition(".")[0], current_path(path)
        in_old_package = isinstance(sys.modules.get(parent), OldModule)
        if target is None or not (parent.partition(".")[0] == "gblend" or in_old_package):
            return None
        if in_old_package and PathFinder.find_spec(path, search or []) is not None:
            return None
        spec = find_spec(target)
        return None if spec is None else ModuleSpec(path, self, origin=spec.origin)

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        """Create the module."""
        return OldModule(spec.name)

    def exec_module(self, _module: ModuleType) -> None:
        """Do nothing, because `OldModule` has already imported the new module."""

    def get_code(self, path: str) -> CodeType | None:
        """Return the code of the new module, for ``python -m jobs.train``."""
        return self._loader(path).get_code(current_path(path))  # pyright: ignore[reportArgumentType]

    def get_source(self, path: str) -> str | None:
        """Return the source of the new module."""
        return self._loader(path).get_source(current_path(path))  # pyright: ignore[reportArgumentType]

    @staticmethod
    def _loader(path: str) -> InspectLoader:
        """Return the loader of the new module."""
        spec = find_spec(current_path(path) or path)
        if spec is None or not isinstance(spec.loader, InspectLoader):
            raise ImportError(f"there is no module {path}")
        return spec.loader


def replace_package(path: str) -> None:
    """Replace a package that is being imported by its old name. The package itself calls this function."""
    sys.modules[path] = OldModule(path)


def _user_folders(package: str) -> list[str]:
    """Return the folders on ``sys.path`` with the name of a package and without ``__init__.py``.

    Python prefers any package with ``__init__.py`` to such a folder, wherever it lies. So without this search, the
    package ``jobs`` of release 0.1.0 would hide a ``jobs/train.py`` in your project.
    """
    folders = [os.path.abspath(os.path.join(directory, package)) for directory in sys.path]
    return [folder for folder in folders if os.path.isdir(folder) and not os.path.exists(f"{folder}/__init__.py")]


if not any(isinstance(finder, OldPaths) for finder in sys.meta_path):
    sys.meta_path.insert(0, OldPaths())
