"""Byte ranges through obstore: what reaches an S3 server with TLS, and when s3fs makes the request instead."""

import json
import os
import re
import shutil
import signal
import ssl
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace
from urllib.parse import unquote

import fsspec.config
import pytest

from gblend.errors import StoreError
from gblend.storage import s3_ranges
from gblend.storage.clients import open_fs
from gblend.storage.files import Store
from gblend.storage.s3_ranges import read_range

DATA, NAME = bytes(range(256)) * 40, "a b+c%20é~.arrow"


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    used_s = None

    def log_message(self, *_):
        pass

    def do_GET(self):
        server, headers = self.server, self.headers
        if self.used_s is not None and time.monotonic() - self.used_s > server.forgets_s:
            server.dropped.append(self.path)
            self.rfile.read()  # As a firewall that has forgotten the connection: no reply, until the client hangs up.
            self.close_connection = True
            return
        client = "s3fs" if "botocore" in headers["User-Agent"].lower() else "obstore"
        credential = headers.get("Authorization", "").partition("Credential=")[2].partition(",")[0]
        server.seen.append(
            SimpleNamespace(client=client, credential=credential, port=self.client_address[1], headers=headers)
        )
        start, last = map(int, re.findall(r"\d+", headers["Range"]))
        status, body = 206, DATA[start : last + 1]
        if unquote(self.path) != f"/bucket/{NAME}":
            status, body = 404, b"<Error><Code>NoSuchKey</Code></Error>"
        elif credential.partition("/")[0] not in server.keys:
            status, body = 400, b"<Error><Code>ExpiredToken</Code></Error>"
        elif client == "obstore" and server.refuses_obstore:
            status, body = 403, b"<Error><Code>AccessDenied</Code></Error>"
        elif time.monotonic() < server.busy_until_s:
            status, body = 503, b"<Error><Code>SlowDown</Code><Message>Reduce your rate</Message></Error>"
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        if status == 206:
            self.send_header("Content-Range", f"bytes {start}-{last}/{len(DATA)}")
        if server.hangs_up:
            self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(body)
        self.used_s = time.monotonic()


class Server(ThreadingHTTPServer):
    request_queue_size, block_on_close = 128, False
    keys, refuses_obstore, hangs_up, busy_until_s, forgets_s = ("FIRST",), False, False, 0.0, float("inf")

    def handle_error(self, *_):
        pass


def certificate(folder, name):
    if not shutil.which("openssl"):
        pytest.skip("certificates are made with openssl")
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=test"
    files = ["-keyout", f"{folder}/{name}.key", "-out", f"{folder}/{name}.pem"]
    subprocess.run(
        [*command.split(), "-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE", *files],
        check=True,
        capture_output=True,
    )
    return f"{folder}/{name}.pem", f"{folder}/{name}.key"


@pytest.fixture
def server(tmp_path, monkeypatch):
    s3fs = pytest.importorskip("s3fs")
    context, files = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), certificate(tmp_path, "server")
    context.load_cert_chain(*files)
    with Server(("127.0.0.1", 0), Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        vars(server).update(seen=[], dropped=[])
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"https://127.0.0.1:{server.server_port}")
        monkeypatch.setenv("AWS_CA_BUNDLE", files[0])
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", "FIRST")
        monkeypatch.setenv("AWS_DEFAULT_REGION", "eu-west-1")
        monkeypatch.setenv("AWS_MAX_ATTEMPTS", "1")
        monkeypatch.setattr("gblend.storage.store_errors.WAITS_S", ())
        s3fs.S3FileSystem.clear_instance_cache()
        yield server
        s3fs.S3FileSystem.clear_instance_cache()
        server.shutdown()


def read(count=1):
    store = Store("s3://bucket")
    for at in range(count):
        assert store.request(NAME, lambda fs, path, at=at: read_range(fs, path, at, at + 1000)) == DATA[at : at + 1000]


def clients(server):
    return [request.client for request in server.seen]


