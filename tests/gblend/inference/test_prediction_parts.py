"""`write_predictions`: a row for every input, and the same call continues."""

import json
import os
import shutil
from functools import partialmethod
from hashlib import sha256

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import torch
from fsspec.implementations.memory import MemoryFileSystem
from PIL import Image

import gblend as gb
from gblend.inference.parquet import writer
from gblend.jobs.cli import main
from gblend.pipelines.decoding.clip_types import DecodeLimits
from gblend.pipelines.media.root import MediaRoot
from gblend.storage.files import Store
from tests.support.media import steady, write_media
from tests.support.small_classifiers import BLUE, HERE, RED, image, photo_model, write_audio, write_photos

pytestmark = pytest.mark.in_process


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


@pytest.fixture
def predicted(monkeypatch):
    """The names of the files that are predicted."""
    names, predict_files = [], writer.predict_files

    def counting(sources, *arguments, **options):
        names.extend(source.entry.uri.rpartition("/")[2] for source in sources)
        return predict_files(sources, *arguments, **options)

    monkeypatch.setattr(writer, "predict_files", counting)
    return names


def change_some_files(run, photos, root, out, predicted, *, count, step):
    """Predict red photos. Then add, replace and delete some, all over the folder, and predict again."""
    store, (red, blue) = Store(root), ((photos / f"media/{name}/0.png").read_bytes() for name in ("red", "blue"))
    labels = {f"{number:04}.png": "red" for number in range(count)}
    for name in labels:
        store.put(name, red)
    run.write_predictions(root, out=out)
    for number in range(0, count, step):
        store.remove(f"{number + 2:04}.png")
        del labels[f"{number + 2:04}.png"]
        for name in (f"{number:04}-new.png", f"{number + step // 2:04}.png"):
            store.put(name, blue)
            labels[name] = "blue"
    predicted.clear()
    rows = run.write_predictions(root, out=out).to_arrow().to_pydict()
    assert sorted(predicted) == sorted(name for name in labels if labels[name] == "blue")
    assert [*zip(rows["file"], rows["label"], strict=True)] == [(f"{root}/{n}", labels[n]) for n in sorted(labels)]
    assert rows["row"] == list(range(len(labels)))
    predicted.clear()
    run.write_predictions(root, out=out)
    assert not predicted


def test_only_added_and_replaced_files_are_predicted_again(run, photos, tmp_path, predicted):
    change_some_files(run, photos, f"{tmp_path}/new", tmp_path / "out", predicted, count=60, step=20)


def test_the_same_holds_in_a_bucket(run, photos, s3_bucket, predicted):
    change_some_files(run, photos, f"s3://{s3_bucket}/new", f"s3://{s3_bucket}/out", predicted, count=8, step=8)


def test_a_directory_of_release_0_3_0_keeps_its_rows_when_a_file_is_added(run, photos, tmp_path, predicted):
    media, out = tmp_path / "media", tmp_path / "out"
    media.mkdir()
    shutil.copy(photos / "media/red/0.png", media / "b.png")
    table = run.write_predictions(media, out=out).to_arrow()
    next(out.glob("part-*")).unlink()
    version = f"{MediaRoot(url=str(media)).digests(['b.png'])['b.png']} {(media / 'b.png').stat().st_mtime_ns}"
    hashed = (
        f"[(0, Source(name='{media}/b.png', root='{media}', uri='b.png', audio=None, follow_links=False, "
        f"contents=None, clip_id=None, start_s=None, end_s=None, text=None), ['{version}'])]"
    )
    former = table.replace_schema_metadata({b"gblend.classes": table.schema.metadata[b"gblend.classes"]})
    pq.write_table(former, out / f"part-00000-{sha256(hashed.encode()).hexdigest()[:16]}.parquet")
    shutil.copy(photos / "media/blue/0.png", media / "a.png")
    assert run.write_predictions(media, out=out).to_arrow()["label"].to_pylist() == ["blue", "red"]
    assert predicted == ["b.png", "a.png"]


