"""Equal features count as trained clips only where chance cannot explain them."""

import json
import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

import gblend as gb
from gblend.runs.identity.repeated_values import Repeats
from gblend.runs.identity.seen_clips import ScoredClips, SeenClips, read_seen, tensor_keys, write_seen
from gblend.runs.identity.trained_clips import by_any_run, trained_clips
from tests.support.cases import seeds

pytestmark = pytest.mark.in_process

CONFIG = gb.recipes.features().with_settings({"epochs": 1, "min_epoch_steps": 0})


def ratings(rng, rows, columns=4):
    return rng.binomial(4, 0.25 + 0.2 * (np.arange(rows)[:, None] % 3), (rows, columns)) + 1.0


def lookup(categories, rows):
    return np.random.default_rng(0).normal(size=(rows, 8))[categories]


DISCRETE = {
    "4 ratings": ratings,
    "5 ratings": lambda rng, rows: ratings(rng, rows, 5),
    "standardized ratings": lambda rng, rows: (ratings(rng, rows) - [2.6, 2.7, 2.8, 2.9]) / 1.13,
    "8 flags": lambda rng, rows: rng.integers(2, size=(rows, 8)),
    "one of 300": lambda rng, rows: np.eye(300)[rng.integers(300, size=rows)],
    "a rounded scalar": lambda rng, rows: rng.normal(size=(rows, 1)).round(2),
    "dense vectors of 150 categories": lambda rng, rows: lookup(rng.integers(150, size=rows), 150),
    "dense vectors with a long tail": lambda rng, rows: lookup(rng.zipf(1.3, size=rows) % 5000, 5000),
    "a dense fill value": lambda rng, rows: np.where(rng.random((rows, 1)) < 0.6, np.arange(8), rng.random((rows, 8))),
}


def count(train, scored, *, has_repeats=True):
    """Return the trained ones of the scored rows, each given by modality; None if that is unknown."""
    known, keys = (
        tensor_keys(dict(zip(of, row, strict=True)) for row in zip(*of.values(), strict=True)) for of in (train, scored)
    )
    rows = np.unique(np.stack([*known.values()], axis=1), axis=0)
    repeats = {name: Repeats.of(of) for name, of in known.items() if has_repeats}
    seen = SeenClips(tensors=[*known], keys=np.sort(rows.ravel()), repeats=repeats)
    ids = [*map(str, range(len(keys["a"])))]
    clips = ScoredClips(clip_ids=ids, uris=ids, digests={}, tensors=keys)
    mask = by_any_run([trained_clips(seen, clips, seen.match(clips))], clips=len(ids))
    return None if mask is None else mask.sum()


@pytest.mark.parametrize("seed", seeds(2))
@pytest.mark.parametrize("kind", DISCRETE)
def test_independent_rows_are_never_counted(kind, seed):
    draw, rng = DISCRETE[kind], np.random.default_rng(seed)
    for trained, scored, has_repeats in [(150, 10, True), (600, 200, True), (3000, 30, True), (600, 200, False)]:
        assert not count({"a": draw(rng, trained)}, {"a": draw(rng, scored)}, has_repeats=has_repeats)
    # The continuous modality of a source identifies no clip that lacks it.
    assert not count({"a": draw(rng, 600), "b": rng.random((600, 4))}, {"a": draw(rng, 200)})
    assert not count(*({"a": draw(rng, rows), "b": rng.integers(20, size=(rows, 1))} for rows in (600, 200)))


@pytest.mark.parametrize(
    ("duplicates", "copies", "has_repeats"),
    [(0, 1, True), (0, 1, False), (0, 60, False), (4, 60, True), (4, 100, True), (4, 100, False)],
)
def test_trained_rows_of_continuous_features_are_counted(duplicates, copies, has_repeats):
    rng = np.random.default_rng(0)
    train, beside = rng.normal(size=(300, 8)), ratings(rng, 300, 2)
    for values in (train, beside):
        values[1 : 60 * duplicates + 1 : 60] = values[: 60 * duplicates : 60]
    scored = np.concatenate([train[:copies], rng.normal(size=(100 - copies, 8))])
    assert count({"a": train}, {"a": scored}, has_repeats=has_repeats) == copies
    assert count({"a": beside, "b": train}, {"a": beside[:100], "b": scored}, has_repeats=has_repeats) == copies


def as_stored_by_0_17(run):
    path = f"{run.path}/seen_clips.parquet"
    write_seen(path, [replace(seen, repeats={}) for seen in read_seen(path)])
    file = Path(run.path, "result.json")
    file.write_text(
        json.dumps({key: value for key, value in json.loads(file.read_text()).items() if key != "exposure"})
    )


def test_ratings_keep_their_scores_and_their_note_also_in_a_stored_run(tmp_path):
    values = ratings(np.random.default_rng(0), 400, 3)
    rows, counts = np.unique(values[:300], axis=0, return_counts=True)
    values[390:] = rows[counts == 2][:10]  # The test rows alone show no repeats.
    splits = np.repeat(["train", "val", "test"], [300, 90, 10])
    data = gb.Dataset.from_arrays({"a": values}, np.arange(400) % 3, splits=splits, out=tmp_path / "data")
    run = gb.fit(data, CONFIG, out=tmp_path / "run", method="linear")
    comparison = gb.load_comparison(run)
    assert "test clips are copies of training clips" in " ".join(comparison.to_json()["notes"])
    as_stored_by_0_17(run)
    for each in (comparison, gb.load_comparison(run).evaluate()):
        (row,) = each.table.to_pylist()
        assert (row["test"], row["test_trained_clips"], row["val_trained_clips"]) == (run.scores["test"], None, None)


def test_a_search_on_categories_is_not_refused(tmp_path):
    codes = np.random.default_rng(0).integers(60, size=200)
    features = {"a": np.eye(60)[codes], "b": lookup(codes, 60)}
    data = gb.Dataset.from_arrays(features, codes % 3, out=tmp_path / "data")
    assert gb.tune(data, CONFIG, out=tmp_path / "search", num_samples=2, dry_run=True)


@pytest.mark.parametrize("has_dataset", [True, False])
def test_a_stored_source_with_a_few_duplicates_is_counted(tmp_path, has_dataset):
    values, labels = np.random.default_rng(0).normal(size=(200, 8)), np.arange(200) % 3
    values[[3, 163, 193]] = values[[0, 160, 190]]
    data = gb.Dataset.from_arrays({"a": values}, labels, splits=["train"] * 200, out=tmp_path / "all")
    as_stored_by_0_17(source := gb.fit(data, CONFIG, out=tmp_path / "source", method="uni:a"))
    if not has_dataset:
        shutil.rmtree(tmp_path / "all")
    splits = np.repeat(["train", "val", "test"], [120, 40, 40])
    data = gb.Dataset.from_arrays({"a": values}, labels, splits=splits, out=tmp_path / "data")
    (row,) = gb.load_comparison(
        gb.fit(data, CONFIG, out=tmp_path / "run", method="uni:a", init=source)
    ).table.to_pylist()
    assert (row["test"], row["test_trained_clips"]) == (None, 40)
