"""`Evaluation`: the scores of a finished run on a split."""

from collections.abc import Mapping
from typing import Any

import pyarrow as pa

from gblend.api.tabular import Tabular
from gblend.results.text_format import aligned, decimal
from gblend.runs.evaluation import SplitScores
from gblend.schemas.run import HeadScore
from gblend.scoring.head_metrics import metric_text
from gblend.storage.documents import to_json


class Evaluation(Tabular):
    """Scores of every head and predictor of a run on one split. ``print`` shows them."""

    def __init__(self, scores: SplitScores, *, path: str) -> None:
        self.path = path
        """The JSON file with the scores; empty if the run directory is read-only and no other file was named."""
        self._scores = scores
        self._by_name = scores.heads | {name: score for name, score in scores.ways.items() if name not in scores.heads}

    @property
    def scores(self) -> dict[str, float]:
        """All metrics of the run's main predictor by name, such as ``accuracy``. Empty if it could score no clip."""
        score = self._scores.primary_score
        return {} if score is None else dict(score.metrics)

    def to_arrow(self) -> pa.Table:
        """Return a row for every head and predictor."""
        metrics = dict.fromkeys(name for score in self._by_name.values() for name in score.metrics)
        return pa.Table.from_pylist(
            [
                {"by": name, **metrics, **score.metrics, "loss_nats": score.loss_nats, "clips": score.count}
                for name, score in self._by_name.items()
            ]
        )

    def to_json(self) -> dict[str, Any]:
        """Return the contents of the JSON file."""
        return to_json(self._scores)

    def __repr__(self) -> str:
        scores = self._scores
        return (
            f"{scores.method} seed {scores.seed}: {scores.clips} clips of {scores.split}, {scores.clips_per_video} "
            f"windows of each, {'three crops' if scores.crops == 'three' else 'centre crop'}"
            f"{''.join(f', without {name}' for name in scores.without)}; main predictor: {scores.predict_by}\n\n"
            f"{score_table(self._by_name)}"
        )


def score_table(scores: Mapping[str, HeadScore]) -> str:
    """Format scores as text, with a line per head or predictor."""
    metrics = list(dict.fromkeys(name for score in scores.values() for name in score.metrics))
    titles = ["", *map(metric_text, metrics), "loss", "clips"]
    lines = [
        [
            name,
            *(decimal(score.metrics[metric]) if metric in score.metrics else "" for metric in metrics),
            decimal(score.loss_nats),
            str(score.count),
        ]
        for name, score in scores.items()
    ]
    return aligned(titles, lines)