def test_ranges_have_the_users_key_region_and_certificates_and_share_a_connection(server):
    read(50)
    assert clients(server) == ["obstore"] * 50
    # A connection returns to the pool in another thread. On a busy machine, the next range may begin before that.
    assert len({request.port for request in server.seen}) <= 3
    (credential,) = {request.credential for request in server.seen}
    assert re.fullmatch(r"FIRST/\d{8}/eu-west-1/s3/aws4_request", credential)


@pytest.mark.parametrize(
    ("settings", "key", "headers"),
    [
        ({"key": "OWN", "secret": "made-up", "token": "T"}, "OWN", {"x-amz-security-token": "T"}),
        ({"client_kwargs": {"aws_access_key_id": "OWN", "aws_secret_access_key": "made-up"}}, "OWN", {}),
        ({"requester_pays": True}, "FIRST", {"x-amz-security-token": "E", "x-amz-request-payer": "requester"}),
        ({"anon": True}, "", {}),
    ],
)
def test_the_settings_of_fsspec_precede_the_variables(server, monkeypatch, settings, key, headers):
    endpoint = os.environ["AWS_ENDPOINT_URL"]
    monkeypatch.setitem(fsspec.config.conf, "s3", {**settings, "endpoint_url": endpoint})
    monkeypatch.setenv("AWS_SESSION_TOKEN", "E")
    for name in ("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"):
        monkeypatch.setenv(name, f"{endpoint}/elsewhere")
    server.keys = (key,)
    read()
    (request,) = server.seen
    assert request.client == "obstore"
    names = ("x-amz-security-token", "x-amz-request-payer")
    assert {name: request.headers[name] for name in names if name in request.headers} == headers


def test_a_server_with_another_certificate_gets_no_request(server, tmp_path, monkeypatch):
    monkeypatch.setenv("AWS_CA_BUNDLE", certificate(tmp_path, "other")[0])
    monkeypatch.setattr("s3fs.S3FileSystem.retries", 1)
    with pytest.raises(StoreError):
        read()
    assert server.seen == []


def test_a_connection_that_the_server_has_closed_is_replaced(server):
    server.hangs_up = True
    read(4)
    assert clients(server) == ["obstore"] * 4


def test_a_connection_is_not_used_after_a_firewall_may_have_forgotten_it(server, monkeypatch):
    assert s3_ranges.IDLE_S <= 12  # That of s3fs.
    monkeypatch.setattr(s3_ranges, "IDLE_S", 0.1)
    server.forgets_s = 0.3
    read()
    time.sleep(0.4)
    read()
    assert (clients(server), server.dropped) == (["obstore"] * 2, [])


def test_throttling_pauses_obstore_for_a_moment_and_without_a_note(server, lines):
    read()
    server.busy_until_s = time.monotonic() + 0.5
    with ThreadPoolExecutor(32) as pool:
        list(pool.map(read, [1] * 32))
    assert "s3fs" in clients(server)
    time.sleep(1.1)
    server.seen.clear()
    read(3)
    assert (clients(server), lines) == (["obstore"] * 3, [])


def test_a_store_that_refuses_obstore_is_read_by_s3fs_for_ever_longer_with_one_note(server, monkeypatch, lines):
    clock = SimpleNamespace(now_s=0.0)
    monkeypatch.setattr(s3_ranges, "time", SimpleNamespace(monotonic=lambda: clock.now_s))
    monkeypatch.setattr(s3_ranges, "MAX_FAILURES", 2)
    server.refuses_obstore = True
    for pause_s in (1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 600):
        server.seen.clear()
        read(2)
        clock.now_s += pause_s - 0.5
        read()
        clock.now_s += 0.5
        assert clients(server) == ["obstore", "s3fs"] * 2 + ["s3fs"]
        assert len(lines) == (pause_s >= 64)
    assert "obstore cannot read from the store (PermissionDeniedError)" in lines[0]


def test_new_keys_are_used_after_the_former_ones_have_expired(server, monkeypatch):
    read()
    server.keys = ("SECOND",)
    with pytest.raises(StoreError, match="the credentials have expired; renew them"):
        read()
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "SECOND")
    read(3)
    assert [(each.client, each.credential[:6]) for each in server.seen[-3:]] == [("obstore", "SECOND")] * 3


