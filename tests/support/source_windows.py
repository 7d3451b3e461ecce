"""What the windows of a clip of `tests.support.known_media` must show, and assertions that they do."""

import math
import tempfile
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pytest
from hypothesis import strategies as st

import gblend as gb
from gblend.schemas.features import FeatureSpec, RgbSpec
from tests.support.cases import choices
from tests.support.known_media import (
    Source,
    pixel_centers,
    waves,
    write_frame_folder,
    write_source,
)
from tests.support.logmel_references import PUBLISHED, reference_logmel

HOP_S = 0.01

SPANS = st.lists(
    st.sampled_from([(None, None), (0.0, 0.5), (0.3, 1.1), (0.4137, 0.9), (0.75, 1.0)]),
    min_size=1,
    max_size=2,
    unique=True,
)
"""Start and end of the clips of a source, in seconds."""

SPEEDS = st.tuples(st.sampled_from([0.12, -0.16]), st.sampled_from([-0.2, 0.08]))
"""Motion down and to the right, in fractions of the frame per second."""


@st.composite
def rgb_specs(draw, codec, *, sides_px=st.integers(20, 47), rates=(15.0, 8.0, 12.5, 30.0)):  # noqa: B008
    fixed_size_px = draw(st.sampled_from([False, False, True])) and (draw(sides_px), draw(sides_px))
    size = {"fixed_size_px": fixed_size_px} if fixed_size_px else {"short_side_px": draw(sides_px)}
    quality = {"h264": {"h264_crf": 12}, "jpeg": {"jpeg_quality": 95}, "raw": {}}[codec]
    return RgbSpec(fps=draw(st.sampled_from(rates)), codec=codec, **size, **quality)


@st.composite
def input_configs(draw, *, crop_px=st.integers(12, 20), crops=("square", "resized")):  # noqa: B008
    crop_px, crop = draw(crop_px), draw(st.sampled_from(crops))
    by_segments = draw(st.sampled_from([False, False, False, True]))
    return gb.InputConfig(
        frames=draw(st.integers(2, 6)),
        frame_step=1 if by_segments else draw(st.integers(1, 3)),
        frame_sampling="segments" if by_segments else "consecutive",
        crop_px=crop_px,
        crop=crop,
        scale_px=draw(st.sampled_from([None, crop_px, max(crop_px, 20)])),
        jitter_px=() if crop == "resized" else draw(st.sampled_from([(), (crop_px + 3, 2 * crop_px)])),
        flip=draw(st.sampled_from(choices(gb.InputConfig, "flip"))),
        mel_frames=draw(st.sampled_from([40, 9, 100])),
        mel_alignment="clip" if by_segments else draw(st.sampled_from(choices(gb.InputConfig, "mel_alignment"))),
    )


def right_sizes(shown, rgb):
    """Return the sizes at which a frame may be stored.

    The short side is as requested. The other keeps the aspect ratio, rounded to an even length: at a tie, to either.

    >>> sorted(right_sizes((100, 50 * 4 / 3), RgbSpec(short_side_px=42)))
    [(62, 42), (64, 42)]
    >>> right_sizes((240, 320), RgbSpec(short_side_px=128))
    {(128, 170)}
    """
    half_px = rgb.short_side_px * max(shown) / min(shown) / 2
    sizes = [(rgb.short_side_px, 2 * round(half_px + error)) for error in (-1e-9, 1e-9)]
    return {rgb.fixed_size_px or size[:: 1 if shown[0] <= shown[1] else -1] for size in sizes}


