"""Planning a list of runs: everything that can be checked and counted before a cluster is needed."""

import logging
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import product
from typing import Literal

import torch

from gblend.config import ComputeConfig, TrainConfig
from gblend.config.custom_code import MOVE_TO_MODULE, require_importable
from gblend.config.data_basis import DataBasis
from gblend.data.batches import training_batches
from gblend.data.clip_counts import ClipCounts
from gblend.data.clip_lengths import short_clip_notes
from gblend.data.run_clips import FORMER_STATISTICS
from gblend.data.run_data import RunData, load_run_data, pinned
from gblend.data.shared_loader import LoaderSettings
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.errors import InputError
from gblend.methods import RunSpec, check_methods, find_method, needed_runs, with_needed_runs
from gblend.methods.own_settings import with_own_settings
from gblend.methods.planning import needing_holdout
from gblend.runs.checked_network import check_network, run_facts
from gblend.runs.checkpoints import delete_checkpoints, require_workers, saved_by
from gblend.runs.divergence import can_try_again
from gblend.runs.epoch_models import can_keep_epochs
from gblend.runs.few_groups import few_groups_notes
from gblend.runs.identity.dataset_location import DatasetLocation, read_location, write_location
from gblend.runs.identity.leaks import seen_by, training_leaks
from gblend.runs.identity.run_files import (
    finished_run,
    identifying_settings,
    join_refusals,
    run_settings,
    settings_to_keep,
)
from gblend.runs.mirrored_classes import mirrored_class_notes
from gblend.runs.progress import branch_epochs, network_epochs
from gblend.runs.repeated_windows import repetition_notes
from gblend.runs.source_run import describe_start, start_model
from gblend.runs.tracking.loggers import require_packages
from gblend.runs.unread_audio import long_audio_notes
from gblend.runs.unused_settings import RunFacts
from gblend.schemas.run import CONFIG_FILE, RESULT_FILE, STATE_DIRECTORY
from gblend.storage.documents import read_object
from gblend.storage.files import delete
from gblend.training.loss import class_weights_by_task

logger = logging.getLogger(__name__)


@dataclass(frozen=True, kw_only=True, slots=True)
class PlannedRun:
    """One run of a plan."""

    spec: RunSpec
    directory: str
    """Run directory. On several nodes, it must be on shared storage."""
    needed: dict[str, str] = field(default_factory=dict)
    """Directories of the runs that this run builds on, by branch (`gblend.methods.needed_runs`)."""
    is_probe: bool = False
    """Whether the run is only there because others build on it."""
    is_finished: bool = False
    """Whether the run had finished before the plan was made."""
    is_tried_again: bool = False
    """Whether the run has diverged, and resumes from its last finite checkpoint."""
    trained_by: int | None = None
    """Number of workers that have trained the run so far; None if it has not begun, or trains nothing."""
    branch_epochs: float = 0.0
    """Its cost from the start (`gblend.runs.progress.branch_epochs`)."""
    network_epochs: float = 0.0
    """Its expected time (`gblend.runs.progress.network_epochs`)."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Plan:
    """A list of runs on one dataset with the same settings."""

    data: str
    """Dataset directory, which every worker must be able to read."""
    config: TrainConfig
    basis: DataBasis | None = None
    """How every process reads the dataset, to which modalities may be added while the runs are trained."""
    runs: tuple[PlannedRun, ...]
    """All runs in the order of training: a run comes after those that it builds on."""
    workers: int = 1
    """Number of training processes that share every batch of a run."""
    memory_bytes: int = 0
    """Estimated memory of each worker. 0: it is not known, or on a GPU."""
    clips_bytes: int = 0
    """Estimated memory for all clips in the size of the windows, which the workers of a machine share."""
    test: Literal["scored", "hidden"] = "scored"
    """Whether the runs are scored on the test split."""
    splits: tuple[str, ...] = ()
    """Splits that the runs can be scored on."""
    notes: tuple[str, ...] = ()
    """Notes for the user about the clips (`gblend.data.run_data.RunData.notes`)."""
    leaks: tuple[str, ...] = ()
    """The subset of ``notes`` that counts clips that a source run has trained on."""
    audio_notes: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """The subset of ``notes`` on unread audio, by method, so that workers need not count the clips again."""
    few_groups: tuple[str, ...] = ()
    """The note on a holdout set of few groups, if a run estimates loss weights on it."""
    start: str = ""
    """A log line on the parts that the runs load from ``config.init``."""
    label: str = ""
    """Tells the plan's runs from runs of other plans with the same methods and seeds, in messages and log services."""
    method_names: Mapping[str, str] = field(default_factory=dict)
    """Names of methods in messages, where they differ from the stored ones."""
    group: str = ""
    """Directory of the comparison or the search that its runs belong to, if any."""
    clips: ClipCounts | None = None
    facts: RunFacts | None = None
    """For the warnings about unused settings. None if all runs have finished, because no model is made then."""

    @property
    def unfinished(self) -> list[PlannedRun]:
        """The runs to train."""
        return [run for run in self.runs if not run.is_finished]

    @property
    def pending(self) -> int:
        """Number of unfinished runs."""
        return len(self.unfinished)

    @property
    def branch_epochs(self) -> float:
        """Branch epochs of all unfinished runs."""
        return sum(run.branch_epochs for run in self.unfinished)

    def kept_epochs(self, run: PlannedRun, *, every: int | None) -> int:
        """Return how many models of earlier epochs a run keeps at most with ``keep_every``."""
        method = find_method(run.spec.method)
        if not every or run.is_probe or not can_keep_epochs(method):
            return 0
        return method.configure(with_own_settings(run.spec.method, self.config)).epochs // every

    def shown_method(self, method: str) -> str:
        """Return the name of a method in messages."""
        return self.method_names.get(method, method)


