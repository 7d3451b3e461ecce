"""Servers for Google Cloud Storage and Azure on loopback, and the settings that lead the clients of a cloud there."""

import base64
import os
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import fsspec.config
import pytest

from tests.support.paths import ROOT

AZURE_KEY = base64.b64encode(b"test").decode()


@contextmanager
def serve(scheme: str, folder: Path) -> Iterator[str]:
    """Yield the endpoint of a new server for ``gs`` or ``abfs``. Skip the test if the server is not installed."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    if scheme == "gs":
        pytest.importorskip("gcp_storage_emulator", reason="pip install gcp-storage-emulator")
        command = [sys.executable, *f"-m gcp_storage_emulator start --host 127.0.0.1 --port {port} --in-memory".split()]
    else:
        program = shutil.which("azurite-blob") or shutil.which(ROOT / ".venv/azurite/node_modules/.bin/azurite-blob")
        if program is None:
            pytest.skip("Azurite is missing: npm install --prefix .venv/azurite azurite")
        flags = f"--blobHost 127.0.0.1 --blobPort {port} --inMemoryPersistence --skipApiVersionCheck --disableTelemetry"
        command = [program, *flags.split()]
    variables, log = {**os.environ, "AZURITE_ACCOUNTS": f"test:{AZURE_KEY}"}, folder / "server.log"
    with log.open("w") as out, subprocess.Popen(command, cwd=folder, env=variables, stdout=out, stderr=out) as server:
        try:
            deadline_s = time.monotonic() + 120
            while not _listens(port):
                if server.poll() is not None or time.monotonic() > deadline_s:
                    pytest.fail(f"the server for {scheme}:// does not start: {log.read_text()[-300:]}")
                time.sleep(0.1)
            yield f"http://127.0.0.1:{port}"
        finally:
            server.kill()


def _listens(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


def azure_connection(endpoint: str, key: str = AZURE_KEY) -> str:
    return f"DefaultEndpointsProtocol=http;AccountName=test;AccountKey={key};BlobEndpoint={endpoint}/test;"


@contextmanager
def clients_of(scheme: str, endpoint: str) -> Iterator[None]:
    """Lead new clients to an endpoint, with credentials, so that none asks a metadata address for some."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("no_proxy", "127.0.0.1")
        if scheme == "s3":
            patch.setenv("AWS_ENDPOINT_URL", endpoint)
            patch.setenv("AWS_MAX_ATTEMPTS", "1")
        elif scheme == "gs":
            patch.setenv("STORAGE_EMULATOR_HOST", endpoint)
            patch.setenv("GCSFS_EXPERIMENTAL_ZB_HNS_SUPPORT", "false")  # It needs gRPC, which the emulator lacks.
            patch.setitem(fsspec.config.conf, "gcs", {"token": "anon", "project": "test"})
        else:
            patch.setenv("AZURE_STORAGE_CONNECTION_STRING", azure_connection(endpoint))
        pytest.importorskip({"s3": "s3fs", "gs": "gcsfs", "abfs": "adlfs"}[scheme])
        fsspec.get_filesystem_class(scheme).clear_instance_cache()
        try:
            yield
        finally:
            fsspec.get_filesystem_class(scheme).clear_instance_cache()
