"""The page of a video: text of the user stays text, and a long video makes no larger page."""

import numpy as np
import pyarrow as pa

from gblend.detection.curves import Curves
from gblend.detection.find_events import find_events
from gblend.detection.timeline_page import MAX_IMAGES, Timeline, video_values, write_timeline_page
from gblend.inference.video_parts import VideoPart
from gblend.pipelines.decoding.clip_types import EncodedClip
from gblend.schemas import FeatureSpec, RgbSpec, Task
from gblend.schemas.tables import feature_schema

FEATURES = FeatureSpec(modalities=("rgb",), rgb=RgbSpec(fps=1.0, short_side_px=16, codec="raw"))
NAME = "<script>alert(1)</script>"


def part(start_s: int) -> VideoPart:
    """Return 30 s of video, whose images show their time."""
    frames = [np.full((16, 16, 3), (start_s + i) % 256, np.uint8).tobytes() for i in range(30)]
    row = {"clip_id": "", "height": 16, "width": 16, "pts_s": [0.0] * 30, "frames": frames}
    batch = pa.RecordBatch.from_pylist([row], feature_schema("rgb", FEATURES))
    outcome = EncodedClip(presence={"duration_s": 30.0}, batches={"rgb": batch})
    return VideoPart(steps=range(30), start_s=float(start_s), outcome=outcome, video_s=None)


def test_images_are_spread_over_a_video_of_any_length():
    for minutes in (1, 90):
        look = Timeline(features=FEATURES)
        for at in range(2 * minutes):
            look.add(part(30 * at))
        assert MAX_IMAGES / 2 <= len(look.images) <= 2 * MAX_IMAGES
        times = [number * look.every_s for number in look.images]
        assert np.allclose(np.diff(times), look.every_s)
        assert max(times) + look.every_s >= 60 * minutes
        for number, image in look.images.items():
            assert image[0, 0, 0] == number * look.every_s % 256


def test_names_of_videos_and_classes_stay_text(tmp_path):
    task = Task(name="event", kind="single", classes=(NAME, "b"))
    values = np.array([[0.9, 0.1]] * 3 + [[0.1, 0.9]] * 3, np.float32)
    video = f"{NAME}.mp4"
    curves = Curves(file=video, length_s=6.0, every_s=1.0, tasks={"": task}, probabilities={"": values}, notes=(NAME,))
    shown = video_values(curves, find_events(curves), Timeline(features=FEATURES), smooth=3, link="a%20b.mp4")
    page = tmp_path / "page.html"
    write_timeline_page(str(page), [shown], run="run", failed=[f"{NAME}: broken"])
    text = page.read_text()
    assert NAME not in text
    assert text.count("&lt;script&gt;") >= 6
    assert '<a href="a%20b.mp4#t=3.0" data-start="3.0">0:03</a>' in text
