"""Manifests from every supported source: a function for each, which lists the videos and reads the annotations."""

from gblend.pipelines.sources.benchmark_sets import BENCHMARK_SETS
from gblend.pipelines.sources.large_sets import LARGE_SETS
from gblend.pipelines.sources.user_sources import USER_SOURCES

SOURCES = {**USER_SOURCES, **BENCHMARK_SETS, **LARGE_SETS}
"""The functions by their subcommands of `gblend manifest`. Each takes a `ManifestPaths` as ``flags``."""
