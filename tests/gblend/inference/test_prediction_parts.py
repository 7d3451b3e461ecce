"""`write_predictions`: a row for every input, and the same call continues."""

import json
import shutil

import pandas as pd
import pytest
from PIL import Image

import gblend as gb
from gblend.jobs.cli import main
from gblend.pipelines.decoding.clip_types import DecodeLimits
from tests.support.media import steady, write_media
from tests.support.small_classifiers import BLUE, RED, image, photo_model


@pytest.fixture(scope="module")
def run(photos):
    with gb.load_run(photos / "run") as loaded:
        yield loaded


@pytest.fixture
def media(photos, tmp_path):
    folder = shutil.copytree(photos / "media", tmp_path / "media")
    (folder / "broken.png").write_bytes(b"\1" * 3000)
    return folder


def inodes(out):
    return {file.name: file.stat().st_ino for file in out.glob("part-*")}


def test_every_file_has_a_row_with_the_probabilities_of_predict_or_a_reason(run, media, tmp_path):
    written = run.write_predictions(media, out=tmp_path / "out")
    assert (written.predicted, written.failed) == (20, {"unreadable": 1})
    rows = pd.read_parquet(tmp_path / "out").sort_values("row")
    for row, expected in zip(rows.itertuples(), run.predict(media), strict=True):
        assert row.file == expected.file
        if expected.error:
            assert (row.error, row.reason, row.probabilities) == (expected.error, "unreadable", None)
        else:
            assert row.label == row.file.split("/")[-2]
            assert row.probabilities.tolist() == expected.outputs["fused"].tolist()
    assert json.loads(written.to_arrow().schema.metadata[b"gblend.classes"]) == {"probabilities": ["blue", "red"]}


def test_the_same_call_writes_only_what_is_missing_or_has_changed(run, media, tmp_path):
    out = tmp_path / "out"
    first, before = run.write_predictions(media, out=out).to_arrow(), inodes(out)
    lost = max(before)
    (out / lost).rename(tmp_path / "lost")
    assert run.write_predictions(media, out=out).to_arrow() == first
    assert [name for name, inode in inodes(out).items() if inode != before[name]] == [lost]
    shutil.copy2(media / "red/0.png", media / "blue/0.png")
    assert run.write_predictions(media, out=out).to_arrow()["label"].to_pylist()[:2] == ["red", "blue"]
    assert len(inodes(out)) == len(before) == len(inodes(out).keys() & before.keys()) + 1 > 2


def test_clips_that_exceeded_a_limit_are_predicted_with_a_higher_one(run, media, tmp_path):
    long = write_media(tmp_path / "long.mkv", pts_s=steady(3.0), image=lambda _: image(RED))
    media = [long, *sorted(media.rglob("*.png"))]
    first = run.write_predictions(media, out=tmp_path / "out", limits=DecodeLimits(max_duration_s=2))
    assert first.failed == {"too-long": 1, "unreadable": 1}
    second = run.write_predictions(media, out=tmp_path / "out")
    assert second.failed == {"unreadable": 1}
    assert second.to_arrow() == run.write_predictions(media, out=tmp_path / "new").to_arrow()


def test_the_segments_of_a_table_are_rows_in_its_order(photos, tmp_path, capsys):
    pts_s = steady(2.0)
    write_media(tmp_path / "v/a.mkv", pts_s=pts_s, image=lambda at: image(RED if pts_s[at] < 1 else BLUE))
    rows = ["id,path,start,end", "late,a.mkv,1.5,2", "early,a.mkv,0,0:00.5", "after,a.mkv,9,10", "gone,b.mkv,,"]
    (tmp_path / "clips.csv").write_text("\n".join(rows))
    command = ["predict", str(photos / "run"), str(tmp_path / "clips.csv"), "--videos", str(tmp_path / "v")]
    assert main([*command, "--out", str(tmp_path / "out.parquet")]) == 0
    assert capsys.readouterr().out.splitlines()[-1] == str(tmp_path / "out.parquet")
    table = pd.read_parquet(tmp_path / "out.parquet").sort_values("row")
    assert table["clip_id"].tolist() == ["late", "early", "after", "gone"]
    assert table["label"].fillna(table["reason"]).tolist() == ["blue", "red", "bad-span", "missing-file"]
    assert main([*command, "--out", str(tmp_path / "out.csv")]) == 0
    assert pd.read_csv(tmp_path / "out.csv")["end_s"].tolist()[:3] == [2.0, 0.5, 10.0]


def test_a_manifest_is_predicted_from_memory_and_from_its_file(run, photos, tmp_path):
    manifest = gb.Manifest.from_folder(photos / "media", out=tmp_path / "clips.parquet")
    table = run.predict(manifest).to_arrow()
    assert table["clip_id"].to_pylist() == manifest.table["clip_id"].to_pylist()
    assert table["label"].to_pylist() == [uri.partition("/")[0] for uri in manifest.table["uri"].to_pylist()]
    assert run.predict(manifest.path, videos=photos / "media").to_arrow() == table


def test_other_predictions_and_other_files_are_not_overwritten(run, media, tmp_path):
    run.write_predictions(media, out=tmp_path / "out")
    with pytest.raises(gb.InputError, match="has the predictions of another model, or with other --clips"):
        run.write_predictions(media, out=tmp_path / "out", views=3)
    assert (tmp_path / "out/_SUCCESS").exists()
    with pytest.raises(gb.InputError, match="`gblend predict` did not make it"):
        run.write_predictions(media, out=media)


def test_a_wrong_path_or_other_files_cost_no_finished_row(run, photos, tmp_path):
    media = shutil.copytree(photos / "media/red", tmp_path / "red")
    written = run.write_predictions(media, out=tmp_path / "out")
    before, files = written.to_arrow(), sorted(media.iterdir())
    for others in (tmp_path / "der", photos / "media/blue", [files[0].read_bytes()]):
        with pytest.raises(gb.InputError, match=r"has the predictions of other files, such as .*red/\d\.png"):
            run.write_predictions(others, out=tmp_path / "out")
    shutil.rmtree(media)
    for failing, reason in ((files, "missing-file"), ([b"<html></html>"], "unreadable")):
        with pytest.raises(gb.JobError, match=rf"none of the .* could be predicted \({reason}\); .* keeps its rows"):
            run.write_predictions(failing, out=tmp_path / "out")
    assert written.to_arrow() == before
    assert (tmp_path / "out/_SUCCESS").exists()


def fail_on_black(images):
    if images.shape[3] < 64 and images.max() == 0:
        raise RuntimeError("too dark")
    return images.float().mean(dim=(2, 3))


def test_an_error_of_the_encoder_costs_only_its_clip(tmp_path):
    run = photo_model(tmp_path, f"{__name__}:fail_on_black")
    Image.new("RGB", (32, 32)).save(tmp_path / "media/black.png")
    written = run.write_predictions(tmp_path / "media", out=tmp_path / "out")
    assert (written.predicted, written.failed) == (20, {"internal-error": 1})
    assert written.to_arrow()["error"][0].as_py() == "RuntimeError: too dark"
