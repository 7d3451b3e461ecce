"""The note on runs that read only the start of long clips (`gblend.data.unread_audio`)."""

from gblend.config import InputConfig
from gblend.data.run_data import RunData
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.data.unread_audio import StartOfAudio, unread_audio_notes
from gblend.methods import modality_of_row, name_in_row


def long_audio_notes(method: str, config: InputConfig, loaded: RunData) -> tuple[str, ...]:
    """Return the notes for runs of a method. They count the clips of all splits, so all folds get the same."""
    splits = (loaded.train, loaded.heldout, *loaded.splits.values())
    parts = [part for part in splits if isinstance(part, StoredClipDataset)]
    if not parts:
        return ()
    reader = parts[0].reader
    alone = modality_of_row(name_in_row(method))
    start = StartOfAudio.of([alone] if alone else loaded.modalities, config, reader.info.features)
    if start is None:
        return ()
    return tuple(unread_audio_notes(start, (part.index for part in parts), files=reader.files, info=reader.info))
