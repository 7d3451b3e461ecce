"""Notes on runs whose model gets less from optical flow than the dataset has.

An encoder is blind to directions while its first layer has equal kernels (`gblend.networks.flow_kernels`). Earlier
releases stored no note on that, and the settings do not tell whether loaded weights had such kernels. So for a finished
run, the checkpoint decides.
"""

from collections.abc import Collection, Iterable
from functools import lru_cache

from gblend.config import TrainConfig
from gblend.config.automatic_rules import FLOW_FIRST_LAYER, SEGMENT_FLOW, idle_rules
from gblend.config.model_config import LIBRARIES
from gblend.config.settings import Settings, with_defaults
from gblend.errors import InputError
from gblend.methods import modality_of_row, name_in_row
from gblend.networks.checkpoint import read_checkpoint
from gblend.networks.flow_kernels import blind_layer, has_equal_kernels
from gblend.networks.model import BlendModel
from gblend.runs.finished_runs import FinishedRun
from gblend.runs.trained_network import stored_inputs
from gblend.schemas.run import CHECKPOINT_FILE

PAIRED = {"rgb", "flow"}


class FlowNote(str):
    """A note that limits the scores, so `fit` logs it beside them, even if it was logged before the training."""

    __slots__ = ()


_BLIND = (
    "The encoder of flow cannot tell all directions apart, such as right from down: its first layer reads only the sum "
    "of the horizontal and the vertical component"
)

FROZEN_ENCODER = f"{_BLIND}, and is frozen by --model.encoders.trained none; choose last-blocks or norms to train it."

FROZEN_LAYER = (
    f"{_BLIND}, and stays frozen in work that began with 0.12.0 or earlier; train with another --out to train it."
)

UNTRAINED_LAYER = f"{_BLIND}, because the run has kept epoch 0; to keep the trained layer, give --keep-epoch-0 never."

EARLIER_FIELDS = (
    "Work that began with 0.12.0 or earlier gives some frames from segments the flow of an earlier frame; train with "
    "another --out for the flow that begins at each frame."
)


def planned_flow_notes(model: BlendModel, config: TrainConfig, methods: Iterable[str]) -> list[str]:
    """Return the notes for methods that are about to train, given their joint model before the first step."""
    settings = config.to_json()
    read = [_modalities_read(method, model.modalities) for method in methods]
    notes = []
    cause = _note_if_frozen(settings)
    if cause and any("flow" in each for each in read) and blind_layer(model.encoders["flow"]) is not None:
        notes.append(cause)
    if _has_earlier_fields(settings) and any(each >= PAIRED for each in read):
        notes.append(EARLIER_FIELDS)
    return notes


def flow_notes(runs: Iterable[FinishedRun]) -> list[FlowNote]:
    """Return the notes that apply to any of some finished runs."""
    notes = []
    examined = set[str]()
    for run in runs:
        settings = with_defaults(run.config)
        kept_start = run.result.kept_epoch == 0
        if not (kept_start or may_have_flow_notes(settings)):
            continue
        inputs = stored_inputs(run.directory)
        read = _modalities_read(run.result.method, inputs.modalities if inputs else settings["modalities"])
        cause = _note_if_frozen(settings) or (UNTRAINED_LAYER if kept_start else "")
        # Runs with the same start have the same untrained layer, and checkpoints may be large and remote.
        start = repr([settings["model"], settings["init"], kept_start])
        if cause and "flow" in read and start not in examined:
            is_blind = _stores_equal_kernels(run.directory, run.result.seconds)
            if is_blind is not None:
                examined.add(start)
            if is_blind or (is_blind is None and _starts_from_named_model(settings)):
                notes.append(cause)
        if _has_earlier_fields(settings) and read >= PAIRED:
            notes.append(EARLIER_FIELDS)
    return [FlowNote(note) for note in dict.fromkeys(notes)]


def may_have_flow_notes(settings: Settings) -> bool:
    """Return whether complete, nested settings can cause a note, whichever epoch their run keeps."""
    return bool(_note_if_frozen(settings)) or _has_earlier_fields(settings)


def _modalities_read(method: str, modalities: Collection[str]) -> set[str]:
    alone = modality_of_row(name_in_row(method))
    return {alone} if alone else {*modalities}


def _has_earlier_fields(settings: Settings) -> bool:
    return settings["input"]["segment_flow"] == "own-segments" and SEGMENT_FLOW not in idle_rules(settings)


def _note_if_frozen(settings: Settings) -> str:
    """Return the note for a blind encoder if these settings would freeze its first layer; otherwise an empty text."""
    model = settings["model"]
    if model["encoders"]["trained"] == "none":
        return FROZEN_ENCODER
    is_former = model["flow_first_layer"] == "frozen" and FLOW_FIRST_LAYER not in idle_rules(settings)
    return FROZEN_LAYER if is_former else ""


def _starts_from_named_model(settings: Settings) -> bool:
    """Whether the encoder of flow is a library's model, all of which were trained on frames."""
    name = settings["model"]["encoders"]["flow"] or ""
    return name.partition(":")[0] in LIBRARIES and not settings["init"]


@lru_cache
def _stores_equal_kernels(directory: str, seconds: float) -> bool | None:
    """Return whether the flow encoder of a run has equal kernels; None without a checkpoint that can be read.

    The exact duration of the run tells it from another one that has replaced it.
    """
    try:
        checkpoint = read_checkpoint(f"{directory}/{CHECKPOINT_FILE}")
    except (FileNotFoundError, InputError):  # An ensemble has none, and a report needs none.
        return None
    return has_equal_kernels({name: each for name, each in checkpoint.items() if name.startswith("encoders.flow.")})
