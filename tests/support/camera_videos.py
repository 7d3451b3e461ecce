"""Small videos with the groups of pictures, time stamps and colors of cameras."""

from fractions import Fraction

import av
import cv2
import numpy as np

X265 = "log-level=none:pools=none:frame-threads=1:scenecut=0:b-adapt=0"
ENCODERS = {
    "h264": ("libx264", {"bf": "0", "sc_threshold": "0"}),
    "h264-b": ("libx264", {"x264-params": "bframes=3:b-adapt=0:scenecut=0"}),
    "h264-open": ("libx264", {"x264-params": "bframes=3:b-adapt=0:scenecut=0:open-gop=1"}),
    "h264-refresh": ("libx264", {"x264-params": "intra-refresh=1:scenecut=0"}),
    "hevc": ("libx265", {"preset": "ultrafast", "x265-params": f"{X265}:open-gop=0"}),
    "hevc-open": ("libx265", {"preset": "ultrafast", "x265-params": f"{X265}:open-gop=1"}),
    "vp9": ("libvpx-vp9", {"cpu-used": "8", "auto-alt-ref": "1", "lag-in-frames": "16"}),
    "av1": ("libsvtav1", {"preset": "10"}),
    "mpeg4": ("mpeg4", {"bf": "2"}),
}
TEXTURE = cv2.resize(np.random.default_rng(0).integers(0, 256, (12, 300, 3), np.uint8), (2048, 64))


def write_camera_video(path, kind="h264", *, seconds=24, fps=30, gop=30, is_variable=False, audio=None, options=None):
    """Write a texture that moves one pixel to the left in every frame. ``audio`` has 16 kHz."""
    codec, settings = ENCODERS[kind]
    steps = np.random.default_rng(1).choice([1, 1, 1, 1, 2, 9] if is_variable else [1], round(seconds * fps))
    stamps = np.cumsum([0, *steps])
    path.parent.mkdir(parents=True, exist_ok=True)
    with av.open(str(path), "w", options=options or {}) as file:
        video = file.add_stream(codec, rate=fps, options={**settings, "g": str(gop)})
        video.width, video.height, video.pix_fmt, video.thread_count = 64, 64, "yuv420p", 1
        packets = []
        if audio is not None:
            track = file.add_stream("flac", rate=16_000, layout="mono")
            samples = av.AudioFrame.from_ndarray(np.int16(audio[None] * 32767), format="s16", layout="mono")
            samples.sample_rate, samples.pts = 16_000, 0
            packets += [*track.encode(samples), *track.encode()]
        for stamp in stamps[stamps < seconds * fps].tolist():
            frame = av.VideoFrame.from_ndarray(TEXTURE[:, stamp % 1984 :][:, :64].copy(), format="rgb24")
            frame.pts, frame.time_base = stamp, Fraction(1, fps)
            packets += video.encode(frame.reformat(format="yuv420p", threads=1))
        packets = [packet for packet in (*packets, *video.encode()) if packet.size]
        file.mux(sorted(packets, key=lambda packet: packet.dts * packet.time_base))
    return path


def write_colors(path, rgb, *, transfer):
    """Write a frame losslessly in 10 bits: as it is (``transfer`` 1), or in PQ (16) or HLG (18) by BT.2408."""
    signal, (red, blue) = rgb / 255, (0.2126, 0.0722) if transfer == 1 else (0.2627, 0.0593)
    weights = np.array([red, 1 - red - blue, blue])
    to_bt2020 = np.array([[0.6274, 0.3293, 0.0433], [0.0691, 0.9195, 0.0114], [0.0164, 0.0880, 0.8956]])
    nits = 203 * signal**2.4 @ to_bt2020.T + 1e-9
    if transfer == 16:
        power = (nits / 10_000) ** (2610 / 16384)
        signal = ((3424 / 4096 + 2413 / 128 * power) / (1 + 2392 / 128 * power)) ** (2523 / 32)
    elif transfer == 18:
        scene = nits / 1000 * (nits @ weights / 1000)[..., None] ** (-0.2 / 1.2)
        bright = 0.17883277 * np.log(np.maximum(12 * scene, 1) - 0.28466892) + 0.55991073
        signal = np.where(scene <= 1 / 12, np.sqrt(3 * scene), bright)
    luma = signal @ weights
    chroma = [512 + 448 * (signal[..., at] - luma) / (1 - weight) for at, weight in ((2, blue), (0, red))]
    frame = av.VideoFrame(rgb.shape[1], rgb.shape[0], "yuv420p10le")
    for plane, values in zip(frame.planes, [64 + 876 * luma, *chroma], strict=True):
        values = cv2.resize(values, (plane.width, plane.height), interpolation=cv2.INTER_AREA)
        np.frombuffer(plane, np.uint16).reshape(plane.height, -1)[:, : plane.width] = values.round()
    with av.open(str(path), "w") as file:
        video = file.add_stream("libx264", rate=25, options={"qp": "0"})
        video.width, video.height, video.pix_fmt = frame.width, frame.height, "yuv420p10le"
        codec = video.codec_context
        codec.color_trc, codec.color_range = transfer, 1
        codec.color_primaries = codec.colorspace = 1 if transfer == 1 else 9
        file.mux([*video.encode(frame), *video.encode()])
    return path


def passing_object(seed):
    """Return the frames of a fixed camera by time, from 0 to 1. A red or blue disc passes, on nearly the same path."""
    rng = np.random.default_rng(seed)
    scene = cv2.resize(np.random.default_rng(0).integers(60, 160, (6, 8, 3), np.uint8), (160, 112))
    x, y, radius = np.array([10, 56, 14]) + rng.uniform(-1, 1, 3) * [4, 4, 1.5]

    def frame(time):
        center, color = (round(16 * (x + 140 * time)), round(16 * y)), (230, 60, 40)[:: 1 if seed % 2 else -1]
        image = cv2.circle(scene.copy(), center, round(16 * radius), color, -1, cv2.LINE_AA, shift=4)
        return (image + rng.integers(-3, 4, image.shape)).astype(np.uint8)

    return frame


def write_frames(path, frames, *, fps=10, x264=""):
    """Write RGB frames as H.264, given by their time stamps."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with av.open(str(path), "w") as file:
        video = file.add_stream("libx264", rate=fps, options={"x264-params": x264, "preset": "veryfast"})
        (video.height, video.width, _), video.thread_count = frames[0].shape, 1
        for stamp, pixels in frames.items():
            frame = av.VideoFrame.from_ndarray(np.ascontiguousarray(pixels), format="rgb24")
            frame.pts = stamp
            file.mux(video.encode(frame))
        file.mux(video.encode())
    return path
