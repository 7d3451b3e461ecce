"""Every score says whether the model or one of its sources has trained on its clips."""

import json
import shutil
from pathlib import Path

import numpy as np
import pytest

import gblend as gb
from gblend.pipelines.media.digests import Digest
from gblend.runs.identity.seen_clips import ScoredClips, copies_of_tensors, read_seen, seen_files, write_seen
from tests.support.feature_tables import CLASSES, SPLITS, noisy_vectors
from tests.support.local_search import train_trials_here

pytestmark = pytest.mark.in_process

SHORT = gb.recipes.features().with_settings({"epochs": 1, "min_epoch_steps": 0, "model.tensor_width": 8})


@pytest.fixture(autouse=True)
def here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def table(out, *, seed, splits=SPLITS, **others):
    vectors = {name: noisy_vectors(8, seed=seed + ord(name)) for name in "ab"}
    return gb.Dataset.from_arrays(vectors | others, CLASSES, splits=splits, out=out)


def words(path):
    return " ".join(Path(path).read_text().split())


@pytest.mark.report
@pytest.mark.guarantee("honest-scores")
def test_a_leak_of_the_source_of_a_source_is_stated_with_every_score(monkeypatch):
    gb.fit(table("old", seed=0), SHORT, out="first")
    gb.fit(table("other", seed=10), SHORT, init="first", out="second")
    data = table("new", seed=0, splits=np.roll(SPLITS, 60))  # Its test is in the first run's train.
    for gone in ("old", "other", "first"):
        shutil.rmtree(gone)
    train_trials_here(monkeypatch)
    run = gb.fit(data, SHORT, init="second", out="third")
    comparison = gb.compare(data, SHORT, init="second", methods=["equal"], seeds=[0], out="comparison")
    search = gb.tune(data, SHORT, init="second", space="schedules", num_samples=1, final_seeds=[1], out="search")
    shutil.rmtree("second")
    places = {
        "result": words("third/result.json"),
        "evaluation": words(run.evaluate(split="test").path),
        "comparison": " ".join(comparison.to_text().split()),
        "table": words("comparison/table.json"),
        "search": " ".join(search.to_text().split()),
        "search as JSON": json.dumps(search.to_json()),
        **{f"report of {out}": words(f"{out}/report.html") for out in ("third", "comparison", "search")},
    }
    for place, text in places.items():
        assert "first has trained on " in text, place
        assert "60 of the 60 test clips" in text, place
        assert "second has trained on" not in text, place
    assert search.verdict[0].startswith("The winner has no score on unseen clips of test")
    assert not any(row["test"] for row in search.to_json()["test"][0]["rows"])


def test_arrays_are_known_by_their_values_and_not_by_row_numbers_or_categories():
    category = np.eye(3)[CLASSES]
    run = gb.fit(table("data", seed=0, c=category), SHORT.with_settings({"blend.holdout_share": 0.2}), out="run")
    unrelated = table("unrelated", seed=10, splits=SPLITS[::-1], c=category)
    assert not run.evaluate(unrelated, split="test").to_json()["notes"]
    (note,) = run.evaluate(table("turned", seed=0, splits=SPLITS[::-1], c=category), split="test").to_json()["notes"]
    assert note.startswith("60 of these 60 clips were in train")
    categories = gb.Dataset.from_arrays({"c": category}, CLASSES, splits=SPLITS[::-1], out="categories")
    gb.fit(categories, SHORT, init=run, out="tuned")
    assert "trained on" not in words("tuned/result.json")
    assert "copies" not in words("tuned/result.json")


def test_oversampled_rows_are_copies_however_often_they_occur():
    originals = np.arange(len(CLASSES)) % 12  # Ten copies of each are in train.
    data = gb.Dataset.from_arrays({"a": noisy_vectors(8, seed=0)[originals]}, CLASSES, splits=SPLITS, out="data")
    run = gb.fit(data, SHORT, out="run")
    assert "60 of the 60 test clips" in words("run/result.json")
    assert copies_of_tensors(gb.load_run_data(data.path, run.config).train).max() == 11


