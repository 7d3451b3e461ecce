"""Requests to a remote store are repeated when they fail, and errors that last are one line that says what to do."""

import errno
import sys
from types import SimpleNamespace

import fsspec
import numpy as np
import pytest
from fsspec.implementations.memory import MemoryFileSystem

from gblend.data.shard_reader import ClipReader
from gblend.errors import StoreError
from gblend.pipelines.media.root import MediaRoot
from gblend.pipelines.settings import PreprocessConfig
from gblend.runs.checkpoints import CheckpointManager
from gblend.runs.identity.run_files import finished_run
from gblend.schemas import FeatureSpec, RgbSpec
from gblend.schemas.run import HeadScore
from gblend.scoring.head_outputs import HeadOutputs, load_outputs, save_outputs
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.documents import read_json, read_lines, write_json, write_lines, write_text
from gblend.storage.files import Store, exists, list_directory, read_bytes, with_retries, write_bytes
from gblend.storage.shard_files import ShardFiles
from tests.support.flaky_store import SECRET, ClientError
from tests.support.shards import gradient_clip, write_dataset, write_done

SCORES = HeadScore(loss_nats=1.0, metrics={"accuracy": 0.5}, count=2)
OUTPUTS = HeadOutputs(
    heads=("rgb",),
    log_probs=np.zeros((1, 2, 3), np.float32),
    counted=np.ones((1, 2), bool),
    labels=np.zeros(2, np.int64),
    positions=np.arange(2),
)


def save_state(path: str) -> str:
    files = CheckpointManager(directory=path, settings={})
    files.newest()
    files.write({"records": "7", "0.parameters": {}}, at="here")
    return CheckpointManager(directory=path, settings={}).newest()["records"]


WRITTEN_AND_READ = {
    "a document": lambda path: (write_json(f"{path}/a", {"x": 1}), read_json(f"{path}/a"))[1],
    "lines": lambda path: (write_lines(f"{path}/a", [SCORES]), read_lines(f"{path}/a")[0]["count"])[1],
    "outputs": lambda path: (
        save_outputs(f"{path}/a", {"": {"val": OUTPUTS}}),
        load_outputs(f"{path}/a")["val"].heads,
    )[1],
    "a state": save_state,
    "names": lambda path: (write_bytes(f"{path}/d/a", b""), list_directory(f"{path}/d"), exists(f"{path}/e"))[1:],
}


@pytest.mark.parametrize("what", WRITTEN_AND_READ)
def test_a_store_that_fails_now_and_then_gives_what_a_disk_gives(flaky, tmp_path, what):
    flaky.period = 3
    use = WRITTEN_AND_READ[what]
    assert use("memory://flaky") == use(str(tmp_path))
    assert flaky.waits_s


@pytest.mark.parametrize(
    "use",
    [
        lambda path: read_dataset_info(path),
        lambda path: ShardFiles(path).stored("train/00000", "rgb.arrow"),
        lambda path: read_json(f"{path}/a"),
        lambda path: read_lines(f"{path}/a"),
        lambda path: write_text(f"{path}/a", "x"),
        lambda path: finished_run(path, {}),
        lambda path: CheckpointManager(directory=path, settings={}).newest(),
        lambda path: exists(f"{path}/a"),
    ],
)
def test_a_store_that_never_responses_is_one_line_after_seven_attempts_and_says_no_more_than_it_must(flaky, use):
    flaky.period = 1
    with pytest.raises(
        StoreError, match=r"^memory://flaky\S* cannot be used, 7 attempts failed: ClientError; "
    ) as caught:
        use("memory://flaky")
    assert (flaky.requests, flaky.waits_s) == (7, [1.0, 4.0, 16.0, 16.0, 30.0, 30.0])
    assert not any(part in str(caught.value) for part in (SECRET, "\n"))


def client_error(name: str, **values: object) -> Exception:
    """Return an error of a client that need not be installed."""
    return type(name, (Exception,), values)(SECRET)


@pytest.mark.parametrize(
    "error",
    [
        PermissionError("Forbidden"),
        OSError(f"Forbidden: {SECRET}"),  # gcsfs, for status 403
        client_error("HttpError", code=401),  # gcsfs
        client_error("HttpResponseError", status_code=403),  # adlfs
        client_error("ClientResponseError", status=403),  # aiohttp
        client_error("NoCredentialsError"),
        client_error("DefaultCredentialsError"),
    ],
)
def test_what_asking_again_cannot_mend_is_told_at_once(flaky, error):
    flaky.period, flaky.error = 1, error
    with pytest.raises(StoreError, match=r"^memory://flaky/a cannot be used: (access is denied|there are no cred)"):
        read_json("memory://flaky/a")
    assert (flaky.requests, flaky.waits_s) == (1, [])