def test_too_many_failed_clips_fail_the_job_until_a_higher_rate_allows_them(run, media, tmp_path, predicted):
    for name in "cd":
        (media / f"{name}.png").write_bytes(b"\1" * 3000)
    with pytest.raises(gb.JobError, match=r"3 of 23 clips failed \(3 unreadable\), and --max-error-rate allows 2"):
        run.write_predictions(media, out=tmp_path / "out")
    assert not (tmp_path / "out/_SUCCESS").exists()
    assert run.write_predictions(media, out=tmp_path / "out", max_error_rate=0.2).predicted == 20
    assert len(predicted) == 23
    shutil.rmtree(media / "red")
    with pytest.raises(gb.JobError, match="3 of 13 clips failed"):
        run.write_predictions(media, out=tmp_path / "out", max_error_rate=0.2)
    assert not (tmp_path / "out/_SUCCESS").exists()


def test_ids_of_which_one_equals_its_row_are_no_positions():
    stored = pa.table({"row": [0, 1, 2], "file": ["7", "1", "9"], "error": [None] * 3})
    assert not writer._loses_unnamed(stored, stored[:2], has_fewer=True)


def test_an_outage_of_the_listing_stops_the_job_but_a_refusal_does_not(run, photos, tmp_path, monkeypatch):
    def fail(*_, **__):
        raise error

    root, table = f"memory://{tmp_path.name}", pa.table({"path": ["a.png"]})
    Store(root).put("a.png", (photos / "media/red/0.png").read_bytes())
    monkeypatch.setattr(MemoryFileSystem, "ls", fail)
    monkeypatch.setattr("gblend.storage.store_errors.WAITS_S", ())
    error = ConnectionError()
    with pytest.raises(OSError, match="attempts failed"):
        run.predict(table, videos=root)
    error = PermissionError()
    assert run.predict(table, videos=root).to_arrow()["label"].to_pylist() == ["red"]


def test_arrays_and_bytes_replace_only_their_own_predictions(run, photos, tmp_path):
    arrays = np.random.default_rng(0).random((20, 1, 3))
    uploads = [file.read_bytes() for file in sorted(photos.glob("media/*/*"))]
    for out, clips in ((tmp_path / "arrays", arrays), (tmp_path / "bytes", uploads)):
        written = run.write_predictions(clips[:10], out=out)
        before = written.to_arrow()
        for others in (clips[10:], clips[:2]):
            with pytest.raises(gb.InputError, match="has the predictions of other arrays or bytes, in 10 rows"):
                run.write_predictions(others, out=out)
        assert (written.to_arrow(), (out / "_SUCCESS").exists()) == (before, True)
        assert run.write_predictions(clips, out=out).predicted == 20


def test_files_of_a_folder_without_a_row_are_counted(run, tmp_path, lines):
    write_media(tmp_path / "a.mkv", pts_s=steady(0.2), image=lambda _: image(RED))
    for name in ("b.jpg", "c.jpg", "d.jxl", "a.txt", ".hidden"):
        (tmp_path / name).touch()
    assert len(run.predict(tmp_path)) == 1
    assert any(f"3 files of {tmp_path} are left out (2 .jpg, 1 .jxl), such as b.jpg" in line for line in lines)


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
        with pytest.raises(gb.JobError, match=rf"\(\d+ {reason}\).* keeps its rows"):
            run.write_predictions(failing, out=tmp_path / "out")
    assert written.to_arrow() == before
    assert (tmp_path / "out/_SUCCESS").exists()


class Fragile(torch.nn.Module):
    """Fails on a black image. After a white one, it fails on all, as CUDA does after an illegal memory access."""

    is_broken = False

    def forward(self, images):
        self.is_broken |= bool(images.min() == 255)
        if self.is_broken or (images.shape[3] < 64 and images.max() == 0):
            raise RuntimeError("it fails")
        return images.float().mean(dim=(2, 3))


