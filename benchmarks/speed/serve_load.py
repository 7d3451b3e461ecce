"""Measures examples/serve.py on loopback, with 24 clients that send requests, and 8 more that stall in an upload.

    python -m benchmarks.serve_load RUN FILE [--check]

Rounds with and without the stalling clients take turns. Budget: 0.8 of the predictions per second without them.
"""

import argparse
import socket
import sys
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import requests
from ray import serve

from benchmarks.shared.table import table
from examples.serve import build
from gblend.workers.session import connect

HOST, CLIENTS, STALLING, REQUESTS, ROUNDS, BUDGET = "127.0.0.1", 24, 8, 120, 3, 0.8


@contextmanager
def service(run: str) -> Iterator[int]:
    """Serve a run on the connected cluster, and yield the port."""
    with socket.create_server((HOST, 0)) as free:
        port = free.getsockname()[1]
    serve.start(http_options={"host": HOST, "port": port})
    try:
        serve.run(build({"run": run}))
        yield port
    finally:
        serve.shutdown()


def post(port: int, **body: Any) -> requests.Response:
    """Send one request."""
    with requests.Session() as session:
        session.trust_env = False  # No proxy.
        return session.post(f"http://{HOST}:{port}/", timeout=120, **body)


@contextmanager
def stalling(port: int, count: int) -> Iterator[list[socket.socket]]:
    """Keep clients connected that have sent half of an upload."""
    with ExitStack() as stack:
        clients = [stack.enter_context(socket.create_connection((HOST, port))) for _ in range(count)]
        for client in clients:
            client.sendall(f"POST / HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 1000\r\n\r\n".encode() + bytes(500))
        yield clients


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("run", type=Path)
    parser.add_argument("file", type=Path, help="media file to upload")
    parser.add_argument("--check", action="store_true", help="exit with 1 outside the budget")
    args = parser.parse_args()
    upload, seconds = args.file.read_bytes(), {0: 0.0, STALLING: 0.0}
    statuses = {count: Counter[int]() for count in seconds}
    with connect(), service(str(args.run.resolve())) as port, ThreadPoolExecutor(CLIENTS) as pool:

        def send(count: int) -> Counter[int]:
            return Counter(pool.map(lambda _: post(port, data=upload).status_code, range(count)))

        send(CLIENTS)  # All decoders start.
        for count in [0, STALLING, STALLING, 0] * ROUNDS:
            with stalling(port, count):
                started_s = time.monotonic()
                statuses[count] += send(REQUESTS)
                seconds[count] += time.monotonic() - started_s
    rates = {count: statuses[count][200] / seconds[count] for count in seconds}
    rows = [[str(n), str(dict(statuses[n])), f"{rate:.1f}", f"{rate / rates[0]:.2f}"] for n, rate in rates.items()]
    print(table(["stalling", "statuses", "predictions per s", "ratio"], rows))
    return int(args.check and (rates[STALLING] < BUDGET * rates[0] or not statuses[STALLING].keys() <= {200, 503}))


if __name__ == "__main__":
    sys.exit(main())
