"""Jobs on a store that throttles, renews keys, archives videos or signs links. A proxy causes the faults."""

import hashlib
import itertools
import json
import os
import shutil
import subprocess
import sys
import threading
import traceback
from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path

import pyarrow.parquet as pq
import pytest
import torch
from torch.utils.data import DataLoader

import gblend
from benchmarks.shared.fault_proxy import fault_proxy, issue_key
from gblend.jobs.cli import main
from gblend.pipelines.decoding.errors import UnavailableError
from gblend.pipelines.media.root import MediaRoot
from gblend.runs.checkpoints import save_state
from gblend.storage.files import read_bytes
from gblend.storage.web_cache import cached_download
from tests.support.cloud_servers import clients_of
from tests.support.paths import ROOT
from tests.support.s3_objects import objects
from tests.support.tone_videos import RGB, SETTINGS, write_videos

pytestmark = [pytest.mark.slow, pytest.mark.in_process]

VIDEO = "train/low/lowb.mkv"
SECRET = "0123abcd4567"
QUERY = f"X-Amz-Credential=key%2F2026&X-Amz-Expires=60&X-Amz-Signature={SECRET}%3D"
RECIPE = gblend.recipes.small_cpu().with_settings(SETTINGS)


def preprocess(work, out, videos):
    return gblend.preprocess(work / "clips.parquet", videos=videos, out=out, modalities=["rgb", "logmel"], rgb=RGB)


def shards(folder):
    return {file.relative_to(folder): file.read_bytes() for file in folder.rglob("*.arrow")}


@pytest.fixture(scope="module")
def work(tmp_path_factory):
    """Videos, their manifest, dataset and run on a local disk."""
    folder = tmp_path_factory.mktemp("work")
    gblend.Manifest.from_folder(write_videos(folder / "videos"), out=folder / "clips.parquet")
    gblend.fit(preprocess(folder, folder / "data", folder / "videos"), RECIPE, out=folder / "run", method="naive")
    return folder


@pytest.fixture
def publish(s3_client, s3_bucket):
    return lambda key, data, **more: s3_client.put_object(
        Bucket=s3_bucket, Key=key, Body=data, ACL="public-read", **more
    )


@pytest.fixture
def proxy(work, publish, s3_server, s3_bucket, tmp_path, monkeypatch):
    """The way to a bucket with the videos, whose URL is ``s3`` or ``web``. Keys come from the file ``keys``."""
    for file in work.rglob("*.mkv"):
        publish(str(file.relative_to(work)), file.read_bytes())
    monkeypatch.setattr("gblend.storage.store_errors.WAITS_S", (0.0,) * 6)
    with fault_proxy(s3_server.endpoint) as proxy, clients_of("s3", proxy.endpoint):
        proxy.s3, proxy.web, proxy.keys = f"s3://{s3_bucket}", f"{proxy.endpoint}/{s3_bucket}", tmp_path / "keys"
        issue_key(proxy.keys, "FIRST")
        monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(proxy.keys))
        monkeypatch.setenv("TORCH_HOME", str(tmp_path / "torch"))
        monkeypatch.delenv("AWS_ACCESS_KEY_ID")
        monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
        yield proxy


def fail_video(proxy, faults):
    faults = iter(faults)
    proxy.rule = lambda request: next(faults, None) if request.path.endswith(VIDEO) else None


def renew_keys(proxy, *, at):
    def rule(request):
        if at in request.path:
            issue_key(proxy.keys, "SECOND")
        return (400, "ExpiredToken") if request.key == "FIRST" and "SECOND" in proxy.keys.read_text() else None

    proxy.rule = rule


def leaks(folder):
    def contents(file):
        return str(pq.read_table(file).to_pylist() if file.suffix == ".parquet" else "").encode() + file.read_bytes()

    return [file for file in folder.rglob("*") if file.is_file() and SECRET.encode() in contents(file)]


@pytest.mark.parametrize("way", ["s3", "web"])
def test_a_passing_fault_costs_no_clip(work, proxy, tmp_path, way):
    fail_video(proxy, [*[(503, "SlowDown")] * 6, None, "cut", "drop", (500, "InternalError")])
    preprocess(work, tmp_path / "data", f"{getattr(proxy, way)}/videos")
    assert shards(tmp_path / "data") == shards(work / "data")


