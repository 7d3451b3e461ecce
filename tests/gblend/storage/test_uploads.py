"""Checkpoints go to S3 in several parts at once."""

import hashlib
import io
import random

import fsspec
import pytest
import torch

from benchmarks.shared.object_store import object_store
from gblend.errors import StoreError
from gblend.runs.checkpoints import save_state
from gblend.storage import uploads
from tests.support.cases import seeds

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    root = tmp_path_factory.mktemp("store")
    (root / "bucket").mkdir()
    with object_store(root) as store:
        yield root, store, fsspec.filesystem("s3", endpoint_url=store.endpoint, key="any", secret="any")


@pytest.mark.parametrize("seed", seeds(6))
def test_an_object_has_the_bytes_of_all_writes(seed, server, monkeypatch):
    root, _, fs = server
    monkeypatch.setattr(uploads, "PART_BYTES", 100)
    rng = random.Random(seed)
    writes = [rng.randbytes(rng.choice([0, 1, 99, 100, 300, 1234])) for _ in range(seed % 6)]
    with uploads.open_for_writing(fs, "bucket/file") as file:
        for data in writes:
            file.write(data)
    assert (root / "bucket/file").read_bytes() == b"".join(writes)


def test_a_bounded_number_of_parts_is_under_way(server, monkeypatch):
    _, store, fs = server
    monkeypatch.setattr(uploads, "PART_BYTES", 100)
    store.take_counts(upload_bytes_per_s=200)
    with uploads.open_for_writing(fs, "bucket/file") as file:
        file.write(bytes(2000))
    assert 1 < store.take_counts()["uploads at once"] <= uploads.PARTS_IN_FLIGHT


@pytest.fixture
def state(monkeypatch):
    monkeypatch.setattr(uploads, "PART_BYTES", 5 << 20)  # The least that S3 takes.
    monkeypatch.setattr(uploads, "PARTS_IN_FLIGHT", 2)
    return {"values": torch.arange(3_000_000)}


def test_a_checkpoint_of_several_parts_opens(state, s3_bucket, s3_client):
    saved = save_state(state, f"s3://{s3_bucket}/shared.pt")
    response = s3_client.get_object(Bucket=s3_bucket, Key="shared.pt")
    stored = response["Body"].read()
    assert response["ETag"].endswith('-5"')
    assert saved == (len(stored), hashlib.sha256(stored).hexdigest())
    assert torch.equal(torch.load(io.BytesIO(stored))["values"], state["values"])


def test_a_save_that_fails_leaves_neither_an_object_nor_parts(state, s3_bucket, s3_client):
    def write_and_fail():
        with uploads.open_for_writing(fsspec.filesystem("s3"), f"{s3_bucket}/file") as file:
            file.write(state["values"].numpy())
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        write_and_fail()
    assert "Contents" not in s3_client.list_objects_v2(Bucket=s3_bucket)
    assert "Uploads" not in s3_client.list_multipart_uploads(Bucket=s3_bucket)


def test_the_error_of_the_store_is_not_hidden_by_that_of_pytorch(state, s3_bucket):
    with pytest.raises((FileNotFoundError, StoreError), match="bucket does not exist"):
        save_state(state, f"s3://{s3_bucket}-gone/shared.pt")