def test_an_error_of_the_encoder_costs_only_its_clip_but_a_lasting_one_stops_the_job(tmp_path, predicted):
    run, media, out = photo_model(tmp_path, f"{__name__}:Fragile"), tmp_path / "media", tmp_path / "out"
    for name in ("black", "white"):
        Image.new("RGB", (32, 32), name).save(media / f"{name}.png")
    with pytest.raises(gb.JobError, match=r"does not work on cpu, whatever the clip \(RuntimeError: it fails\)"):
        run.write_predictions(media, out=out)
    assert not (out / "_SUCCESS").exists()
    with pytest.raises(gb.JobError, match="does not work"):
        run.warm_up()
    (media / "white.png").unlink()
    predicted.clear()
    written = gb.load_run(run).warm_up().write_predictions(media, out=out)
    assert (written.predicted, written.failed) == (20, {"internal-error": 1})
    assert written.to_arrow()["error"][0].as_py() == "RuntimeError: it fails"
    assert len(predicted) < 10


class TwoSeconds(gb.Extractor):
    """Raises for less than 2 s of audio."""

    reads = "logmel"

    def __call__(self, clip):
        return np.lib.stride_tricks.sliding_window_view(clip.logmel, 200, axis=0).mean(axis=2).max(axis=0)


def test_files_that_are_too_short_for_an_extractor_cost_only_their_rows(tmp_path):
    for number in range(12):
        write_audio(
            tmp_path / f"media/{'alarm' if number % 2 else 'quiet'}/{number}.wav", (number % 2, 2.5), seed=number
        )
    data = gb.preprocess(gb.Manifest.from_folder(tmp_path / "media"), out=tmp_path / "data", modalities=["logmel"])
    for number, length_s in enumerate([1.5, 2.5, 1.5, 2.5]):
        write_audio(tmp_path / f"new/{number}.wav", (True, length_s))
    data = data.extract(TwoSeconds(), name="windows")
    with gb.fit(data, "features", method="linear", out=tmp_path / "run", compute=HERE).warm_up() as run:
        written = run.write_predictions(tmp_path / "new", out=tmp_path / "out")
    assert written.to_arrow()["label"].to_pylist() == [None, "alarm", None, "alarm"]


def test_multi_label_rows_of_release_0_3_0_get_the_labels_of_new_rows(tmp_path, predicted):
    media, out = write_photos(tmp_path / "media", {"red": RED}, count=20) / "red", tmp_path / "out"
    rows = [
        {"path": f"{at}.png", "label": [f"c{at % 5}", f"d{at % 4}"], "split": ("train", "train", "val")[at % 3]}
        for at in range(20)
    ]
    for row in rows[1:]:  # With one image for all labels, no class is probable.
        shutil.copy(media / "0.png", media / row["path"])
    data = gb.preprocess(gb.Manifest.from_table(rows, videos=media), out=tmp_path / "data", modalities=["rgb"])
    data = data.embed("tests.support.small_classifiers:Colours", name="visual")
    with gb.fit(data, "features", method="linear", out=tmp_path / "run", compute=HERE) as run:
        run.write_predictions([media / "0.png"], out=out)
        settings, (part,) = json.loads((out / "_settings.json").read_text()), out.glob("part-*")
        del settings["format"]
        (out / "_settings.json").write_text(json.dumps(settings))
        table = pq.read_table(part)
        for name, former in (("label", "d0"), ("probability", 0.25)):
            table = table.set_column(table.schema.get_field_index(name), name, [[former]])
        pq.write_table(table, part)
        table = run.write_predictions([media / "0.png", media / "1.png"], out=out).to_arrow()
    assert table["label"].to_pylist() == table["probability"].to_pylist() == [None, None]
    assert predicted == ["0.png", "1.png"]


def test_rows_keyed_by_samples_stay_and_new_ones_follow_every_byte(run, tmp_path, predicted, monkeypatch):
    Image.new("RGB", (300, 300), "red").save(path := tmp_path / "a.bmp")
    with monkeypatch.context() as patch:
        patch.setattr(MediaRoot, "digests", partialmethod(MediaRoot.digests, only_samples=True))
        run.write_predictions(path, out=tmp_path / "former")
    for out in ("former", "new"):
        run.write_predictions(path, out=tmp_path / out)
    assert len(predicted) == 2
    time_ns, contents = path.stat().st_mtime_ns, path.read_bytes()
    path.write_bytes(contents[:50_000] + bytes(9) + contents[50_009:])
    os.utime(path, ns=(time_ns, time_ns))
    run.write_predictions(path, out=tmp_path / "new")
    assert len(predicted) == 3
