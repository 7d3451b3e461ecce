"""Every input of `predict` gets a prediction or an error, and every output tells of damage."""

import csv
import json
import random
import shutil
from collections import Counter
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import torch
from hypothesis import example, given, strategies as st

import gblend as gb
from gblend.inference.inputs import clip_tables
from gblend.jobs.cli import main
from gblend.schemas import RgbSpec
from tests.support.cases import examples, seeds
from tests.support.labelled_videos import FPS, HEIGHT_PX, narrow_recipe
from tests.support.media import steady, tone, write_media
from tests.support.small_classifiers import BLUE, HERE, RED, image

pytestmark = pytest.mark.in_process

REASONS = {
    "whole.mkv": None,
    "mute.mkv": "missing-modality",
    "tone.wav": "missing-modality",
    "broken.mkv": "unreadable",
    "gone.mkv": "missing-file",
}

VIDEO_KINDS = ("whole", "mute", "silent", "broken")
VIDEO_NAMES = ("a.mkv", "a_video.mkv", "b.f137.mkv", "video/c.mkv", "dog/a.mkv")
AUDIO_NAMES = ("a.wav", "a_audio.wav", "b.f251-drc.wav", "audio/c.wav", "audio/a.wav", "cat/a.wav")


def write_clip(path: Path, *, seed: int, seconds: float = 1.0, has_audio: bool = True) -> Path:
    color = (RED, BLUE)[seed % 2]
    audio = tone(300 + 50 * (seed % 20), seconds=seconds) if has_audio else None
    return write_media(path, pts_s=steady(seconds, FPS), image=lambda at: image(color, seed=seed + at), waveform=audio)


@pytest.fixture(scope="module")
def root(tmp_path_factory) -> Path:
    root = tmp_path_factory.mktemp("rows")
    write_clip(root / "whole.mkv", seed=0)
    write_clip(root / "mute.mkv", seed=0, has_audio=False)
    write_media(root / "silent.mkv", pts_s=steady(1, FPS), waveform=tone(300, seconds=1, peak=0.0))
    write_media(root / "tone.wav", waveform=tone(300, seconds=1))
    (root / "broken.mkv").write_bytes(b"\1" * 3000)
    return root


@pytest.fixture(scope="module")
def run(root) -> Iterator[gb.Run]:
    """A model whose fused head needs both modalities. One of its classes has the name of a column."""
    for seed in range(12):
        write_clip(root / "videos" / ("chord", "note")[seed % 2] / f"{seed}.mkv", seed=seed)
    rgb = RgbSpec(fps=float(FPS), short_side_px=HEIGHT_PX)
    clips = gb.Manifest.from_folder(root / "videos")
    data = gb.preprocess(clips, out=root / "data", modalities=["rgb", "logmel"], rgb=rgb, max_cpus=1)
    config = narrow_recipe("demo", root, epochs=1).with_settings({"missing": "drop", "predict_by": "fused"})
    with gb.fit(data, config, method="equal", out=root / "run", compute=HERE) as run:
        yield run


@pytest.mark.guarantee("accounted")
@examples(6)
@given(others=st.lists(st.sampled_from([*REASONS]), max_size=5), rate=st.sampled_from([0.0, 0.5, 1.0]))
@example(others=[*REASONS], rate=1.0)
@example(others=["mute.mkv"], rate=0.0)
def test_a_row_has_a_prediction_or_an_error_and_counts_so(run, root, tmp_path_factory, others, rate):
    files = [root / name for name in (*others, "whole.mkv")]
    reasons = [REASONS[file.name] for file in files]
    failed = Counter(filter(None, reasons))
    out = tmp_path_factory.mktemp("out")
    is_allowed = failed.total() <= rate * len(files)
    with nullcontext() if is_allowed else pytest.raises(gb.JobError, match="--max-error-rate"):
        run.write_predictions(files, out=out, views=1, max_error_rate=rate)
    assert (out / "_SUCCESS").exists() == is_allowed

    written = run.write_predictions(files, out=out, views=1, max_error_rate=1.0)
    assert (written.predicted, written.failed) == (reasons.count(None), failed)
    predictions = run.predict(files, views=1)
    assert [each.to_json().get("reason") for each in predictions] == reasons
    for rows in (pd.read_parquet(out).sort_values("row"), predictions.to_pandas()):
        assert rows["label"].isna().tolist() == rows["error"].notna().tolist() == [*map(bool, reasons)]


