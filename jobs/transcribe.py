r"""Transcribe the speech in every clip, as a column of text.

gblend transcribe --data data
gblend embed --data data --text said --encoder transformers:sentence-transformers/all-MiniLM-L6-v2 --name words
"""

import sys
from typing import Literal

import gblend
from gblend.defaults import TRANSCRIPT_NAME, TRANSCRIPTION_BATCH_SIZE, TRANSCRIPTION_MODEL
from gblend.jobs.cli import main, prints_log
from gblend.jobs.terminal import Result
from gblend.schemas.embedding_options import Device


@prints_log
def transcribe(
    *,
    data: str,
    name: str = TRANSCRIPT_NAME,
    model: str = TRANSCRIPTION_MODEL,
    language: str = "",
    batch_size: int = TRANSCRIPTION_BATCH_SIZE,
    device: Device = "auto",
    on_change: Literal["refuse", "redo"] = "refuse",
) -> Result:
    """Run a speech recognizer over the stored audio (`gblend preprocess --modalities waveform`).

    Each shard gets a file NAME.arrow with the phrases of every clip and their times. Where nobody speaks, there are
    none. `gblend embed --text NAME` makes a modality of them. If the job was stopped, run it again to finish it.

    Args:
        data: Dataset directory, written by `gblend preprocess`.
        name: Name of the column of text.
        model: Speech recognizer: transformers:NAME or transformers:FOLDER of a Whisper, or your own module:callable
            from samples and their rate in Hz to a list of (start_s, end_s, text).
        language: Language of the clips, such as en. By default, the model recognizes it.
        batch_size: Clips per batch.
        device: Device of the model. auto takes all GPUs of this machine, or of the Ray cluster in RAY_ADDRESS.
        on_change: What to do if the dataset has a text of this name from another model.
    """
    dataset = gblend.Dataset(data).transcribe(
        name=name, model=model, language=language, batch_size=batch_size, device=device, on_change=on_change
    )
    return Result(path=dataset.path, data=dataset.counts)


if __name__ == "__main__":
    sys.exit(main(job="transcribe"))
