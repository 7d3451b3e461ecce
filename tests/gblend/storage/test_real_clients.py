"""What gblend expects of the clients for S3 and HTTP, against a small server whose behavior the tests choose."""

import hashlib
import os
import re
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pyarrow as pa
import pytest

from gblend.errors import InputError, StoreError
from gblend.storage.files import Store
from gblend.storage.range_file import RangeFile, request_pool
from gblend.storage.range_index import make_range_index
from gblend.storage.shard_cache import ShardCache, StoredFile


class Server(ThreadingHTTPServer):
    files: dict[str, bytes]
    key = "FIRST"
    """The only access key that has not expired."""
    has_ranges = True

    def handle_error(self, *_):
        """Clients hang up when they get more than they have asked for."""


class Handler(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def reply(self, status, body):
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    def do_GET(self):
        key = re.search(r"Credential=(\w+)", self.headers.get("Authorization", ""))
        span = re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers.get("Range", ""))
        data = self.server.files[self.path.rpartition("/")[2]]
        if not key and self.path.startswith("/bucket/"):
            self.reply(403, b"<Error><Code>AccessDenied</Code></Error>")
        elif key and key[1] != self.server.key:
            self.reply(400, b"<Error><Code>ExpiredToken</Code></Error>")
        elif not (span and self.server.has_ranges):
            self.reply(200, data)
        elif int(span[1]) >= len(data):
            self.reply(416, b"<Error><Code>InvalidRange</Code></Error>")
        else:
            self.reply(206, data[int(span[1]) : int(span[2]) + 1])

    def do_HEAD(self):
        self.do_GET()


@pytest.fixture(scope="module")
def clips() -> bytes:
    """An Arrow file with four clips of three frames."""
    schema, sink = pa.schema([("frames", pa.list_(pa.large_binary()))]), pa.BufferOutputStream()
    with pa.ipc.new_file(sink, schema) as writer:
        for clip in range(4):
            writer.write_batch(pa.record_batch([[[bytes([clip, frame]) * 20_000 for frame in range(3)]]], schema))
    return sink.getvalue().to_pybytes()


@pytest.fixture
def server(clips, tmp_path, monkeypatch) -> Iterator[Server]:
    """The server. S3 clients take their keys from the file of `write_key`."""
    s3fs = pytest.importorskip("s3fs")
    with Server(("127.0.0.1", 0), Handler) as server:
        server.files = {"rgb.arrow": clips, "rgb.index": make_range_index(pa.BufferReader(clips))[0]}
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{server.server_port}")
        monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "credentials"))
        monkeypatch.setenv("AWS_CONFIG_FILE", os.devnull)
        monkeypatch.delenv("AWS_ACCESS_KEY_ID")
        monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
        monkeypatch.setattr("gblend.storage.store_errors.WAITS_S", ())
        s3fs.S3FileSystem.clear_instance_cache()
        yield server
        s3fs.S3FileSystem.clear_instance_cache()
        server.shutdown()


def write_key(key: str) -> None:
    with open(os.environ["AWS_SHARED_CREDENTIALS_FILE"], "w") as file:
        file.write(f"[default]\naws_access_key_id={key}\naws_secret_access_key=secret\n")


def url_of(scheme: str) -> str:
    return "s3://bucket" if scheme == "s3" else os.environ["AWS_ENDPOINT_URL"]


def stored(scheme: str, clips: bytes) -> StoredFile:
    return StoredFile(url=f"{url_of(scheme)}/rgb.arrow", sha256=hashlib.sha256(clips).hexdigest(), size=len(clips))


def last_frame(scheme: str, clips: bytes) -> bytes:
    return RangeFile(url_of(scheme), "rgb.arrow", stored(scheme, clips), None).read_images(3, range(2, 3))[0]


def test_credentials_that_are_given_or_renewed_after_an_error_are_used(server, clips):
    store = Store("s3://bucket")
    with pytest.raises(StoreError, match="there are no credentials"):
        store.read("rgb.arrow")
    write_key("FIRST")
    assert store.read("rgb.arrow") == clips
    server.key = "SECOND"
    with pytest.raises(StoreError, match="the credentials have expired; renew them"):
        store.read("rgb.arrow")
    write_key("SECOND")
    assert Store("s3://bucket").read("rgb.arrow") == store.read("rgb.arrow") == clips


def test_threads_share_one_client_also_after_the_keys_have_changed(server):
    def client(_):
        store = Store("s3://bucket")
        store.read("rgb.index")
        return store.fs

    for server.key in ("FIRST", "SECOND"):
        write_key(server.key)
        assert len({id(fs) for fs in list(request_pool().map(client, range(4)))}) == 1


@pytest.mark.parametrize("scheme", ["s3", "http"])
def test_a_range_after_the_end_of_a_file_means_damage_and_no_network_fault(server, clips, scheme):
    write_key("FIRST")
    assert last_frame(scheme, clips) == bytes([3, 2]) * 20_000
    server.files["rgb.arrow"] = clips[:1000]
    with pytest.raises(InputError, match="it has changed or is damaged"):
        last_frame(scheme, clips)


def test_a_web_server_without_ranges_is_named_and_serves_whole_copies(server, clips, tmp_path, monkeypatch):
    server.has_ranges = False
    with pytest.raises(StoreError, match=r"does not support byte ranges; .*--cache-gib"):
        last_frame("http", clips)
    monkeypatch.setattr("gblend.storage.shard_cache.CHUNK_BYTES", len(clips) // 5)
    assert ShardCache(str(tmp_path / "cache"), limit_bytes=2**20).open(stored("http", clips)) == clips
