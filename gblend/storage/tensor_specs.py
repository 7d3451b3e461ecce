"""The lengths and statistics of embeddings and features, over the clips that a dataset uses.

``done.json`` sums up all rows of a shard. That serves where all of them are in use, and all or none train. Other shards
are read. Releases up to 0.15.0 took these summaries everywhere, and their work keeps the result (`specs_of_all_rows`).
"""

import json
import math
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from functools import reduce
from typing import Any

import numpy as np
import pyarrow as pa

from gblend.errors import InputError
from gblend.schemas.layout import DatasetInfo, ShardDone, feature_file
from gblend.schemas.tables import pc
from gblend.schemas.tensor import MOST_STEPS, TensorForm, TensorSpec
from gblend.storage.channel_statistics import Moments
from gblend.storage.dataset_files import UNKNOWN_SIZE, DamagedFileError, checksum_error, read_done
from gblend.storage.files import Store
from gblend.storage.rows_in_use import UsedRows, rows_in_use
from gblend.storage.shard_files import ShardFiles

ROWS_AT_ONCE = 256
"""Rows whose values are converted to double precision at a time."""


@dataclass(frozen=True, kw_only=True, slots=True)
class TensorSummary:
    """What some clips have of a modality."""

    form: TensorForm
    steps: int
    """Steps of the longest tensor, or the length of a vector; 0 if no clip has one."""
    moments: Moments | None

    @classmethod
    def of_spec(cls, spec: Mapping[str, Any]) -> "TensorSummary":
        """Read a spec in ``done.json``. Without tensors, its moments are those of a vector of zeros."""
        form, stored = spec["tensors"], spec["moments"]
        return cls(
            form=TensorForm(time=form["time"], shape=tuple(form["shape"])),
            steps=spec["steps"],
            moments=Moments(count=stored["count"], mean=tuple(stored["mean"]), squares=tuple(stored["squares"])),
        )

    def add(self, values: np.ndarray, sizes: np.ndarray) -> "TensorSummary":
        """Return the summary with further clips, given all their values and the number of values of each."""
        if not len(values):
            return self
        step = 1 if self.form.time == "none" else math.prod(self.form.shape)
        moments = Moments.of(values.reshape(-1, self.form.shape[-1]))
        return self.join(TensorSummary(form=self.form, steps=int(sizes.max()) // step, moments=moments))

    def join(self, other: "TensorSummary") -> "TensorSummary":
        """Return the summary of the clips of both."""
        moments = self.moments or other.moments
        if self.moments is not None and other.moments is not None:
            moments = self.moments.join(other.moments)
        return replace(self, steps=max(self.steps, other.steps), moments=moments)

    def describe(self) -> dict[str, Any]:
        """Return what ``done.json`` says of the modality."""
        moments = self.moments or Moments.of(np.zeros((1, self.form.shape[-1])))
        return {**self.form.describe(), "steps": self.steps, "moments": asdict(moments)}


def no_tensors(form: TensorForm) -> TensorSummary:
    """Return the summary of no clips."""
    return TensorSummary(form=form, steps=0, moments=None)


def summarize_rows(table: pa.Table, form: TensorForm, rows: Sequence[int]) -> TensorSummary:
    """Sum up some rows of ``<name>.arrow``."""
    summary, cells = no_tensors(form), table["values"].combine_chunks()
    for start in range(0, len(rows), ROWS_AT_ONCE):
        part = cells.take(pa.array(rows[start : start + ROWS_AT_ONCE], pa.int64())).drop_null()
        summary = summary.add(part.flatten().to_numpy(), pc.list_value_length(part).to_numpy())
    return summary


def with_summary(spec: Mapping[str, Any], table: pa.Table) -> dict[str, Any]:
    """Return a spec of ``done.json`` for other rows. Only embeddings and features have a summary there."""
    if "tensors" not in spec:
        return dict(spec)
    return {**spec, **summarize_rows(table, TensorSummary.of_spec(spec).form, range(table.num_rows)).describe()}


def summarize_used(
    data: str, done: Mapping[str, ShardDone], used: Mapping[str, UsedRows], names: Sequence[str]
) -> dict[str, TensorSummary]:
    """Sum up the clips in use, with the moments of the training clips. A modality that none has is left out."""
    files, summaries = ShardFiles.by_checked_ranges(data), {}
    for name in names:
        stored, file = _stored_summaries(done, name), feature_file(name)
        if unknown := [shard for shard in stored if shard in used and done[shard].sizes.get(file) == UNKNOWN_SIZE]:
            raise checksum_error(files.path(unknown[0], file), "")  # Its summary is that of no clips.
        form = next(iter(stored.values())).form

        def of_shard(shard: str, name: str = name, stored: Any = stored) -> tuple[TensorSummary, TensorSummary]:
            """Return the summaries of the training clips, and of the others."""
            whole, rows, is_training = stored[shard], used[shard].rows, used[shard].is_training
            if len(rows) == done[shard].clips and (is_training.all() or not is_training.any()):
                return (whole, no_tensors(whole.form)) if is_training.all() else (no_tensors(whole.form), whole)
            table = files.read_table(shard, feature_file(name))
            training, others = (rows[mask].tolist() for mask in (is_training, ~is_training))
            return summarize_rows(table, whole.form, training), summarize_rows(table, whole.form, others)

        training = others = no_tensors(form)
        shards = [shard for shard in stored if stored[shard].steps and shard in used]
        for of_training, of_others in files.map(of_shard, shards):
            training, others = training.join(of_training), others.join(of_others)
        if steps := max(training.steps, others.steps):
            summaries[name] = TensorSummary(form=form, steps=steps, moments=training.moments or others.moments)
    return summaries


def summarize_intact(
    data: str, done: Mapping[str, ShardDone], used: Mapping[str, UsedRows], names: Sequence[str]
) -> tuple[dict[str, TensorSummary], list[str]]:
    """Return `summarize_used`, and the modalities that it lacks because it needs a missing or damaged file."""
    summaries, damaged = {}, []
    for name in names:
        try:
            summaries |= summarize_used(data, done, used, [name])
        except DamagedFileError:
            damaged.append(name)
    return summaries, damaged


def summarize_all(done: Mapping[str, ShardDone], name: str) -> TensorSummary:
    """Sum up all rows of a modality, also those that are not in use. That needs none of its files."""
    return reduce(TensorSummary.join, _stored_summaries(done, name).values())


def specs_of(summaries: Mapping[str, TensorSummary], stored: Mapping[str, TensorSpec]) -> dict[str, TensorSpec]:
    """Return the specs of modalities.

    One that is ``stored`` with the same statistics keeps its way to shorten sequences, because runs know their dataset
    by it.
    """
    specs = {}
    for name, summary in summaries.items():
        assert summary.moments is not None, "a clip has the modality"
        mean, sd = summary.moments.statistics()
        steps, form = min(MOST_STEPS, summary.steps), summary.form
        shape = form.shape if form.time == "none" else (steps, *form.shape)
        sampled = TensorSpec(shape=shape, mean=mean, sd=sd, sha256="")
        specs[name] = sampled if stored.get(name) == sampled else replace(sampled, averaged=is_shortened(sampled))
    return specs


def is_shortened(spec: TensorSpec) -> bool:
    """Whether the sequences of an embedding or of features may have more steps than models read."""
    return not spec.sha256 and len(spec.shape) > 1 and spec.shape[0] == MOST_STEPS


def tensor_names(done: Mapping[str, ShardDone], info: DatasetInfo | None) -> list[str]:
    """Return the embeddings and features of some shards, without those that a stopped `gblend embed` has only begun.

    While it works, ``dataset.json`` does not name them, and shards may still have those of another encoder. It also
    lacks an embedding that all shards have, but only for removed clips.
    """
    sources: dict[str, list[str]] = defaultdict(list)
    names = set[str]()
    for document in done.values():
        for name, spec in document.specs.items():
            if "tensors" in spec:
                names.add(name)
            if "source" in spec:
                sources[name].append(json.dumps(spec["source"], sort_keys=True))
    for name, of_shards in sources.items():
        is_mixed, is_partial = len(set(of_shards)) > 1, len(of_shards) < len(done)
        if is_mixed if info is None else name not in info.columns and (is_mixed or is_partial):
            names.remove(name)
    return sorted(names)


def with_columns_in_use(data: str, info: DatasetInfo) -> DatasetInfo:
    """Return a dataset whose embeddings and features are described for the clips that it uses.

    A modality with a damaged file keeps its description, and only a job that reads it is stopped, by that file.
    """
    if info.columns_in_use or (info.features.modalities and all(spec.sha256 for spec in info.columns.values())):
        return info
    if (done := _read_documents(data, info)) is None:
        return info
    names = [name for name in tensor_names(done, info) if name in info.columns or not info.features.modalities]
    summaries, damaged = summarize_intact(data, done, rows_in_use(data, info), names)
    others = {name: spec for name, spec in info.columns.items() if name not in names or name in damaged}
    columns = dict(sorted((others | specs_of(summaries, info.columns)).items()))
    return replace(info, columns=columns, columns_in_use=not damaged)


def specs_of_all_rows(data: str, info: DatasetInfo) -> dict[str, TensorSpec]:
    """Return the specs as releases up to 0.15.0 computed them: over removed clips and shards without a tensor too."""
    done, summaries = _read_documents(data, info) or {}, {}
    for name in tensor_names(done, info):
        stored = _stored_summaries(done, name)
        total, *others = [each for shard, each in stored.items() if shard.startswith("train/")] or [*stored.values()][
            :1
        ]
        for other in others:
            total = total.join(other)
        if steps := max(each.steps for each in stored.values()):
            summaries[name] = replace(total, steps=steps)
    return specs_of(summaries, info.columns)


def _read_documents(data: str, info: DatasetInfo) -> dict[str, ShardDone] | None:
    """Return ``done.json`` of all shards; None if one lacks it, as a copy for readers may."""
    store, names = Store(data), [shard.name for shard in info.shards]
    documents = ShardFiles(data).map(lambda name: read_done(store, name), names)
    found = {name: done for name, done in zip(names, documents, strict=True) if done is not None}
    return found if len(found) == len(names) else None


def _stored_summaries(done: Mapping[str, ShardDone], name: str) -> dict[str, TensorSummary]:
    """Return what the shards that have a modality say of it. Its shape in each step must be the same in all."""
    specs = {shard: document.specs.get(name, {}) for shard, document in done.items()}
    stored = {shard: TensorSummary.of_spec(spec) for shard, spec in specs.items() if "tensors" in spec}
    first, form = next((shard, summary.form) for shard, summary in stored.items())
    for shard, summary in stored.items():
        if summary.form != form:
            raise InputError(
                f"{name} has the shape {list(summary.form.shape)} a step in shard {shard} and {list(form.shape)} in "
                f"{first}; the time must be the first axis, and the others the same; correct the files of one of "
                "these shards, move its directory away and run the job again"
            )
    return stored
