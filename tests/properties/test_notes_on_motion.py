"""The notes on repeated frames and on mirrored classes appear for every such input, and for no other."""

import numpy as np
from hypothesis import given, strategies as st

from gblend.inspection.repeated_frames import repeated_fraction
from gblend.runs.mirrored_classes import mirror_pairs
from tests.support.cases import SEEDS

STORED_FPS = 15
FIELDS = 30

SPEEDS_PX = st.floats(0.1, 10)


def flow_of(speeds_px, seed):
    """Every pixel has a direction of its own, which it keeps."""
    return np.asarray(speeds_px, float)[:, None, None, None] * np.random.default_rng(seed).normal(size=(8, 8, 2))


@given(camera_fps=st.floats(2, 60), phase=st.floats(0, 1), speed_px=SPEEDS_PX, seed=SEEDS)
def test_the_fraction_of_repeats_is_what_the_camera_lacks_of_the_stored_rate(camera_fps, phase, speed_px, seed):
    new_frames = np.diff(np.floor(phase + np.arange(FIELDS + 1) * camera_fps / STORED_FPS))
    fraction = repeated_fraction(flow_of(speed_px * new_frames, seed))
    within_motion = np.trim_zeros(new_frames)
    expected = np.mean(within_motion == 0)
    assert np.isclose(fraction, expected if expected >= 0.1 else 0)


@given(lengths=st.lists(st.integers(2, 8), min_size=1, max_size=9), speed_px=SPEEDS_PX, seed=SEEDS)
def test_motions_and_pauses_of_several_fields_are_no_repeats(lengths, speed_px, seed):
    is_moving = np.repeat(np.arange(len(lengths)) % 2, lengths)
    assert repeated_fraction(flow_of(speed_px * is_moving, seed)) == 0


@given(speeds_px=st.lists(st.floats(0.25, 0.5), min_size=FIELDS, max_size=FIELDS))
def test_a_motion_at_the_level_of_the_noise_has_no_repeats(speeds_px):
    assert repeated_fraction(np.array(speeds_px)[:, None, None, None] * np.ones((8, 8, 2)), noise_px=0.3) == 0


@given(period=st.floats(3, 30), phase=st.floats(0, 1), speed_px=SPEEDS_PX, seed=SEEDS)
def test_a_motion_to_and_fro_has_no_repeats(period, phase, speed_px, seed):
    speeds_px = speed_px * np.sin(2 * np.pi * (phase + np.arange(FIELDS) / period))
    assert repeated_fraction(flow_of(speeds_px, seed)) == 0


@given(
    names=st.sets(
        st.lists(st.sampled_from(["left", "right", "to", "copyright", "copyleft", "über"]), min_size=1, max_size=3).map(
            tuple
        ),
        max_size=40,
    ),
    spell=st.sampled_from([" ".join, "_".join, lambda words: "-".join(words).upper(), lambda w: " ".join(w).title()]),
)
def test_the_pairs_of_classes_are_those_whose_words_a_mirror_swaps(names, spell):
    def mirrored(words):
        return tuple({"left": "right", "right": "left"}.get(word, word) for word in words)

    expected = [{spell(words), spell(mirrored(words))} for words in names if words < mirrored(words) in names]
    found = mirror_pairs([*map(spell, names)])
    assert sorted(map(sorted, found)) == sorted(map(sorted, expected))
