"""The plain loop must do the work of `gblend preprocess`, or their ratio of CPU times says nothing about gblend."""

import cv2
import numpy as np
import pytest

from benchmarks.speed.bare_loop import SHORT_SIDE_PX, Loop
from gblend.pipelines.features.flow import flow_images
from gblend.schemas.flow import FlowSpec

pytestmark = pytest.mark.release


def test_the_plain_loop_computes_the_default_optical_flow():
    noise = np.random.default_rng(0).integers(0, 256, (SHORT_SIDE_PX, 170, 3), dtype=np.uint8)
    first = cv2.GaussianBlur(noise, (0, 0), 1.5)
    second = first.copy()
    second[40:80, 53:93] = first[40:80, 50:90]
    (expected,) = flow_images([first, second], FlowSpec())
    gray = [cv2.cvtColor(frame, cv2.COLOR_BGR2GRAY) for frame in (first, second)]
    assert expected.max() > expected.min()
    np.testing.assert_array_equal(Loop()._flow(*gray), expected)
