"""The same operations and faults on S3, Google Cloud Storage and Azure, with their real clients."""

import multiprocessing
import pickle
import random
import uuid
from contextlib import nullcontext
from pathlib import Path

import fsspec
import pyarrow.fs
import pytest
import torch
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

import gblend
from benchmarks.shared.fault_proxy import fault_proxy
from gblend.errors import StoreError
from gblend.pipelines.decoding.errors import MissingFileError, NotAFileError, UnavailableError
from gblend.pipelines.media.root import MediaRoot
from gblend.runs.checkpoints import CheckpointManager
from gblend.runs.tracking.tensorboard_files import TensorBoard
from gblend.storage.files import Store
from gblend.storage.open_file import open_file
from gblend.storage.outputs import claim_output, require_writable_file
from gblend.workers.ray_storage import ray_storage
from tests.support.cloud_servers import azure_connection, clients_of, serve
from tests.support.media import ordinary_clip, tone, write_media

pytestmark = pytest.mark.slow

DATA = random.Random(0).randbytes(300_000)


@pytest.fixture(scope="module", params=["s3", "gs", "abfs"])
def cloud(request, tmp_path_factory):
    scheme = request.param
    if scheme == "s3":
        server = nullcontext(request.getfixturevalue("s3_server").endpoint)
    else:
        server = serve(scheme, tmp_path_factory.mktemp(scheme))
    with server as endpoint, fault_proxy(endpoint) as proxy:
        proxy.scheme = scheme
        yield proxy


@pytest.fixture
def store(cloud, monkeypatch):
    monkeypatch.setattr("gblend.storage.store_errors.WAITS_S", (0.0,))
    cloud.rule, bucket = lambda _: None, f"bucket-{uuid.uuid4().hex[:12]}"
    with clients_of(cloud.scheme, cloud.endpoint):
        fsspec.filesystem(cloud.scheme).mkdir(bucket)
        yield Store(f"{cloud.scheme}://{bucket}/d")


def download(store, name):
    with MediaRoot(url=store.url).entry(name).on_disk() as path:
        return Path(path).read_bytes()


def test_the_operations_of_a_store(store):
    assert (store.read("a"), store.info("a"), store.entries(), store.is_directory()) == (None, None, {}, False)
    require_writable_file(f"{store.url}/a")
    with claim_output(store.url):
        store.put("a", b"former")
        store.write("a", DATA)
        with store.publish(["1/é +%.mp4", "10/empty"]) as paths:
            Path(paths["1/é +%.mp4"]).write_bytes(b"x")
            Path(paths["10/empty"]).touch()
    assert store.entries() == {"1": "directory", "10": "directory", "a": "file"}
    assert store.entries("1") == {"é +%.mp4": "file"}
    assert (store.read("a"), store.size("a"), store.size("1"), store.is_directory()) == (DATA, len(DATA), None, True)
    assert [download(store, name) for name in store.find_files()] == [b"x", b"", DATA]
    with open_file(f"{store.url}/a") as file:
        file.seek(-7, 2)
        assert file.read() == DATA[-7:]
    for name, error in (("b", MissingFileError), ("b" * 2000, MissingFileError), ("1", NotAFileError)):
        with pytest.raises(error):
            download(store, name)
    store.remove("1")
    store.remove("a")
    assert store.find_files() == ["10/empty"]
    CheckpointManager(directory=store.url, settings={}).write({"records": torch.ones(3), "0.parameters": {}}, at="1")
    assert CheckpointManager(directory=store.url, settings={}).newest()["records"].tolist() == [1, 1, 1]
    store.remove()
    assert store.entries() == {}


def test_a_download_that_breaks_off_continues(store, cloud):
    store.put("a.mp4", DATA)
    faults = iter(["cut"])
    cloud.rule = lambda request: next(faults, None) if "range" in str(request.headers).lower() else None
    assert download(store, "a.mp4") == DATA
    assert not list(faults)


def test_a_forked_process_reads_on(store):
    def read():
        assert store.read("a") == DATA
        assert file.read() == DATA[1:]

    store.put("a", DATA)
    with open_file(f"{store.url}/a", cache_type="none") as file:
        file.read(1)
        child = multiprocessing.get_context("fork").Process(target=read, daemon=True)
        child.start()
        child.join(30)
    assert child.exitcode == 0


def test_curves_have_all_points(store, tmp_path, monkeypatch):
    monkeypatch.setattr("gblend.runs.tracking.tensorboard_files.FILE_BYTES", 150)
    curves = TensorBoard(store.url)
    for step in range(7):
        curves.write_step(step, {"loss": step / 2})
        curves.flush()
    assert len(store.find_files()) > 1
    for name in store.find_files():
        (tmp_path / name).write_bytes(store.read(name))
    points = EventAccumulator(str(tmp_path)).Reload().Scalars("loss")
    assert [(point.step, point.value) for point in points] == [(step, step / 2) for step in range(7)]


