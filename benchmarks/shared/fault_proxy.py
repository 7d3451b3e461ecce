"""A proxy on loopback in front of a store's server, which refuses or breaks the requests that a rule chooses."""

import http.client
import os
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, Literal
from urllib.parse import urlsplit

Fault = tuple[int, str] | Literal["drop", "cut"]
"""A status with an error code; a connection that ends before the store sees the request; or one that ends in the middle
of the reply, after the store has carried the request out."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Request:
    """A request of a client."""

    method: str
    path: str
    query: str
    headers: Message
    body: bytes

    @property
    def key(self) -> str:
        """The access key for S3 with which it is signed; empty if there is none."""
        return self.headers.get("Authorization", "").partition("Credential=")[2].partition("/")[0]


class FaultProxy(ThreadingHTTPServer):
    """The server. Its ``rule`` can be replaced at any time, and is called for one request at a time."""

    request_queue_size = 256

    def __init__(self, upstream: str) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.upstream, self.endpoint = urlsplit(upstream).netloc, f"http://127.0.0.1:{self.server_port}"
        self.rule: Callable[[Request], Fault | None] = lambda _: None
        self.deciding = threading.Lock()

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Report errors, except that a client has hung up."""
        if not isinstance(sys.exception(), ConnectionError):
            super().handle_error(request, client_address)


@contextmanager
def fault_proxy(upstream: str) -> Iterator[FaultProxy]:
    """Serve on a free port during a ``with`` block."""
    with FaultProxy(upstream) as proxy:
        threading.Thread(target=proxy.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield proxy
        finally:
            proxy.shutdown()


def issue_key(file: Path, key: str) -> None:
    """Replace a file of AWS credentials, as an agent does that renews temporary keys."""
    file.with_suffix(".new").write_text(f"[default]\naws_access_key_id={key}\naws_secret_access_key=secret\n")
    os.replace(file.with_suffix(".new"), file)


class _Handler(BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

    def log_message(self, format: str, *args: Any) -> None:
        """Log nothing."""

    def _serve(self) -> None:
        assert isinstance(self.server, FaultProxy)
        path, _, query = self.path.partition("?")
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        request = Request(method=self.command, path=path, query=query, headers=self.headers, body=body)
        with self.server.deciding:
            fault = self.server.rule(request)
        if isinstance(fault, tuple):
            status, code = fault
            text = f"<Error><Code>{code}</Code><Message>{code}</Message></Error>".encode()
            self._reply(status, {"content-type": "application/xml", "x-ms-error-code": code}, text)
        elif fault != "drop":
            with closing(http.client.HTTPConnection(self.server.upstream, timeout=120)) as store:
                headers = {name: value for name, value in self.headers.items() if name.lower() != "expect"}
                store.request(self.command, self.path, body or None, headers)
                reply = store.getresponse()
                headers, data = {name.lower(): value for name, value in reply.getheaders()}, reply.read()
            if data or fault != "cut":
                self._reply(reply.status, headers, data, is_cut=fault == "cut")
        self.close_connection |= fault in ("drop", "cut")

    def _reply(self, status: int, headers: dict[str, str], data: bytes, *, is_cut: bool = False) -> None:
        self.send_response_only(status)
        for name, value in {"content-length": str(len(data)), **headers}.items():
            if name not in ("connection", "transfer-encoding"):
                self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(data[: len(data) // 2] if is_cut else data)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = _serve  # noqa: N815 - the base class looks for these names
