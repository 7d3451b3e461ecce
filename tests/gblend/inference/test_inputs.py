"""Patterns, several tables and remote segments as inputs of a prediction."""

import io
import json
import shutil
import threading
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import pandas as pd
import pyarrow.parquet as pq
import pytest
import ray

import gblend as gb
from gblend.jobs.cli import main
from tests.support.media import steady, write_media
from tests.support.simulated_gpu import simulate_gpu
from tests.support.small_classifiers import BLUE, RED, image


@pytest.fixture(scope="module")
def run(photos):
    with gb.load_run(photos / "run") as run:
        yield run


@pytest.fixture
def server(tmp_path):
    """The URL of ``tmp_path``, and the paths that are downloaded."""
    downloads = []

    class Handler(SimpleHTTPRequestHandler):
        def do_GET(self):
            downloads.append(self.path)
            super().do_GET()

    with ThreadingHTTPServer(("127.0.0.1", 0), lambda *args: Handler(*args, directory=tmp_path)) as web:
        threading.Thread(target=web.serve_forever, args=(0.01,), daemon=True).start()
        yield f"http://127.0.0.1:{web.server_port}", downloads
        web.shutdown()


@pytest.mark.parametrize(
    ("pattern", "expected"),
    [
        ("*.png", ["[a].png", "a.png", "b.png"]),
        ("[ab].png", ["a.png", "b.png"]),
        ("[a].png", ["[a].png"]),
        ("v [1]/?.png", ["v [1]/c.png"]),
        ("v*", ["v [1]/c.png"]),
        ("**", ["[a].png", "a.png", "b.png", "v [1]/c.png"]),
    ],
)
def test_a_pattern_is_expanded_unless_a_file_has_its_name(run, photos, tmp_path, monkeypatch, pattern, expected):
    (tmp_path / "v [1]").mkdir()
    for name in ("a.png", "b.png", "[a].png", "._a.png", "v [1]/c.png"):
        shutil.copy(photos / "media/red/0.png", tmp_path / name)
    monkeypatch.chdir(tmp_path)
    for root in ("", f"{tmp_path}/", f"file://{tmp_path}/"):
        assert [(each.file, each.label) for each in run.predict(root + pattern)] == [
            (root + name, "red") for name in expected
        ]


def test_a_pattern_without_a_match_is_a_failed_row(run, tmp_path):
    (prediction,) = run.iter_predictions(tmp_path / "*.mp4")
    assert prediction.reason == "missing-file"
    assert "pattern" in prediction.error


def test_a_pattern_on_a_web_server(run, photos, tmp_path, server):
    shutil.copytree(photos / "media/red", tmp_path / "red")
    assert [each.label for each in run.predict(f"{server[0]}/red/*.png")] == ["red"] * 10


def test_a_pattern_and_a_directory_of_parts_in_a_bucket(run, photos, s3_client, s3_bucket):
    bucket = s3_bucket.removeprefix("s3://")
    for color in ("red", "blue"):
        s3_client.upload_file(str(photos / f"media/{color}/0.png"), bucket, f"{color}/0.png")
        part = pd.DataFrame({"path": [f"{color}/0.png"]}).to_parquet()
        s3_client.put_object(Bucket=bucket, Key=f"list/{color}.parquet", Body=part)
    for given in ("*/?.png", "list", "list/*.parquet"):
        videos = f"s3://{bucket}" if "list" in given else None
        assert [each.label for each in run.predict(f"s3://{bucket}/{given}", videos=videos)] == ["blue", "red"]


def test_each_of_several_tables_has_its_own_folder_as_root(run, photos, tmp_path, lines):
    for color in ("red", "blue"):
        shutil.copytree(photos / "media" / color, tmp_path / color)
        (tmp_path / color / "clips.csv").write_text("path,timestamp\n0.png,7\n")
    predictions = run.predict([tmp_path / "red/clips.csv", tmp_path / "blue/clips.csv"])
    assert [(each.clip_id, each.label) for each in predictions] == [("0", "red"), ("1", "blue")]
    assert any("'timestamp' is not read" in line for line in lines)


