"""Computes the flow input of an ONNX file by the steps in its metadata, with their numbers, and without gblend."""

import ast
import math
import re

import cv2
import numpy as np

from tests.support.onnx_frames import central_crop, take_frames
from tests.support.onnx_steps import Steps, segment_numbers, video_starts


def resized(image, height, width):
    shrinks = min(height, width) < min(image.shape[:2])
    return cv2.resize(image, (width, height), interpolation=cv2.INTER_AREA if shrinks else cv2.INTER_LINEAR)


def partner_and_factor(steps, first, times_s):
    field_s = steps.number("T = # s")
    nearest = first + steps.number("frame b from a + #")
    for second in range(nearest, min(len(times_s), first + steps.number("to a + # for") + 1)):
        interval_s = times_s[second] - times_s[first]
        if interval_s >= steps.number("at least # T") * field_s:
            if interval_s > field_s + steps.number("exceeds T + # s"):
                break
            factor = field_s / interval_s
            return second, 1 if abs(factor - 1) < steps.number("by less than #") else factor
    return nearest, 1


def dis_flow(steps, images, *, is_first):
    parameters = ast.literal_eval(re.search(r"DISOpticalFlow with (\{.*?\})", steps.text)[1])
    solver = cv2.DISOpticalFlow.create()
    for name, value in parameters.items():
        getattr(solver, f"set{name.title().replace('_', '')}")(value)
    height, width = images[0].shape
    if most := steps.number("gray frames by min(#,"):
        factor = min(most, steps.number(", # / their short side") / min(height, width))
        return solver.calc(*(resized(each, round(height * factor), round(width * factor)) for each in images), None)
    flow = solver.calc(*images, None)
    if is_first or solver.getFinestScale() < parameters["finest_scale"]:
        return flow
    scale = steps.number("multiple of s = #")
    filled = [np.pad(each, [(0, -height % scale), (0, -width % scale)], mode="edge") for each in images]
    solver.setFinestScale(0)
    flow = solver.calc(*(resized(each, *(side // scale for side in each.shape)) for each in filled), None)
    return resized(flow * scale, *filled[0].shape)[:height, :width]


def field_levels(steps, gray, first, times_s):
    """Return a field as uint8 (2, height, width)."""
    second, factor = partner_and_factor(steps, first, times_s)
    flow = dis_flow(steps, [gray[first], gray[second]], is_first=first == 0)
    height, width = gray[0].shape
    flow = flow * np.float32([factor * width / flow.shape[1], factor * height / flow.shape[0]])
    divisor = steps.number("sides of a frame by #,")
    flow = resized(flow, math.ceil(height / divisor), math.ceil(width / divisor))
    bound_px = steps.number("to # px to the levels")
    image = np.rint((np.vstack([flow[..., 0], flow[..., 1]]) / bound_px + 1) * 127.5).clip(0, 255).astype(np.uint8)
    if quality := steps.number("JPEG of quality #"):
        image = cv2.imdecode(cv2.imencode(".jpg", image, [cv2.IMWRITE_JPEG_QUALITY, quality])[1], cv2.IMREAD_GRAYSCALE)
    return np.stack([cv2.resize(component, (width, height)) for component in np.vsplit(image, 2)])


def field_numbers(steps, frames, fields):
    """Return the numbers of the fields of each window, (windows, time). They may lie beyond the end."""
    if "(j + 0.5)" not in steps:
        return video_starts(steps, frames)[:, None] + steps.number("stride is #") * np.arange(
            steps.number("windows of #")
        )
    if "number min(f - 1," in steps:
        return np.minimum(fields - 1, segment_numbers(steps, n=frames))
    return segment_numbers(steps, f=fields)


def flow_input(metadata, path):
    """Return the windows of a file, (windows, time, 2, height, width); None if it lacks flow."""
    steps = Steps(metadata["flow_steps"])
    frames, times_s = take_frames(steps, path)
    gray = [cv2.cvtColor(each, cv2.COLOR_RGB2GRAY) for each in frames]
    count = len(frames) - steps.number("f = n - # flow")
    if count <= 0:
        return None
    fields = np.stack([central_crop(steps, field_levels(steps, gray, at, times_s)) for at in range(count)])
    numbers = field_numbers(steps, len(frames), count)
    levels = fields[np.minimum(numbers, count - 1)]
    if still := steps.number("From number n - 1 on, a field has the level #"):
        levels[numbers >= len(frames) - 1] = still
    return ((2 * levels.astype(float) / 255 - 1) * steps.number("with B = #")).astype(np.float32)