def test_a_source_of_an_earlier_release_is_checked_by_its_dataset_or_called_unknown():
    gb.fit(table("old", seed=0), SHORT, out="source")
    Path("source/seen_clips.parquet").unlink()
    gb.fit(table("new", seed=0, splits=SPLITS[::-1]), SHORT, init="source", out="checked")
    assert "60 of the 60 test clips" in words("checked/result.json")
    shutil.rmtree("old")
    run = gb.fit(table("other", seed=10), SHORT, init="source", out="unchecked")
    assert "source may have trained on" in words(run.evaluate(split="test").path)


def test_the_holdout_set_of_arrays_is_known_by_its_values():
    config = SHORT.with_settings({"blend.holdout_share": 0.2})
    gb.fit(table("old", seed=0), config, out="source")
    held_out = [int(clip_id) for clip_id in json.loads(Path("source/holdout.json").read_text())]
    trained = [row for row in np.flatnonzero(SPLITS == "train") if row not in held_out]
    vectors = {name: noisy_vectors(8, seed=10 + ord(name)) for name in "ab"}
    for name, values in vectors.items():
        values[held_out] = noisy_vectors(8, seed=ord(name))[trained[: len(held_out)]]
    splits = np.where(np.isin(np.arange(len(SPLITS)), held_out), "test", "train")
    gb.fit(gb.Dataset.from_arrays(vectors, CLASSES, splits=splits, out="new"), SHORT, init="source", out="run")
    assert f"{len(held_out)} of the {len(held_out)} test clips" in words("run/result.json")


def test_a_file_takes_about_ten_bytes():
    files = {f"class/{at}.mp4": f"{at:016x}" for at in range(50_000)}
    write_seen("seen.parquet", [seen_files(parsed(files))])
    assert Path("seen.parquet").stat().st_size < 12 * len(files)
    (seen,) = read_seen("seen.parquet")
    assert verdicts(seen, {"copy": f"{7:016x}", "class/7.mp4": "f" * 16}) == ["same", "new"]


def parsed(texts):
    return {uri: Digest.parse(text) for uri, text in texts.items()}


def verdicts(seen, digests):
    matches = seen.match(ScoredClips(clip_ids=[*digests], uris=[*digests], digests=parsed(digests)))
    names = ("same", "same_samples", "same_name", "incomparable")
    return [next((name for name in names if getattr(matches, name)[row]), "new") for row in range(len(digests))]


SAMPLES = "0" * 16


@pytest.mark.parametrize(
    ("training_files", "files", "expected"),
    [
        # Datasets of earlier releases have digests of samples only, which are equal in silent WAV files.
        ({"a.wav": f"{SAMPLES}+1f"}, {"old.wav": SAMPLES, "b.wav": f"{SAMPLES}+2f"}, ["same", "new"]),
        ({"a.wav": SAMPLES}, {"b.wav": f"{SAMPLES}+2f"}, ["same"]),
        ({"a.wav": SAMPLES, "b.wav": SAMPLES}, {"c.wav": SAMPLES}, ["same_samples"]),
        ({"a.mp4": SAMPLES, "b.mp4": SAMPLES}, {"c.mp4": SAMPLES}, ["same"]),
        # Stores that list only sizes and times, and web servers.
        ({"a.wav": "5 mtime 7"}, {"x/a.wav": "5 mtime 7", "b.wav": "5 mtime 7"}, ["same", "new"]),
        ({"a.wav": "5 mtime 7"}, {"x/a.wav": "5 mtime 8"}, ["same_name"]),
        ({"a.wav": "5  "}, {"x/a.wav": "5  ", "b.wav": "5  "}, ["same_name", "new"]),
        ({"a.wav": ""}, {"x/a.wav": "", "b.wav": "", "c.wav": SAMPLES}, ["same_name", "new", "incomparable"]),
    ],
)
def test_a_digest_that_does_not_cover_the_contents_proves_no_more_than_it_can(training_files, files, expected):
    assert verdicts(seen_files(parsed(training_files)), files) == expected
