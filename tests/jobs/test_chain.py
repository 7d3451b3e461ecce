"""The whole chain on clips written here: CSV, manifest, shards, training, table and report."""

import csv
import json
from pathlib import Path

import fsspec
import numpy as np
import pytest

from gblend.config import BlendConfig, ComputeConfig, InputConfig, ModelConfig, OptimConfig, TrainConfig
from gblend.jobs.cli import main
from gblend.jobs.compare import compare
from gblend.jobs.manifest import manifest
from gblend.jobs.preprocess import preprocess
from gblend.jobs.train import train
from gblend.pipelines.sources.build import SpanFlags
from gblend.runs.finished_runs import read_runs
from gblend.schemas.features import FlowSpec, RgbSpec
from tests.support.interrupted_runs import assert_same_files
from tests.support.media import gray_level, steady, tone, write_media
from tests.support.trained_runs import start_on_v

pytestmark = [pytest.mark.report, pytest.mark.slow]

LABELS = ("low", "middle", "high")
METHODS = (
    "uni:rgb",
    "uni:logmel",
    "naive",
    "equal",
    "offline",
    "ensemble",
    "ensemble+naive",
)

CONFIG = TrainConfig(
    name="test",
    modalities=("rgb", "logmel"),
    epochs=2,
    batch_size=8,
    input=InputConfig(frames=4, crop_px=16, mel_frames=20),
    model=ModelConfig(visual_layers=(1,), visual_width=4, audio_layers=(1,), audio_width=4, fused_hidden=8),
    optim=OptimConfig(name="adamw", learning_rate=0.02),
    blend=BlendConfig(holdout_share=0.25, first_epochs=1, next_epochs=1),
)


@pytest.fixture(scope="module")
def data(tmp_path_factory) -> str:
    """Brightness and pitch both follow the label; one clip has no audio."""
    root = tmp_path_factory.mktemp("chain")
    rows, rng = [], np.random.default_rng(0)
    for split, count in (("train", 8), ("val", 2), ("test", 3)):
        for number in range(count):
            for place, label in enumerate(LABELS):
                level = 60 + 60 * place + int(rng.integers(0, 40))
                silent = split == "train" and number == 0 and place == 0
                path = root / "videos" / f"{split}-{label}-{number}.mkv"
                write_media(
                    path,
                    pts_s=steady(0.6),
                    image=lambda i, level=level: gray_level(level + i, height=32, width=32),
                    waveform=None if silent else tone(300.0 * 3**place, seconds=0.6),
                )
                rows.append((path.name, label, split))
    with (root / "clips.csv").open("w", newline="") as file:
        csv.writer(file).writerows([("path", "label", "split"), *rows])
    clips = manifest["csv"](
        annotations=str(root / "clips.csv"),
        flags=SpanFlags(videos=str(root / "videos"), out=str(root / "clips.parquet")),
    ).path
    return preprocess(
        manifest=clips,
        videos=str(root / "videos"),
        out=str(root / "data"),
        clips_per_shard=10,
        rgb=RgbSpec(fps=10.0, fixed_size_px=(40, 40)),
        flow=FlowSpec(bound_px=4.0),
    ).path


@pytest.fixture(scope="module")
def comparison(data, tmp_path_factory) -> Path:
    out = tmp_path_factory.mktemp("comparison")
    report = compare(config=CONFIG, data=data, out=str(out), seeds=(0,))
    assert report.place == f"{out}/report.html"
    assert 'id="verdict"' in (out / "report.html").read_text()
    return out


def test_every_method_is_in_the_table_and_the_report(comparison):
    table = json.loads((comparison / "table.json").read_text())
    assert {row["method"] for row in table["rows"]} == set(METHODS)
    page = (comparison / "report.html").read_text()
    for method in METHODS:
        assert method in page


def test_every_run_has_scored_every_test_clip(comparison):
    for run in read_runs(str(comparison)):
        assert all(score.count == 9 for score in run.result.scores["test"].values())


def test_the_clip_without_audio_is_left_out_and_counted(comparison):
    for run in read_runs(str(comparison)):
        assert run.result.excluded_clips == {"train": 1, "val": 0, "test": 0}
        assert run.result.train_clips + run.result.heldout_clips == 23


def test_offline_took_its_start_and_end_losses_from_the_baselines(comparison):
    runs = {run.result.method: run for run in read_runs(str(comparison))}
    (estimate,) = runs["offline"].estimates
    for at, (method, head) in enumerate([("uni:rgb", "rgb"), ("uni:logmel", "logmel"), ("naive", "fused")]):
        history = runs[method].history
        assert estimate.start_valid[at] == pytest.approx(start_on_v(history[0], head))
        assert estimate.end_valid[at] == history[-1].heldout[head].loss_nats
        assert estimate.end_train[at] == history[-1].train[head].loss_nats