@pytest.mark.slow
@examples(8)
@given(
    videos=st.dictionaries(st.sampled_from(VIDEO_NAMES), st.sampled_from(VIDEO_KINDS), min_size=1, max_size=4),
    audio=st.lists(st.sampled_from(AUDIO_NAMES), min_size=1, max_size=4, unique=True),
    named=st.lists(st.integers(0, 7), min_size=1, max_size=4),
)
@example(videos={"a.mkv": "whole", "b.f137.mkv": "silent"}, audio=["a.wav", "b.f251-drc.wav"], named=[0, 1, 0, 2])
@example(videos={"video/c.mkv": "mute", "a.mkv": "broken"}, audio=["audio/c.wav", "a.wav"], named=[1, 0])
def test_a_few_rows_get_the_predictions_that_a_listing_gives(run, root, tmp_path_factory, videos, audio, named):
    folder = tmp_path_factory.mktemp("uploads")
    names = [*videos, *audio]
    for name in names:
        (folder / name).parent.mkdir(exist_ok=True)
    for name, kind in videos.items():
        shutil.copy(root / f"{kind}.mkv", folder / name)
    for at, name in enumerate(audio):
        write_media(folder / name, waveform=tone(1000 + 700 * at, seconds=1))
    rows = [{"path": names[at % len(names)]} for at in named]

    found = [*run.iter_predictions(rows, videos=folder, views=1)]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(clip_tables, "MAX_CHECKED_FILES", 0)
        listed = [*run.iter_predictions(rows, videos=folder, views=1)]
    assert len(found) == len(rows)
    for one, other in zip(found, listed, strict=True):
        assert (one.error, one.note) == (other.error, other.note)
        np.testing.assert_equal(dict(one.outputs), dict(other.outputs))


def test_the_other_heads_of_a_failed_clip_stay_readable(run, root):
    (lacking,) = run.predict(root / "mute.mkv")
    assert "no audio" in lacking.error
    assert lacking.top(by="rgb") == run.predict(root / "whole.mkv")[0].top(by="rgb")
    assert "rgb" in lacking.to_json()["predictions"]


def test_a_resumed_job_replaces_the_empty_rows_of_earlier_releases(run, root, tmp_path, lines):
    files = [root / "whole.mkv", root / "mute.mkv"]
    expected = run.write_predictions(files, out=tmp_path).to_arrow()
    for part in tmp_path.glob("*.parquet"):
        table = pq.ParquetFile(part).read()
        rows = [{**row, "error": None, "reason": None} for row in table.to_pylist()]
        pq.write_table(pa.Table.from_pylist(rows, table.schema), part)
    assert run.write_predictions(files, out=tmp_path).to_arrow() == expected
    assert "1 rows are kept, 1 are outdated, and 1 clips are to predict" in lines


@pytest.mark.parametrize("seed", seeds(2))
def test_every_output_tells_of_a_truncated_file(run, tmp_path, capsys, seed):
    draw = random.Random(seed)
    whole = write_clip(tmp_path / "whole.mkv", seed=seed, seconds=draw.randint(4, 8))
    half = tmp_path / "half.mkv"
    half.write_bytes(whole.read_bytes()[: int(whole.stat().st_size * draw.uniform(0.2, 0.6))])
    files = [str(whole), str(half)]
    assert main(["predict", run.path, *files, "--out", str(tmp_path / "out.csv"), "--format", "table"]) == 0
    printed = capsys.readouterr()
    assert "in 1 of 2 files the media are damaged" in printed.err
    titles, *rows = csv.reader((tmp_path / "out.csv").read_text().splitlines())
    assert titles == ["file", "class", "chord", "note", "error", "note_"]
    assert [row[4] for row in rows] == ["", ""]
    predictions = run.predict(files)
    assert run.predict(whole).to_arrow().schema == predictions.to_arrow().schema
    outputs = {
        "csv": rows,
        "text": printed.out.splitlines()[:2],
        "json": [each.to_json() for each in predictions],
        "arrow": predictions.to_arrow().to_pylist(),
        "parquet": run.write_predictions(files, out=tmp_path / "out").to_arrow().to_pylist(),
    }
    for name, output in outputs.items():
        assert ["cannot be read to its end" in str(row) for row in output] == [False, True], name


def test_the_csv_of_intact_files_ends_with_the_error(run, root, tmp_path, capsys):
    files = [str(root / name) for name in REASONS]
    assert main(["predict", run.path, *files, "--out", str(tmp_path / "out.csv"), "--json"]) == 0
    rows = pd.read_csv(tmp_path / "out.csv")
    assert [*rows] == ["file", "class", "chord", "note", "error"]
    assert json.loads(capsys.readouterr().out)["failed"] == rows["error"].count() == 4


@pytest.mark.parametrize(("frames", "note"), [(FPS, "audio left out"), (1, "video left out")])
def test_longer_audio_and_a_cover_image_are_no_damage(run, root, tmp_path, frames, note):
    file = write_media(tmp_path / "a.mkv", pts_s=steady(1, FPS)[:frames], waveform=tone(300, seconds=4))
    assert note in run.predict(file)[0].note
    assert main(["predict", run.path, str(file), str(root / "whole.mkv"), "--out", str(tmp_path / "out.csv")]) == 0
    assert pd.read_csv(tmp_path / "out.csv").columns[-1] == "error"


def test_an_output_that_is_not_a_number_is_no_missing_modality(run, root, monkeypatch):
    forward = torch.nn.Linear.forward
    monkeypatch.setattr(torch.nn.Linear, "forward", lambda layer, values: forward(layer, values) * torch.nan)
    (prediction,) = run.iter_predictions(root / "whole.mkv")
    assert "not a number" in prediction.error
    assert prediction.reason == "internal-error"
