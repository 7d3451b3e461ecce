"""The short text of ``--help``.

tyro writes the text of ``--help-all``, with more than a hundred flags for some jobs.
"""

import re
from collections.abc import Iterable
from typing import Literal, get_args, get_origin

_TRAINING = {
    "--modalities NAME...": "modalities to train on; default: all",
    "--init DIR": "run to start from",
    "--epochs N": "epochs of each run",
    "--batch-size N": "clips per step, over all workers",
    "--optim.learning-rate RATE": "peak learning rate",
    "--workers N": "data-parallel workers of each run",
    "--gpus N": "GPUs of each run; chooses workers, loaders, precision and micro-batches",
}
_DATA = {"--data DIR": "dataset from `gblend preprocess`"}
_DRY_RUN = {"--dry-run": "try every phase briefly, and project time and memory"}
_RUN = {"--run DIR": "run directory"}

COMMON_FLAGS = {
    "preprocess": {
        "--manifest FILE": "list of clips from `gblend manifest`",
        "--videos DIR": "root directory of the media files",
        "--out DIR": "dataset directory",
        "--recipe NAME": "store what this recipe or run reads, such as kinetics-r3d50",
        "--modalities NAME...": "some of rgb, flow, logmel and waveform",
        "--rgb.fps RATE": "frames stored per second",
        "--rgb.short-side-px N": "size of the stored frames",
        "--dry-run": "estimate time and size, and write nothing",
    },
    "embed": {
        **_DATA,
        "--encoder NAME": "pre-trained encoder, such as timm:resnet18.a1_in1k",
        "--name NAME": "name of the new modality",
    },
    "train": {
        **_DATA,
        "--out DIR": "run directory",
        "--method NAME": "naive, equal, offline, online and others; the default follows the recipe",
        "--patience N": "stop after N epochs without a better score on val",
        "--schedule FILE": "best.json of `gblend tune`",
        "--log NAME...": "trackers: tensorboard, mlflow or wandb",
        **_DRY_RUN,
        **_TRAINING,
    },
    "compare": {
        **_DATA,
        "--out DIR": "comparison directory",
        "--methods NAME...": "such as naive equal offline online",
        "--seeds N...": "a run for each method and seed",
        "--folds N|COLUMN": "cross-validation, which tests on all clips",
        **_DRY_RUN,
        **_TRAINING,
    },
    "tune": {
        **_DATA,
        "--out DIR": "search directory",
        "--num-samples N": "number of trials",
        "--space NAME": "hyperparameters to search: blends, schedules, weights or module:function",
        "--no-retrain": "train only the trials, and keep the winner's model",
        "--time-limit-s SECONDS": "end with the best trial so far",
        "--dry-run": "print the cost, and train nothing",
        **_TRAINING,
    },
    "evaluate": {
        "--run DIR": "run directory, or comparison directory",
        "--data DIR": "dataset, or labelled files; default: the run's dataset",
        "--split NAME": "train, val or test",
        "--gpus N": "number of GPUs",
        "--events": "score event detection; needs --annotations and --videos",
    },
    "predict": {
        **_RUN,
        "--out FILE": "write the predictions to a file",
        "--stride-s SECONDS": "detect events with a sliding window",
        "--device NAME": "cpu or cuda",
    },
}
"""Job to its most used flags, each with a short description. Other jobs have few flags."""


METAVARS = {
    **dict.fromkeys(("data", "init", "run", "runs", "videos", "cache_dir"), "DIR"),
    **dict.fromkeys(("files", "manifest", "annotations", "schedule", "page", "values", "contact_sheet"), "FILE"),
    **dict.fromkeys(("annotations_file", "visual_weights", "audio_weights", "raft_weights"), "FILE"),
    **dict.fromkeys(("rgb", "flow", "logmel", "waveform"), "ENCODER"),
    **dict.fromkeys(("callable", "fusion"), "MODULE:NAME"),
    "out": "PATH",
    "fold": "COLUMN=VALUE",
    "later": "CHANGE",
    "other": "MODALITY ENCODER",
    "raft_weights_sha256": "SHA256",
}
"""Metavars of string arguments, unless the argument's name serves as its metavar."""


TRANSFORM_METAVARS = {
    **dict.fromkeys(("rgb", "flow", "logmel", "waveform"), "TRANSFORM"),
    "other": "MODALITY TRANSFORM",
}
"""Those of the section ``input.transforms``, whose fields have the same names as those of the encoders."""


def metavar(argument: str, kind: object, *, owner: str = "") -> str:
    """Name the value of an argument of this type. Empty unless it takes free text. ``owner`` names its class or job.

    >>> metavar("data", str), metavar("methods", tuple[str, ...]), metavar("fusion", Literal["sum"] | str)
    ('DIR', 'METHODS...', '{sum}|MODULE:NAME')
    >>> metavar("rgb", str, owner="EncodersConfig"), metavar("rgb", str, owner="TransformsConfig")
    ('ENCODER', 'TRANSFORM')
    """
    name = (TRANSFORM_METAVARS if owner == "TransformsConfig" else METAVARS).get(argument, argument.upper())
    parts = get_args(kind)
    if kind in (tuple[str, ...], tuple[str, ...] | None, dict[str, str]):
        return f"{name}..."
    choices = [f"{{{','.join(map(str, get_args(part)))}}}" for part in parts if get_origin(part) is Literal]
    return "|".join([*choices, name]) if str in (kind, *parts) else ""


def short_help(job: str, *, summary: str, recipes: Iterable[str]) -> str:
    """Return the usage and the `COMMON_FLAGS` of a job."""
    flags, names = COMMON_FLAGS[job], ", ".join(recipes)
    width, command = max(map(len, flags)), f"gblend {job}{' RECIPE' * bool(names)}"
    paragraphs = [
        f"usage: {command}{' FILE...' * (job == 'predict')} [options]",
        summary,
        names and f"recipes: {names}, or module:function, or a run directory or its config.json",
        "\n".join(["common flags:", *(f"  {flag:<{width}}  {text}" for flag, text in flags.items())]),
        f"all flags and their defaults: {command} --help-all",
    ]
    return "\n\n".join(filter(None, paragraphs))


def unwrap_arguments(docstring: str | None) -> str | None:
    r"""Join the lines of each argument in a Google-style docstring, so that tyro wraps them to the terminal's width.

    >>> unwrap_arguments("Do it.\n\nArgs:\n    out: A\n        path.\n    seed: A number.")
    'Do it.\n\nArgs:\n    out: A path.\n    seed: A number.'
    """
    head, title, arguments = (docstring or "").partition("Args:\n")
    indent = len(arguments) - len(arguments.lstrip(" "))
    return head + title + re.sub(rf"\n {{{indent + 1},}}", " ", arguments) if title else docstring