@pytest.mark.parametrize(
    ("way", "fault", "cause"),
    [
        ("s3", (500, "InternalError"), "attempts failed"),
        ("web", (429, "TooManyRequests"), "attempts failed: HTTP 429"),
        ("s3", (403, "InvalidAccessKeyId"), "access key is not known"),
    ],
)
def test_a_lasting_fault_stops_the_job_instead_of_failing_a_clip(work, proxy, tmp_path, way, fault, cause):
    videos = f"{getattr(proxy, way)}/videos"
    fail_video(proxy, itertools.repeat(fault))
    with pytest.raises(gblend.GblendError, match=f"lowb.*{cause}"):
        preprocess(work, tmp_path / "data", videos)
    with gblend.load_run(work / "run") as run, pytest.raises(gblend.GblendError, match=cause):
        run.write_predictions([f"{videos}/{VIDEO}"], out=tmp_path / "out.parquet", max_error_rate=1.0)
    assert not (tmp_path / "data/dataset.json").exists()


def test_a_web_server_is_listed_whole_although_every_page_fails_once(work, monkeypatch):
    monkeypatch.setattr("gblend.storage.store_errors.WAITS_S", (0.0, 0.0))
    seen = set()
    with HTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=work)) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        with fault_proxy(f"http://127.0.0.1:{server.server_port}") as proxy:
            proxy.rule = lambda request: None if request.path in seen else seen.add(request.path) or (503, "Busy")
            clips = gblend.Manifest.from_folder(f"{proxy.endpoint}/videos")
        server.shutdown()
    assert clips.table.num_rows == 20


def test_downloads_take_renewed_keys(work, proxy, tmp_path):
    renew_keys(proxy, at=VIDEO)
    preprocess(work, tmp_path / "data", f"{proxy.s3}/videos")
    assert shards(tmp_path / "data") == shards(work / "data")


@pytest.mark.release
def test_a_search_takes_renewed_keys_and_stores_no_signature(work, proxy, publish):
    publish("start.pt", (work / "run/checkpoint.pt").read_bytes())
    renew_keys(proxy, at="/state/")
    of_keys, leaked = proxy.rule, []

    def rule(request):
        leaked.extend([request.path] if SECRET.encode() in request.body else [])
        return of_keys(request) if request.key or request.query == QUERY else (403, "AccessDenied")

    proxy.rule = rule
    flags = [f"--{name.replace('_', '-')}={str(value).strip('(,)')}" for name, value in SETTINGS.items()]
    flags += ["--data", work / "data", "--out", f"{proxy.s3}/search", "--space=weights", "--num-samples=1"]
    flags += ["--final-seeds=1", "--max-concurrent=1", "--model.visual-weights", f"{proxy.web}/start.pt?{QUERY}"]
    variables = {name: value for name, value in os.environ.items() if not name.startswith("RAY_")}
    command = [sys.executable, "-m", "gblend", "tune", "small-cpu", *flags]
    job = subprocess.run(command, cwd=ROOT, env=variables, capture_output=True, text=True, timeout=500)
    assert job.returncode == 0, job.stderr
    assert "SECOND" in proxy.keys.read_text()
    assert not leaked
    assert not any(word in job.stdout + job.stderr for word in (SECRET, "Traceback"))


def test_archived_videos_are_refused_before_the_work_until_they_are_restored(
    work, proxy, publish, s3_client, s3_bucket, tmp_path
):
    keys = [f"videos/{VIDEO}", "videos/val/low/lowg.mkv"]
    for key in keys:
        publish(key, (work / key).read_bytes(), StorageClass="GLACIER")
    with pytest.raises(gblend.StoreError, match=r"2 files of .* are archived, such as train/low/lowb\.mkv; restore"):
        preprocess(work, tmp_path / "data", f"{proxy.s3}/videos")
    assert not (tmp_path / "data").exists()
    for key in keys:
        s3_client.restore_object(Bucket=s3_bucket, Key=key, RestoreRequest={"Days": 1})
    preprocess(work, tmp_path / "data", f"{proxy.s3}/videos")
    assert shards(tmp_path / "data") == shards(work / "data")


def test_a_public_source_works_with_a_private_output(work, proxy, s3_client, s3_bucket):
    s3_client.put_bucket_acl(Bucket=s3_bucket, ACL="public-read")
    s3_client.create_bucket(Bucket=f"{s3_bucket}-private")
    proxy.rule = lambda request: None if ("-private" in request.path) == bool(request.key) else (403, "AccessDenied")
    preprocess(work, f"{proxy.s3}-private/data", f"{proxy.s3}/videos")
    assert {*shards(work / "data").values()} < {*objects(s3_client, f"{s3_bucket}-private", "data").values()}


