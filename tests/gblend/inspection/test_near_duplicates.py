"""Copies are found among clips that share their background, and nothing else is."""

import cv2
import numpy as np
import pytest

from gblend.inspection.clip_differences import Signature
from gblend.inspection.near_duplicates import alike_sets
from tests.support.camera_videos import passing_object

COPIES = {
    "jpeg": lambda image: cv2.imdecode(cv2.imencode(".jpg", image, [cv2.IMWRITE_JPEG_QUALITY, 40])[1], 1),
    "smaller": lambda image: cv2.resize(image, None, fx=0.5, fy=0.5, interpolation=cv2.INTER_AREA),
    "mirrored": lambda image: image[:, ::-1],
    "darker": lambda image: 0.7 * image + 10,
    "noise": lambda image: image + np.random.default_rng(0).normal(0, 10, image.shape),
}


def background(rng):
    return cv2.resize(rng.integers(40, 200, (6, 8, 3), np.uint8), (160, 112))


@pytest.mark.parametrize("copy", COPIES)
def test_photos_of_fixed_cameras_are_copies_only_with_the_same_animal(copy):
    rng, photos = np.random.default_rng(0), []
    for scene in [background(rng) for _ in range(5)]:
        for x in range(15, 150, 25):
            visit = cv2.circle(scene.copy(), (x, int(rng.integers(20, 90))), 8, (200, 90, 30), -1)
            photos.append((visit * rng.uniform(0.8, 1.1) + rng.normal(0, 2, visit.shape)).astype(np.uint8))
    signatures = [Signature([np.float32(each)], lambda: None) for each in (*photos, COPIES[copy](photos[7]))]
    sets = alike_sets(
        np.stack([cv2.resize(each, (8, 8)).ravel() / 255 for each in (*photos, photos[7])]), signatures.__getitem__
    ).duplicates
    assert (len(set(sets)), sets[-1]) == (len(photos), sets[7])


def test_a_copy_with_other_key_frames_is_known_by_its_audio():
    rng = np.random.default_rng(0)
    scene, (audio, other_audio) = background(rng), rng.normal(0, 0.1, (2, 40_000))

    def clip(times_s, samples, speed=12):
        frames = [cv2.circle(scene.copy(), (int(speed * time_s), 50), 5, (255, 0, 0), -1) for time_s in times_s]
        return Signature([*np.float32(frames)], lambda: samples, [*times_s, 10.0])

    original, moved = clip([1, 3, 5, 7], audio), [1.4, 3.4, 5, 7.4]
    assert original.difference(clip(moved, audio)) < 0.01
    assert original.difference(clip(moved, other_audio)) > 0.5
    assert original.difference(clip([1, 3, 5, 7], audio, speed=20)) > 0.5


def take(seed, start=0.2):
    return [*map(passing_object(seed), start + np.arange(4) / 5)]


def compare(videos, audio_of=lambda _: None):
    features = np.stack([cv2.resize(each[1], (16, 16), interpolation=cv2.INTER_AREA).ravel() / 255 for each in videos])
    return alike_sets(features, lambda at: Signature(videos[at], lambda: audio_of(at)))


@pytest.mark.parametrize("count", [6, 12, 30])
@pytest.mark.parametrize("hum", [None, np.sin(np.arange(40_000) / 9)])
def test_takes_of_a_fixed_camera_are_only_similar(count, hum):
    found = compare([*map(take, range(count))], lambda _: hum)
    assert len(set(found.similar)) < len(set(found.duplicates)) == count


@pytest.mark.parametrize("copy", COPIES)
def test_copies_are_found_among_other_events_in_front_of_their_camera(copy):
    videos = [take(0), take(1), take(2, start=0.3), take(3, start=0.1)]
    videos += [[COPIES[name](each).clip(0, 255) for each in videos[0]] for name in (copy, "smaller")]
    sets = compare(videos).duplicates
    assert (len(set(sets)), sets[4], sets[5]) == (4, sets[0], sets[0])


def test_among_like_takes_a_copy_is_known_by_its_audio():
    videos = [*map(take, range(12)), [*map(COPIES["jpeg"], take(0))]]
    sets = compare(videos, lambda at: np.random.default_rng(at % 12).normal(0, 0.1, 40_000)).duplicates
    assert (len(set(sets)), sets[12]) == (12, sets[0])
