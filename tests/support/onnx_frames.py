"""Computes the frames of an ONNX file's input by the steps in its metadata, with their numbers, and without gblend."""

import io
import math
import re
from fractions import Fraction

import av
import cv2
import numpy as np
from PIL import Image

from tests.support.onnx_steps import Steps, decode_track, planned_s, segment_numbers, video_starts


def burst_times_s(steps, video):
    """Return the starts of the bursts that have a frame, for a short video, whose bursts do not move."""
    duration_s = planned_s(steps, video.stated_s, video.end_s)
    tenths = max(1, math.floor(10 * duration_s + steps.number("10 d + #")))
    frames = min(
        steps.number("and f = min(#,"),
        math.ceil(steps.number("ceil(# u / 10)") * tenths / 10),
        max(steps.number("max(#, floor(u"), tenths // steps.number("floor(u / #)")),
    )
    frames = max(frames, steps.number("frames, but at least #") or 0)
    short = frames * math.floor(steps.number("f floor(# / u") / tenths + 0.5)
    places = max(1, tenths - 1)
    bursts = min(places, max(frames, min(steps.number("max(f, min(#,"), short)))
    frames = min(places, frames)
    assert tenths / 10 / bursts <= steps.number("b exceeds # s")
    chosen = (2 * np.arange(frames) + 1) * bursts // (2 * frames)
    starts_s = (2 * chosen + 1) * places // (2 * bursts) / 10
    rate_hz = steps.number("round up to a multiple of 1 / # s")
    return np.ceil((starts_s - 0.001) * rate_hz) / rate_hz


def stored_size(steps, frame):
    if height_px := steps.number("a height of # px"):
        return height_px, steps.number("a width of # px")
    side_px = steps.number("Scale them to a short side of # px")
    short = min(frame.height, frame.width)
    return [side_px if side == short else 2 * round(side * side_px / short / 2) for side in (frame.height, frame.width)]


def take_frames(steps, path):
    """Return the RGB frames before their compression, and the presentation time of each."""
    track = decode_track(path, "video")
    if track is None:
        return [], []
    if "bursts" in steps:
        instants_s = burst_times_s(steps, track) + steps.number("screen at # ms after") / 1000
    else:
        fps = steps.number("at i / # s")
        count = math.ceil((track.end_s - steps.number("None is taken from # s before")) * fps)
        instants_s = np.arange(count) / fps + steps.number("up to # s late")
    shown = np.maximum(0, np.searchsorted(track.times_s, instants_s, side="right") - 1)
    height, width = stored_size(steps, track.frames[0])
    frames = [track.frames[at].reformat(width, height, "bgr24", interpolation="AREA").to_ndarray() for at in shown]
    return [cv2.cvtColor(each, cv2.COLOR_BGR2RGB) for each in frames], [track.times_s[at] for at in shown]


def through_jpeg(frame, quality):
    file = io.BytesIO()
    Image.fromarray(frame).save(file, "jpeg", quality=quality, subsampling="4:2:0")
    return np.array(Image.open(file))


def through_h264(steps, frames):
    height, width = frames[0].shape[:2]
    even = [np.pad(each, [(0, height % 2), (0, width % 2), (0, 0)], mode="edge") for each in frames]
    preset, parameters = re.search(r"the preset (\w+), and the x264-params (\S+)\. ", steps.text).groups()
    encoder = av.CodecContext.create("libx264", "w")
    encoder.height, encoder.width = even[0].shape[:2]
    encoder.pix_fmt = "yuv420p"
    encoder.thread_count = 1
    encoder.framerate = Fraction(steps.number("one thread, # frames/s"))
    encoder.time_base = 1 / encoder.framerate
    encoder.options = {"crf": str(steps.number("at CRF #")), "preset": preset, "x264-params": parameters}
    packets = []
    for number, image in enumerate(even):
        frame = av.VideoFrame.from_ndarray(cv2.cvtColor(image, cv2.COLOR_RGB2YUV_I420), format="yuv420p")
        frame.pts = number
        packets += encoder.encode(frame)
    decoder = av.CodecContext.create("h264", "r")
    decoded = [frame for packet in [*packets, *encoder.encode(None), None] for frame in decoder.decode(packet)]
    return [cv2.cvtColor(each.to_ndarray(), cv2.COLOR_YUV2RGB_I420)[:height, :width] for each in decoded]


def central_crop(steps, channels):
    """Resize and crop (channels, height, width)."""
    if side_px := steps.number("short side of # px with OpenCV's INTER_AREA"):
        size = [round(side * side_px / min(channels.shape[1:])) for side in channels.shape[1:]]
        channels = np.stack([cv2.resize(each, size[::-1], interpolation=cv2.INTER_AREA) for each in channels])
    crop_px = steps.number("Crop the central # x")
    top, left = (round((side - crop_px) / 2) for side in channels.shape[1:])
    return channels[:, top : top + crop_px, left : left + crop_px]


def rgb_input(metadata, path):
    """Return the windows of a file, (windows, time, 3, height, width); None if it has no video."""
    steps = Steps(metadata["frame_steps"])
    frames, _ = take_frames(steps, path)
    if not frames:
        return None
    if quality := steps.number("JPEG of quality # with 4:2:0"):
        frames = [through_jpeg(each, quality) for each in frames]
    if "with x264" in steps:
        frames = through_h264(steps, frames)
    crops = np.stack([central_crop(steps, each.transpose(2, 0, 1)) for each in frames])
    if "(j + 0.5)" in steps:
        return crops[segment_numbers(steps, n=len(frames))]
    offsets = steps.number("stride is #") * np.arange(steps.number("windows of # frames"))
    return crops[np.minimum(video_starts(steps, len(frames))[:, None] + offsets, len(frames) - 1)]