@pytest.mark.parametrize(
    "error",
    [  # As gcsfs 2026.12 and adlfs 2026.8 raise them when the server replies that the bucket does not exist.
        FileNotFoundError("b/bucket/o"),
        FileNotFoundError(errno.ENOENT, "No such container", "bucket"),
        client_error("ResourceNotFoundError", response=object(), status_code=404, error_code="ContainerNotFound"),
    ],
)
def test_a_write_to_a_missing_bucket_of_gcs_or_azure_names_the_cause_at_once(flaky, error):
    flaky.period, flaky.error = 1, error
    with pytest.raises(StoreError, match=r"cannot be used: there is no such .*container; make it or correct the URL"):
        write_bytes("memory://flaky/a", b"1")
    assert flaky.waits_s == []


def test_that_a_file_is_not_there_is_a_response(flaky):
    with pytest.raises(FileNotFoundError):
        read_bytes("memory://flaky/a")
    assert not exists("memory://flaky/a")
    assert flaky.waits_s == []


def test_a_url_whose_client_is_not_installed_names_the_package(monkeypatch):
    monkeypatch.setitem(sys.modules, "gcsfs", None)
    monkeypatch.delitem(sys.modules["fsspec.registry"]._registry, "gs", raising=False)  # Another test has used it.
    with pytest.raises(StoreError, match=r"^gs://bucket cannot be used: .*: pip install 'gblend\[gcs\]', on Ray"):
        read_dataset_info("gs://bucket")


def test_an_error_of_a_local_file_is_left_as_it_is(tmp_path, monkeypatch):
    monkeypatch.setattr("time.sleep", lambda seconds: pytest.fail("nothing to wait for"))

    def request(fs: object, path: str) -> None:
        raise IsADirectoryError(path)

    with pytest.raises(IsADirectoryError):
        with_retries(str(tmp_path), request)


def test_clips_read_by_ranges_come_whole_from_a_store_that_fails_now_and_then(flaky, tmp_path, monkeypatch):
    write_dataset(tmp_path, {"train": [gradient_clip("c0", seed=0)]}, spec=FeatureSpec(rgb=RgbSpec(fps=20.0)))
    write_done(tmp_path)
    fsspec.filesystem("memory").put(f"{tmp_path}/", "/flaky/", recursive=True)
    plain, turns = MemoryFileSystem.open, iter(range(10**6))

    def failing(*args: object, **kwargs: object) -> object:
        file = plain(*args, **kwargs)
        read = file.read

        def read_or_fail(size: int = -1) -> bytes:
            data = read(size)
            if next(turns) % 2 == 0:
                raise ClientError(SECRET)  # The position in the file has changed nevertheless.
            return data

        return SimpleNamespace(read=read_or_fail, seek=file.seek, tell=file.tell, close=lambda: None)

    monkeypatch.setattr(MemoryFileSystem, "open", failing)
    info = read_dataset_info(str(tmp_path))
    remote, local = (
        ClipReader(ShardFiles(path), info, ("rgb",)).read("train/00000", 0).rgb
        for path in ("memory://flaky", str(tmp_path))
    )
    assert [bytes(image) for image in remote] == [bytes(image) for image in local]
    assert flaky.waits_s


@pytest.mark.parametrize(
    "url",
    [
        "s3://AKIAKEY:se/cr+et@bucket/data",
        "s3a://AKIAKEY:secret@bucket",
        "https://me:secret@host/videos",
        "simplecache::s3://AKIAKEY:secret@bucket/v",
    ],
)
def test_a_url_with_credentials_is_refused_without_repeating_them(url, monkeypatch):
    monkeypatch.setattr(fsspec.core, "url_to_fs", lambda *_, **__: pytest.fail("a file system was opened"))
    for use in (
        lambda: Store(url),
        lambda: read_bytes(url),
        lambda: MediaRoot(url=url).entry("a.mp4").on_disk().__enter__(),
        lambda: PreprocessConfig(manifest=url, videos="v", out="o"),
    ):
        with pytest.raises(ValueError, match="must not hold credentials") as caught:
            use()
        assert not any(part in str(caught.value) for part in ("AKIAKEY", "se/cr+et", "secret"))


def test_a_url_without_a_bucket_is_refused():
    with pytest.raises(ValueError, match="s3:// names no bucket"):
        Store("s3://")