def make_plan(
    data: str,
    config: TrainConfig,
    methods: Sequence[str],
    seeds: Sequence[int],
    *,
    compute: ComputeConfig,
    directory_of: Callable[[RunSpec], str],
    later_methods: Sequence[str] = (),
    test: Literal["scored", "hidden"] = "scored",
    recipe: TrainConfig | None = None,
    basis: DataBasis | None = None,
    group: str = "",
    read_only: bool = False,
) -> Plan:
    """Check data, settings and run directories, and put the runs in order.

    ``later_methods`` are methods of other runs that will build on the planned runs. Settings that only those methods
    read are accepted, and so are the settings of ``recipe``. All run directories with other settings are named in one
    `OtherRunsError`. ``basis`` is that of begun work, and ``group`` is `Plan.group`. With ``read_only``, finished runs
    are not tidied up.
    """
    if not methods or not seeds:
        raise InputError(f"at least one method and one seed are needed, got {list(methods)} and {list(seeds)}")
    if min(seeds) < 0:
        raise InputError(f"seeds must not be negative, got {min(seeds)}")
    require_packages(compute.log)
    for setting, name in (*(("method", name) for name in methods), *config.custom_code().items()):
        if not compute.in_process:
            require_importable(name, setting=setting, remedy=f"{MOVE_TO_MODULE}, or set ComputeConfig(in_process=True)")
    # Finished runs outlive their source, and no check depends on its statistics.
    loaded = load_run_data(
        data, replace(config, standardized_by_source=()), LoaderSettings(memory_bytes=compute.memory_bytes), basis=basis
    )
    configs = {name: with_own_settings(name, config) for name in methods}
    if any(each.patience for each in configs.values()) and "val" not in loaded.splits:
        raise InputError(
            f"patience needs clips of the split val to score every epoch on, and {data} has none with a label; hold "
            "some training clips out as val in the manifest, or leave patience out"
        ).about("patience")
    modalities = loaded.modalities
    check_methods([*methods, *later_methods], modalities, config, loaded.tasks, recipe=recipe)
    class_weights_by_task(config.loss, loaded.class_counts or {}, loaded.tasks, torch.device("cpu"))
    specs = with_needed_runs([RunSpec(method=m, seed=seed) for seed in seeds for m in methods], modalities, config)
    runs = join_refusals(
        partial(_plan_run, spec, data, config, loaded, directory_of, read_only=read_only) for spec in specs
    )
    tried_again = [run.directory for run in runs if run.is_tried_again]
    runs = [_after_divergence(run, tried_again, read_only=read_only) for run in runs]
    runs = [replace(run, is_probe=run.spec.method not in (*methods, *later_methods)) for run in runs]
    compute = _with_workers_so_far(compute, runs)
    # Dividing one epoch into batches shows whether there are enough clips for every worker.
    sizes = {(each.batch_size, each.micro_batches) for each in configs.values()}
    for clips, (batch_size, micro_batches) in product((loaded.train, loaded.probe_part or loaded.train), sizes):
        training_batches(
            len(clips),
            batch_size=batch_size,
            entropy=(0,),
            rank=0,
            world=compute.world_size,
            micro_batches=micro_batches,
        )
    unfinished = [run.spec.method for run in runs if not run.is_finished]
    if unfinished:
        _check_transforms(loaded, config)
    elif loaded.basis is not None and loaded.basis.counts_removed:  # Its release has stored no such note.
        logger.warning(f"note: {FORMER_STATISTICS}")
    # New work has holdout clips by now, if it needs them (`gblend.api.settings.training_clips`).
    needing = ["a search"] if test == "hidden" else needing_holdout(unfinished, modalities, config, has_begun=True)
    if loaded.trains_on_heldout and needing:
        raise InputError(
            f"{needing[0]} needs holdout clips, and the runs here train on all clips (blend.train_on); choose another "
            "--out, with --blend.holdout-share 0.2"
        )
    if config.blend.rivals == "former" and any(find_method(name).has_former_variant for name in unfinished):
        logger.warning("note: ogm-ge and mmpareto continue as 0.3.0 had them; the published ones need another --out")
    variants = defaultdict[str, list[str]](list)
    for name in dict.fromkeys(unfinished):
        variants[repr(with_own_settings(name, config))].append(name)
    start, leaks = _describe_source(loaded, config, data) if config.init and unfinished else ("", [])
    networks = [
        check_network(loaded, with_own_settings(names[0], config), compute, names) for names in variants.values()
    ]
    padding = short_clip_notes(data, config.input, modalities) if unfinished else []
    repeats = repetition_notes([run.spec for run in runs if not run.is_finished], config, loaded, data=data)
    mirrored = [note for name in unfinished for note in mirrored_class_notes(name, config, loaded)]
    audio_notes = {name: long_audio_notes(name, config.input, loaded) for name in dict.fromkeys(unfinished)}
    unread = dict.fromkeys(note for notes in audio_notes.values() for note in notes)
    of_flow = dict.fromkeys(note for network in networks for note in network.flow_notes)
    is_estimating = any(find_method(name).estimates_weights for name in unfinished)
    return Plan(
        data=data,
        config=pinned(config, loaded),
        basis=loaded.basis,
        runs=tuple(runs),
        workers=compute.world_size,
        memory_bytes=max((network.memory_bytes for network in networks), default=0),
        clips_bytes=loaded.train.memory_bytes() if isinstance(loaded.train, StoredClipDataset) else 0,
        test=test,
        splits=tuple(loaded.splits),
        notes=(*loaded.notes, *padding, *unread, *repeats, *mirrored, *of_flow, *leaks),
        leaks=tuple(leaks),
        audio_notes=audio_notes,
        few_groups=tuple(few_groups_notes(loaded, config.blend)) if is_estimating else (),
        start=start,
        group=group,
        clips=ClipCounts.of(loaded),
        facts=run_facts(loaded, networks) if networks else None,
    )