@dataclass(frozen=True, kw_only=True)
class Clip:
    """A stored clip, and what its windows must show."""

    source: Source
    features: FeatureSpec
    start_s: float
    end_s: float
    frames: int
    size: tuple[int, int]
    """Height and width of its frames, one of `right_sizes`."""

    def frame_numbers(self, window, config, *, stored):
        if config.frame_sampling == "segments":
            return [int((segment + offset) * stored / config.frames) for segment, offset in enumerate(window.offsets)]
        return [window.start_frame + config.frame_step * at for at in range(config.frames)]

    def crops(self, window, config):
        """Return top, left, height and width of each crop as fractions of its frame, and whether it is flipped."""
        height, width = self.size
        if window.boxes:
            boxes = [(box.rows.start, box.columns.start, box.rows.stop, box.columns.stop) for box in window.boxes]
            return [
                (top / height, left / width, (bottom - top) / height, (right - left) / width, box.mirrored)
                for (top, left, bottom, right), box in zip(boxes, window.boxes, strict=True)
            ]
        if window.short_side_px:  # With scale jitter, the crop is whole pixels of the stored frame.
            side = round(config.crop_px * min(self.size) / window.short_side_px)
        else:
            side, scale = config.crop_px, (config.scale_px or min(self.size)) / min(self.size)
            height, width = round(height * scale), round(width * scale)
        top, left = round(window.top * (height - side)), round(window.left * (width - side))
        return [(top / height, left / width, side / height, side / width, window.mirrored)] * config.frames

    def rgb(self, window, config, *, late_s, shift_px=(0.0, 0.0)):
        """Stored frame i is the source frame on screen at i / fps. After the end, the last frame is repeated."""
        y, x = pixel_centers(config.crop_px, config.crop_px)
        shift_y, shift_x = np.divide(shift_px, self.size)
        frames, numbers = [], self.frame_numbers(window, config, stored=self.frames)
        for at, late, crop in zip(numbers, late_s, self.crops(window, config), strict=True):
            top, left, height, width, mirrored = crop
            number = self.source.frame_on_screen(self.start_s + min(at, self.frames - 1) / self.features.rgb.fps + late)
            columns = left + width * (1 - x if mirrored else x)
            frames.append(waves(number, None, top + height * y + shift_y, columns + shift_x))
        return np.moveaxis(frames, -1, 1)

    def samples(self, count, rate_hz, *, delay_s=0.0):
        """Return the downmix from the start of the clip on, with silence after its end."""
        times_s = np.arange(count) / rate_hz
        return self.source.mono(self.start_s + times_s + delay_s) * (times_s < self.end_s - self.start_s)

    def audio_span_s(self, window, config):
        """Return the start and the length of a window's audio."""
        start_s = 0.0 if config.mel_alignment == "clip" else window.start_frame / self.features.rgb.fps
        video_s = config.frames * config.frame_step / self.features.rgb.fps
        return start_s, video_s if config.mel_alignment == "stretch" else config.mel_frames * HOP_S


@contextmanager
def preprocessed(source, spans, content=waves, **features):
    """Yield a dataset of clips of the source, and its `Clip` objects by id."""
    with tempfile.TemporaryDirectory() as folder:
        if source.container in ("png", "jpg"):
            write_frame_folder(Path(folder, "a"), source, content, extension=source.container)
            files, options = {"path": "a", "audio": "a.wav"}, {"frame_rate": 1 / source.intervals_s[0]}
        else:
            files, options = {"path": write_source(Path(folder, f"a.{source.container}"), source, content).name}, {}
        rows = [
            {**files, "start": start, "end": end, "label": "ab"[at % 2], "group": str(at), "split": "train"}
            for at, (start, end) in enumerate(spans)
        ]
        manifest = gb.Manifest.from_table(rows, videos=folder, **options)
        stored = gb.ClipDataset(gb.preprocess(manifest, out=f"{folder}/data", max_cpus=1, **features).path)
        clips = {}
        for row in manifest.table.to_pylist():
            frames = stored[stored.clip_ids.index(row["clip_id"])]["inputs"]["rgb"]
            start_s, end_s = row["start_s"] or 0.0, row["end_s"] or source.duration_s
            clip = Clip(
                source=source,
                features=stored.features,
                start_s=start_s,
                end_s=end_s,
                frames=len(frames),
                size=tuple(frames.shape[2:]),
            )
            expected = math.ceil((end_s - start_s - 0.001) * stored.features.rgb.fps)
            # The encoders of audio pad a whole file by up to 1,152 samples, and containers count a last frame roughly.
            slack = 0 if row["end_s"] else math.ceil(0.15 * stored.features.rgb.fps)
            assert abs(len(frames) - expected) <= slack or stored.features.is_sparse
            assert clip.size in right_sizes(source.shown_size, stored.features.rgb)
            clips[row["clip_id"]] = clip
        yield f"{folder}/data", clips


def assert_same_frames(frames, clip, window, config):
    # A frame that is less than a millisecond late counts as on time. At exactly one, rounding decides.
    limits_s = np.array([0.00099, 0.00101])
    errors = [np.abs(frames - clip.rgb(window, config, late_s=[limit_s] * len(frames))) for limit_s in limits_s]
    late_s = limits_s[np.sum(errors, axis=(2, 3, 4)).argmin(axis=0)]
    expected = clip.rgb(window, config, late_s=late_s)
    error = frames - expected
    # Rounding to YUV and back, twice, moves a flat color by up to 5 levels; the wrong matrix moves a tint by 9.
    assert np.abs(error.mean(axis=(2, 3))).max() < 6.5
    # Chroma has half the resolution, and the frames are resized twice. Another frame differs by 30 levels or more.
    assert np.abs(error).mean(axis=(1, 2, 3)).max() < 6
    # The error is fitted by a shift, and by the loss of contrast in resizing. The shift is below half a stored pixel.
    slopes = [(clip.rgb(window, config, late_s=late_s, shift_px=0.1 * axis) - expected) / 0.1 for axis in np.eye(2)]
    causes, effect = np.array([centered_gray(each) for each in (*slopes, expected)]), centered_gray(error)
    ridge = len(effect) * np.eye(3)  # Slopes of less than a level for each pixel, as in a small crop, tell no shift.
    assert np.abs(np.linalg.solve(causes @ causes.T + ridge, causes @ effect)[:2]).max() < 0.5


