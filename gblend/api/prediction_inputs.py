"""The inputs of `Run.predict`: media files, a list of clips, or features."""

import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby, islice
from typing import Any

import pyarrow as pa
import torch

from gblend.api.manifest import Manifest, as_arrow
from gblend.errors import InputError
from gblend.inference.clip_prediction import require_media_modalities
from gblend.inference.feature_prediction import (
    FeatureClip,
    clips_of_arrays,
    clips_of_table,
    modalities_in,
    open_table_in_memory,
)
from gblend.inference.inputs.clip_tables import clips_of_manifest, find_column, read_clips, sources_of_table
from gblend.inference.inputs.sources import Source, expand_patterns, find_sources, is_folder, require_used_rate
from gblend.pipelines.annotations.table import Annotations
from gblend.pipelines.annotations.table_files import open_table
from gblend.pipelines.annotations.user_table import read_tables, unlabelled_cells
from gblend.pipelines.decoding.clip_types import DecodeLimits
from gblend.pipelines.feature_table import FeatureTable
from gblend.pipelines.media.names import is_table
from gblend.pipelines.media.root import MediaRoot
from gblend.pipelines.settings import is_clip_table
from gblend.runs.trained_network import TrainedNetwork
from gblend.schemas import TensorSpec
from gblend.storage.files import is_directory
from gblend.storage.paths import PathLike, absolute, path_text
from gblend.storage.table_parts import parquet_parts


@dataclass(frozen=True, kw_only=True, slots=True)
class Inputs:
    """The clips to predict: files, or else features."""

    sources: Iterable[Source] | None = None
    features: Iterable[FeatureClip] = ()
    total: int | None
    """Number of clips.
    None: they come from an iterator, which is not read ahead."""


def media_root(videos: PathLike | None, *, follow_links: bool, frame_rate: float | None) -> MediaRoot:
    """Return the root and its rules, given the arguments of a method of `Run`."""
    return MediaRoot(url=path_text(videos or ""), follow_links=follow_links, frame_rate_hz=frame_rate)


def open_inputs(
    given: Any, trained: TrainedNetwork, media: MediaRoot, *, limits: DecodeLimits, pairs_later: bool = False
) -> Inputs:
    """Return the clips of any form that `Run.iter_predictions` takes. ``media`` has a URL if the user gave a root.

    For ``pairs_later``, see `find_sources`.
    """
    given = expand_patterns(given)
    is_records = isinstance(given, list) and bool(given) and all(isinstance(row, Mapping) for row in given)
    is_batch = isinstance(given, Mapping) and "path" in given and "path" not in trained.inputs.columns  # Of Ray Data.
    reader = _TableReader(trained=trained, limits=limits, pairs_later=pairs_later)
    if isinstance(given, Manifest):
        inputs = reader.of_manifest(given.table, media.at(media.url or given.videos))
    elif isinstance(given, list) and given and all(map(_is_stored_table, given)):
        inputs = reader.of_files([*map(absolute, given)], media)
    elif is_records or is_batch or hasattr(given, "columns") or isinstance(given, pa.RecordBatch):
        inputs = reader.of_table(as_arrow(given), media, "the table")
    elif media.url:
        raise InputError(
            "videos (--videos) is the root of the paths in a table or a manifest; leave it out, or give only tables: "
            "files, or directories with nothing but Parquet files"
        )
    elif isinstance(given, Mapping) or _is_numbers(given):
        inputs = _of_arrays(given, trained)
    else:
        sources, total = find_sources(given, media, tensors=bool(trained.inputs.not_in_videos), pairs_later=pairs_later)
        inputs = Inputs(sources=sources, total=total)
    if inputs.sources is not None:
        checked = _readable(inputs.sources, trained)
        inputs = Inputs(sources=checked if inputs.total is None else [*checked], total=inputs.total)
    if inputs.total:
        require_used_rate(media, inputs.sources or ())
    return inputs


def _is_stored_table(given: Any) -> bool:
    if not isinstance(given, str | os.PathLike):
        return False
    path = absolute(given)
    if is_clip_table(path):
        return not is_directory(path) or bool(parquet_parts(path))
    return is_folder(path_text(given)) and bool(parquet_parts(path))


def _has_schema(path: str) -> bool:
    """Whether `open_table` reads a stored table. It does not read JSON, which has no features."""
    return is_table(path) or not is_clip_table(path)


def _has_rows(path: str) -> bool:
    if not _has_schema(path):
        return True
    with open_table(path) as file:
        return bool([*islice(file.read([name for name in file.schema.names if name][:1]), 1)])


def _is_numbers(given: Any) -> bool:
    """Whether the input is an array or a tensor of numbers, rather than an array of paths."""
    return isinstance(given, torch.Tensor) or getattr(getattr(given, "dtype", None), "kind", "O") in "fiub"


