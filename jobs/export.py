r"""Write datasets and trained models for programs without gblend.

gblend export onnx --run run --out network.onnx
gblend export webdataset --data data --out shards        # or huggingface, lance
"""

import sys

import gblend
from gblend.jobs.cli import main, prints_log
from gblend.jobs.terminal import Result, echo
from gblend.storage.paths import absolute


@prints_log
def _onnx(*, run: str, out: str) -> Result:
    """Write the model of a finished run as an ONNX file, with its standardization and class names.

    The file takes batches of any size. Its metadata describe its inputs and outputs. A run on embeddings, such as that
    of `gblend auto`, is written without its encoders: the metadata have how to apply them. Needs the extra `onnx`.

    Args:
        run: Run directory, written by `gblend train`. Path or fsspec URL.
        out: File to write. Path or fsspec URL.
    """
    described = gblend.load_run(run).export_onnx(out)
    for name, text in described["inputs"].items():
        echo(f"input {name}: {text}")
    main_outputs = described["predict_by"]
    if isinstance(main_outputs, str):
        echo(f"main output: {main_outputs}")
    else:
        for task, name in main_outputs.items():
            echo(f"main output of {task}: {name}")
    return Result(path=absolute(out), data=described)


@prints_log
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
    return Result(path=absolute(out), data=gblend.Dataset(data).export("webdataset", out, modalities=modalities))


@prints_log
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
    return Result(path=absolute(out), data=gblend.Dataset(data).export("huggingface", out, modalities=modalities))


@prints_log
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
    return Result(path=absolute(out), data=gblend.Dataset(data).export("lance", out, modalities=modalities))


export = {"onnx": _onnx, "webdataset": _webdataset, "huggingface": _huggingface, "lance": _lance}

if __name__ == "__main__":
    sys.exit(main(job="export"))
