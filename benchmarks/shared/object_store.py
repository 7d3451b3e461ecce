"""An S3 server on loopback that serves a directory, adds latency and faults, and counts requests and bytes.

    python -m benchmarks.object_store DIRECTORY SOCKET

Each folder of the directory is a bucket. It takes a tenth of moto's CPU time for a request, so that a benchmark on two
cores measures the client. It checks no credentials. `object_store` runs it for a block of Python code.
"""

import asyncio
import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import quote
from xml.sax.saxutils import escape

from aiohttp import web

from benchmarks.shared.job import ROOT


@dataclass(frozen=True, kw_only=True, slots=True)
class ObjectStore:
    """A running server."""

    endpoint: str

    @property
    def environment(self) -> dict[str, str]:
        """Variables that lead S3 clients to this server."""
        keys = {"AWS_ACCESS_KEY_ID": "any", "AWS_SECRET_ACCESS_KEY": "any", "AWS_DEFAULT_REGION": "us-east-1"}
        return {**keys, "AWS_ENDPOINT_URL": self.endpoint, "AWS_EC2_METADATA_DISABLED": "true"}

    def take_counts(
        self, *, latency_s: float = 0.0, throttle_every: int = 0, drop_every: int = 0, upload_bytes_per_s: float = 0.0
    ) -> Counter[str]:
        """Return the ``requests``, the ``bytes`` read and the ``faults`` since the last call, and set how it goes on.

        Every n-th read of an object is rejected with 503, or its connection is dropped in the middle of the body.
        ``upload_bytes_per_s`` limits each connection.
        """
        faults = {"throttle_every": throttle_every, "drop_every": drop_every}
        settings = json.dumps({"latency_s": latency_s, "upload_bytes_per_s": upload_bytes_per_s, **faults})
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"{self.endpoint}/", data=settings.encode()) as reply:
            return Counter(json.load(reply))


@contextmanager
def object_store(directory: Path) -> Iterator[ObjectStore]:
    """Serve a directory during a ``with`` block, on a free port."""
    with socket.create_server(("127.0.0.1", 0), backlog=1024) as server:
        command = [sys.executable, "-m", "benchmarks.shared.object_store", str(directory), str(server.fileno())]
        process = subprocess.Popen(command, cwd=ROOT, pass_fds=[server.fileno()])
        try:
            yield ObjectStore(endpoint=f"http://127.0.0.1:{server.getsockname()[1]}")
        finally:
            process.terminate()
            process.wait()


