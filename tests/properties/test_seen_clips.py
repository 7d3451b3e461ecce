"""A score on clips that the model has seen says so, and a score on new clips does not.

A model is trained on twelve clips, and scored on the four test clips of another collection. These are copies of
training clips, or new ones. The test knows which, because it has written their bytes.
"""

import functools
import inspect
import itertools
import re

import pytest

import gblend as gb
from gblend.jobs.cli import JOBS
from tests.support import scored_collections as score
from tests.support.cases import share
from tests.support.scored_collections import TEST, TRAIN, Clip, uploader, write_collection

pytestmark = [pytest.mark.slow, pytest.mark.in_process]

KINDS = ("photos", "frames", "features")
STORES = ("disk", "bucket")

SCORERS = {
    score.evaluate_dataset: KINDS,
    score.evaluate_files: KINDS,
    score.evaluate_comparison: KINDS,
    score.evaluate_events: ("frames",),
    score.evaluate_fine_tuned: KINDS,
    score.train: KINDS,
    score.train_with_runner: KINDS,
    score.train_on_embeddings: ("photos", "frames"),
    score.compare: KINDS,
    score.tune: ("features",),
}
"""The ways to score, with the kinds of clips that they take."""

JOBS_THAT_SCORE = {"auto", "train", "compare", "tune", "evaluate"}
JOBS_ON_DATA = {"manifest", "preprocess", "column", "transcribe", "embed", "inspect"}
OTHER_JOBS = {"predict", "report", "export", "demo"}

ORIGINALS = [Clip(f"clip{number}", number) for number in range(12)]
NEW = [Clip(f"new{number}", 100 + number) for number in range(12)]

TEST_CLIPS = {
    "copies": [*ORIGINALS[:3], NEW[11]],
    "renamed copies": [Clip("a", 0), Clip("b", 1), Clip("c", 2), NEW[11]],
    "namesakes": [Clip("clip0", 50), Clip("clip1", 51), Clip("clip2", 52), NEW[11]],
    "new": NEW[8:],
}
"""Three of the four clips are special. All files have the same size, and no two collections have the same paths."""


def expected(test_clips, *, is_same_store):
    """Contents decide. A disk and a bucket have other digests, so only names are left, and the notes say so."""
    if is_same_store:
        return {"seen": 3} if test_clips in ("copies", "renamed copies") else {}
    return {"suspected": 3, "incomparable": 1} if test_clips in ("copies", "namesakes") else {"incomparable": 4}


def stated(notes):
    """Return the numbers of test clips that notes call seen, suspected or incomparable."""
    patterns = {
        "seen": r"(\d+) of the 4 test clips(?:, so| are copies)|(\d+) of these (?:files|4 clips were in train)",
        "suspected": r"(\d+) of the 4 (?:test )?clips may come from training files",
        "incomparable": r"(\d+) of the 4 (?:test )?clips cannot be compared",
    }
    found = {name: re.search(pattern, " ".join(notes)) for name, pattern in patterns.items()}
    return {name: int(match[match.lastindex]) for name, match in found.items() if match}


@pytest.fixture(scope="module")
def collection(tmp_path_factory, s3_client):
    s3_client.create_bucket(Bucket="seen-clips")

    @functools.cache
    def write(kind, store, test_clips=None):
        clips = ORIGINALS if test_clips is None else [*NEW[: TEST.start], *TEST_CLIPS[test_clips]]
        upload = uploader(s3_client, "seen-clips") if store == "bucket" else str
        return write_collection(tmp_path_factory.mktemp("clips"), clips, kind=kind, upload=upload)

    return write


@pytest.fixture(scope="module")
def trained(collection, tmp_path_factory):
    return functools.cache(lambda kind, store: score.fit(collection(kind, store), tmp_path_factory.mktemp("run")))


def cases():
    """Every scorer meets copies, the cheapest ones meet all pairs of stores, and a share of the rest is drawn."""
    everything = [
        (scorer, kind, trained_in, scored_in, test_clips)
        for scorer, kinds in SCORERS.items()
        for kind, trained_in, scored_in, test_clips in itertools.product(kinds, STORES, STORES, TEST_CLIPS)
        if kind != "features" or trained_in == scored_in == "disk"
    ]
    always = [(scorer, kinds[-1], "disk", "disk", "renamed copies") for scorer, kinds in SCORERS.items()]
    for scorer in (score.evaluate_dataset, score.evaluate_files):
        always += [(scorer, "features", "disk", "disk", "namesakes")]
        for trained_in, scored_in in itertools.product(STORES, STORES):
            always += [(scorer, "photos", trained_in, scored_in, name) for name in ("renamed copies", "namesakes")]
    always += [(score.train, "photos", "bucket", "disk", "namesakes")]
    return list(dict.fromkeys([*always, *share(everything, 4)]))


@pytest.mark.parametrize(("scorer", "kind", "trained_in", "scored_in", "test_clips"), cases())
def test_a_score_counts_the_clips_that_the_model_or_its_source_has_seen(
    scorer, kind, trained_in, scored_in, test_clips, collection, trained, tmp_path
):
    notes = scorer(trained(kind, trained_in), collection(kind, scored_in, test_clips), tmp_path / "out")
    assert stated(notes) == expected(test_clips, is_same_store=trained_in == scored_in)


@pytest.mark.parametrize("kind", ["photos", "features"])
def test_copies_in_the_test_split_of_the_same_dataset_are_counted(kind, tmp_path):
    clips = [ORIGINALS[0], Clip("twin in train", 0), *ORIGINALS[2 : TEST.start]]
    clips += [Clip("a", 0), Clip("b", 2), Clip("c", 3), NEW[0]]
    data = write_collection(tmp_path / "clips", clips, kind=kind)
    run = score.fit(data, tmp_path / "run")
    assert stated(score.stored_notes(f"{run.path}/result.json")) == {"seen": 3}
    assert stated(score.evaluate_dataset(run, data, tmp_path)) == {"seen": 3}
    if kind == "features":
        assert stated(score.tune(None, data, tmp_path / "search")) == {"seen": 3}
        (of_auto,) = gb.auto(gb.Dataset(data.data), out=tmp_path / "auto", compare=False, images=False).scores
        assert "near-duplicates of 3 of the 4 test clips" in str(of_auto)


@pytest.mark.parametrize("kind", ["photos", "features"])
def test_a_score_on_train_says_so_and_a_score_on_test_says_nothing(kind, collection, trained, tmp_path):
    run = trained(kind, "disk")
    assert score.stored_notes(f"{run.path}/result.json") == []
    assert run.evaluate(split="test", views=1).to_json()["notes"] == []
    assert "trained on these clips" in run.evaluate(split="train", views=1).to_json()["notes"][0]
    again = write_collection(tmp_path / "again", ORIGINALS, kind=kind)
    (note,) = run.evaluate(again.data, split="train", views=1).to_json()["notes"]
    assert f"{len(TRAIN)} of these {len(TRAIN)} clips were in train" in note


def test_no_job_or_method_that_scores_is_left_out():
    """A new one fails here until it has a function in `SCORERS`, or is listed as one that does not score."""
    assert set(JOBS) == JOBS_THAT_SCORE | JOBS_ON_DATA | OTHER_JOBS
    methods = {name for name, _ in inspect.getmembers(gb.Run) if re.match("evaluate|score", name)}
    assert methods == {"evaluate", "evaluate_events", "scores"}