def test_the_files_of_ray_outlast_refused_keys(store, cloud, tmp_path):
    filesystem, root = pickle.loads(pickle.dumps(ray_storage(store.url)))
    (tmp_path / "state").write_bytes(DATA)
    faults = iter([(403, "ExpiredToken")])
    cloud.rule = lambda request: next(faults, None) if request.method in ("PUT", "POST") else None
    pyarrow.fs.copy_files(str(tmp_path), f"{root}/ray", destination_filesystem=filesystem)
    (listed,) = filesystem.get_file_info(pyarrow.fs.FileSelector(f"{root}/ray"))
    assert filesystem.open_input_stream(listed.path).read() == DATA
    filesystem.delete_dir(f"{root}/ray")
    assert store.entries() == {}


def test_an_output_in_which_nothing_can_be_deleted_is_refused(store, cloud):
    cloud.rule = lambda request: (403, "AccessDenied") if request.method == "DELETE" else None
    with pytest.raises(StoreError, match="written there but not deleted"):
        gblend.preprocess("clips.parquet", videos="videos", out=store.url)
    with pytest.raises(StoreError, match="written there but not deleted"):
        gblend.Manifest.from_folder("videos", out=f"{store.url}/clips.parquet")


def test_a_folder_that_is_denied_is_not_called_missing(store, cloud):
    cloud.rule = lambda _: (403, "AccessDenied")
    with pytest.raises(StoreError, match="access is denied"):
        gblend.Manifest.from_folder(store.url)


def test_a_file_that_is_denied_or_archived_costs_only_its_clips(store, cloud):
    store.put("a.mp4", DATA)
    cloud.rule = lambda request: (403, "AccessDenied") if "a.mp4" in request.path else None
    with pytest.raises(UnavailableError, match="access is denied"):
        download(store, "a.mp4")
    if fault := {"s3": (403, "InvalidObjectState"), "abfs": (409, "BlobArchived")}.get(cloud.scheme):
        cloud.rule = lambda request: fault if request.method == "GET" and "a.mp4" in request.path else None
        with pytest.raises(UnavailableError, match="the file is archived; restore"):
            download(store, "a.mp4")


def test_replaced_videos_are_noticed(store, tmp_path):
    def upload(name, hz):
        ordinary_clip(tmp_path / "clip.mp4", hz=hz, seconds=0.4)
        store.put(f"train/{name}.mp4", (tmp_path / "clip.mp4").read_bytes().ljust(100_000, b"\0"))

    def spectrograms(**options):
        gblend.preprocess(clips, out=tmp_path / "data", modalities=["logmel"], max_error_rate=0.5, **options)
        return {file.read_bytes() for file in tmp_path.rglob("logmel.arrow")}

    upload("a/x", 300)
    store.put("train/b/y.mp4", b"damaged")
    clips = gblend.Manifest.from_folder(store.url)
    first = spectrograms()
    (tmp_path / "data/media.parquet").unlink()  # As earlier releases left it.
    upload("a/x", 400)
    assert spectrograms(on_change="redo") == first
    upload("b/y", 500)
    assert (repaired := spectrograms()) - first
    upload("a/x", 600)
    with pytest.raises(gblend.InputError, match=r"other files with the same names: 1, such as train/a/x\.mp4"):
        spectrograms()
    assert spectrograms(on_change="redo") - repaired


def test_a_public_container_is_read_with_the_key_of_another_account(store, cloud, monkeypatch):
    if cloud.scheme != "abfs":
        pytest.skip("gcsfs does this itself, and test_store_faults.py has the case of S3")
    from azure.storage.blob import BlobServiceClient

    account = BlobServiceClient.from_connection_string(azure_connection(cloud.endpoint))
    account.create_container("public", public_access="container").upload_blob("v/a.mp4", DATA)
    store.put("a.mp4", DATA)
    monkeypatch.setenv("AZURE_STORAGE_CONNECTION_STRING", azure_connection(cloud.endpoint, key="d3Jvbmc="))
    store.fs.clear_instance_cache()
    assert Store("abfs://public/v").find_files() == ["a.mp4"]
    assert download(Store("abfs://public/v"), "a.mp4") == DATA
    cloud.rule = lambda request: None if "Authorization" in request.headers else (404, "ResourceNotFound")
    for request in (Store(store.url).find_files, lambda: Store(store.url).read("a.mp4")):
        with pytest.raises(StoreError, match="credentials"):
            request()


def test_a_local_file_that_differs_from_its_shard_in_a_bucket_is_decoded_again(store, tmp_path):
    path = write_media(tmp_path / "a.wav", waveform=tone(440, seconds=0.2))
    manifest = gblend.Manifest.from_table([{"path": "a.wav", "label": "a", "split": "train"}], videos=tmp_path)
    for kept in (0, 1, 0):
        made = gblend.preprocess(manifest, out=store.url, modalities=["waveform"], on_change="redo")
        assert made.counts["kept_shards"] == kept
        if kept:
            write_media(path, waveform=tone(880, seconds=0.2))
