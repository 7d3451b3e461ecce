"""Cross-validation on one dataset: every clip with a fold is a test clip once."""

import json
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from gblend import load_comparison
from gblend.config import BlendConfig, InputConfig, ModelConfig, OptimConfig, TrainConfig
from gblend.data.run_data import load_run_data
from gblend.jobs.compare import compare
from gblend.jobs.evaluate import evaluate
from gblend.jobs.manifest import manifest
from gblend.jobs.preprocess import preprocess
from gblend.pipelines.sources.build import SpanFlags
from gblend.runs.finished_runs import read_runs
from gblend.schemas.features import RgbSpec
from tests.support.media import ordinary_clip

pytestmark = [pytest.mark.slow, pytest.mark.report, pytest.mark.in_process]

CONFIG = TrainConfig(
    name="test",
    epochs=1,
    batch_size=8,
    input=InputConfig(frames=2, crop_px=16, mel_frames=20),
    model=ModelConfig(visual_layers=(1,), visual_width=4, audio_layers=(1,), audio_width=4, fused_hidden=8),
    optim=OptimConfig(name="adamw", learning_rate=0.02),
    blend=BlendConfig(holdout_share=0.25),
)
FOLD_OF = {f"{i:02}.mp4": "" if i == 30 else str(8 + i // 2 % 3) for i in range(31)}
"""Folds 8, 9 and 10, and a clip without a fold."""


@pytest.fixture(scope="module")
def data(tmp_path_factory) -> str:
    root = tmp_path_factory.mktemp("folds")
    for i, name in enumerate(FOLD_OF):
        ordinary_clip(root / "videos" / name, seconds=0.4, hz=300 + 300 * (i % 2) + i)  # Equal videos would be copies.
    rows = [f"{name},train,{'ab'[i % 2]},{fold}" for i, (name, fold) in enumerate(FOLD_OF.items())]
    rows[1] = rows[1].replace("train", "val")
    (root / "clips.csv").write_text("\n".join(["path,split,label,fold", *rows]))
    clips = manifest["csv"](
        annotations=str(root / "clips.csv"),
        flags=SpanFlags(videos=str(root / "videos"), out=str(root / "clips.parquet")),
    ).path
    rgb = RgbSpec(fps=5.0, fixed_size_px=(24, 24))
    return preprocess(
        manifest=clips, videos=str(root / "videos"), out=str(root / "data"), modalities=("rgb", "logmel"), rgb=rgb
    ).path


@pytest.mark.parametrize(("fold", "val"), [("8", "9"), ("9", "10"), ("10", "8")])
def test_a_fold_is_test_the_next_is_val_and_the_rest_train(data, fold, val):
    loaded = load_run_data(data, replace(CONFIG, fold=f"fold={fold}"))
    ids = {name: set(clips.index.clip_ids) for name, clips in loaded.splits.items()}
    assert ids["test"] == {name for name, other in FOLD_OF.items() if other == fold}
    assert ids["val"] == {name for name, other in FOLD_OF.items() if other == val}
    train = set(loaded.train.index.clip_ids) | set(loaded.heldout_ids)
    assert train == {name for name, other in FOLD_OF.items() if other not in ("", fold, val)}


@pytest.mark.slow
def test_a_comparison_over_folds(data, tmp_path, capsys):
    out = str(tmp_path / "comparison")
    result = compare(config=CONFIG, data=data, out=out, methods=("naive", "equal"), folds="fold")
    logged = capsys.readouterr().out
    assert "clips by fold: 8 10, 9 10, 10 10" in logged
    assert "clips without fold, which are left out: 1" in logged
    assert "standard deviation (SD) over folds" in " ".join(str(load_comparison(out)).split())
    table = json.loads((tmp_path / "comparison" / "table.json").read_text())
    assert (table["folds"], table["clips"]) == (3, 30)
    runs = read_runs(out)
    assert {(run.result.seed, run.result.fold) for run in runs} == {(0, "fold=8"), (1, "fold=9"), (2, "fold=10")}
    for row in table["rows"]:
        own = [run.result.primary_score("test").value for run in runs if run.result.method == row["method"]]
        assert row["test"][row["primary"]]["mean"] == pytest.approx(np.mean(own))
    assert "not only in method and seed" not in (tmp_path / "comparison" / "report.html").read_text()
    scored = evaluate(run=f"{out}/runs/naive-s1", data=data, split="test", clips=1)
    assert json.loads(Path(scored.place).read_text())["clips"] == 10
    assert result.path.endswith("report.html")


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"folds": "label"}, r"no column 'label' of folds; it has fold, group; add the column"),
        ({"folds": "fold", "seeds": (-4,)}, "seeds must not be negative, got -4"),
    ],
)
def test_wrong_folds_are_named(data, tmp_path, options, message):
    with pytest.raises(ValueError, match=message):
        compare(config=CONFIG, data=data, out=str(tmp_path), methods=("naive",), **options)
