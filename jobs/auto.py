"""From a folder of labelled videos to a model: manifest, preprocess, embed, train and compare in one command.

gblend auto videos --out my-model
gblend auto clips.csv --videos videos --out my-model
"""

import sys
from dataclasses import asdict
from typing import Literal

import gblend
from gblend.defaults import MAX_ERROR_RATE
from gblend.jobs.cli import Positional, main, prints_log
from gblend.jobs.shell import as_typed_here
from gblend.jobs.terminal import Result, echo, terminal_columns


@prints_log
def auto(
    source: Positional[str],
    /,
    *,
    out: str,
    videos: str = "",
    groups: str = "",
    preset: Literal["fast", "accurate"] | None = None,
    visual_encoder: str = "",
    audio_encoders: tuple[str, ...] = (),
    max_frames: int | None = None,
    measure_by: Literal["auto", "accuracy", "balanced-accuracy", "f1"] = "auto",
    device: Literal["auto", "cpu", "cuda"] = "auto",
    accelerator_type: str | None = None,
    max_error_rate: float = MAX_ERROR_RATE,
    follow_links: bool = False,
    frame_rate: float | None = None,
    compare: bool = True,
    images: bool = True,
) -> Result:
    """Embed labelled clips with pre-trained encoders, train OUT/model, and estimate its score on new data.

    It prints the commands that it stands for. Run it again after a stop, or after a change of the files. It needs
    `pip install 'gblend[backbones]'`, and the first time a connection to the Hugging Face hub.

    Args:
        source: A folder with a folder of videos, audio files or images for each class, or a table with the columns
            path and label, and optionally group and split. OUT/held-out.csv is such a table.
        out: A new directory, for the model, report.html, the runs and the dataset.
        videos: Root directory of the files that a table names. Default: the folder of the table.
        groups: Which files of a folder have the same source, such as a speaker: files in one folder below the class
            ("folders"), files in whose paths a regular expression finds the same text, or none ("files"). Default:
            parts of one video, as their names tell.
        preset: The encoders. Default: the encoders that the directory began with, or fast.
        visual_encoder: An encoder of images or videos in place of the preset's, as for `gblend embed`.
        audio_encoders: Encoders of audio in place of the preset's.
        max_frames: Most frames that are encoded of a clip, which has one for every 2 s, and at least four. Default: the
            value of the last command, or 32.
        measure_by: Metric, if clips have one label.
        device: Device of the encoders.
        accelerator_type: Use only the GPUs of a cluster with this type, by Ray's name for it, such as A100.
        max_error_rate: The job stops if a larger fraction of the clips cannot be decoded.
        follow_links: Follow links that lead out of the folder, or of --videos.
        frame_rate: Frames per second of folders of numbered images. With it, each such folder is a video.
        compare: Also compare other methods, after the model and its score are there.
        images: Show frames and spectrograms in the report. Leave them out to share the report.
    """
    from gblend.results.text_format import LOG_COLUMNS, wrapped  # Only here, because --help needs no PyTorch.

    made = gblend.auto(
        source,
        out=out,
        videos=videos or None,
        groups=groups,
        preset=preset,
        visual_encoder=visual_encoder,
        audio_encoders=audio_encoders,
        max_frames=max_frames,
        measure_by=measure_by,
        device=device,
        accelerator_type=accelerator_type,
        max_error_rate=max_error_rate,
        follow_links=follow_links,
        frame_rate=frame_rate,
        compare=compare,
        images=images,
    )
    for score in made.scores:
        echo("")
        for paragraph in str(score).splitlines():
            echo(wrapped(paragraph, terminal_columns() or LOG_COLUMNS))
    echo(f"\nReport, with its mistakes: {made.report}")
    echo(f"Predictions for every clip; correct labels there, and give it to `gblend auto`: {made.held_out}")
    echo(f"To use the model:\n  {as_typed_here(made.command)}")
    summary = {
        "report": made.report,
        "command": made.command,
        "held_out": made.held_out,
        "advice": made.comparison and made.comparison.advice,
    }
    return Result(
        path=made.model.path, data={**summary, **made.model.to_json(), "expected": [*map(asdict, made.scores)]}
    )


if __name__ == "__main__":
    sys.exit(main(job="auto"))
