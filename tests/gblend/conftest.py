"""One thread for all tests, and places in memory: for clips, and for remote files."""

from collections.abc import Callable, Iterator
from pathlib import Path

import fsspec
import pytest
import torch
from huggingface_hub import hf_hub_download
from huggingface_hub.errors import HfHubHTTPError

from gblend.storage.files import delete
from gblend.storage.shared_memory import leave_memory
from tests.support.flaky_store import Flaky

# Models of a few hundred parameters lose more to threads than they gain, and more threads change the last bits.
torch.set_num_threads(1)


@pytest.fixture(scope="session")
def need_hub() -> Callable[[str], None]:
    """Function that skips a test if a model of the hub cannot be downloaded. So an error of gblend is not a reason."""

    def need(model: str) -> None:
        try:
            hf_hub_download(model, "config.json")
        except (OSError, HfHubHTTPError) as error:
            pytest.skip(f"{model} cannot be downloaded here: {error}")

    return need


@pytest.fixture
def memory_folder(tmp_path, monkeypatch) -> Iterator[Path]:
    """Memory for clips that no other test uses."""
    leave_memory()
    monkeypatch.setattr("gblend.storage.shared_memory.MEMORY_FOLDER", str(tmp_path))
    yield tmp_path
    leave_memory()


@pytest.fixture
def source() -> Iterator[str]:
    """A remote directory in memory. Forked processes see its contents."""
    fs = fsspec.filesystem("memory")
    fs.mkdir("/source")
    yield "memory://source"
    fs.rm("/source", recursive=True)


@pytest.fixture
def flaky(monkeypatch) -> Iterator[Flaky]:
    """The directory memory://flaky of a store whose requests fail when the test says so."""
    store = Flaky(monkeypatch)
    yield store
    store.period = 0
    delete("memory://flaky")