def _plan_run(
    spec: RunSpec,
    data: str,
    config: TrainConfig,
    loaded: RunData,
    directory_of: Callable[[RunSpec], str],
    *,
    read_only: bool,
) -> PlannedRun:
    """Return the plan of one run, with its progress so far and its cost."""
    directory, config = directory_of(spec), with_own_settings(spec.method, config)
    settings, checkpoints = run_settings(spec, config, loaded, data), f"{directory}/{STATE_DIRECTORY}"
    result = finished_run(directory, settings, DatasetLocation.of(data, loaded))
    is_tried_again = result is not None and can_try_again(directory)
    if result is None:
        trained_by = saved_by(checkpoints, identifying_settings(settings_to_keep(directory, settings)))
    elif is_tried_again:
        trained_by, result = result.workers, None
    else:
        trained_by = None if find_method(spec.method).is_ensemble else result.workers
        if not read_only:
            delete_checkpoints(checkpoints)  # A job that was killed after the result was written may have left them.
        stored = read_object(f"{directory}/{CONFIG_FILE}")
        if (first := stored.get("micro_batches", 1)) < config.micro_batches:
            logger.warning(f"note: the finished run {directory} is kept, although it began with micro_batches {first}")
        if not read_only and read_location(directory, stored).path != data:
            write_location(directory, DatasetLocation.of(data, loaded))
    work = {
        "modalities": len(loaded.modalities),
        "probe_share": 1.0 if loaded.probe_part is None else len(loaded.probe_part) / len(loaded.train),
    }
    return PlannedRun(
        spec=spec,
        directory=directory,
        needed={head: directory_of(other) for head, other in needed_runs(spec, loaded.modalities, config).items()},
        is_finished=result is not None,
        is_tried_again=is_tried_again,
        trained_by=trained_by,
        branch_epochs=branch_epochs(spec.method, config, **work),
        network_epochs=network_epochs(spec.method, config, **work),
    )


