"""examples/serve.py classifies uploads over HTTP, on loopback."""

import asyncio
import select
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from importlib.util import find_spec
from types import SimpleNamespace

import pytest

import gblend as gb
from tests.support.small_classifiers import Colours, photo_model

pytest.importorskip("ray.serve", reason="the example needs ray[serve]")

from fastapi import Request
from starlette.exceptions import HTTPException

from benchmarks.speed.serve_load import post, service, stalling
from examples import serve as example


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    root = tmp_path_factory.mktemp("served")
    with pytest.MonkeyPatch.context() as patch:  # On the cluster, its dataset would take ten times as long.
        patch.setattr("gblend.process.machine_limits.sys", SimpleNamespace(modules={}))
        run = photo_model(root)
    with run:
        yield run, sorted(root.glob("media/*/*"))


@pytest.fixture(scope="module")
def port(model, ray_session):
    with service(model[0].path) as port:
        yield port


@pytest.mark.release
def test_24_clients_get_their_answers_while_8_others_stall(model, port):
    run, files = model
    with stalling(port, 8) as stalled, ThreadPoolExecutor(24) as pool:
        answers = list(pool.map(lambda body: post(port, data=body), [*(f.read_bytes() for f in files), *[b"text"] * 4]))
        assert not select.select(stalled, [], [], 0)[0]  # Nobody had to wait for their timeout.
    good, bad = [each.json() for each in answers[:20]], answers[20:]
    assert {(each.status_code, each.json()["reason"]) for each in bad} == {(422, "unreadable")}
    assert [each["class"] for each in good] == [file.parent.name for file in files]
    assert [each["probability"] for each in good] == pytest.approx([p.probability for p in run.predict(files)])


def test_a_form_gives_the_prediction_of_its_file_or_names_the_package_for_that(model, port):
    upload = model[1][0].read_bytes()
    answer = post(port, files={"photo": upload}, data={"comment": "a field"})
    if find_spec("python_multipart") is None:
        assert (answer.status_code, "python-multipart" in answer.json()["error"]) == (415, True)
    else:
        assert answer.json() == post(port, data=upload).json()
        assert post(port, files={"one": upload, "two": upload}).status_code == 400
        without_boundary = post(port, data=upload, headers={"content-type": "multipart/form-data"})
        assert (without_boundary.status_code, [*without_boundary.json()]) == (400, ["error"])


def test_requests_beyond_the_queue_get_503(port):
    """Ray does not count a request while it offers it to a replica, so a burst may exceed the limit unnoticed."""
    with ExitStack() as stack:
        stalled = [*stack.enter_context(stalling(port, example.MAX_UPLOADS + example.MAX_QUEUED))]
        for _ in range(50):
            stalled += stack.enter_context(stalling(port, 2))
            if answered := select.select(stalled, [], [], 1)[0]:
                break
        assert answered[0].recv(100).split()[1] == b"503"


@pytest.mark.parametrize(("limit", "status"), [("MAX_BYTES", 413), ("UPLOAD_TIMEOUT_S", 408)])
def test_an_endless_upload_is_refused(monkeypatch, limit, status):
    async def receive():
        await asyncio.sleep(0.001)
        return {"type": "http.request", "body": b"more", "more_body": True}

    async def upload():
        await anext(example.uploaded_file(Request({"type": "http", "headers": []}, receive)))

    monkeypatch.setattr(example, limit, 0)
    with pytest.raises(HTTPException) as refused:
        asyncio.run(upload())
    assert refused.value.status_code == status


@pytest.mark.slow
def test_a_replica_does_not_start_without_the_weights_of_its_encoder(model, tmp_path, monkeypatch):
    monkeypatch.setattr(Colours, "__init__", lambda self: (tmp_path / "weights.txt").read_text())
    with pytest.raises(gb.InputError, match=r"small_classifiers:Colours lacks a file .*weights\.txt"):
        example.Classifier.func_or_class.__base__(model[0].path)
