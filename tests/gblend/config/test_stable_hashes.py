"""A new setting changes no stored hash while it has its default."""

from dataclasses import dataclass, field

import pytest

import gblend as gb
from gblend.config.versions import settings_to_hash
from gblend.schemas import FlowSpec, RgbSpec
from gblend.schemas.features import WaveformSpec, fingerprint_of


@dataclass(frozen=True, kw_only=True)
class LaterOptim(gb.OptimConfig):
    new: int = 3


@dataclass(frozen=True, kw_only=True)
class LaterConfig(gb.TrainConfig):
    optim: LaterOptim = field(default_factory=LaterOptim)
    new: str = "off"


def hash_of(config):
    return fingerprint_of(settings_to_hash(config))[:12]


def test_a_new_setting_does_not_rename_the_directories_of_stored_searches():
    """The hash is that of release 0.6.0."""
    assert hash_of(gb.TrainConfig(name="")) == hash_of(LaterConfig(name="")) == "0afe9118e1be"
    changed = [LaterConfig(name="", new="on"), LaterConfig(name="", optim=LaterOptim(new=4))]
    assert len({"0afe9118e1be", *map(hash_of, changed)}) == 3


@pytest.mark.parametrize("spec", [RgbSpec, FlowSpec, WaveformSpec])
def test_a_new_field_of_the_features_does_not_outdate_stored_datasets(spec):
    @dataclass(frozen=True, kw_only=True)
    class Later(spec):
        new: int = 3

    assert Later().to_json() == spec().to_json()
    assert Later(new=4).to_json() == spec().to_json() | {"new": 4}
