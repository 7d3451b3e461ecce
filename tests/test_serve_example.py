"""examples/serve.py classifies uploads over HTTP, on loopback."""

import socket
from concurrent.futures import ThreadPoolExecutor

import pytest
import requests

from tests.support.paths import ROOT
from tests.support.small_classifiers import photo_model


def test_the_service_gives_the_predictions_of_the_run_and_survives_a_bad_upload(ray_session, tmp_path):
    serve = pytest.importorskip("ray.serve", reason="the example needs ray[serve]")
    from examples.serve import build

    assert len((ROOT / "examples/serve.py").read_text().splitlines()) <= 40
    run, files = photo_model(tmp_path), sorted((tmp_path / "media").glob("*/[0-3].png"))
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]

    def post(body):
        with requests.Session() as session:
            session.trust_env = False  # No proxy.
            return session.post(f"http://127.0.0.1:{port}/", data=body, timeout=120)

    serve.start(http_options={"host": "127.0.0.1", "port": port})
    try:
        serve.run(build({"run": run.path}))
        with ThreadPoolExecutor(4) as pool:
            bad, *good = pool.map(post, [b"no video", *(file.read_bytes() for file in files)])
    finally:
        serve.shutdown()
    assert (bad.status_code, bad.json()["reason"]) == (422, "unreadable")
    assert [each.json()["class"] for each in good] == [file.parent.name for file in files]
    assert [each.json()["probability"] for each in good] == pytest.approx([p.probability for p in run.predict(files)])
