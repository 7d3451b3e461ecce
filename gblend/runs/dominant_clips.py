"""The note on runs that read a modality which some training clips dominate (`gblend.data.dominant_clips`)."""

from gblend.data.dominant_clips import dominant_clip_notes
from gblend.data.run_data import RunData
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.methods import modality_of_row, name_in_row


def dominated_modality_notes(method: str, loaded: RunData, *, fold: str) -> list[str]:
    """Return the notes for runs of a method."""
    clips, alone = loaded.train, modality_of_row(name_in_row(method))
    if not isinstance(clips, StoredClipDataset):
        return []
    columns = {name: spec for name, spec in clips.columns.items() if name in ([alone] if alone else loaded.modalities)}
    return dominant_clip_notes(clips.reader.files, clips.reader.info, columns, fold=fold, memory=clips.memory)
