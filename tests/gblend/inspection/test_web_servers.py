"""`inspect` of a dataset on a web server that lists no directories, or states no sizes."""

import re
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from gblend.inspection.inventory import take_inventory
from gblend.storage.dataset_files import lost_files, require_done
from gblend.storage.files import Store
from tests.support.edited_datasets import Collection


@contextmanager
def serving(folder, *, otherwise, size):
    """Send files and their ranges. ``otherwise`` is the status for all else, and ``size`` what HEAD states."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            file, asked = folder / self.path[1:], re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers.get("Range", ""))
            if not file.is_file():
                return self.send_error(otherwise)
            body = whole = file.read_bytes()
            self.send_response(206 if asked else 200)
            if asked:
                body = whole[int(asked[1]) : int(asked[2]) + 1]
                self.send_header("Content-Range", f"bytes {asked[1]}-{int(asked[1]) + len(body) - 1}/{len(whole)}")
            if size == "true" or (size == "zero" and self.command == "HEAD"):
                self.send_header("Content-Length", str(len(body) * (size == "true")))
            self.end_headers()
            self.wfile.write(body * (self.command == "GET"))

        def do_HEAD(self):
            self.do_GET()

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/data"
        finally:
            server.shutdown()


@pytest.fixture
def clips(one_process, tmp_path):
    clips = Collection(tmp_path, has_videos=False, sizes=(4, 2, 0))
    clips.store()
    return clips


@pytest.mark.parametrize(("otherwise", "size"), [(404, "true"), (403, "true"), (404, "zero")])
def test_an_intact_dataset_looks_as_on_a_disk(clips, otherwise, size):
    with serving(clips.root, otherwise=otherwise, size=size) as url:
        inventory, local = take_inventory(url), take_inventory(str(clips.data))
    assert (inventory.notes, inventory.splits) == (local.notes, local.splits)
    assert inventory.storage[:-1] == local.storage[:-1]


@pytest.mark.parametrize(("otherwise", "size"), [(404, "true"), (403, "true"), (404, "none"), (404, "zero")])
def test_only_a_missing_or_empty_file_is_lost(clips, otherwise, size):
    (clips.data / "val/00000/pose.arrow").unlink()
    (clips.data / "val/00000/ledger.arrow").write_bytes(b"")
    with serving(clips.root, otherwise=otherwise, size=size) as url:
        done = require_done(Store(url), "val/00000")
        assert lost_files(Store(url), "val/00000", done) == {"pose.arrow", "ledger.arrow"}
