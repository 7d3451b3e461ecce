"""The study on unseen sources scores every clip once with each seed, and as the runs themselves do."""

import json
from pathlib import Path

import numpy as np
import pytest

import gblend as gb
from benchmarks.studies import unseen_sources
from tests.support.tone_videos import RGB, SETTINGS, write_videos

pytestmark = [pytest.mark.in_process, pytest.mark.release]


def test_hits_belong_to_their_sources_and_give_the_scores_of_the_runs(tmp_path, monkeypatch):
    files = sorted(write_videos(tmp_path / "videos").glob("*/*/*"), key=lambda file: file.name)
    rows = [
        {"path": str(file.relative_to(tmp_path)), "label": file.parent.name, "group": file.stem, "part": number % 3}
        for number, file in enumerate(files)
    ]
    clips = gb.Manifest.from_table([row | {"split": "train"} for row in rows], videos=tmp_path)
    data = gb.preprocess(clips, out=tmp_path / "data", modalities=["rgb", "logmel"], rgb=RGB)
    small = unseen_sources.CONFIG.with_settings({**SETTINGS, "blend.holdout_share": 0.0})
    monkeypatch.setattr(unseen_sources, "CONFIG", small)

    folds = unseen_sources.train_folds(data.path, "part", {"equal": "equal"}, out=tmp_path / "study", repeats=2)

    sources = np.concatenate([fold.sources for fold in folds])
    assert sorted(sources) == [file.stem for file in files]
    assert len({run.seed for fold in folds for run in fold.runs["naive"]}) == 6
    of_audio = np.concatenate([run.values for run in unseen_sources.hits(folds, "logmel alone")[::2]])
    assert sources[np.isnan(of_audio)].tolist() == ["lowa"]  # It has no audio.
    for fold in folds:
        results = [json.loads(Path(run, "result.json").read_text()) for run in fold.runs["equal"]]
        for predictor in ("fused", "stack"):
            stored = [each["predictions"]["scores"]["test"][predictor]["metrics"]["accuracy"] for each in results]
            runs = unseen_sources.hits([fold], "equal", predictor)
            assert [run.values.mean() for run in runs] == pytest.approx(stored)
    assert "equal, stack" in unseen_sources.scores_text(folds)
    assert unseen_sources.loss_weights(folds, "equal")["rgb"] == pytest.approx(np.full((6, 3), 1 / 3))
