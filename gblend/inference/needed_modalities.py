"""The note on a clip that lacks a modality which the fused head needs (`gblend.runs.missing_modalities`)."""

from collections.abc import Sequence

from gblend.data.stored_clip import StoredClip
from gblend.runs.trained_network import TrainedNetwork

UNRELIABLE = "the prediction is unreliable, because the fused head has hardly been trained without {}"


def needed_modality_note(windows: Sequence[StoredClip], trained: TrainedNetwork) -> str:
    """Return the note for the windows of a clip. It is empty if none lacks such a modality, or other heads stand in."""
    if trained.model.stand_in_without:
        return ""
    lacking = [name for name in trained.result.needed_modalities if not all(each.has(name) for each in windows)]
    return UNRELIABLE.format(" or ".join(lacking)) if lacking else ""
