"""Classifies a video by its motion, as the steps in the metadata of an ONNX file describe it, without any of gblend."""

import ast
import math
import re

import av
import cv2
import numpy as np


def classify_motion(session, metadata, video) -> np.ndarray:
    """Return the probabilities of a square video of 25 fps or more that is not cut into windows."""
    text = " ".join(metadata["encoders"]["motion"]["steps"])

    def number(pattern):
        return float(re.search(re.escape(pattern).replace("N", r"([\d.]*\d)"), text)[1])

    with av.open(str(video)) as file:
        frames = list(file.decode(video=0))
    end_s, rate_hz = frames[-1].time + float(frames[-1].duration * frames[-1].time_base), number("screen j / N s")
    times_s = np.arange(0.001, end_s, 1 / rate_hz)
    shown = [[frame for frame in frames if frame.time <= time_s][-1] for time_s in times_s]
    pairs = [shown[at : at + 6] for at in range(0, len(shown) - 5, 3)]
    if "bursts" in text:  # Those of a short video do not move.
        tenths = math.floor(10 * end_s + number("10 d + N"))
        stored = min(math.ceil(number("ceil(N u") * tenths / 10), number("max(N, floor(u"))
        bursts = int(min(number("max(f, min(N"), stored * math.floor(number("floor(N / u") / tenths + 0.5), tenths - 1))
        pairs = [pairs[(2 * at + 1) * (tenths - 1) // (2 * bursts)] for at in range(bursts)]
    while "bursts" not in text and len(pairs) > number("more than N pairs"):
        pairs = pairs[::2]
    side_px, factor, bound_px = int(number("has a short side of N")), number("sides by N"), number("to N px to the")
    small_px, scaled_px = math.ceil(side_px / factor), int(number("displacements to a short side of N"))
    dis, vectors = cv2.DISOpticalFlow.create(), []
    for name, value in ast.literal_eval(re.search(r"by dis with (\{.*?\})", text)[1]).items():
        getattr(dis, "set" + name.title().replace("_", ""))(value)
    for pair in pairs:
        gray = [frame.reformat(small_px, small_px, "gray", interpolation="AREA").to_ndarray() for frame in pair]
        first, second = (np.mean(half, axis=0).astype(np.uint8) for half in (gray[:3], gray[3:]))
        interval_s = np.mean([late.time - early.time for early, late in zip(pair[:3], pair[3:], strict=True)])
        flow = dis.calc(first, second, None) * factor / (number("(N t)") * interval_s)
        levels = np.rint((np.vstack(cv2.split(flow)) / bound_px + 1) * 127.5).clip(0, 255).astype(np.uint8)
        _, jpeg = cv2.imencode(".jpg", levels, [cv2.IMWRITE_JPEG_QUALITY, int(number("quality N"))])
        parts = [cv2.resize(part, (side_px, side_px)) for part in np.split(cv2.imdecode(jpeg, cv2.IMREAD_GRAYSCALE), 2)]
        flow = cv2.resize((np.dstack(parts) / 127.5 - 1) * bound_px, (scaled_px,) * 2, interpolation=cv2.INTER_AREA)
        vectors.append(describe(flow * scaled_px / side_px, number("length - N"), number("length / N")))
    count = int(number("step i of N"))
    steps = np.float32([vectors[(2 * at + 1) * len(vectors) // (2 * count)] for at in range(count)])
    return session.run([metadata["predict_by"]], {"motion": steps[None], "has_motion": np.ones(1, bool)})[0][0]


def describe(flow, noise_px, slowest_px):
    def direction(x, y):
        return np.rint(8 * np.arctan2(y, x) / (2 * np.pi)) % 8

    def histogram(bins, weights, count=8):
        return np.sqrt([weights[bins == at].sum() / (weights.sum() + 1) for at in range(count)])

    camera = np.quantile(flow[::4, ::4], 0.5, axis=(0, 1), method="higher")
    u, v = cv2.split(flow - camera)
    weight = np.maximum(0, np.hypot(u, v) - noise_px)
    amount, (y, x) = 1 + weight.sum(), (2 * np.indices(u.shape) + 1) / len(u) - 1
    cx, cy = ((weight * axis).sum() / amount for axis in (x, y))
    sx, sy = (np.sqrt((weight * offset**2).sum() / amount) for offset in (x - cx, y - cy))
    gradients = [(cv2.Sobel(part, -1, 1, 0), cv2.Sobel(part, -1, 0, 1)) for part in (u, v)]
    return np.hstack(
        [
            histogram(8 * (2 * (y > cy) + (x > cx)) + direction(u, v), weight, 32),
            *(histogram(direction(*gradient), np.hypot(*gradient)) for gradient in gradients),
            histogram(np.floor(np.log2((np.hypot(u, v) / slowest_px).clip(1, 2**7))), weight),
            [cx, cy, sx, sy, np.log(amount), *np.arcsinh(camera)],
        ]
    )