def test_without_keys_a_public_bucket_is_read_but_never_written(proxy, s3_client, s3_bucket):
    s3_client.put_bucket_acl(Bucket=s3_bucket, ACL="public-read-write")
    proxy.keys.unlink()
    clips = gblend.Manifest.from_folder(f"{proxy.s3}/videos")
    assert clips.table.num_rows == 20
    fail_video(proxy, itertools.repeat((403, "AccessDenied")))
    with pytest.raises(UnavailableError, match="access is denied"), MediaRoot(url=clips.videos).entry(VIDEO).on_disk():
        pass
    with pytest.raises(gblend.StoreError, match="there are no credentials"):
        clips.save(f"{proxy.s3}/clips.parquet")


def test_the_parts_of_a_checkpoint_have_one_size_also_if_the_keys_expire_between_them(proxy):
    sizes = {}

    def rule(request):
        if "partNumber=2" in request.query and request.key == "FIRST":
            issue_key(proxy.keys, "SECOND")
            return 400, "ExpiredToken"
        if "partNumber" in request.query and request.key == "SECOND":
            sizes[request.query] = len(request.body)

    proxy.rule = rule
    _, checksum = save_state({str(n): torch.zeros(n << 18) for n in (33, 35, 2)}, f"{proxy.s3}/state.pt")
    first, second, last = sorted(sizes.values(), reverse=True)
    assert first == second > last
    assert hashlib.sha256(read_bytes(f"{proxy.s3}/state.pt")).hexdigest() == checksum


def test_an_upload_whose_completion_was_lost_is_repeated(proxy, monkeypatch, caplog):
    """After a lost reply, MinIO knows the upload neither for the repeated completion nor for the abort."""
    monkeypatch.setattr("gblend.storage.uploads.PART_BYTES", 5 << 20)
    faults = iter([(404, "NoSuchUpload")] * 2)
    proxy.rule = lambda request: (
        next(faults, None) if request.query.startswith("uploadId") and request.method != "PUT" else None
    )
    _, checksum = save_state({"values": torch.zeros(6 << 18)}, f"{proxy.s3}/state.pt")
    assert next(faults, None) is None
    assert hashlib.sha256(read_bytes(f"{proxy.s3}/state.pt")).hexdigest() == checksum
    assert "warning" not in caplog.text


def test_a_loader_may_fork_after_a_clip_was_read(work, proxy, publish, tmp_path):
    data = f"{proxy.s3}/data"
    for file in (work / "data").rglob("*.*"):
        publish(str(file.relative_to(work)), file.read_bytes())
    clips = gblend.ClipDataset(data, split="train", cache_dir=str(tmp_path / "c"), cache_gib=1e-4)
    clips[0]
    assert len([*DataLoader(clips, batch_size=None, num_workers=1, multiprocessing_context="fork", timeout=60)]) == 12


def test_a_dataset_whose_videos_have_moved_to_a_bucket_is_kept(work, proxy, tmp_path, lines):
    shutil.copytree(work / "data", tmp_path / "data")
    fail_video(proxy, itertools.repeat("drop"))
    preprocess(work, tmp_path / "data", f"{proxy.s3}/videos")
    assert any("20 files were in another kind of store" in line for line in lines)


def test_runs_start_from_the_weights_that_they_name(work, proxy, publish, tmp_path):
    state, stem = torch.load(work / "run/checkpoint.pt"), "encoders.rgb.stem.0.weight"
    for value in (1, 2):
        torch.save({**state, stem: torch.full_like(state[stem], value)}, tmp_path / "start.pt")
        publish(f"{value}/checkpoint.pt", (tmp_path / "start.pt").read_bytes())
        recipe = RECIPE.with_settings({"model.visual_weights": f"{proxy.web}/{value}/checkpoint.pt"})
        gblend.fit(work / "data", recipe, out=tmp_path / str(value), method="naive")
        assert torch.load(tmp_path / f"{value}/checkpoint.pt")[stem].mean() == pytest.approx(value, abs=0.1)


