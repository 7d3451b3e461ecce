"""Computes the flow input of an ONNX file by the steps in its metadata, with their numbers, and without gblend."""

import ast
import math
import re

import av
import cv2
import numpy as np


class Steps:
    """The text of some steps."""

    def __init__(self, steps):
        self.text = " ".join(steps)

    def number(self, pattern):
        """Return the number at # in a phrase; None if no step has the phrase."""
        found = re.search(re.escape(pattern).replace(r"\#", r"([\d.]*\d)"), self.text)
        return found and ast.literal_eval(found[1])


def resized(image, height, width):
    shrinks = min(height, width) < min(image.shape[:2])
    return cv2.resize(image, (width, height), interpolation=cv2.INTER_AREA if shrinks else cv2.INTER_LINEAR)


def take_frames(steps, video):
    """Return the RGB frames, and the presentation time of each."""
    fps = steps.number("at i / # s")
    side_px = steps.number("Scale them to a short side of # px")
    late_s = steps.number("up to # s late")
    with av.open(str(video)) as file:
        decoded = list(file.decode(video=0))
    end_s = decoded[-1].time + float(decoded[-1].duration * decoded[-1].time_base)
    count = math.ceil((end_s - steps.number("None is taken from # s before")) * fps)
    shown = [[each for each in decoded if each.time <= at / fps + late_s][-1] for at in range(count)]
    width_px = 2 * round(side_px * shown[0].width / shown[0].height / 2)
    frames = [each.reformat(width_px, side_px, "bgr24", interpolation="AREA").to_ndarray()[..., ::-1] for each in shown]
    return frames, [each.time for each in shown]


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


def central_crop(steps, channels):
    """Resize and crop (channels, height, width)."""
    if side_px := steps.number("short side of # px with OpenCV's INTER_AREA"):
        size = [round(side * side_px / min(channels.shape[1:])) for side in channels.shape[1:]]
        channels = np.stack([cv2.resize(each, size[::-1], interpolation=cv2.INTER_AREA) for each in channels])
    crop_px = steps.number("Crop the central # x")
    top, left = (round((side - crop_px) / 2) for side in channels.shape[1:])
    return channels[:, top : top + crop_px, left : left + crop_px]


def window_numbers(steps, frames):
    """Return the numbers of the frames or fields of each window, (windows, time). They may lie beyond the end."""
    windows = np.arange(steps.number("Cut # windows"))[:, None]
    times = np.arange(steps.number("windows of #"))
    if "(j + 0.5)" in steps.text:
        assert f"(j + 0.5) / {len(windows)}) n / {len(times)})" in steps.text
        return np.floor((times + (windows + 0.5) / len(windows)) * frames / len(times)).astype(int)
    last = max(0, frames - steps.number("f = n - # flow") - steps.number("m = max(0, f - #)"))
    return windows * last // steps.number("floor(j m / #)") + steps.number("stride is #") * times


def flow_input(metadata, video):
    """Return the windows of a wide video, (windows, time, 2, height, width)."""
    steps = Steps(metadata["flow_steps"])
    frames, times_s = take_frames(steps, video)
    gray = [cv2.cvtColor(np.ascontiguousarray(each), cv2.COLOR_RGB2GRAY) for each in frames]
    count = len(frames) - steps.number("f = n - # flow")
    fields = np.stack([central_crop(steps, field_levels(steps, gray, at, times_s)) for at in range(count)])
    numbers = window_numbers(steps, len(frames))
    levels = fields[np.minimum(numbers, count - 1)]
    if still := steps.number("From number n - 1 on, a field has the level #"):
        levels[numbers >= len(frames) - 1] = still
    return ((2 * levels.astype(float) / 255 - 1) * steps.number("with B = #")).astype(np.float32)


def rgb_input(metadata, video):
    """Return the windows of the raw frames of a model that also reads flow."""
    steps = Steps(metadata["frame_steps"])
    frames, _ = take_frames(Steps(metadata["flow_steps"]), video)
    crops = np.stack([central_crop(steps, each.transpose(2, 0, 1)) for each in frames])
    return crops[np.minimum(window_numbers(steps, len(frames)), len(frames) - 1)]


def classify_flow(session, metadata, video, output):
    """Return an output of a model of flow, and perhaps of frames."""
    makers = {"flow": flow_input, "rgb": rgb_input}
    inputs = {name: make(metadata, video) for name, make in makers.items() if name in metadata["inputs"]}
    masks = {f"has_{name}": np.ones(len(windows), bool) for name, windows in inputs.items()}
    return session.run([output], inputs | masks)[0].mean(axis=0)