@pytest.mark.parametrize("device", ["cpu", "cuda"])
def test_a_remote_video_is_downloaded_once_for_rows_that_alternate(run, tmp_path, server, monkeypatch, device):
    simulate_gpu(monkeypatch)
    for name, color in (("a", RED), ("b", BLUE)):
        write_media(tmp_path / f"{name}.mkv", pts_s=steady(4, 2), image=lambda at, color=color: image(color, seed=at))
    spans = [(2, 3), (0, 1), (None, None), (1, 2)]
    rows = [{"path": f"{name}.mkv", "start": start, "end": end} for start, end in spans for name in "ab"]
    expected = [each.probability for each in run.predict(rows, videos=tmp_path)]
    url, downloads = server
    listed = run.predict(rows, videos=url, device=device)
    assert downloads.count("/a.mkv") == 1
    written = run.write_predictions(rows, videos=url, device=device, out=tmp_path / "out")
    assert downloads.count("/a.mkv") == 2
    for table in (listed.to_arrow(), written.to_arrow()):
        assert table["label"].to_pylist() == ["red", "blue"] * 4
        assert table["probability"].to_pylist() == pytest.approx(expected, rel=0, abs=0 if device == "cpu" else 1e-3)


@pytest.mark.parametrize("on_cluster", [False, pytest.param(True, marks=pytest.mark.release)])
def test_the_parts_of_a_long_remote_video_share_a_download(run, tmp_path, server, monkeypatch, request, on_cluster):
    if on_cluster:
        request.getfixturevalue("ray_session")
        monkeypatch.setenv("RAY_ADDRESS", ray.get_runtime_context().gcs_address)
    for name, color in (("a", RED), ("b", BLUE)):
        write_media(tmp_path / f"{name}.mkv", pts_s=steady(235, 1), image=lambda at, color=color: image(color, seed=at))
    rows = [{"path": f"{name}.mkv", "start": start, "end": start + 55} for start in (0, 60, 120, 180) for name in "ab"]
    url, downloads = server
    groups = 4 if on_cluster else 2  # Several actors share a video.
    for expected in (groups, groups + 1):  # The second job resumes without one part.
        written = run.write_predictions(rows, videos=url, views=1, out=tmp_path / "out")
        assert written.to_arrow()["label"].to_pylist() == ["red", "blue"] * 4
        assert downloads.count("/a.mkv") + downloads.count("/b.mkv") == expected
        parts = sorted((tmp_path / "out").glob("*.parquet"))
        assert len(parts) == 8
        parts[0].unlink()


def test_a_line_of_standard_input_is_no_pattern(run, photos, monkeypatch, capsys):
    pattern = str(photos / "media/red/[01].png")
    monkeypatch.setattr("sys.stdin", io.StringIO(pattern))
    assert main(["predict", run.path, pattern, "-"]) == 0
    printed = map(json.loads, capsys.readouterr().out.splitlines())
    assert [line.get("reason") for line in printed] == [None, None, "missing-file"]


def test_a_pattern_is_listed_once(run, tmp_path, monkeypatch):
    listed = []
    monkeypatch.setattr("glob.glob", lambda name, root_dir: listed.append(f"{root_dir}/{name}") or [])
    assert main(["predict", run.path, f"{tmp_path}/*.png"]) == 1
    assert listed == [f"{tmp_path}/*.png"]


def test_the_extra_columns_of_a_manifest_may_have_any_name(run, photos, tmp_path):
    table = gb.Manifest.from_folder(photos / "media").table[:1]
    expected = run.predict(table, videos=photos / "media").to_arrow()
    for name in ("front_end", "end_time", "path", "id"):
        table = table.append_column(name, [["x"]])
    file = tmp_path / "clips.parquet"
    pq.write_table(table, file)
    for given in (table, file, gb.Manifest.load(file, videos=photos / "media")):
        assert run.predict(given, videos=photos / "media").to_arrow() == expected
