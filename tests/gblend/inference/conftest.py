from pathlib import Path

import pytest

from tests.support.small_classifiers import photo_model


@pytest.fixture(scope="session")
def photos(tmp_path_factory) -> Path:
    """A folder with ``media``, which has red and blue photos, and ``run``, a model of them."""
    root = tmp_path_factory.mktemp("photos")
    photo_model(root)
    return root