def test_temporary_credentials_are_renewed_before_they_expire(server, tmp_path, monkeypatch):
    def issue(key):
        expiration = (datetime.now(UTC) + timedelta(minutes=5)).isoformat()
        keys = {"AccessKeyId": key, "SecretAccessKey": "made-up", "SessionToken": "T", "Expiration": expiration}
        (tmp_path / "keys.json").write_text(json.dumps({"Version": 1, **keys}))

    (tmp_path / "config").write_text(f"[default]\ncredential_process = cat {tmp_path}/keys.json\n")
    monkeypatch.setenv("AWS_CONFIG_FILE", f"{tmp_path}/config")
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", f"{tmp_path}/none")
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.setattr(s3_ranges, "CREDENTIALS_S", 0.1)
    for key in ("FIRST", "SECOND"):
        issue(key)
        server.keys = (key,)
        time.sleep(0.2)
        read()
    assert clients(server) == ["obstore"] * 2


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_fork_of_a_process_that_has_used_obstore_reads_with_s3fs(server):
    read()
    if not (child := os.fork()):
        status = 1
        try:
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            signal.alarm(30)
            read()
            status = 0
        finally:
            os._exit(status)
    assert os.waitpid(child, 0)[1] == 0
    read()
    assert clients(server) == ["obstore", "s3fs", "obstore"]


def test_s3fs_reads_if_obstore_is_not_installed(server, monkeypatch):
    monkeypatch.setitem(sys.modules, "obstore.store", None)
    read(2)
    assert clients(server) == ["s3fs"] * 2


def test_settings_that_obstore_does_not_get_keep_s3fs(server, monkeypatch):
    monkeypatch.setitem(fsspec.config.conf, "s3", {"client_kwargs": {"verify": os.environ["AWS_CA_BUNDLE"]}})
    read(2)
    assert clients(server) == ["s3fs"] * 2


def test_a_proxy_is_not_bypassed(server, monkeypatch):
    monkeypatch.setattr("s3fs.S3FileSystem.retries", 1)
    monkeypatch.setenv("https_proxy", f"http://127.0.0.1:{server.server_port}")  # It fails, because it expects TLS.
    for name in ("no_proxy", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
    with pytest.raises(StoreError):
        read()
    assert server.seen == []


@pytest.mark.parametrize(
    "variables", [{"no_proxy": "127.0.0.1:PORT"}, {"no_proxy": "*"}, {"no_proxy": "127.0.0.1", "NO_PROXY": "localhost"}]
)
def test_obstore_bypasses_a_proxy_where_s3fs_does(server, monkeypatch, variables):
    monkeypatch.delenv("NO_PROXY", raising=False)
    for name in ("https_proxy", "HTTPS_PROXY"):
        monkeypatch.setenv(name, f"http://127.0.0.1:{server.server_port}")  # It fails, because it expects TLS.
    for name, value in variables.items():
        monkeypatch.setenv(name, value.replace("PORT", str(server.server_port)))
    read()
    assert clients(server) == ["obstore"]


@pytest.mark.parametrize(
    ("bucket", "region", "variant", "address"),
    [
        ("bucket", "eu-south-1", "", "bucket.s3.eu-south-1.amazonaws.com"),
        ("my.bucket", "eu-south-1", "", "s3.eu-south-1.amazonaws.com/my.bucket"),
        ("bucket", "cn-north-1", "", "bucket.s3.cn-north-1.amazonaws.com.cn"),
        ("bucket", "us-west-2", "FIPS", "bucket.s3-fips.us-west-2.amazonaws.com"),
        ("bucket", "eu-south-1", "DUALSTACK", "bucket.s3.dualstack.eu-south-1.amazonaws.com"),
    ],
)
def test_obstore_gets_the_regional_endpoint(monkeypatch, bucket, region, variant, address):
    """The address is only computed: no request is made."""
    pytest.importorskip("s3fs")
    for name in ("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("AWS_DEFAULT_REGION", region)
    if variant:
        monkeypatch.setenv(f"AWS_USE_{variant}_ENDPOINT", "true")
    fs, _ = open_fs(f"s3://{bucket}", key="made-up", secret="made-up", skip_instance_cache=True)
    assert f"https://{address}" in s3_ranges._client_like(fs, bucket).config.values()
