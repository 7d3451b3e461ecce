r"""Write down the speech in every clip, as a column of text.

gblend transcribe --data data
gblend embed --data data --text said --encoder transformers:sentence-transformers/all-MiniLM-L6-v2 --name words
"""

import sys
from dataclasses import asdict
from typing import Literal

from gblend.data.clip_texts import have_texts_changed
from gblend.data.embedding_source import read_embedding_sources
from gblend.embedding.transcribe_dataset import TranscribeConfig, transcribe_dataset
from gblend.jobs.cli import main
from gblend.jobs.embed import Device, on_devices, with_absolute_folder
from gblend.jobs.paths import absolute
from gblend.jobs.terminal import Result, say
from gblend.storage.dataset_files import read_dataset_info


def transcribe(
    *,
    data: str,
    name: str = "said",
    model: str = "transformers:openai/whisper-small",
    language: str = "",
    batch_size: int = 8,
    device: Device = "auto",
    on_change: Literal["refuse", "redo"] = "refuse",
) -> Result:
    """Run a speech recogniser over the stored audio (`gblend preprocess --modalities waveform`).

    Each shard gets a file NAME.arrow with the phrases of every clip and their times. Where nobody speaks, there are
    none. `gblend embed --text NAME` makes a modality of them. If the job was stopped, run it again to finish it.

    Args:
        data: Dataset directory, written by `gblend preprocess`.
        name: Name of the column of text.
        model: Speech recogniser: transformers:NAME or transformers:FOLDER of a Whisper, or your own module:callable
            from samples and their rate in Hz to a list of (start_s, end_s, text).
        language: Language of the clips, such as en. By default, the model recognises it.
        batch_size: Clips per batch.
        device: Device of the model. auto takes all GPUs of this machine, or of the Ray cluster in RAY_ADDRESS.
        on_change: What to do if the dataset has a text of this name from another model.
    """
    config = TranscribeConfig(
        data=absolute(data),
        name=name,
        model=with_absolute_folder(model),
        language=language,
        batch_size=batch_size,
        on_change=on_change,
    )
    summary = on_devices(transcribe_dataset, config, device, title="transcribe")
    say(f"somebody speaks in {summary.with_speech} of {summary.clips} clips; {summary.with_audio} have audio")
    for text in summary.examples:
        say(f"  {text[:100]}")
    say(f"{summary.shards} shards ({summary.kept_shards} kept)")
    info = read_dataset_info(config.data)
    for modality, source in read_embedding_sources(config.data, info).items():
        if source.column == name and have_texts_changed(config.data, info, name, modality=modality):
            command = source.embed_command(data=config.data, name=modality)
            say(f"clips with a new {name} lack {modality}: run `{command}`")
    return Result(path=config.data, data={"text": name, **asdict(summary)})


if __name__ == "__main__":
    sys.exit(main(["transcribe", *sys.argv[1:]]))