def centered_gray(frames):
    gray = frames.mean(axis=1)
    return (gray - gray.mean(axis=(1, 2), keepdims=True)).ravel()


def assert_same_waveform(waveform, clip, window, config, delay_s):
    rate_hz, (start_s, length_s) = clip.features.waveform.sample_rate_hz, clip.audio_span_s(window, config)
    first, count = round(start_s * rate_hz), round(length_s * rate_hz)
    expected = clip.samples(first + count, rate_hz, delay_s=delay_s)[first:]
    if config.mel_alignment == "clip":
        expected = np.resize(expected[: round((clip.end_s - clip.start_s) * rate_hz)], count)
    assert waveform.shape == expected.shape
    # The signal has an amplitude of 0.3. The quantile ignores the ringing where the audio begins and ends.
    assert np.quantile(np.abs(waveform - expected), 0.9) < (0.05 if clip.source.has_lossy_audio else 0.01)


def assert_same_logmel(values, clip, window, config):
    start_s, length_s = clip.audio_span_s(window, config)
    samples = clip.samples(round((start_s + length_s + 0.1) * 16_000), 16_000)
    whole = reference_logmel(samples, PUBLISHED[clip.features.logmel.recipe])
    hops = length_s / HOP_S / config.mel_frames
    positions = start_s / HOP_S + hops * np.arange(config.mel_frames)
    if config.mel_alignment == "exact":
        positions = round(start_s / HOP_S) + np.arange(config.mel_frames)
    elif config.mel_alignment == "clip":
        positions %= math.ceil((clip.end_s - clip.start_s - 0.001) / HOP_S)
    parts = math.ceil(hops - 1e-9) if hops >= 2 - 1e-9 else 1  # A frame that spans several hops is their mean.
    positions = positions[:, None] + hops * np.arange(parts) / parts
    expected = np.array([np.interp(positions, np.arange(len(whole)), band).mean(axis=1) for band in whole.T]).T
    assert values.shape == expected.shape
    # Compression decides the quiet bands, and the frames at the ends of the audio.
    times_s = clip.start_s + positions * HOP_S
    # Audio ends with the last frame. With B-frames, MP4 can give that frame the duration of another one.
    end_s = min(clip.end_s, clip.source.pts_s[-1] + min(clip.source.intervals_s))
    is_inside = ((times_s > clip.source.audio_start_s + 0.02) & (times_s < end_s - 0.03)).all(axis=1)
    is_loud = (np.maximum(values, expected) > whole.max() - 3) & is_inside[:, None]
    assert not is_loud.any() or np.abs(values - expected)[is_loud].mean() < (
        0.35 if clip.source.has_lossy_audio else 0.15
    )
    if config.mel_alignment != "clip":
        assert np.all(values[times_s[:, 0] > clip.end_s + 0.16] <= whole[-1].max() + 0.01)


def audio_delay_s(data, clip_id, clip):
    """Return by how much the stored audio is late, which must be less than the rounding of Matroska's time stamps."""
    stored = gb.ClipDataset(data, modalities=["waveform"])
    waveform, rate_hz = (
        stored[stored.clip_ids.index(clip_id)]["inputs"]["waveform"],
        clip.features.waveform.sample_rate_hz,
    )
    times_s = clip.start_s + np.arange(len(waveform))[::23] / rate_hz
    limit_s = 0.001 if clip.source.container == "mkv" else 0.5 / rate_hz + 0.5 / clip.source.sample_rate_hz
    delays_s = np.linspace(-limit_s, limit_s, 801)
    return delays_s[np.abs(clip.source.mono(times_s + delays_s[:, None]) - waveform.numpy()[::23]).sum(axis=1).argmin()]


def assert_same_flow(values, clip, window, config, speed):
    flow = clip.features.flow
    _, _, height, width, mirrored = clip.crops(window, config)[0]
    moved = np.multiply(speed, flow.stride / clip.features.rgb.fps) * config.crop_px / (height, width)
    expected_px = [-moved[1] if mirrored else moved[1], moved[0]]
    level_px = 2 * flow.bound_px / 255 * config.crop_px / (height * clip.size[0])
    fields = clip.frames - flow.stride
    for at, field in zip(clip.frame_numbers(window, config, stored=clip.frames), values, strict=True):
        median_px = np.median(field, axis=(1, 2))
        if at < fields - 1:  # The last field may compare a source frame with itself.
            assert median_px == pytest.approx(expected_px, abs=level_px + 0.15 * np.abs(expected_px).max())
        elif at >= clip.frames - 1 and not window.offsets:  # The frames of the window stand still.
            assert median_px == pytest.approx([0, 0], abs=level_px)
