"""A field declares the properties of its setting."""

import gblend as gb
from gblend.config.settings import settings_to_hash
from gblend.schemas.features import fingerprint_of


def test_a_new_setting_does_not_rename_the_directories_of_stored_searches():
    """The hash is that of release 0.6.0. If it differs, a new field lacks `Role.LATER`."""
    assert fingerprint_of(settings_to_hash(gb.TrainConfig(name="")))[:12] == "0afe9118e1be"
