"""Notes on runs that see the same training windows more than once.

The seed, the epoch and the step decide the windows. So a run repeats those of its source run (``init``) if it has the
same clips and seed. And in work that began before settings version 9, the step had no part in it, so that the passes of
an epoch repeat each other (``pass_windows``).
"""

from collections.abc import Collection, Iterable, Sequence

from gblend.config import InputConfig, TrainConfig
from gblend.config.automatic_rules import repeats_windows
from gblend.config.settings import Settings, with_defaults
from gblend.data.batches import steps_per_epoch
from gblend.data.run_data import RunData
from gblend.methods import RunSpec, method_of_row, modality_of_row, name_in_row
from gblend.methods.own_settings import with_own_settings
from gblend.runs.finished_runs import FinishedRun, read_run
from gblend.runs.identity.dataset_location import is_copy_of_dataset
from gblend.runs.trained_network import stored_inputs
from gblend.schemas.features import STORED_MODALITIES

REPEATED_WINDOWS = (
    "Work that began with 0.11.0 or earlier shows the same window of a clip in all passes of an epoch "
    "(--min-epoch-steps), so its models get less augmentation; train with another --out for a new window in each pass."
)


def repetition_notes(specs: Sequence[RunSpec], config: TrainConfig, loaded: RunData, *, data: str) -> list[str]:
    """Return the notes for runs that are about to train on the dataset ``data``."""
    clips = len(loaded.train)
    settings = {spec.method: with_own_settings(spec.method, config).to_json() for spec in specs}
    notes = []
    if any(_is_affected(own, method=name, modalities=loaded.modalities, clips=clips) for name, own in settings.items()):
        notes.append(REPEATED_WINDOWS)
    if config.init and specs:
        notes += _replay_notes(config, {spec.seed for spec in specs}, data=data, clips=clips)
    return notes


def _is_affected(settings: Settings, *, method: str, modalities: Collection[str], clips: int) -> bool:
    """Whether the former rule changes a run, given its nested settings and the modalities and clips of its job."""
    settings = with_defaults(settings)
    if not repeats_windows(settings):
        return False
    has_one_pass = steps_per_epoch(clips, settings["batch_size"]) >= settings["min_epoch_steps"]
    if (has_one_pass and settings["epoch_passes"] == 1) or method_of_row(method).has_solver:
        return False
    window = InputConfig.from_json(settings["input"])
    alone = modality_of_row(name_in_row(method))
    return any(_has_random_windows(name, window) for name in ([alone] if alone else modalities))


def _has_random_windows(modality: str, window: InputConfig) -> bool:
    if modality in ("logmel", "waveform") and window.mel_alignment == "clip":
        return modality == "logmel" and any((*window.time_masks, *window.band_masks))
    return modality in STORED_MODALITIES


def repeated_window_notes(runs: Iterable[FinishedRun]) -> list[str]:
    """Return `REPEATED_WINDOWS` if it applies to any of some finished runs. Earlier releases did not store it."""
    return [REPEATED_WINDOWS] if any(map(_has_repeated_windows, runs)) else []


def _has_repeated_windows(run: FinishedRun) -> bool:
    if not repeats_windows(with_defaults(run.config)):  # Then its inputs need not be read.
        return False
    inputs = stored_inputs(run.directory)
    modalities = inputs.modalities if inputs else run.config["modalities"] or STORED_MODALITIES
    return _is_affected(run.config, method=run.result.method, modalities=modalities, clips=run.result.train_clips)


def _replay_notes(config: TrainConfig, seeds: Collection[int], *, data: str, clips: int) -> list[str]:
    """Return a note if a run with one of these seeds would get the batches of ``config.init`` again."""
    source = read_run(config.init)
    result = source.result
    if result.seed not in seeds or method_of_row(result.method).has_solver:
        return []
    if (result.train_clips, result.fold) != (clips, config.fold):
        return []
    stored = with_defaults(source.config)
    if (stored["batch_size"], stored["sampling"]) != (config.batch_size, config.sampling):
        return []
    if not is_copy_of_dataset(source.directory, source.config, data):
        return []
    return [
        f"The source run has trained on the same clips with seed {result.seed}, so a run with this seed repeats its "
        "batches and windows; for new ones, give another --seed, or other --seeds to a comparison."
    ]
