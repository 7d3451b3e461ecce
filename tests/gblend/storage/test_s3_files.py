"""Files on S3: others see them at once or not at all, and a store that refuses or does not respond is one line."""

import json
import multiprocessing
import socket
import threading
import time
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from gblend.errors import StoreError
from gblend.pipelines.media.root import MediaRoot
from gblend.storage.files import Store
from tests.support.s3_objects import objects, put

pytestmark = pytest.mark.slow

boto3 = pytest.importorskip("boto3", reason="the S3 tests need moto[server]")


def publish_file(url, name, size):
    """Publish a large file; the test below runs this in another process and kills it."""
    with Store(url).publish([name]) as paths, open(paths[name], "wb") as file:
        file.truncate(size)


def test_an_upload_in_parts_that_is_killed_is_invisible(s3_server, s3_client, s3_bucket):
    url = f"s3://{s3_bucket}"
    process = multiprocessing.get_context("forkserver").Process(target=publish_file, args=(url, "rgb.arrow", 160 << 20))
    process.start()
    deadline_s = time.monotonic() + 60
    while not any(f"/{s3_bucket}/rgb.arrow?" in line for line in s3_server.requests()):
        assert process.is_alive()
        assert time.monotonic() < deadline_s
        time.sleep(0.01)
    process.kill()
    process.join()
    assert len(s3_client.list_multipart_uploads(Bucket=s3_bucket)["Uploads"]) == 1
    assert Store(url).size("rgb.arrow") is None
    assert "Contents" not in s3_client.list_objects_v2(Bucket=s3_bucket)


def test_what_other_processes_write_and_remove_is_seen_at_once(s3_client, s3_bucket):
    store = Store(f"s3://{s3_bucket}/data")
    for _ in range(2):
        assert not store.is_directory()
        assert (store.size("train/a/x"), store.read("train/a/x"), store.directories("train")) == (None, None, [])
        put(s3_client, s3_bucket, "data/train/a/x", b"12")
        assert store.is_directory()
        assert (store.size("train/a/x"), store.read("train/a/x"), store.directories("train")) == (2, b"12", ["a"])
        s3_client.delete_object(Bucket=s3_bucket, Key="data/train/a/x")


def test_removing_a_prefix_spares_what_only_begins_alike(s3_client, s3_bucket):
    for key in ("d/train/1/x", "d/train/1/y", "d/train/10/x", "d/train/1.json"):
        put(s3_client, s3_bucket, key, b"1")
    store = Store(f"s3://{s3_bucket}/d")
    store.remove("train/1")
    store.remove("train/none")
    assert sorted(objects(s3_client, s3_bucket, "d")) == ["train/1.json", "train/10/x"]


def test_a_removal_that_is_denied_is_an_error(s3_client, s3_bucket, monkeypatch):
    put(s3_client, s3_bucket, "done.json", b"1")
    store = Store(f"s3://{s3_bucket}")

    async def denied(fs, path):
        raise PermissionError("Access Denied")

    monkeypatch.setattr(type(store.fs), "_rm_file", denied)
    store.fs.clear_instance_cache()  # A client binds its methods when it is made.
    store = Store(store.url)
    with pytest.raises(StoreError, match="access is denied"):
        store.remove("done.json")
    store.fs.clear_instance_cache()


def test_credentials_that_are_wrong_or_may_not_write_are_said_without_repeating_them(s3_server, s3_bucket, monkeypatch):
    fs = type(Store(f"s3://{s3_bucket}").fs)
    iam = boto3.client("iam")
    user = f"reader-{s3_bucket}"
    iam.create_user(UserName=user)
    allowed = {"Effect": "Allow", "Action": ["s3:Get*", "s3:List*"], "Resource": "*"}
    document = json.dumps({"Version": "2012-10-17", "Statement": [allowed]})
    iam.put_user_policy(UserName=user, PolicyName="read", PolicyDocument=document)
    key = iam.create_access_key(UserName=user)["AccessKey"]

    plain = {"Content-Type": "text/plain"}

    def enforce(after):
        request = urllib.request.Request(f"{s3_server.endpoint}/moto-api/reset-auth", after.encode(), plain)
        urllib.request.urlopen(request, timeout=60).close()

    def problem(access, secret):
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", access)
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", secret)
        fs.clear_instance_cache()  # A process meets one set of credentials; this test stands for several.
        with pytest.raises(StoreError) as caught:
            Store(f"s3://{s3_bucket}/data").write("x", b"1")
        assert access not in str(caught.value)
        assert secret not in str(caught.value)
        assert s3_server.endpoint not in str(caught.value)
        return str(caught.value)

    monkeypatch.setenv("AWS_MAX_ATTEMPTS", "1")  # moto then fails at requests without credentials.
    enforce("0")
    try:
        assert "access key is not known" in problem("AKIAUNKNOWN", "some-secret")
        assert "secret key is wrong" in problem(key["AccessKeyId"], "some-secret")
        assert "s3:PutObject" in problem(key["AccessKeyId"], key["SecretAccessKey"])
    finally:
        enforce("inf")
        fs.clear_instance_cache()


@pytest.fixture
def refusing_endpoint(monkeypatch):
    """An endpoint that refuses connections: its port is reserved by this process, which does not listen."""
    fs = type(Store("s3://bucket").fs)
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{reserved.getsockname()[1]}")
        monkeypatch.setenv("AWS_MAX_ATTEMPTS", "1")
        fs.clear_instance_cache()
        yield
        fs.clear_instance_cache()


def test_a_network_that_fails_is_an_error_for_input_and_output(refusing_endpoint, monkeypatch):
    monkeypatch.setattr("time.sleep", lambda seconds: None)
    with pytest.raises(StoreError) as caught, MediaRoot(url="s3://bucket/v").entry("a.mp4").on_disk():
        pass
    assert "EndpointConnectionError" in str(caught.value)
    assert "127.0.0.1" not in str(caught.value)
    with pytest.raises(StoreError, match=r"s3://bucket/data cannot be used, 7 attempts failed: EndpointConnectionErr"):
        Store("s3://bucket/data").write("x", b"1")


@pytest.mark.parametrize(
    ("status", "code", "cause"),
    [(400, "ExpiredToken", "credentials have expired"), (403, "InvalidAccessKeyId", "check AWS_ACCESS_KEY_ID")],
)
def test_bad_credentials_are_named_at_once_also_where_the_reply_has_no_body(monkeypatch, status, code, cause):
    """moto lets no token expire, so this server replies with the status and the code of S3's list of errors."""

    class Reject(BaseHTTPRequestHandler):
        def do_HEAD(self):
            self.send_response(status)
            self.end_headers()

        def do_GET(self):
            self.do_HEAD()
            self.wfile.write(f"<Error><Code>{code}</Code></Error>".encode())

    fs = type(Store("s3://bucket").fs)
    monkeypatch.setattr("gblend.storage.store_errors.WAITS_S", ())
    with ThreadingHTTPServer(("127.0.0.1", 0), Reject) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{server.server_port}")
        fs.clear_instance_cache()
        try:
            for request in (Store("s3://bucket/data").info, Store("s3://bucket/data").read):
                with pytest.raises(StoreError, match=f"^s3://bucket/data cannot be used: .*{cause}"):
                    request("dataset.json")
        finally:
            fs.clear_instance_cache()
            server.shutdown()
