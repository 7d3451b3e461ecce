"""Ray keeps its state on S3 with the rights that the manual asks for: those below the URL."""

import pytest
from botocore.exceptions import ClientError
from ray.train._internal.storage import StorageContext as TuneStorage
from ray.train.v2._internal.execution.storage import StorageContext as TrainStorage

from gblend.storage.files import open_fs
from gblend.workers.ray_storage import ray_storage
from tests.support.s3_objects import objects


@pytest.fixture
def team_url(s3_bucket, monkeypatch):
    """A URL outside of which every request is denied. moto's policies know no condition on the prefix of a listing."""
    url = f"s3://{s3_bucket}/team/run"
    fs, _ = open_fs(url)
    call = fs._call_s3

    async def call_within_prefix(method, *args, **request):
        if not request.get("Key", request.get("Prefix", "")).startswith("team/"):
            raise PermissionError("Access Denied") from ClientError({"Error": {"Code": "AccessDenied"}}, method)
        return await call(method, *args, **request)

    monkeypatch.setattr(fs, "_call_s3", call_within_prefix)
    return url


@pytest.mark.parametrize("storage", [TrainStorage, TuneStorage])
def test_ray_needs_no_rights_outside_the_url(team_url, s3_client, s3_bucket, storage):
    filesystem, path = ray_storage(team_url)
    storage(storage_path=path, experiment_dir_name="ray", storage_filesystem=filesystem)
    assert list(objects(s3_client, s3_bucket, "team/run")) == ["ray/.validate_storage_marker"]


def test_a_local_directory_is_created(tmp_path):
    filesystem, path = ray_storage(str(tmp_path / "run"))
    TrainStorage(storage_path=path, experiment_dir_name="ray", storage_filesystem=filesystem)
    assert (tmp_path / "run" / "ray").is_dir()
