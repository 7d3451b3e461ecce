"""The example that makes a submission, on segments whose metrics are worked out on paper."""

import json
import runpy
import zipfile

import numpy as np
import pandas as pd
import pytest

from tests.support.paths import ROOT

# Narration id, true verb and noun, predicted verb and noun. P18 is unseen; verb 2 and noun 1 are in the tail.
SEGMENTS = [
    ("P01_01_0", (0, 0), (0, 0)),
    ("P01_01_1", (2, 0), (2, 1)),
    ("P01_01_2", (1, 1), (1, 1)),
    ("P18_01_0", (2, 1), (0, 1)),
    ("P18_01_1", (0, 0), (0, 0)),
]


@pytest.fixture
def example(tmp_path):
    rows = [
        {"clip_id": name}
        | {f"{task}/label": label for task, label in zip(("verb", "noun"), truth, strict=True)}
        | {
            f"{task}/log_probs": np.log(np.eye(3)[at] * 0.7 + 0.1)
            for task, at in zip(("verb", "noun"), predicted, strict=True)
        }
        for name, truth, predicted in SEGMENTS
    ]
    pd.DataFrame(rows).to_parquet(tmp_path / "val.parquet")
    for name, text in {
        "validation": "\n".join(["narration_id", *(name for name, *_ in SEGMENTS)]),
        "tail_verbs": "verb\n2",
        "tail_nouns": "noun\n1",
        "unseen_participant_ids_validation": "participant_id\nP18",
    }.items():
        (tmp_path / f"EPIC_100_{name}.csv").write_text(text)
    return runpy.run_path(str(ROOT / "examples" / "epic_submission.py"))


def test_the_subsets_are_those_of_the_challenge(example, tmp_path):
    accuracies = example["accuracies"](pd.read_parquet(tmp_path / "val.parquet"), tmp_path)
    assert accuracies.loc["overall"].tolist() == pytest.approx([4 / 5, 4 / 5, 3 / 5])
    assert accuracies.loc["unseen"].tolist() == pytest.approx([1 / 2, 1, 1 / 2])
    assert accuracies.loc["tail"].tolist() == pytest.approx([1 / 2, 1, 1 / 3])


def test_the_submission_has_a_score_for_every_class_id(example, tmp_path):
    example["main"](tmp_path / "val.parquet", tmp_path, tmp_path / "out.zip")
    submission = json.loads(zipfile.ZipFile(tmp_path / "out.zip").read("test.json"))
    assert set(submission) == {"version", "challenge", "sls_pt", "sls_tl", "sls_td", "results"}
    assert submission["results"]["P01_01_1"]["noun"] == pytest.approx(
        {"0": np.log(0.1), "1": np.log(0.8), "2": np.log(0.1)}
    )


def test_a_missing_segment_is_named(example, tmp_path):
    pd.read_parquet(tmp_path / "val.parquet").iloc[1:].to_parquet(tmp_path / "part.parquet")
    with pytest.raises(SystemExit, match="1 segments have no prediction, such as P01_01_0"):
        example["main"](tmp_path / "part.parquet", tmp_path, tmp_path / "out.zip")


def test_an_action_can_miss_the_top_five_although_verb_and_noun_are_among_them(example):
    scores = {f"{task}/log_probs": np.log([0.4, 0.3, 0.2, 0.05, 0.03, 0.02]) for task in ("verb", "noun")}
    hits = [
        example["in_top_five"](scores | {"verb/label": verb, "noun/label": noun})
        for verb, noun in ((1, 1), (2, 2), (5, 4))
    ]
    assert [list(each.values()) for each in hits] == [[True, True, True], [True, True, False], [False, True, False]]
