"""The note on runs that read only the start of long clips (`gblend.data.unread_audio`)."""

from collections.abc import Iterable

from gblend.config import InputConfig
from gblend.data.run_data import RunData
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.data.unread_audio import StartOfAudio, unread_audio_notes
from gblend.methods import modality_of_row, name_in_row


def long_audio_notes(methods: Iterable[str], config: InputConfig, loaded: RunData) -> list[str]:
    """Return the notes for runs of some methods. They count the clips of all splits, so all folds get the same."""
    splits = (loaded.train, loaded.heldout, *loaded.splits.values())
    parts = [part for part in splits if isinstance(part, StoredClipDataset)]
    if not parts:
        return []
    reader = parts[0].reader
    notes = []
    alone = (modality_of_row(name_in_row(method)) for method in methods)
    starts = (StartOfAudio.of([name] if name else loaded.modalities, config, reader.info.features) for name in alone)
    for start in dict.fromkeys(filter(None, starts)):
        notes += unread_audio_notes(start, (part.index for part in parts), data=reader.files.data, info=reader.info)
    return notes