class Server:
    """The requests of S3 that s3fs sends."""

    def __init__(self, root: Path, uploads: Path) -> None:
        self._root, self._uploads = root.resolve(), uploads
        self._counts: Counter[str] = Counter()
        self._settings: dict[str, Any] = {"latency_s": 0.0, "throttle_every": 0, "drop_every": 0}
        self._uploading = 0

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Reply to a request."""
        if request.path == "/":
            counts, self._counts, self._settings = self._counts, Counter(), json.loads(await request.read())
            return web.json_response(counts)
        self._counts["requests"] += 1
        await asyncio.sleep(self._settings["latency_s"])
        bucket, _, key = request.path.lstrip("/").partition("/")
        path = self._root / bucket / key
        if ".." in request.path.split("/") or not (self._root / bucket).is_dir():
            return _error(404, "NoSuchBucket")
        if not key:
            return self._list(path, request) if request.method == "GET" else web.Response()
        if request.method in ("GET", "HEAD"):
            return await self._get(path, request) if path.is_file() else _error(404, "NoSuchKey")
        if request.method == "DELETE":
            if "uploadId" in request.query:
                shutil.rmtree(self._uploads / Path(request.query["uploadId"]).name)
            elif path.is_file():
                path.unlink()
            return web.Response(status=204)
        return await self._upload(path, request)

    async def _get(self, path: Path, request: web.BaseRequest) -> web.StreamResponse:
        stat = path.stat()
        headers = {"ETag": f'"{stat.st_mtime_ns}"', "Last-Modified": "Thu, 01 Jan 2026 00:00:00 GMT"}
        if request.method == "HEAD":
            return web.Response(headers={**headers, "Content-Length": str(stat.st_size)})
        self._counts["reads"] += 1
        if self._is_due("throttle_every"):
            return _error(503, "SlowDown")
        start, end, _ = request.http_range.indices(stat.st_size)
        if "Range" in request.headers:
            if start >= stat.st_size:
                return _error(416, "InvalidRange")
            headers["Content-Range"] = f"bytes {start}-{end - 1}/{stat.st_size}"
        with path.open("rb", buffering=0) as file:
            body = os.pread(file.fileno(), end - start, start)
        self._counts["bytes"] += len(body)
        status = 206 if "Range" in request.headers else 200
        if not self._is_due("drop_every"):
            return web.Response(body=body, status=status, headers=headers)
        response = web.StreamResponse(status=status, headers={**headers, "Content-Length": str(len(body))})
        await response.prepare(request)
        await response.write(body[: len(body) // 2])
        assert request.transport is not None
        request.transport.close()
        return response

    def _is_due(self, fault: str) -> bool:
        is_due = self._settings[fault] > 0 and self._counts["reads"] % self._settings[fault] == 0
        self._counts["faults"] += is_due
        return is_due

    async def _upload(self, path: Path, request: web.BaseRequest) -> web.Response:
        """Store an object, or begin, continue or complete a multipart upload."""
        if "Expect" in request.headers:
            await request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        if "uploads" in request.query:
            return _xml("InitiateMultipartUploadResult", _tags(UploadId=Path(tempfile.mkdtemp(dir=self._uploads)).name))
        upload = self._uploads / Path(request.query.get("uploadId", "")).name
        with tempfile.NamedTemporaryFile(dir=self._uploads, delete=False) as file:
            if request.method == "PUT":
                await self._receive(request, file)
            else:
                for part in sorted(upload.iterdir()):
                    with part.open("rb") as source:
                        os.sendfile(file.fileno(), source.fileno(), 0, part.stat().st_size)
                shutil.rmtree(upload)
        target = upload / f"{int(request.query['partNumber']):05d}" if "partNumber" in request.query else path
        target.parent.mkdir(parents=True, exist_ok=True)
        os.replace(file.name, target)
        is_put = request.method == "PUT"
        return web.Response(headers={"ETag": '"0"'}) if is_put else _xml("CompleteMultipartUploadResult", "")

    async def _receive(self, request: web.BaseRequest, file: Any) -> None:
        started_s = time.monotonic()
        self._uploading += 1
        self._counts["uploads at once"] = max(self._counts["uploads at once"], self._uploading)
        try:
            async for chunk in request.content.iter_any():
                file.write(chunk)
            if rate := self._settings.get("upload_bytes_per_s"):
                await asyncio.sleep(started_s + file.tell() / rate - time.monotonic())
        finally:
            self._uploading -= 1

    def _list(self, bucket: Path, request: web.BaseRequest) -> web.Response:
        """List all objects with a prefix, on one page."""
        prefix, entries = request.query.get("prefix", ""), []
        folder = bucket / prefix.rpartition("/")[0]
        is_flat = not request.query.get("delimiter")
        for path in sorted(folder.rglob("*") if is_flat else folder.glob("*")):
            key = path.relative_to(bucket).as_posix()
            if not key.startswith(prefix):
                continue
            if path.is_file():
                facts = _tags(Key=quote(key), Size=path.stat().st_size, LastModified="2026-01-01T00:00:00Z")
                entries.append(f"<Contents>{facts}</Contents>")
            elif not is_flat and any(below.is_file() for below in path.rglob("*")):
                entries.append(f"<CommonPrefixes>{_tags(Prefix=quote(f'{key}/'))}</CommonPrefixes>")
        facts = _tags(KeyCount=len(entries), IsTruncated="false", EncodingType="url")
        return _xml("ListBucketResult", facts + "".join(entries))


def _tags(**values: object) -> str:
    return "".join(f"<{name}>{escape(str(value))}</{name}>" for name, value in values.items())


def _xml(name: str, contents: str, status: int = 200) -> web.Response:
    return web.Response(text=f"<{name}>{contents}</{name}>", status=status, content_type="application/xml")


def _error(status: int, code: str) -> web.Response:
    return _xml("Error", _tags(Code=code, Message=code), status)


async def serve(directory: Path, listening: socket.socket) -> None:
    """Serve until the process that has started this one ends."""
    parent = os.getppid()
    with tempfile.TemporaryDirectory(prefix=".uploads-", dir=directory) as uploads:
        server = web.Server(Server(directory, Path(uploads)).handle, access_log=None)
        await asyncio.get_running_loop().create_server(server, sock=listening, backlog=1024)
        while os.getppid() == parent:
            await asyncio.sleep(1.0)


if __name__ == "__main__":
    asyncio.run(serve(Path(sys.argv[1]), socket.socket(fileno=int(sys.argv[2]))))
