"""A directory of predictions: its Parquet files, the jobs that may replace them, and when it is complete.

Pandas, Arrow, Spark and Ray Data ignore its other files, whose names begin with ``_`` or ``.``.
"""

import json
import re
from collections import Counter
from collections.abc import Iterable, Mapping
from hashlib import sha256

import pyarrow as pa
import pyarrow.parquet as pq

from gblend.data.choose_window import Views
from gblend.errors import InputError, JobError
from gblend.inference.parquet.upgrades import upgrade_directory, with_current_labels
from gblend.networks.backbones.identity import checksum_of
from gblend.runs.identity.same_work import checksum_of_model_code
from gblend.runs.trained_network import TrainedNetwork
from gblend.storage.documents import read_object, reading, write_json
from gblend.storage.files import Store
from gblend.storage.job_log import LOG_FILE, save_log
from gblend.storage.open_file import open_file

SETTINGS_FILE, SUCCESS_FILE = "_settings.json", "_SUCCESS"
"""The model and the views of the predictions; and Hadoop's mark of a complete directory."""

FORMAT = 2

PART_NAME = re.compile(r"part-(\d{5,})-([0-9a-f]{16})\.parquet")

MAX_ERROR_RATE, TOLERATED_CLIPS = 0.05, 2
"""By default, the same fraction of clips may fail as in `gblend preprocess`, and at least `TOLERATED_CLIPS`.
In a small job, a few clips say nothing about a rate."""


class PredictionDirectory:
    """The output of a job. Opening it checks that its parts come from this model and these views."""

    def __init__(
        self, path: str, trained: TrainedNetwork, views: Views, *, clips: int, max_error_rate: float | None
    ) -> None:
        self.path = path
        self.store = Store(path)
        self.clips = clips
        model = json.dumps([checksum_of(trained.model), trained.inputs.to_json()]).encode()
        settings = {
            "model_sha256": sha256(model).hexdigest(),
            "predict_by": trained.result.primary,
            "views": views.name,
        }
        names = {name for name in self.store.entries() if not name.startswith(".")}
        self.parts = sorted(filter(PART_NAME.fullmatch, names))
        """Names of the parts from before this job."""
        if names and SETTINGS_FILE not in names:
            raise InputError(f"{path} exists, and `gblend predict` did not make it; choose a new directory for --out")
        code = checksum_of_model_code(trained.config, trained.result.method)
        new = {**settings, "precision": trained.precision, "format": FORMAT, **({"code_sha256": code} if code else {})}
        stand_in = list(trained.model.stand_in_without)
        stored = read_object(f"{path}/{SETTINGS_FILE}") if self.parts else {**new, "stand_in_without": stand_in}
        if not settings.items() <= stored.items():
            raise self.refusal("another model, or with other --clips or --crops")
        if stored.get("code_sha256", code) != code:  # Releases up to 0.7.0 stored none.
            raise self.refusal("this model from before its code was edited")
        if stored.get("stand_in_without", stand_in) != stand_in:  # Releases up to 0.8.0 stored none.
            raise self.refusal("this model with another --stand-in")
        rules = upgrade_directory(stored)
        if rules["precision"] != trained.precision:
            raise self.refusal(f"this model with --precision {rules['precision']}")
        if rules["format"] > FORMAT:
            raise self.refusal("a later release of gblend")
        self.store.clear_unfinished("")
        write_json(f"{path}/{SETTINGS_FILE}", stored)
        self._tasks = trained.inputs.by_key
        self._relabels = not rules["has_current_labels"] and any(task.kind == "multi" for task in self._tasks.values())
        self._was_complete = SUCCESS_FILE in names
        by_default = max(MAX_ERROR_RATE * clips, TOLERATED_CLIPS) if rules["limits_failures"] else clips
        self._allowed = int(by_default if max_error_rate is None else max_error_rate * clips + 1e-9)

    def read(self, name: str, columns: list[str] | None = None) -> pa.Table:
        """Read a part."""
        return _read_part(f"{self.path}/{name}", columns)

    def refusal(self, of: str) -> InputError:
        """Return the error for predictions that this job must not replace."""
        return InputError(f"{self.path} has the predictions of {of}; choose another --out, or delete it")

    def require_same_files(self, files: set[str]) -> None:
        """Raise `InputError` if the directory has predictions, and none of them is for one of ``files``."""
        example = None
        for name in self.parts:
            stored = self.read(name, ["file", "error"])
            predicted = stored["file"].filter(stored["error"].is_null()).to_pylist()
            if not files.isdisjoint(predicted):
                return
            example = example or next(iter(predicted), None)
        if example is not None:
            raise self.refusal(f"other files, such as {example}")

    def begin(self) -> None:
        """Mark the directory as incomplete. Stored parts get today's labels, so that all rows follow one rule."""
        save_log(f"_{LOG_FILE}")  # Readers of Parquet skip names that begin so.
        self.store.remove(SUCCESS_FILE)
        for name in self.parts if self._relabels else ():
            stored = self.read(name)
            if (updated := with_current_labels(stored, self._tasks))["label"] != stored["label"]:
                write_part(self.store, name, updated, {})
        self._relabels = False

    def has_too_many(self, failed: Counter[str]) -> bool:
        """Whether too many clips have failed, given their counts by reason."""
        return failed.total() > self._allowed or failed.total() == self.clips

    def require_few(self, failed: Counter[str], *, restores: bool = False) -> None:
        """Raise `JobError` if too many clips have failed.

        With ``restores``, first restore the directory's former state.
        """
        if not self.has_too_many(failed):
            return
        rows = f"the column error in {self.path} has why"
        if restores and self.parts:
            self.finish(self.parts, is_complete=self._was_complete)
            rows = f"{self.path} keeps its rows"
        if failed.total() == self.clips:
            raise JobError(f"none of the {self.clips} clips could be predicted ({reasons_text(failed)}); {rows}")
        raise JobError(
            f"{failed.total()} of {self.clips} clips failed ({reasons_text(failed)}), and --max-error-rate allows "
            f"{self._allowed}; {rows}; the same command continues with repaired files or a higher rate"
        )

    def finish(self, parts: Iterable[str], *, is_complete: bool = True) -> None:
        """Remove all parts but these, and mark the directory as complete."""
        for name in {*filter(PART_NAME.fullmatch, self.store.entries())} - {*parts}:
            self.store.remove(name)
        self.store.clear_unfinished("")  # Of lost workers.
        if is_complete:
            self.store.put(SUCCESS_FILE, b"")


def count_reasons(table: pa.Table) -> Counter[str]:
    """Count the failed clips of a part by reason."""
    return Counter(filter(None, table["reason"].to_pylist()))


def reasons_text(failed: Counter[str]) -> str:
    """Name the numbers of failed clips by reason."""
    return ", ".join(f"{count} {reason}" for reason, count in sorted(failed.items()))


def read_parts(out: str) -> pa.Table:
    """Read all rows of a directory, in the order of the clips."""
    names = filter(PART_NAME.fullmatch, Store(out).entries())
    return pa.concat_tables([_read_part(f"{out}/{name}") for name in names]).sort_by("row")


def _read_part(path: str, columns: list[str] | None = None) -> pa.Table:
    with reading(path), open_file(path) as file:
        return pq.ParquetFile(file).read(columns, use_threads=False)


def write_part(store: Store, name: str, table: pa.Table, metadata: Mapping[bytes, bytes]) -> None:
    """Write a part atomically, with further schema metadata."""
    with store.publish([name]) as paths:
        pq.write_table(table.replace_schema_metadata({**table.schema.metadata, **metadata}), paths[name])