def test_cached_files_need_no_network_and_those_of_pytorch_their_checksum(proxy, publish, tmp_path):
    right, wrong = f"a-{hashlib.sha256(b'cached').hexdigest()[:8]}.pth", "a-01234567.pth"
    for name in (right, wrong):
        publish(name, b"published")
        (tmp_path / name).write_bytes(b"cached")
    for proxy.rule in (lambda _: None, lambda _: "drop"):
        copies = [cached_download(f"{proxy.web}/{name}", str(tmp_path)) for name in (right, wrong)]
        assert [Path(copy).read_bytes() for copy in copies] == [b"cached", b"published"]


@pytest.mark.report
@pytest.mark.real_decoders
def test_a_chain_with_signed_links_leaves_no_signature(work, proxy, publish, tmp_path, monkeypatch, capfd):
    def link(key, data=None):
        if data is not None:
            publish(key, data)
        return f"{proxy.web}/{key.replace(' ', '%20')}?{QUERY}"

    def job(command):
        monkeypatch.setattr(sys, "argv", ["gblend", *command.split()])
        return main(command.split())

    proxy.rule = lambda request: None if (request.method, request.query) == ("GET", QUERY) else (403, "AccessDenied")
    monkeypatch.chdir(tmp_path)
    names = [file.relative_to(work / "videos") for file in work.rglob("*.mkv")]
    rows = "".join(f"{name},{link(str(name))},{name.parts[0]},{name.parts[1]}\n" for name in names)
    table = link("clips.csv", f"path,origin,split,label\n{rows}".encode())
    assert job(f"manifest csv --annotations {table} --videos {work}/videos --out clips.parquet") == 0
    event = {"type": "labels", "value": {"start": 0, "end": 0.5, "labels": ["tone"]}}
    tasks = [{"data": {"video": link(str(name))}, "annotations": [{"result": [event]}]} for name in [*names, "no.mkv"]]
    events = link("events.json", json.dumps(tasks).encode())
    assert job(f"manifest events --annotations {events} --videos {work}/videos --out events.parquet") == 0
    manifest = link("clips.parquet", Path("clips.parquet").read_bytes())
    flags = "--out data --modalities rgb logmel --rgb.short-side-px 16"
    assert job(f"preprocess --manifest {manifest} --videos {link('videos')} {flags}") == 0
    weights = link("start.pt", (work / "run/checkpoint.pt").read_bytes())
    flags = " ".join(f"--{name.replace('_', '-')}={str(value).strip('(,)')}" for name, value in SETTINGS.items())
    train = f"train small-cpu {flags} --data data --out run --method naive --model.visual-weights"
    assert job(f"{train} {weights}") == job(f"{train} {weights}renewed") == 0
    video = link("a b.mkv", (work / "videos" / VIDEO).read_bytes())
    for flags in ("--out a.parquet", "--out a.csv", "--json", "--stride-s 0.3 --out a.jsonl --page a.html"):
        assert job(f"predict --run run {video} {flags}") == 0
    assert pq.read_table("a.parquet").select(["file", "error"]).to_pylist() == [
        {"file": f"{proxy.web}/a%20b.mkv", "error": None}
    ]
    assert job(f"predict --run run {table} --videos {link('videos')} --out b.parquet") == 0
    for wrong in (f"{video}expired", link("none.mkv"), f"{video} --out {link('a.csv')}"):
        assert job(f"predict --run run {wrong} --debug") == 1
    for wrong in (f"predict --run {link('run')} {video}", f"inspect {link('data')}", f"report {link('run')}"):
        assert job(f"{wrong} --debug") == 1
    assert leaks(tmp_path) == []
    assert [line for line in "".join(capfd.readouterr()).splitlines() if SECRET in line] == []
    config = Path("run/config.json")  # As earlier releases wrote it.
    config.write_text(config.read_text().replace("start.pt", f"start.pt?{QUERY}"))
    assert job(f"{train} {weights}") == 0


@pytest.mark.parametrize(("status", "cause"), [(403, "not expired"), (404, "No such file"), (503, "attempts failed")])
def test_a_link_that_fails_gets_its_cause_and_no_signature_in_the_traceback(proxy, status, cause):
    proxy.rule = lambda _: (status, "Any")
    with pytest.raises(OSError, match=cause) as caught:
        gblend.Manifest.from_table(f"{proxy.web}/clips.csv?{QUERY}", videos=".")
    assert SECRET not in "".join(traceback.format_exception(caught.value))