def _after_divergence(run: PlannedRun, tried_again: Sequence[str], *, read_only: bool) -> PlannedRun:
    """Mark an ensemble of retried runs as unfinished.

    A trained run that builds on them is too costly to discard.
    """
    diverged = [directory for directory in run.needed.values() if directory in tried_again]
    if not (run.is_finished and diverged):
        return run
    if find_method(run.spec.method).is_ensemble:
        if not read_only:
            delete(f"{run.directory}/{RESULT_FILE}")
        return replace(run, is_finished=False)
    logger.warning(
        f"warning: {run.directory} was built on {diverged[0]}, which had diverged and is tried again; if that "
        f"succeeds, delete {run.directory}/{RESULT_FILE} to train it again"
    )
    return run


def _with_workers_so_far(compute: ComputeConfig, runs: Sequence[PlannedRun]) -> ComputeConfig:
    """Return the resources with the number of workers that runs have begun with, unless the user has chosen one.

    All runs of a comparison have the same number, because results depend on it.
    """
    stopped = {run.directory: run.trained_by for run in runs if run.trained_by is not None and not run.is_finished}
    if compute.workers is None:
        finished = [run.trained_by for run in runs if run.trained_by is not None and run.is_finished]
        begun = [*stopped.values(), *finished, compute.world_size]
        compute = replace(compute, workers=max(begun[0], compute.min_workers or 1))
    if compute.min_workers is None:
        for directory, workers in stopped.items():
            require_workers(f"{directory}/{STATE_DIRECTORY}", workers, compute.world_size)
    return compute


def _describe_source(loaded: RunData, config: TrainConfig, data: str) -> tuple[str, list[str]]:
    """Return `Plan.start`, and notes on the clips that the source run has trained on."""
    start = start_model(loaded, config, seed=0)
    assert loaded.inputs is not None
    leaks = training_leaks(seen_by(config.init, data=data), loaded).notes
    return describe_start(start, config, loaded.inputs.with_encoders(data)), leaks


def _check_transforms(loaded: RunData, config: TrainConfig) -> None:
    """Transform one window of each modality, so that a wrong transform fails before a worker starts."""
    for modality in config.input.transforms.names():
        if modality not in loaded.modalities:
            raise InputError(
                f"input.transforms has a transform for {modality}, and the run's modalities are "
                f"{', '.join(loaded.modalities)}; leave it out, or add the modality"
            )
        if isinstance(clips := loaded.train.select_modalities((modality,)), StoredClipDataset):
            clips.samples([(int(clips.index.present[modality].argmax()), (0,))])