def _readable(sources: Iterable[Source], trained: TrainedNetwork) -> Iterator[Source]:
    for source in sources:
        if source.is_tensors:
            _feature_specs(trained)
        elif source.failure is None:
            require_media_modalities(trained)
        yield source


def _feature_specs(trained: TrainedNetwork) -> dict[str, TensorSpec]:
    """Return the modalities of a model, after checking that all of them are features."""
    if others := [name for name in trained.model.modalities if name not in trained.inputs.columns]:
        raise InputError(
            f"{trained.directory} reads {others[0]}, which comes from media files; give these, or pass arrays to the "
            "module that `load_model()` returns"
        )
    return {name: trained.inputs.columns[name] for name in trained.model.modalities}


def _of_arrays(given: Any, trained: TrainedNetwork) -> Inputs:
    specs = _feature_specs(trained)
    if not isinstance(given, Mapping) and len(specs) > 1:
        example = ", ".join(f'"{name}": ...' for name in specs)
        raise InputError(f"the run reads several modalities; name the arrays, as in {{{example}}}")
    features = given if isinstance(given, Mapping) else dict.fromkeys(specs, given)
    clips = clips_of_arrays(features, specs, others=trained.inputs.modalities)
    return Inputs(features=clips, total=len(clips))


def _has_features(schema: pa.Schema, trained: TrainedNetwork, what: str) -> bool:
    """Whether a table has the features of its clips, and not their paths."""
    if not trained.inputs.columns:
        return False
    found = modalities_in(schema, what=what)
    if not found.isdisjoint(trained.model.modalities):
        return bool(_feature_specs(trained))
    if trained.inputs.not_in_videos and find_column(schema, "path") is None:
        raise InputError(
            f"the run reads {', '.join(trained.model.modalities)}, and {what} has "
            f"{', '.join(sorted(found)) or 'no features'}; name its columns as in the table of the training"
        )
    return False


@dataclass(frozen=True, kw_only=True, slots=True)
class _TableReader:
    """Reads the clips of a table, which has their paths or their features. ``what`` names it in errors."""

    trained: TrainedNetwork
    limits: DecodeLimits
    pairs_later: bool

    def of_files(self, paths: Sequence[str], media: MediaRoot) -> Inputs:
        if not media.url and _has_schema(paths[0]):
            with open_table(paths[0]) as file:
                schema = file.schema
            if _has_features(schema, self.trained, paths[0]):
                return self._of_feature_files(paths, has_ids=find_column(schema, "id") is not None)
        sources = list[Source]()
        for root, group in groupby(filter(_has_rows, paths), lambda path: media.url or path.rpartition("/")[0]):
            tables = [*group]
            clips = read_clips(read_tables(tables, labelled=False), media.at(root), sources=tables)
            sources += self._sources(clips, media.at(root), first_row=len(sources))
        return self._of_sources(sources, media)

    def of_table(self, table: pa.Table, media: MediaRoot, what: str) -> Inputs:
        if not table.num_rows:
            return Inputs(total=0)
        if not media.url and _has_features(table.schema, self.trained, what):
            features = open_table_in_memory(table, self.limits)
            return Inputs(features=clips_of_table(features, features.clips), total=len(features.clips))
        clips = read_clips(unlabelled_cells(table, what=what), media, sources=[what])
        return self._of_sources(self._sources(clips, media), media)

    def of_manifest(self, table: pa.Table, media: MediaRoot) -> Inputs:
        if not table.num_rows:
            return Inputs(total=0)
        return self._of_sources(self._sources(clips_of_manifest(table), media, is_matched=True), media)

    def _of_feature_files(self, paths: Sequence[str], *, has_ids: bool) -> Inputs:
        if has_ids:
            features = FeatureTable(paths, self.limits)  # It may be larger than the memory.
            return Inputs(features=clips_of_table(features, features.clips), total=len(features.clips))
        with open_table(*paths) as file:
            return self.of_table(file.read_all([name for name in file.schema.names if name]), MediaRoot(), paths[0])

    def _sources(
        self, clips: Annotations, media: MediaRoot, *, is_matched: bool = False, first_row: int = 0
    ) -> list[Source]:
        encoders = [self.trained.inputs.encoders.get(name) for name in self.trained.model.modalities]
        text = next((each.column for each in encoders if each is not None and each.reads == "text"), "")
        return sources_of_table(
            clips,
            media.absolute(),
            text_column=text,
            is_matched=is_matched,
            first_row=first_row,
            pairs_later=self.pairs_later,
        )

    def _of_sources(self, sources: list[Source], media: MediaRoot) -> Inputs:
        if not sources:
            return Inputs(total=0)
        if media.is_table:  # The paths of such a manifest are the ids of a table of features.
            _feature_specs(self.trained)
            features = FeatureTable(absolute(media.url), self.limits)
            return Inputs(features=clips_of_table(features, [each.entry.uri for each in sources]), total=len(sources))
        return Inputs(sources=sources, total=len(sources))
