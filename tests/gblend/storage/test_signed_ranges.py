"""Byte ranges through presigned URLs: what reaches an S3 server with TLS, and when s3fs makes the request instead."""

import re
import shutil
import ssl
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from unittest.mock import Mock
from urllib.parse import parse_qs, urlsplit

import fsspec.config
import pytest

from gblend.errors import StoreError
from gblend.storage import signed_ranges
from gblend.storage.files import Store
from gblend.storage.signed_ranges import read_range

DATA = bytes(range(256)) * 40


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def do_GET(self):
        server, query = self.server, parse_qs(urlsplit(self.path).query)
        way = "url" if query else "header"
        credential = query.get("X-Amz-Credential", [self.headers.get("Authorization", "")])[0]
        server.seen.append((way, credential, self.client_address[1], self.headers.get("x-amz-request-payer")))
        start, last = map(int, re.findall(r"\d+", self.headers["Range"]))
        status, body = 206, DATA[start : last + 1]
        if f"{server.key}/" not in credential:
            status, body = 400, b"<Error><Code>ExpiredToken</Code></Error>"
        elif way == "url" and server.refuses_urls:
            status, body = 403, b"<Error><Code>AccessDenied</Code></Error>"
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
        self.close_connection = server.hangs_up


def certificate(folder, name):
    if not shutil.which("openssl"):
        pytest.skip("certificates are made with openssl")
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=test"
    files = ["-keyout", f"{folder}/{name}.key", "-out", f"{folder}/{name}.pem"]
    subprocess.run(
        [*command.split(), "-addext", "subjectAltName=IP:127.0.0.1", *files], check=True, capture_output=True
    )
    return f"{folder}/{name}.pem", f"{folder}/{name}.key"


@pytest.fixture
def server(tmp_path, monkeypatch):
    s3fs = pytest.importorskip("s3fs")
    context, files = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), certificate(tmp_path, "server")
    context.load_cert_chain(*files)
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        vars(server).update(seen=[], key="FIRST", refuses_urls=False, hangs_up=False, block_on_close=False)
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
        data = store.request("a b+c.arrow", lambda fs, path, at=at: read_range(fs, path, at, at + 1000))
        assert data == DATA[at : at + 1000]


def ways(server):
    return [way for way, *_ in server.seen]


def test_ranges_have_the_users_key_region_and_certificates_and_share_a_connection(server):
    read(5)
    assert ways(server) == ["url"] * 5
    ((_, credential, _, _),) = {*server.seen}
    assert re.fullmatch(r"FIRST/\d{8}/eu-west-1/s3/aws4_request", credential)


def test_a_server_with_another_certificate_gets_no_request(server, tmp_path, monkeypatch):
    monkeypatch.setenv("AWS_CA_BUNDLE", certificate(tmp_path, "other")[0])
    monkeypatch.setattr("s3fs.S3FileSystem.retries", 1)
    with pytest.raises(StoreError):
        read()
    assert server.seen == []


def test_a_connection_that_the_server_has_closed_is_replaced(server):
    server.hangs_up = True
    read(4)
    assert ways(server) == ["url"] * 4


def test_renewed_credentials_sign_new_urls(server, monkeypatch):
    read()
    server.key = "SECOND"
    with pytest.raises(StoreError, match="the credentials have expired; renew them"):
        read()
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "SECOND")
    read(3)
    assert [(way, credential[:6]) for way, credential, *_ in server.seen[-3:]] == [("url", "SECOND")] * 3


def test_a_store_that_refuses_urls_is_read_by_s3fs_with_one_note(server, lines):
    server.refuses_urls = True
    read(signed_ranges.MAX_FAILURES + 3)
    assert ways(server) == ["url", "header"] * signed_ranges.MAX_FAILURES + ["header"] * 3
    (note,) = lines
    assert "refuses presigned URLs (HTTP 403)" in note


def test_s3fs_reads_a_range_whose_url_cannot_be_signed(server, monkeypatch):
    from botocore.exceptions import NoCredentialsError

    with monkeypatch.context() as patch:
        patch.setattr("s3fs.S3FileSystem.sign", Mock(side_effect=NoCredentialsError()))
        read()
    read()
    assert [(way, "FIRST/" in credential) for way, credential, *_ in server.seen] == [("header", True), ("url", True)]


def test_settings_that_a_url_does_not_carry_keep_s3fs(server, monkeypatch):
    monkeypatch.setitem(fsspec.config.conf, "s3", {"requester_pays": True})
    read(2)
    assert ways(server) == ["header"] * 2


def test_a_proxy_is_not_bypassed(server, monkeypatch):
    monkeypatch.setattr("s3fs.S3FileSystem.retries", 1)
    monkeypatch.setenv("https_proxy", f"http://127.0.0.1:{server.server_port}")  # It fails, because it expects TLS.
    for name in ("no_proxy", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
    with pytest.raises(StoreError):
        read()
    assert server.seen == []
