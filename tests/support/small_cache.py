"""A cache of small files, which come from a remote directory in memory."""

import hashlib
import time
from pathlib import Path

import fsspec
import numpy as np

from gblend.storage.shard_cache import ShardCache, StoredFile

SIZE = 100_000


def put(source: str, name: str, *, size: int = SIZE) -> StoredFile:
    data = np.random.default_rng(sum(name.encode())).bytes(size)
    with fsspec.open(f"{source}/{name}", "wb") as file:
        file.write(data)
    return StoredFile(url=f"{source}/{name}", sha256=hashlib.sha256(data).hexdigest(), size=size)


def make_cache(tmp_path: Path, *, files: float = 10, **given) -> ShardCache:
    return ShardCache(str(tmp_path / "cache"), limit_bytes=int(files * SIZE), **given)


def content(cache: ShardCache, file: StoredFile) -> str:
    return hashlib.sha256(memoryview(cache.open(file))).hexdigest()


def names(tmp_path: Path) -> set[str]:
    """Names of the files in the cache, which are named after their contents."""
    return {path.name for path in (tmp_path / "cache").iterdir() if path.name != "lock"}


def name(file: StoredFile) -> str:
    return f"{file.sha256}.arrow"


def wait_for(holds) -> None:
    deadline_s = time.monotonic() + 20.0
    while not holds():
        assert time.monotonic() < deadline_s
        time.sleep(0.01)
