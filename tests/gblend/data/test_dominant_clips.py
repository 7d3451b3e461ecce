"""A few clips that make up the variance of a tensor are named, and sparse or long-tailed features are not."""

import json
from pathlib import Path

import numpy as np
import pytest

import gblend as gb
from gblend.data.dominant_clips import Tensors, find_dominant_clips
from tests.support.cases import seeds
from tests.support.edited_datasets import HERE, ON_FEATURES, Collection
from tests.support.one_process import write_in_one_process

CLIPS = 200


def found(values, steps=1):
    values = np.float32(values)
    parts = [Tensors(values=part, steps=np.full(len(part) // steps, steps)) for part in np.split(values, 2)]
    sd = values.std(axis=0, dtype=np.float64)
    return sorted(find_dominant_clips(lambda: parts, values.mean(axis=0, dtype=np.float64), np.where(sd > 0, sd, 1.0)))


def word_counts(random, words):
    lengths = random.lognormal(3, 1, CLIPS).astype(int) + 1
    lengths[3] = 100_000
    frequencies = 1 / np.arange(1, words + 1)
    return np.array([random.multinomial(length, frequencies / frequencies.sum()) for length in lengths])


HARMLESS = {
    "normal": lambda random: random.normal(size=(CLIPS, 8)),
    "one-hot": lambda random: np.eye(150)[random.integers(150, size=CLIPS)],
    "one rare code": lambda random: np.eye(2)[(np.arange(CLIPS) == 3).astype(int)],
    "counts of few words": lambda random: word_counts(random, 20),
    "counts of many words": lambda random: word_counts(random, 2000),
    "zero padding": lambda random: random.normal(50, 1, (CLIPS, 8)) * (np.arange(CLIPS) % 3 > 0)[:, None],
    "masks": lambda random: np.arange(40) < np.where(np.arange(CLIPS) % 5, 40, np.arange(CLIPS) // 195 * 39)[:, None],
    "equal counts": lambda random: random.poisson(1.0, (CLIPS, 2)),
    "a frequent value among the others": lambda random: np.where(
        (np.arange(CLIPS) % 2 > 0)[:, None], 3.0, random.normal(size=(CLIPS, 8))
    ),
    "a label in all channels": lambda random: np.repeat(random.choice([1, 1000], (CLIPS, 1)), 4, axis=1),
    "one channel": lambda random: np.where(np.arange(CLIPS) % 2, 100.0, random.normal(size=CLIPS))[:, None],
    "long tails": lambda random: random.lognormal(0, 2, (CLIPS, 16)),
}


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("kind", HARMLESS)
def test_only_clips_with_a_fill_value_are_found(kind, seed):
    random = np.random.default_rng(seed)
    values = HARMLESS[kind](random)
    assert found(values) == []
    if kind in ("normal", "one-hot", "long tails"):
        filled = sorted(random.choice(CLIPS, 1 + 3 * seed, replace=False).tolist())
        values[filled] = random.choice([-99999, 65535])
        assert found(values) == filled


@pytest.mark.parametrize("steps", [1, 3])
@pytest.mark.parametrize("count", [25, 100, 190])
@pytest.mark.parametrize("fills", [(-9999,), (-9999, 9999), (255,)])
def test_any_number_of_clips_with_one_value_everywhere_is_found(fills, count, steps):
    random = np.random.default_rng(count)
    values, (usual, *filled) = random.normal(size=(CLIPS, steps, 6)), random.permutation(CLIPS)[: count + 1].tolist()
    values[filled], values[usual] = random.choice(fills, (count, 1, 1)), 0.5
    assert found(values.reshape(-1, 6), steps=steps) == sorted(filled)


@pytest.mark.parametrize("seed", seeds(20))
def test_clips_with_one_value_are_found_if_they_cause_95_percent_of_the_variance(seed):
    random = np.random.default_rng(seed)
    values, count = random.normal(size=(CLIPS, 5)).astype(np.float32), random.integers(21, 180)
    values[:count] = random.choice([-1, 1]) * random.uniform(3, 15)
    shares = 1 - values[count:].var(axis=0) * (CLIPS - count) / (values.var(axis=0) * CLIPS)
    assert found(values) == (list(range(count)) if np.median(shares) >= 0.95 else [])


def test_a_fill_value_counts_in_most_channels_and_in_any_step():
    values = np.random.default_rng(0).normal(size=(CLIPS * 5, 5))
    values[36, :2] = -9999
    assert found(values, steps=5) == []
    values[36, 2] = -9999
    assert found(values, steps=5) == [7]


@pytest.mark.slow
@pytest.mark.parametrize("shape", [(3,), (4, 3)])
def test_inspect_and_the_score_name_the_clip(monkeypatch, tmp_path, shape):
    write_in_one_process(monkeypatch)
    clips, random = Collection(tmp_path, has_videos=False, sizes=(0, 0, 0)), np.random.default_rng(0)
    for at, split in enumerate(["train"] * 12 + ["val", "test"] * 2):
        clips.add(split, depth=np.float32(np.full(shape, -9999) if at in (5, 13) else random.normal(size=shape)))
    data, note = clips.store(), "1 training clip makes up nearly all the variance of depth (clip05)"
    assert [each for each in data.summary().findings if "variance" in each and note not in each] == []
    assert any(note in each for each in data.summary().findings)
    config = ON_FEATURES.with_settings({"epochs": 1})
    for method, has_note in (("equal", True), ("uni:pose", False)):
        run = gb.fit(data, config, method=method, out=tmp_path / method[:3], compute=HERE)
        assert any(note in each for each in json.loads(Path(run.path, "result.json").read_text())["notes"]) == has_note
    clips.remove("clip05")
    assert not any("variance" in each for each in clips.store().summary().findings)
