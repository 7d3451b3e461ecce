"""What ``--help`` shows before tyro's list of all flags, which has more than a hundred for some jobs."""

import re

_TRAINING = {
    "--modalities NAME...": "modalities to train on; default: all",
    "--epochs N": "epochs of each run",
    "--batch-size N": "clips per step, over all workers",
    "--optim.learning-rate RATE": "peak learning rate",
    "--workers N": "data-parallel workers of each run",
    "--gpus-per-worker N": "1 trains on GPUs",
}
_DATA = {"--data DIR": "dataset from `gblend preprocess`"}
_RUN = {"--run DIR": "run directory"}

COMMON_FLAGS = {
    "preprocess": {
        "--manifest FILE": "list of clips from `gblend manifest`",
        "--videos DIR": "root directory of the media files",
        "--out DIR": "dataset directory",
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
        "--method NAME": "such as equal, or gblend-offline for Gradient-Blending",
        "--patience N": "stop after N epochs without a better score on val",
        **_TRAINING,
    },
    "compare": {
        **_DATA,
        "--out DIR": "comparison directory",
        "--methods NAME...": "such as naive equal gblend-offline",
        "--seeds N...": "a run for each method and seed",
        "--folds COLUMN": "cross-validation instead of seeds",
        **_TRAINING,
    },
    "tune": {
        **_DATA,
        "--out DIR": "search directory",
        "--num-samples N": "number of trials",
        "--space NAME": "hyperparameters to search: blends, schedules, weights or module:function",
        "--time-limit-s SECONDS": "end with the best trial so far",
        "--dry-run": "print the cost, and train nothing",
        **_TRAINING,
    },
    "evaluate": {
        "--run DIR": "run directory, or comparison directory",
        "--data DIR": "dataset; default: the one that the run was trained on",
        "--split NAME": "train, val or test",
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


def common_flags(job: str) -> str:
    """Return the most used flags of a job as a paragraph; empty if it has few flags."""
    flags = COMMON_FLAGS.get(job)
    if not flags:
        return ""
    width = max(map(len, flags))
    lines = "".join(f"  {flag:<{width}}  {text}\n" for flag, text in flags.items())
    return f"common flags (all flags and their defaults follow):\n{lines}\n"


def unwrap_arguments(docstring: str | None) -> str | None:
    r"""Join the lines of each argument in a Google-style docstring, so that tyro wraps them to the terminal's width.

    >>> unwrap_arguments("Do it.\n\nArgs:\n    out: A\n        path.\n    seed: A number.")
    'Do it.\n\nArgs:\n    out: A path.\n    seed: A number.'
    """
    head, title, arguments = (docstring or "").partition("Args:\n")
    indent = len(arguments) - len(arguments.lstrip(" "))
    return head + title + re.sub(rf"\n {{{indent + 1},}}", " ", arguments) if title else docstring
