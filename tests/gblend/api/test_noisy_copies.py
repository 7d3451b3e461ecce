"""Noisy copies of training files do not pass for new data."""

import json
import shutil

import numpy as np
import pandas as pd
import pyarrow.parquet as pq
import pytest

import gblend as gb
from tests.support.frame_folders import write_wav

pytestmark = [pytest.mark.slow, pytest.mark.in_process]

CLIPS = pd.DataFrame(
    {
        "path": f"{'ab'[at % 2]}/{at}.wav",
        "label": "ab"[at % 2],
        "fold": at // 2 % 3,
        "split": ("test", "val", "train")[at // 2 % 3],
    }
    for at in range(24)
)
"""The run tests on fold 1 and trains on fold 0, which the column ``split`` calls test."""


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    root = tmp_path_factory.mktemp("copies")
    for at, path in enumerate(CLIPS["path"]):
        tone = 0.5 * np.sin(np.arange(16000) * (0.1 + at % 2 + at / 1000))
        write_wav(root / "clean" / path, tone)
        write_wav(root / "noisy" / path, tone + np.random.default_rng(at).normal(0, 0.01, len(tone)))
    data = gb.preprocess(gb.Manifest.from_table(CLIPS, videos=root / "clean"), out=root / "data", modalities=["logmel"])
    settings = {"fold": "fold=1", "epochs": 1, "min_epoch_steps": 0, "batch_size": 4, "blend.holdout_share": 0}
    gb.fit(data, gb.recipes.small_cpu().with_settings(settings), out=root / "run")
    return root


def evaluate(root, clips, run=None, **options):
    with gb.load_run(run or root / "run") as opened:
        return opened.evaluate(clips, videos=root / "noisy", views=1, images=False, **options)


def paths_of(evaluation):
    return sorted(evaluation.clips["path"].to_pylist())


def of_fold(fold):
    return sorted(CLIPS["path"][CLIPS["fold"] == fold])


@pytest.mark.parametrize(
    "columns", [["path", "label", "fold", "split"], ["path", "label"]], ids=["column", "ids alone"]
)
def test_the_fold_of_the_run_chooses_the_copies(root, columns, lines):
    evaluation = evaluate(root, CLIPS[columns])
    assert any("fold=1 chooses the clips: 8 of the 24 given clips are scored" in line for line in lines)
    assert paths_of(evaluation) == of_fold(1)
    assert "It stands for new data" in str(evaluation)


def test_copies_without_a_clip_of_the_fold_are_refused(root):
    with pytest.raises(gb.InputError, match="none that is in test for its fold fold=1"):
        evaluate(root, CLIPS[CLIPS["fold"] == 0])


def unrelated(clips):
    return clips.assign(id=[f"other{at}" for at in range(len(clips))])


def test_other_ids_keep_their_split_and_names_of_training_files_get_a_note(root):
    evaluation = evaluate(root, unrelated(CLIPS))
    assert paths_of(evaluation) == of_fold(0)
    assert "8 of the 8 clips have the name and label of a file that the model was trained on" in str(evaluation)
    assert "new data" not in str(evaluation)


@pytest.mark.release
def test_a_dataset_of_copies_gets_the_note_too(root, tmp_path):
    manifest = gb.Manifest.from_table(unrelated(CLIPS), videos=root / "noisy")
    data = gb.preprocess(manifest, out=tmp_path / "data", modalities=["logmel"])
    notes = gb.load_run(root / "run").evaluate(data, views=1).to_json()["notes"]
    assert any(note.startswith("8 of the 8 test clips have the name and label") for note in notes)


@pytest.mark.parametrize(
    "has_labels", [True, pytest.param(False, marks=pytest.mark.release)], ids=["today", "earlier release"]
)
def test_the_same_name_with_another_label_gets_no_note(root, tmp_path, has_labels):
    run = shutil.copytree(root / "run", tmp_path / "run")
    if not has_labels:
        seen = pq.read_table(run / "seen_clips.parquet")
        about = [
            {k: v for k, v in each.items() if k != "has_labels"} for each in json.loads(seen.schema.metadata[b"runs"])
        ]
        pq.write_table(seen.replace_schema_metadata({"runs": json.dumps(about)}), run / "seen_clips.parquet")
    clips = unrelated(CLIPS)
    clips.loc[[0, 1], "label"] = ["b", "a"]
    assert "6 of the 8 clips have the name and label" in str(evaluate(root, clips, run))


@pytest.mark.release
def test_without_the_dataset_of_the_run_its_column_decides_or_a_note_names_the_fold(root, tmp_path):
    run = shutil.copytree(root / "run", tmp_path / "run")
    (run / "data.json").write_text(json.dumps({"path": str(tmp_path / "gone"), "checksums": {}}))
    assert paths_of(evaluate(root, CLIPS, run)) == of_fold(1)
    assert "The clips of the run's fold fold=1 cannot be chosen" in str(evaluate(root, CLIPS.drop(columns="fold"), run))
