"""`Run`: a trained model with its settings and scores.

Its jobs are in run_evaluation.py, run_prediction.py and run_detection.py, which load the model by run_models.py.
"""

import os
from typing import Any

import pyarrow as pa

from gblend.api.run_detection import DetectionMixin
from gblend.api.run_evaluation import EvaluationMixin
from gblend.api.run_prediction import PredictionMixin
from gblend.inference.export.clip_classifier import ClipClassifier, load_network
from gblend.methods import method_of_row
from gblend.report.commands import use_command
from gblend.runs.finished_runs import FinishedRun, read_run, require_unchanged
from gblend.schemas.run import RESULT_FILE
from gblend.search.trial_config import is_search
from gblend.storage.documents import to_json
from gblend.storage.files import exists, write_bytes
from gblend.storage.outputs import require_writable_file
from gblend.storage.paths import PathLike, absolute
from gblend.workers.runs_report import result_text


class Run(EvaluationMixin, PredictionMixin, DetectionMixin):
    """A finished run, from `fit`, `load_run` or a `Comparison`. It can be passed wherever a path can.

    Its first prediction loads the model and its encoders, and starts a decoder process. They stay until the run is
    closed or collected, and threads can share them.
    """

    def __init__(self, finished: FinishedRun) -> None:
        super().__init__(finished)
        self.method = finished.result.method
        """Name of its method."""
        self.seed = finished.result.seed
        """Its seed."""

    @property
    def scores(self) -> dict[str, float]:
        """The score by which runs are compared, such as the accuracy, on ``val`` and ``test``."""
        result = self._finished.result
        return {split: score.value for split in result.scores if (score := result.primary_score(split)) is not None}

    @property
    def history(self) -> pa.Table:
        """A row for every epoch and head: its loss weight, and its losses on training and holdout clips."""
        has_holdout, records = self._finished.result.heldout_clips > 0, self._finished.history
        return pa.Table.from_pylist(
            [
                {
                    "epoch": record.epoch,
                    "head": head,
                    "weight": record.weights.get(head),
                    "train_loss_nats": record.train[head].loss_nats,
                    "holdout_loss_nats": score.loss_nats if has_holdout else None,
                    "holdout_score": score.metrics.get(records[-1].heldout[head].metric) if has_holdout else None,
                }
                for record in records
                for head, score in record.heldout.items()
            ]
        )

    def to_json(self) -> dict[str, Any]:
        """Return the main scores and the cost. ``result.json`` has the scores of every head."""
        result = self._finished.result
        scores = {split: score for split in result.scores if (score := result.primary_score(split)) is not None}
        return {
            "method": result.method,
            "seed": result.seed,
            "predict_by": result.primary,
            "scores": {split: to_json(score) for split, score in scores.items()},
            "branch_epochs": result.branch_epochs,
            "seconds": result.seconds,
        }

    def load_model(self) -> ClipClassifier:
        """Return the model with its preprocessing as a ``torch.nn.Module`` in eval mode."""
        require_unchanged(self._finished)
        return load_network(self.path)

    def export_onnx(self, out: PathLike) -> dict[str, Any]:
        """Write `load_model` as an ONNX file, and return the description of its inputs and outputs.

        It needs the extra ``onnx``. The file of a run on embeddings lacks the encoders; its metadata describe them.
        """
        from gblend.inference.export.onnx_export import describe, export_onnx

        require_writable_file(absolute(out))
        model = self.load_model()
        description = describe(model)
        write_bytes(absolute(out), export_onnx(model, description))
        return description

    def use_command(self, *, directory: PathLike | None = None, data: PathLike | None = None) -> str:
        """Return a command that tries the model, with these spellings of the paths. Empty for an ensemble."""
        if method_of_row(self.method).is_ensemble:
            return ""
        data = os.fspath(data or self._finished.config.get("data", "data"))
        return use_command(self._finished, directory=os.fspath(directory or self.path), data=data)

    def __fspath__(self) -> str:
        return self.path

    def __repr__(self) -> str:
        return f"Run({self.path!r}, {result_text(self._finished.result)})"


def load_run(path: PathLike, *, unfinished: bool = False, data: PathLike | None = None) -> Run:
    """Open a finished run, or the winner in the directory of a search.

    With ``unfinished``, a stopped or running run gives the model of its last checkpoint. That needs the dataset of the
    run, and is stored as a run of its own in ``epochs/``, without scores. If that dataset has moved, ``data`` is
    where to look for it.

    Using a run imports the custom code that it names, such as a method, a fusion or an extractor. So use only runs that
    you trust.
    """
    path = absolute(path)
    if is_search(path):
        from gblend.search.winner import winner_directory  # Not at the top, so that other jobs start sooner.

        path = winner_directory(path)
    elif unfinished and not exists(f"{path}/{RESULT_FILE}"):
        from gblend.runs.last_checkpoint import is_unfinished, last_checkpoint

        path = last_checkpoint(path, data=absolute(data) if data else "") if is_unfinished(path) else path
    return Run(read_run(path))
