r"""Write datasets and trained networks for programs without gblend.

gblend export onnx --run run --out network.onnx
gblend export webdataset --data data --out shards        # or huggingface, lance
"""

import sys
from collections.abc import Callable

from gblend.data.export_formats import export_huggingface, export_lance, export_webdataset
from gblend.data.export_source import ExportSource
from gblend.jobs.cli import main
from gblend.jobs.paths import absolute
from gblend.jobs.progress import progress
from gblend.jobs.terminal import Result, say
from gblend.runs.clip_classifier import load_network
from gblend.runs.onnx_export import describe, export_onnx
from gblend.storage.files import write_bytes


def _onnx(*, run: str, out: str) -> Result:
    """Write the network of a finished run as an ONNX file, with preprocessing and class names.

    The file takes batches of any size. Its metadata describe its inputs and outputs. Needs the extra `onnx`.

    Args:
        run: Run directory, written by `gblend train`. Path or fsspec URL.
        out: File to write. Path or fsspec URL.
    """
    network, out = load_network(absolute(run)), absolute(out)
    described = describe(network)
    write_bytes(out, export_onnx(network))
    for name, text in described["inputs"].items():
        say(f"input {name}: {text}")
    main_outputs = described["predict_by"]
    if isinstance(main_outputs, str):
        say(f"main output: {main_outputs}")
    else:
        for task, name in main_outputs.items():
            say(f"main output of {task}: {name}")
    return Result(path=out, data=described)


def _webdataset(*, data: str, out: str, modalities: tuple[str, ...] = ()) -> Result:
    """Write a dataset as WebDataset: tar files of clips, in a folder for each split.

    Images are the stored JPEGs, or PNGs if the dataset has raw or H.264 frames or downscaled flow.
    Labels, groups and times are in a JSON file of each clip, class names in
    description.json. Names are in lower case. Needs the extra `webdataset`.

    Args:
        data: Dataset directory, written by `gblend preprocess`. Path or fsspec URL.
        out: New directory. Path or fsspec URL.
        modalities: Modalities to write. Default: all that are stored.
    """
    return _write(export_webdataset, data, out, modalities)


def _huggingface(*, data: str, out: str, modalities: tuple[str, ...] = ()) -> Result:
    """Write a dataset for Hugging Face `datasets`: Parquet files, which `load_dataset(OUT)` reads.

    Images are the stored JPEGs, or PNGs if the dataset has raw or H.264 frames or downscaled flow.
    Labels have class names, and groups and times are columns. The split val is called
    validation. Needs the extra `huggingface`, and torchcodec to read the audio of `waveform`.

    Args:
        data: Dataset directory, written by `gblend preprocess`. Path or fsspec URL.
        out: New directory. Path or fsspec URL.
        modalities: Modalities to write. Default: all that are stored.
    """
    return _write(export_huggingface, data, out, modalities)


def _lance(*, data: str, out: str, modalities: tuple[str, ...] = ()) -> Result:
    """Write a dataset as Lance, with a table for each split.

    Images are the stored JPEGs, or PNGs if the dataset has raw or H.264 frames or downscaled flow.
    Groups and times are columns, class names are in the metadata. Needs the extra
    `lance`.

    Args:
        data: Dataset directory, written by `gblend preprocess`. Path or fsspec URL.
        out: New directory. Path, or a URL of S3, Google or Azure.
        modalities: Modalities to write. Default: all that are stored.
    """
    return _write(export_lance, data, out, modalities)


def _write(export: Callable[[ExportSource, str], None], data: str, out: str, modalities: tuple[str, ...]) -> Result:
    source, out = ExportSource(absolute(data), modalities), absolute(out)
    clips = {split: len(index) for split, index in source.splits.items()}
    with progress("export", "clips") as shown:
        source.after_clip = lambda done: shown.step(done, sum(clips.values()), "")
        export(source, out)
    say(", ".join(f"{count} clips of {split}" for split, count in clips.items()))
    if divided := source.divided_groups():
        say(f"groups with clips in several splits, as in the dataset: {divided}")
    return Result(path=out, data={"clips": clips, "divided_groups": divided})


export = {"onnx": _onnx, "webdataset": _webdataset, "huggingface": _huggingface, "lance": _lance}

if __name__ == "__main__":
    sys.exit(main(["export", *sys.argv[1:]]))
