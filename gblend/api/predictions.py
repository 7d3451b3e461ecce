"""Lists of predictions, which convert to tables."""

from collections.abc import Mapping
from dataclasses import dataclass

import pyarrow as pa

from gblend.aliases import old_names
from gblend.api.tabular import Tabular, TabularList
from gblend.inference.prediction import Prediction
from gblend.inference.prediction_directory import read_parts
from gblend.inference.prediction_files import NUMBER, TEXT, clip_columns

__getattr__ = old_names(__name__)


class Predictions(TabularList[Prediction]):
    """A `Prediction` for each file."""

    def to_arrow(self) -> pa.Table:
        """Return a row for each file, with its label, the probability, and the error if there is one."""
        schema = pa.schema({"file": TEXT, **clip_columns(self), "label": TEXT, "probability": NUMBER, "error": TEXT})
        return pa.Table.from_pylist([{name: getattr(each, name) for name in schema.names} for each in self], schema)


@dataclass(frozen=True, kw_only=True, slots=True)
class PredictionFiles(Tabular):
    """The directory of Parquet files that `Run.write_predictions` has written."""

    path: str
    """The directory."""
    predicted: int
    """Number of clips with a prediction."""
    failed: Mapping[str, int]
    """Numbers of the other clips, by reason."""

    def to_arrow(self) -> pa.Table:
        """Read all rows, in the order of the clips."""
        return read_parts(self.path)