def test_a_second_comparison_keeps_the_finished_runs(comparison, data):
    before = {path: path.stat().st_mtime_ns for path in comparison.glob("runs/*/result.json")}
    assert len(before) == len(METHODS)
    compare(config=CONFIG, data=data, out=str(comparison), seeds=(0,))
    assert before == {path: path.stat().st_mtime_ns for path in comparison.glob("runs/*/result.json")}


@pytest.fixture(scope="module")
def trained(data, s3_client, tmp_path_factory) -> Path:
    """A copy of an offline run. Clips and run are on S3."""
    s3_client.create_bucket(Bucket="chain")
    for file in Path(data).rglob("*"):
        if file.is_file():
            s3_client.upload_file(str(file), "chain", f"data/{file.relative_to(data)}")
    place = tmp_path_factory.mktemp("trained")
    compute = ComputeConfig(cache_dir=str(place / "cache"))
    out = train(config=CONFIG, data="s3://chain/data", out="s3://chain/run", method="offline", compute=compute)
    assert out.place == "s3://chain/run"
    fsspec.filesystem("s3").get("chain/run/", str(place / "run"), recursive=True)
    return place / "run"


def test_train_writes_one_run_with_its_report_and_keeps_the_probes_below_it(trained):
    names = {path.name for path in trained.iterdir()}
    assert names >= {"config.json", "history.jsonl", "weights.jsonl", "result.json", "checkpoint.pt", "report.html"}
    probes = {path.name for path in (trained / "probes").iterdir()}
    assert probes == {"uni-rgb-s0", "uni-logmel-s0", "naive-s0"}


@pytest.mark.parametrize("run", ["uni-rgb-s0", "naive-s0"])
def test_a_run_on_s3_is_the_one_on_a_disk(trained, comparison, run):
    # Where the clips are is in its settings.
    assert_same_files(trained / "probes" / run, comparison / "runs" / run, but=("config.json", "data.json"))


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--methods", "bogus"], "there is no method 'bogus'; allowed: uni:<modality>, linear, naive"),
        (["--modalities", "rgb", "--methods", "naive"], "method naive joins modalities, and there is only rgb"),
        (["--workers", "20"], "18 training clips in batches of 18 (batch_size 16) are too few for 20 workers"),
        (
            ["--blend.fixed-weights", "1", "1", "1"],
            "blend.fixed_weights is read by fixed only, not by uni:rgb, uni:logmel, naive",
        ),
        (["--seeds", "-1"], "seeds must not be negative, got -1"),
        (["--epochs", "0"], "epochs must be at least 1, got 0"),
    ],
)
def test_a_wrong_setting_costs_one_clear_line(data, tmp_path, capsys, arguments, message):
    line = ["compare", "small-cpu", "--data", data, "--out", str(tmp_path), "--modalities", "rgb", "logmel", *arguments]
    assert main(line) == 1
    error = capsys.readouterr().err.strip()
    assert message in error
    assert "\n" not in error


@pytest.mark.parametrize(
    ("begun", "flags", "last"),
    [
        ("equal-s0", [], "ensemble+naive"),
        ("online-s0", [], "online"),
        ("", ["--blend.probe-epochs", "1"], "online"),
        ("", ["--blend.first-epochs", "2"], "online"),
    ],
)
def test_online_is_compared_where_it_has_begun_or_a_setting_asks_for_it(data, tmp_path, capsys, begun, flags, last):
    (tmp_path / "runs" / begun).mkdir(parents=True)
    flags = [*flags, "--modalities", "rgb", "logmel", "--blend.fixed-weights", "1", "1", "1"]
    assert main(["compare", "small-cpu", "--data", data, "--out", str(tmp_path), *flags]) == 1
    assert "is read by fixed only, not by uni:rgb, uni:logmel, naive, equal, offline, ensemble, " in (
        error := capsys.readouterr().err
    )
    assert f"{last}; leave it out" in error


def test_a_value_out_of_range_names_the_flag_the_value_and_what_is_allowed(data, tmp_path, capsys):
    line = ["compare", "small-cpu", "--data", data, "--out", str(tmp_path), "--blend.holdout-share", "0.7"]
    assert main(line) == 2
    assert "blend.holdout_share must be in [0, 0.5), got 0.7" in capsys.readouterr().err


def test_a_directory_that_is_no_dataset_is_named(tmp_path, capsys):
    assert main(["compare", "small-cpu", "--data", str(tmp_path), "--out", str(tmp_path / "out")]) == 1
    assert "is not a finished dataset; rerun `gblend preprocess`" in capsys.readouterr().err


def test_a_misspelt_recipe_is_wrong_usage_with_a_suggestion(capsys):
    assert main(["compare", "smal-cpu", "--data", "x", "--out", "y"]) == 2
    assert "did you mean 'small-cpu'?" in capsys.readouterr().err
