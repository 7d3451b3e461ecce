"""What a run should predict, in NumPy: windows are slices of whole clips, and only the logits come from its model.

Predictions are probabilities (clips, classes) by ``TASK/NAME``, or by name if there is one task. A row is NaN if the
head or predictor has no prediction for the clip.
"""

import json
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import torch
from scipy.special import expit, logit, softmax

import gblend as gb
from tests.support.labelled_videos import FPS, SECONDS, VIDEOS

Predictions = dict[str, np.ndarray]

RGB_MEAN, RGB_SD = np.array([110.201, 100.64, 95.997]), np.array([58.149, 56.470, 55.332])
MEL_FRAMES_PER_S, SAMPLES_PER_S = 100, 16_000


def name_of(task: str, name: str, tasks: Sequence[str]) -> str:
    return f"{task}/{name}" if len(tasks) > 1 else name


def cut_windows(clip: dict[str, Any], network: Any, *, views: int, crops: str) -> Iterator[dict[str, np.ndarray]]:
    """Yield the windows of a whole clip as `gblend.load_network` takes them."""
    size, span = network.window, network.window.frames * network.window.frame_step
    whole = {name: values.numpy() for name, values in clip["inputs"].items() if clip["present"][name]}
    stored = [len(whole[name]) for name in ("rgb", "flow") if name in whole]
    last = min(stored) - 1 - (span - size.frame_step) if stored else round(SECONDS * FPS) - span
    for view in range(views):
        start = last // 2 if views == 1 else view * last // (views - 1)
        audio_start = 0 if size.mel_alignment == "clip" else start
        for position in (0.5,) if crops == "centre" else (0.0, 0.5, 1.0):
            window = {}
            for name, shape in network.input_shapes.items():
                if name not in whole:
                    window[name] = np.zeros(shape, np.uint8 if name == "rgb" else np.float32)
                elif name in ("rgb", "flow"):
                    frames = np.arange(start, start + span, size.frame_step)
                    if size.frame_sampling == "segments":
                        count = len(whole[name]) + (network.features.flow.stride if name == "flow" else 0)
                        frames = (np.arange(size.frames) + (view + 0.5) / views) * count // size.frames
                        frames = frames.clip(max=len(whole[name]) - 1)
                    left = round(position * (whole[name].shape[-1] - size.crop_px))
                    window[name] = whole[name][frames.astype(int), ..., left : left + size.crop_px]
                elif name == "logmel":
                    padded = np.pad(
                        whole[name], [(0, shape[0]), (0, 0)], constant_values=network.features.logmel.silence
                    )
                    window[name] = padded[audio_start * MEL_FRAMES_PER_S // FPS :][: shape[0]]
                elif name == "waveform":
                    window[name] = whole[name][audio_start * SAMPLES_PER_S // FPS :][: shape[0]]
                else:  # Vectors stay as they are, and shorter sequences are stretched to the longest one.
                    window[name] = whole[name] if len(shape) == 1 else _stretch(whole[name], shape[0])
            yield window


def _stretch(sequence: np.ndarray, steps: int) -> np.ndarray:
    return torch.nn.functional.interpolate(torch.tensor(sequence).T[None], steps, mode="linear", align_corners=True)[
        0
    ].T.numpy()


def standardize(name: str, batch: np.ndarray, network: Any) -> torch.Tensor:
    """Return what an encoder reads: (batch, channels, ...)."""
    if name == "rgb":
        batch = np.moveaxis((np.moveaxis(batch, 2, -1) - RGB_MEAN) / RGB_SD, -1, 1)
    elif name == "flow":
        batch = batch.swapaxes(1, 2)
    elif name == "logmel":
        batch = ((batch - network.features.logmel.mean) / network.features.logmel.sd)[:, None]
    elif name == "waveform":
        batch = batch[:, None]
    else:
        spec = network.trained.inputs.columns[name]
        batch = np.moveaxis((batch - np.array(spec.mean)) / np.array(spec.sd), -1, 1)
    return torch.tensor(batch, dtype=torch.float32)


def stand_ins_for_refit(
    logits: dict[str, torch.Tensor], present: dict[str, torch.Tensor], *, needed: Sequence[str], tasks: Sequence[str]
) -> dict[str, torch.Tensor]:
    """Return the logits of ``refit``. A window without a needed modality gets the mean of its other modalities'."""
    replaced = {}
    for task in tasks:
        rows = logits[name_of(task, "refit", tasks)].clone()
        for at in range(len(rows)):
            has = [modality for modality, mask in present.items() if mask[at]]
            if has and not {*needed} <= {*has}:
                rows[at] = torch.stack([logits[name_of(task, modality, tasks)][at] for modality in has]).mean(dim=0)
        replaced[name_of(task, "refit", tasks)] = rows
    return replaced


def predict_heads(
    network: Any,
    clips: Sequence[dict[str, Any]],
    *,
    tasks: Sequence[str],
    fused_needs_all: bool,
    views: int = 1,
    crops: str = "centre",
    without: str = "",
) -> Predictions:
    """Return the softmax or sigmoid of every head, averaged over the windows of each clip."""
    windows = [window for clip in clips for window in cut_windows(clip, network, views=views, crops=crops)]
    inputs = {name: standardize(name, np.stack([each[name] for each in windows]), network) for name in windows[0]}
    has = {name: np.array([VIDEOS[clip["clip_id"]].has(name) and name != without for clip in clips]) for name in inputs}
    present = {name: torch.tensor(mask.repeat(len(windows) // len(clips))) for name, mask in has.items()}
    has["fused"] = has["refit"] = (np.all if fused_needs_all else np.any)([*has.values()], axis=0)
    with torch.no_grad():
        logits = network.network(inputs, present)
        if network.refitted_head is not None:
            refitted = network.network.branch("fused").eval()
            refitted.heads["fused"] = network.refitted_head
            logits |= {name.replace("fused", "refit"): values for name, values in refitted(inputs, present).items()}
            logits |= stand_ins_for_refit(logits, present, needed=network.network.stand_in_without, tasks=tasks)
    predictions = {}
    for name, values in logits.items():
        task, _, head = name.rpartition("/")
        values = values.double().numpy()
        probabilities = expit(values) if (task or tasks[0]) == "event" else softmax(values, axis=1)
        mean = probabilities.reshape(len(clips), -1, values.shape[1]).mean(axis=1)
        predictions[name] = np.where(has[head][:, None], mean, np.nan)
    return predictions


def combine_heads(heads: Predictions, run: str, *, tasks: Sequence[str]) -> Predictions:
    """Return ``best-head``, ``mean`` and ``stack``, with the ranking and the weights in the run's ``result.json``."""
    chosen, combined = json.loads(Path(run, "result.json").read_text())["predictions"], {}
    for task in tasks if chosen else ():
        ranking = [name for name in chosen["ranking"] if name.startswith(name_of(task, "", tasks))]
        rows = []
        for of_clip in np.stack([heads[name] for name in ranking], axis=1):
            has = ~np.isnan(of_clip[:, 0])
            if not has.any():
                rows.append([of_clip[0]] * 3)
                continue
            probabilities, weights = of_clip[has], np.array([chosen["stack_weights"][name] for name in ranking])[has]
            weights = weights / weights.sum() if weights.any() else np.full(len(weights), 1 / len(weights))
            weights *= chosen["stack_factors"][task if len(tasks) > 1 else ""]
            stack = (
                expit(weights @ logit(probabilities)) if task == "event" else softmax(weights @ np.log(probabilities))
            )
            rows.append([probabilities[0], probabilities.mean(axis=0), stack])
        for name, values in zip(("best-head", "mean", "stack"), np.swapaxes(rows, 0, 1), strict=True):
            combined[name_of(task, name, tasks)] = values
    return combined


def whole_clips(data: str, modalities: Sequence[str]) -> dict[str, dict[str, Any]]:
    """Return all clips of a dataset by their ids."""
    splits = (gb.ClipDataset(data, split=s, modalities=modalities, unlabelled="keep") for s in ("train", "val", "test"))
    return {clip["clip_id"]: clip for split in splits for clip in split}
