import os

import pytest

from gblend.api.settings.resolve import resolve_compute
from gblend.config import ComputeConfig


def test_workers_get_the_directory_of_the_cache_as_it_is_seen_from_the_job(tmp_path, monkeypatch, lines):
    monkeypatch.chdir(tmp_path)
    assert resolve_compute(ComputeConfig(cache_dir="copies"), "memory://data").cache_dir == os.path.join(
        tmp_path, "copies"
    )
    assert lines == []


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"cache_dir": "/copies"}, "--cache-dir /copies is not used: "),
        ({"cache_gib": 2.5}, "--cache-gib 2.5 is not used: "),
        ({"cache_dir": "/copies", "cache_gib": 20.0}, "--cache-dir /copies and --cache-gib 20 are not used: "),
        ({}, ""),
    ],
)
def test_a_cache_that_is_asked_for_and_has_no_use_is_told_of(tmp_path, lines, given, message):
    assert resolve_compute(ComputeConfig(**given), str(tmp_path)) == ComputeConfig(**given)
    line = f"{message}{tmp_path} is a path, which is read in place"
    assert lines == ([line] if message else [])


def test_the_size_of_a_cache_that_is_used_is_not_told_of(lines):
    assert resolve_compute(ComputeConfig(cache_gib=2.5), "memory://data") == ComputeConfig(cache_gib=2.5)
    assert lines == []


def test_a_cache_is_no_url():
    with pytest.raises(ValueError, match="cache_dir must be a directory on a local disk, got s3://bucket/copies"):
        ComputeConfig(cache_dir="s3://bucket/copies")
