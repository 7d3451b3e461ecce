"""Small pre-trained models for images and videos."""

from pathlib import Path

import pytest


@pytest.fixture(scope="session")
def folders(tmp_path_factory) -> dict[str, Path]:
    """Return the folders of small models by their name."""
    from tests.support.image_models import write_image_models  # Their libraries take seconds to import.

    return write_image_models(tmp_path_factory.mktemp("models"))
