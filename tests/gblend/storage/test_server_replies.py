"""Redirects, mistakes in the setup of S3, and folders of Azure, with the real clients and a scripted server."""

import os
import threading
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, unquote, urlsplit

import pytest

from gblend.errors import StoreError
from gblend.storage.files import Store, delete, read_bytes
from gblend.storage.store_errors import is_permanent
from gblend.storage.web_cache import cached_download


@pytest.fixture
def serve(monkeypatch):
    """Start a server whose status, headers and body come from a function of the request, and return its URL."""
    monkeypatch.setattr("gblend.storage.store_errors.WAITS_S", ())

    def start(reply):
        def handle(request):
            status, headers, body = reply(request)
            request.send_response_only(status)
            for name, value in {"Content-Length": len(body), **headers}.items():
                request.send_header(name, str(value))
            request.end_headers()
            request.wfile.write(b"" if request.command == "HEAD" else body.encode())

        handler = type("Handler", (BaseHTTPRequestHandler,), dict.fromkeys(("do_GET", "do_HEAD", "do_DELETE"), handle))
        server = servers.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), handler))
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        servers.callback(server.shutdown)
        return f"http://127.0.0.1:{server.server_port}"

    with ExitStack() as servers:
        yield start


@pytest.mark.parametrize("target", ["/a%7Eb?type=a%2Fb&name=UTF-8%27%27a.pt&Signature=a~b%3D", "/my weights.pt"])
def test_a_redirect_is_followed_as_it_is_spelled(serve, tmp_path, target):
    replies = {"/a.pt": (302, {"Location": target}, ""), target.replace(" ", "%20"): (200, {}, "weights")}
    url = serve(lambda request: replies.get(request.path, (403, {}, ""))) + "/a.pt"
    assert read_bytes(url) == read_bytes(cached_download(url, str(tmp_path))) == b"weights"


PROFILES = """
[profile sso]
sso_session = lab
sso_account_id = 111111111111
sso_role_name = reader
[sso-session lab]
sso_region = us-east-1
sso_start_url = http://127.0.0.1/start
[profile process]
credential_process = false
[profile role]
role_arn = arn:aws:iam::111111111111:role/reader
source_profile = missing
"""
KEYS = {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b"}


@pytest.mark.parametrize(
    ("variables", "hint"),
    [
        ({"AWS_PROFILE": "misspelt"}, "AWS_PROFILE"),
        ({"AWS_PROFILE": "sso"}, "aws sso login"),
        ({"AWS_PROFILE": "process"}, "credential_process"),
        ({"AWS_PROFILE": "role"}, "incomplete"),
        (KEYS, "does not know the credentials"),
        (KEYS | {"AWS_DEFAULT_REGION": "US East"}, "AWS_DEFAULT_REGION"),
        (KEYS | {"AWS_ENDPOINT_URL": "127.0.0.1"}, "must begin with https://"),
    ],
)
def test_a_wrong_setup_of_s3_is_not_waited_for(serve, tmp_path, monkeypatch, request, capsys, variables, hint):
    forget_clients = pytest.importorskip("s3fs").S3FileSystem.clear_instance_cache
    forget_clients()
    request.addfinalizer(forget_clients)
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    (tmp_path / "config").write_text(PROFILES)
    url = serve(lambda _: (401, {}, "<Error><Code>Unauthorized</Code></Error>"))
    local = {"HOME": tmp_path, "AWS_CONFIG_FILE": tmp_path / "config", "AWS_EC2_METADATA_DISABLED": "true"}
    for name, value in {**local, "AWS_ENDPOINT_URL": url, **variables}.items():
        monkeypatch.setenv(name, str(value))
    monkeypatch.setattr("logging.root.handlers", [])  # As on the command line.
    for use in (Store.entries, Store.info):
        with pytest.raises(StoreError, match=hint) as raised:
            use(Store("s3://private/videos"))
        assert "attempts" not in str(raised.value)
    assert "Traceback" not in capsys.readouterr().err


def test_a_timeout_of_s3_and_an_outage_of_a_role_are_waited_for():
    errors = pytest.importorskip("botocore.exceptions")
    timeout = {"Error": {"Code": "RequestTimeout"}, "ResponseMetadata": {"HTTPStatusCode": 400}}
    assert not is_permanent(errors.ClientError(timeout, "PutObject"))
    assert not is_permanent(errors.CredentialRetrievalError(provider="container-role", error_msg=""))


def test_folders_of_a_hierarchical_namespace_are_deleted(serve, monkeypatch, request):
    forget_clients = pytest.importorskip("adlfs").AzureBlobFileSystem.clear_instance_cache
    forget_clients()
    request.addfinalizer(forget_clients)
    names = {"state", "state/1", "state/1/a.pt", "state/1/empty", "state/2", "state2", "state2/a.pt"}

    def reply(request):
        url = urlsplit(request.path)
        name, query = unquote(url.path).removeprefix("/test/work").strip("/"), parse_qs(url.query)
        if query.get("comp") == ["list"]:
            blobs = "".join(
                f"<Blob><Name>{each}</Name><Properties><Content-Length>{int('.' in each)}</Content-Length>"
                "<BlobType>BlockBlob</BlobType></Properties>"
                f"<Metadata>{'<hdi_isfolder>true</hdi_isfolder>' * ('.' not in each)}</Metadata></Blob>"
                for each in sorted(names)
                if each.startswith(query["prefix"][0])
            )
            listing = f'<EnumerationResults ContainerName="work"><Blobs>{blobs}</Blobs></EnumerationResults>'
            return 200, {"Content-Type": "application/xml"}, listing
        if name not in names:
            return 404, {"x-ms-error-code": "BlobNotFound"}, ""
        if request.command != "DELETE":
            return 200, {"x-ms-meta-hdi_isfolder": str("." not in name).lower(), "x-ms-blob-type": "BlockBlob"}, ""
        if any(each.startswith(f"{name}/") for each in names):
            return 409, {"x-ms-error-code": "DirectoryIsNotEmpty"}, ""
        names.remove(name)
        return 202, {}, ""

    account = f"AccountName=test;AccountKey=dGVzdA==;BlobEndpoint={serve(reply)}/test;"
    monkeypatch.setenv("AZURE_STORAGE_CONNECTION_STRING", account)
    delete("abfs://work/state")
    assert names == {"state2", "state2/a.pt"}
