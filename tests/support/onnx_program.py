"""Classifies a video by the steps in the metadata of an ONNX file, with their numbers, and without any of gblend."""

import io
import math
import re

import av
import numpy as np
import torch
import transformers
from PIL import Image


def classify(session, metadata, video) -> np.ndarray:
    """Return the probabilities of a long, wide video, for a model of one image encoder of transformers."""
    ((name, encoder),) = metadata["encoders"].items()
    text, form = " ".join(encoder["steps"]), encoder["preprocessing"]

    def number(pattern):
        return float(re.search(re.escape(pattern).replace("N", r"([\d.]*\d)"), text)[1])

    fps, side_px, length_s = number("at i / N s"), int(number("short side of N px")), number("windows of N s")
    with av.open(str(video)) as file:
        decoded = list(file.decode(video=0))
    duration_s = decoded[-1].time + float(decoded[-1].duration * decoded[-1].time_base)
    assert duration_s > number("lasts d > N s")
    model = transformers.AutoModelForImageClassification.from_pretrained(encoder["encoder"].partition(":")[2])
    model.classifier = torch.nn.Identity()

    @torch.no_grad()
    def embed(at):
        frame, jpeg = [each for each in decoded if each.time <= at / fps][-1], io.BytesIO()
        width_px = 2 * round(side_px * frame.width / frame.height / 2)
        scaled = frame.reformat(width_px, side_px, "bgr24", interpolation="AREA").to_ndarray()[..., ::-1]
        Image.fromarray(scaled).save(jpeg, "jpeg", quality=int(number("JPEG of quality N")), subsampling="4:2:0")
        size = form["short_side_px"] * width_px // side_px, form["short_side_px"]
        image = np.array(Image.open(jpeg).resize(size, Image.Resampling[form["interpolation"].upper()]))
        left, top = round((size[0] - form["width_px"]) / 2), round((size[1] - form["height_px"]) / 2)
        pixels = (image[top : top + form["height_px"], left : left + form["width_px"]] / 255 - form["mean"]) / form[
            "sd"
        ]
        outputs = model(torch.tensor(pixels).float().permute(2, 0, 1)[None], output_hidden_states=True)
        return torch.cat([outputs.hidden_states[int(number("blocks [N,"))].mean(1), outputs.logits], 1)[0]

    count, most, windows = min(int(number("k = min(N,")), math.ceil(duration_s / length_s - 0.001)), number("n > N"), []
    for at in range(count):
        start_s = min(max((at + 0.5) * duration_s / count - length_s / 2, 0), duration_s - length_s)
        first = (math.ceil if at == count - 1 else math.floor)(start_s * fps)
        frames = range(math.ceil(duration_s * fps))[first : first + int(number("up to N frames"))]
        if len(frames) > most:
            frames = [frames[int((2 * i + 1) * len(frames) / (2 * most))] for i in range(int(most))]
        vectors, steps = torch.stack([*map(embed, frames)]).T[None], int(number("vectors to N steps"))
        windows.append(torch.nn.functional.interpolate(vectors, steps, mode="linear", align_corners=True)[0].T)
    inputs = {name: torch.stack(windows).numpy(), f"has_{name}": np.ones(count, bool)}
    return session.run([metadata["predict_by"]], inputs)[0].mean(axis=0)
